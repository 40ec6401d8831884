//! Flags and environment of `ovn-chassis controller`, parsed once.

use std::net::SocketAddr;
use std::time::Duration;

use clap::Args;

use crate::k8s::lease::LeaseSettings;
use crate::ops::LogFormat;
use crate::ovsdb::ServerNames;

/// Flags as they are typed.
#[derive(Clone, Debug, Args)]
pub struct ControllerArgs {
    /// Namespace of the lease.
    #[arg(long, env = "POD_NAMESPACE", default_value = "ovn-chassis-system")]
    pub lease_namespace: String,
    /// Name of the lease.
    #[arg(long, default_value = "ovn-chassis-controller")]
    pub lease_name: String,
    /// Seconds after which a lease that is not renewed may be taken over.
    #[arg(long, default_value_t = 15, value_parser = clap::value_parser!(u64).range(2..=300))]
    pub lease_duration_seconds: u64,
    /// Who claims the lease; must differ between replicas.
    #[arg(long, env = "POD_NAME")]
    pub identity: String,
    /// Where /healthz, /readyz and /metrics answer.
    #[arg(long, default_value = "127.0.0.1:8080")]
    pub metrics_addr: SocketAddr,
    /// Our own image. Default: what this process' own pod runs. How it is pulled always comes from that pod.
    #[arg(long)]
    pub image: Option<String>,
    /// Seconds that a Job may work.
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(i64).range(1..=86_400))]
    pub job_deadline_seconds: i64,
    /// Seconds that a drain waits for a silent agent, or for the gateway ports of a Node that is gone.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub dead_agent_wait_seconds: u64,
    /// What the certificates of the OVN databases have to prove.
    #[arg(long, value_enum, default_value_t = ServerNames::Verify)]
    pub ovsdb_verify: ServerNames,
    /// Host of the API server as the nodes' pods reach it, if not by the address that the kubelet gives them.
    #[arg(long, requires = "agent_api_server_port")]
    pub agent_api_server_host: Option<String>,
    /// Its port.
    #[arg(long, requires = "agent_api_server_host")]
    pub agent_api_server_port: Option<u16>,
    /// How log lines look.
    #[arg(long, default_value = "text")]
    pub log_format: LogFormat,
}

impl ControllerArgs {
    pub(super) fn job_deadline(&self) -> Duration {
        Duration::from_secs(self.job_deadline_seconds.unsigned_abs())
    }

    pub(super) fn lease(&self) -> LeaseSettings {
        let Self {
            lease_namespace: namespace,
            lease_name: name,
            identity,
            ..
        } = self.clone();
        LeaseSettings {
            namespace,
            name,
            identity,
            duration: Duration::from_secs(self.lease_duration_seconds),
        }
    }
}
