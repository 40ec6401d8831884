//! The OVSDB client and the OVN transactions against real `ovsdb-server` processes, and against a peer that misbehaves.

mod certificates;
mod launch;
mod misbehaving_peers;
mod northbound;
mod peer;
mod proxy;
mod raft;
mod southbound;
mod standalone;
mod tls;

use std::time::Duration;

use ovn_chassis::ovsdb::{Client, Settings, Status};

/// Longer than anything here takes on a busy machine; a test that passes never waits for it.
const PATIENCE: Duration = Duration::from_secs(30);

fn settings(remotes: &str, database: &str) -> Settings {
    Settings::new(remotes.parse().unwrap(), database)
}

/// Waits for the next state that `wanted` picks and returns what it says.
async fn status_until(client: &Client, wanted: impl Fn(&Status) -> bool) -> Status {
    let mut status = client.status();
    let found = tokio::time::timeout(PATIENCE, status.wait_for(|status| wanted(status))).await;
    match found {
        Ok(found) => found.unwrap().clone(),
        Err(_) => panic!("status stays: {}", *client.status().borrow()),
    }
}

async fn connected(client: &Client) {
    status_until(client, |status| matches!(status, Status::Connected { .. })).await;
}

/// The message of the state in which the client stays away.
async fn away_because(client: &Client, words: &str) -> String {
    let status = status_until(
        client,
        |status| matches!(status, Status::Away { fault, .. } if fault.to_string().contains(words)),
    );
    status.await.to_string()
}
