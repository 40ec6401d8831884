//! Builds a client from KUBECONFIG, `~/.kube/config` or the pod's ServiceAccount.

use std::path::Path;
use std::time::Duration;

use hyper_util::client::proxy::matcher::Matcher;
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Client, Config};

use super::call::KubeError;
use super::watch::WATCH_TIMEOUT_SECONDS;

/// The `timeoutSeconds` that kube sets on a watch by default.
const DEFAULT_WATCH_TIMEOUT_SECONDS: u32 = 290;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// Builds a client for the controller or an agent. No request is sent yet.
pub async fn connect() -> Result<Client, KubeError> {
    let config = Config::infer().await.map_err(config_error)?;
    build_client(config, WATCH_TIMEOUT_SECONDS)
}

/// Builds a client for the CLI, optionally from another kubeconfig file or context.
pub async fn connect_to(
    kubeconfig: Option<&Path>,
    context: Option<String>,
) -> Result<Client, KubeError> {
    let mut config = if kubeconfig.is_none() && context.is_none() {
        Config::infer().await.map_err(config_error)?
    } else {
        let file = match kubeconfig {
            Some(path) => Kubeconfig::read_from(path),
            None => Kubeconfig::read(),
        };
        let options = KubeConfigOptions {
            context,
            ..KubeConfigOptions::default()
        };
        Config::from_custom_kubeconfig(file.map_err(config_error)?, &options)
            .await
            .map_err(config_error)?
    };
    if is_exempt_from_proxy(&config) {
        config.proxy_url = None;
    }
    build_client(config, DEFAULT_WATCH_TIMEOUT_SECONDS)
}

/// Whether `NO_PROXY` lists the API server. kube looks for the proxy there instead.
fn is_exempt_from_proxy(config: &Config) -> bool {
    let exempt = std::env::var("NO_PROXY").or_else(|_| std::env::var("no_proxy"));
    config
        .proxy_url
        .as_ref()
        .zip(exempt.ok())
        .is_some_and(|(proxy, exempt)| {
            let matcher = Matcher::builder().all(proxy.to_string()).no(exempt).build();
            matcher.intercept(&config.cluster_url).is_none()
        })
}

fn build_client(mut config: Config, watch_timeout_seconds: u32) -> Result<Client, KubeError> {
    config.connect_timeout = Some(CONNECT_TIMEOUT);
    config.write_timeout = Some(WRITE_TIMEOUT);
    // A watch may be idle until it times out. Other requests have their own, shorter timeout.
    config.read_timeout = Some(Duration::from_secs(u64::from(watch_timeout_seconds) + 5));
    Client::try_from(config).map_err(config_error)
}

fn config_error(error: impl std::error::Error + Send + Sync + 'static) -> KubeError {
    KubeError::Config(Box::new(error))
}
