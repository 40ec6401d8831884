//! Process-level tests: the controller and the agents run as processes against a real API server
//! and real OVN databases and daemons. There is no kubelet, so Nodes and Pods are only API objects.
//!
//! All tests but those in [`operator`] run in sidecar mode, with the token of the confined
//! controller.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    reason = "tests fail by panicking"
)]

mod agent_rbac;
mod batched_moves;
mod certificate_rotation;
mod chaos;
mod chart;
mod chassis_ownership;
mod cli;
mod cluster_policies;
mod conditions;
mod confinement;
mod connections;
mod controller_crashes;
mod cordon;
mod crd_protection;
mod database_contents;
mod docs_examples;
mod drain_failures;
mod drain_guide;
mod drain_latency;
mod etcd_restore;
mod failover;
mod gateways;
mod gitops;
mod harness;
mod history;
mod hostile_objects;
mod kubectl_drain;
mod local_database;
mod maintenance;
mod make_before_break;
mod misconfiguration;
mod monitoring;
mod move_cost;
mod node_account;
mod node_ownership;
mod node_removal;
mod operator;
mod other_releases;
mod ovn_versions;
mod placement;
mod pod_status;
mod raft;
mod reinstall;
mod rejected_writes;
mod rendered_objects;
mod scale;
mod service_names;
mod shared_labels;
mod sidecar;
mod sidecar_hooks;
mod simulated_agents;
mod system_id;
mod validation;
mod workload_protection;
