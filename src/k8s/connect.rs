//! A client from KUBECONFIG, `~/.kube/config` or a pod's service account.

use std::path::Path;
use std::time::Duration;

use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Client, Config};

use super::call::ClusterError;
use super::watch::WATCH_SECONDS;

/// How long a watch lasts for which kube chooses the time.
const KUBES_WATCH_SECONDS: u32 = 290;

/// Connects the controller or an agent. Nothing is sent yet.
pub async fn connect() -> Result<Client, ClusterError> {
    client(Config::infer().await.map_err(unusable)?, WATCH_SECONDS)
}

/// Connects as a person asks for it: by another kubeconfig, or by another context than the current one.
pub async fn connect_to(
    kubeconfig: Option<&Path>,
    context: Option<String>,
) -> Result<Client, ClusterError> {
    let config = if kubeconfig.is_none() && context.is_none() {
        Config::infer().await.map_err(unusable)?
    } else {
        let file = kubeconfig
            .map_or_else(Kubeconfig::read, Kubeconfig::read_from)
            .map_err(unusable)?;
        let options = KubeConfigOptions {
            context,
            ..KubeConfigOptions::default()
        };
        Config::from_custom_kubeconfig(file, &options)
            .await
            .map_err(unusable)?
    };
    client(config, KUBES_WATCH_SECONDS)
}

fn client(mut config: Config, watch_seconds: u32) -> Result<Client, ClusterError> {
    config.connect_timeout = Some(Duration::from_secs(5));
    config.write_timeout = Some(Duration::from_secs(10));
    // A watch may be quiet until its end; single calls have their own, much shorter deadline.
    config.read_timeout = Some(Duration::from_secs(u64::from(watch_seconds) + 5));
    Client::try_from(config).map_err(unusable)
}

fn unusable(error: impl std::error::Error + Send + Sync + 'static) -> ClusterError {
    ClusterError::Config(Box::new(error))
}
