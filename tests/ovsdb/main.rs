//! Tests of the OVSDB client and the OVN transactions, against `ovsdb-server` and a mock server.

mod mock_server;
mod northbound;
mod protocol_errors;
mod raft;
mod southbound;
mod standalone;
mod tls;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ovn_chassis_ovsdb::{
    Client, ConnectionError, Credentials, MonitorRequest, Operation, Row, Settings, Status,
    TlsMaterial,
};
use test_support::pki::{CertificateAuthority, Identity};
use tokio::sync::watch;

/// Generous enough for a busy machine. A passing test never waits this long.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Longer than any test, so a timer with this delay never fires.
const INFINITE_DELAY: Duration = Duration::from_secs(600);

fn settings(remotes: &str, database: &str) -> Settings {
    Settings::new(remotes.parse().unwrap(), database)
}

/// Returns settings with which the client tries each endpoint only once.
fn settings_without_retry(remotes: &str, database: &str) -> Settings {
    Settings {
        min_backoff: INFINITE_DELAY,
        max_backoff: INFINITE_DELAY,
        ..settings(remotes, database)
    }
}

/// Returns TLS material that trusts `ca` and presents `identity`.
fn tls_material(ca: &CertificateAuthority, identity: &Identity) -> TlsMaterial {
    TlsMaterial {
        ca: ca.certificate.clone().into_bytes(),
        certificate: identity.certificate.clone().into_bytes(),
        key: identity.key.clone().into_bytes(),
    }
}

/// Returns TLS material that trusts `ca` and presents a new certificate issued by it.
fn client_material(ca: &CertificateAuthority) -> TlsMaterial {
    tls_material(ca, &ca.identity_for("client.example"))
}

fn fixed_credentials(material: TlsMaterial) -> Credentials {
    watch::channel(Some(material)).1
}

fn insert_switch(name: &str) -> Operation {
    Operation::insert("Logical_Switch", Row::new().with("name", name))
}

fn select_switches() -> Operation {
    Operation::select("Logical_Switch", vec![], &["name"])
}

/// Returns the monitor requests for `columns` of the `Logical_Switch` table.
fn switch_columns(columns: &[&str]) -> BTreeMap<String, MonitorRequest> {
    BTreeMap::from([(
        "Logical_Switch".to_owned(),
        MonitorRequest::columns(columns),
    )])
}

async fn wait_for_status(client: &Client, predicate: impl Fn(&Status) -> bool) -> Status {
    let mut status = client.status();
    match tokio::time::timeout(TIMEOUT, status.wait_for(predicate)).await {
        Ok(status) => status.unwrap().clone(),
        Err(_) => panic!("timed out with status: {}", *client.status().borrow()),
    }
}

async fn wait_for_connection(client: &Client) {
    wait_for_status(client, |status| matches!(status, Status::Connected { .. })).await;
}

fn connection_error(status: &Status) -> Option<Arc<ConnectionError>> {
    match status {
        Status::Connected { .. } => None,
        Status::Disconnected { cause: error, .. } => Some(error.clone()),
    }
}

/// Waits until the client is disconnected and returns the cause.
async fn wait_for_disconnect(client: &Client) -> Arc<ConnectionError> {
    let status = wait_for_status(client, |status| connection_error(status).is_some()).await;
    connection_error(&status).unwrap()
}

/// Waits for a connection error that contains `expected`, and returns the status message.
async fn wait_for_error(client: &Client, expected: &str) -> String {
    let status = wait_for_status(client, |status| {
        connection_error(status).is_some_and(|error| error.to_string().contains(expected))
    })
    .await;
    status.to_string()
}
