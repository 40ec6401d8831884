//! Command-line flags and environment variables of `ovn-chassis controller`.

use std::net::SocketAddr;
use std::time::Duration;

use clap::Args;
use ovn_chassis_ovsdb::ServerVerification;
use ovn_chassis_runtime::k8s::lease::LeaseSettings;
use ovn_chassis_runtime::ops::LogFormat;
use ovn_chassis_runtime::ops::duration::seconds_in;

/// Run the controller.
#[derive(Clone, Debug, Args)]
pub struct ControllerArgs {
    /// Namespace of the controller's Deployment, its Lease and the drain blockers.
    #[arg(long, env = "POD_NAMESPACE", default_value = "ovn-chassis-system")]
    pub lease_namespace: String,
    /// Name of the leader election Lease.
    #[arg(long, default_value = "ovn-chassis-controller")]
    pub lease_name: String,
    /// Seconds after which another replica may take over a Lease that has not been renewed.
    #[arg(long, default_value_t = 15, value_name = "DURATION", value_parser = seconds_in(2..=300))]
    pub lease_duration_seconds: u32,
    /// Leader election identity. Must be unique among the replicas.
    #[arg(long, env = "POD_NAME")]
    pub identity: String,
    /// Address to serve /healthz, /readyz and /metrics on.
    #[arg(long, default_value = "127.0.0.1:8080")]
    pub metrics_addr: SocketAddr,
    /// The ovn-chassis image. Defaults to the image of the controller's pod, which always provides
    /// the pull policy and pull secrets.
    #[arg(long)]
    pub image: Option<String>,
    /// Seconds without progress until a Job fails.
    #[arg(long, default_value_t = 300, value_name = "DURATION", value_parser = seconds_in(1..=86_400))]
    pub job_deadline_seconds: u32,
    /// Seconds that a drain waits for an unresponsive agent, or for the gateway ports of a deleted
    /// Node to move.
    #[arg(long, default_value_t = 30, value_name = "DURATION", value_parser = seconds_in(1..=3600))]
    pub dead_agent_wait_seconds: u32,
    /// How to verify the server certificates of the OVN databases.
    #[arg(long, value_enum, default_value_t = ServerVerification::Verify)]
    pub ovsdb_verify: ServerVerification,
    /// Log output format.
    #[arg(long, default_value = "text")]
    pub log_format: LogFormat,
}

impl ControllerArgs {
    pub(super) fn job_deadline(&self) -> Duration {
        Duration::from_secs(self.job_deadline_seconds.into())
    }

    pub(super) fn lease(&self) -> LeaseSettings {
        LeaseSettings {
            namespace: self.lease_namespace.clone(),
            name: self.lease_name.clone(),
            identity: self.identity.clone(),
            duration: Duration::from_secs(self.lease_duration_seconds.into()),
        }
    }
}
