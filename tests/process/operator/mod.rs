//! Tests of what only the operator does. Its controller has the permissions to run DaemonSets.

mod central_ref;
mod certificate_rotation;
mod certificates;
mod chaos;
mod cobaltcore;
mod deletion_policy;
mod docs_examples;
mod drain_guide;
mod existing_hosts;
mod foreign_daemon_set;
mod host_options;
mod node_settings;
mod objects;
mod ovn_versions;
mod permissions;
mod placement;
mod rendered_objects;
mod rollout_failures;
mod rollout_moves;
mod rollout_order;
mod service_names;
mod system_id;
