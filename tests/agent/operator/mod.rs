//! What the agent does only in the operator's pods.

mod fixture;
mod pod_replacement_time;
mod restarts;
mod revisions;
mod settings;
mod shared_host;
mod two_agents;
mod uplinks;
