//! Leader discovery, failover and monitor resumption against a Raft cluster.

use std::time::Duration;

use ovn_chassis_ovn::OvnError;
use ovn_chassis_ovn::southbound::commit_chassis_del;
use ovn_chassis_ovsdb::{
    Client, ClientError, Operation, ServerVerification, Settings, Status, View,
};
use test_support::ovsdb::{Cluster, NORTHBOUND, SOUTHBOUND, Server, Transport};
use test_support::pki::CertificateAuthority;
use test_support::proxy::Proxy;

use super::northbound::evacuate;
use super::southbound::deregister;
use super::{
    TIMEOUT, client_material, fixed_credentials, insert_switch, select_switches, settings,
    switch_columns, wait_for_connection, wait_for_disconnect, wait_for_error, wait_for_status,
};

fn tls_settings(remotes: &str, database: &str, ca: &CertificateAuthority) -> Settings {
    settings(remotes, database).with_tls(
        fixed_credentials(client_material(ca)),
        ServerVerification::Verify,
    )
}

fn connected_endpoint(status: &Status) -> Option<String> {
    match status {
        Status::Connected { endpoint, .. } => Some(endpoint.clone()),
        Status::Disconnected { .. } => None,
    }
}

fn members_except(cluster: &Cluster, excluded: usize) -> impl Iterator<Item = &Server> {
    cluster
        .members
        .iter()
        .enumerate()
        .filter(move |(index, _)| *index != excluded)
        .map(|(_, member)| member)
}

async fn wait_for_switch_count(view: &mut View, count: usize) {
    view.wait_for(TIMEOUT, |replica| {
        replica.table("Logical_Switch").len() == count
    })
    .await
    .unwrap_or_else(|| panic!("the view never had {count} switches"));
}

#[tokio::test]
async fn fails_over_when_leader_dies() {
    let dir = tempfile::tempdir().unwrap();
    let ca = CertificateAuthority::new("ca");
    let mut cluster = Cluster::start(dir.path(), NORTHBOUND, 3, Transport::Tls(&ca));
    let client = Client::spawn(tls_settings(&cluster.remotes(), NORTHBOUND.name, &ca));

    client
        .transact(&[insert_switch("before")], TIMEOUT)
        .await
        .unwrap();
    let mut view = client.monitor(switch_columns(&["name"])).await.unwrap();
    wait_for_switch_count(&mut view, 1).await;

    let leader = cluster.leader();
    assert_eq!(
        connected_endpoint(&client.status().borrow()),
        Some(cluster.members[leader].remote())
    );
    cluster.members[leader].kill();
    wait_for_disconnect(&client).await;

    // The transaction waits for the election and is committed exactly once.
    client
        .transact(&[insert_switch("after")], TIMEOUT)
        .await
        .unwrap();
    let successor = cluster.leader();
    assert_ne!(successor, leader);
    assert_eq!(
        connected_endpoint(&client.status().borrow()),
        Some(cluster.members[successor].remote())
    );
    wait_for_switch_count(&mut view, 2).await;
}

#[tokio::test]
async fn leaves_deposed_leader() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(dir.path(), NORTHBOUND, 3, Transport::Tcp);
    let client = Client::spawn(settings(&cluster.remotes(), NORTHBOUND.name));
    wait_for_connection(&client).await;

    let leader = cluster.leader();
    let first = cluster.members[leader].remote();

    // A paused leader loses its leadership, and learns that when it resumes.
    cluster.members[leader].pause();
    let successor = test_support::poll_until("a new leader", TIMEOUT, || {
        members_except(&cluster, leader)
            .find(|member| member.is_leader())
            .ok_or("no leader")
    });
    cluster.members[leader].resume();

    let second = successor.remote();
    let status = wait_for_status(&client, |status| {
        connected_endpoint(status).is_some_and(|endpoint| endpoint != first)
    })
    .await;
    assert_eq!(connected_endpoint(&status), Some(second));
}

#[tokio::test]
async fn rejects_followers() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(dir.path(), NORTHBOUND, 3, Transport::Tcp);
    let leader = cluster.leader();
    let followers: Vec<String> = members_except(&cluster, leader)
        .map(Server::remote)
        .collect();
    let client = Client::spawn(settings(&followers.join(","), NORTHBOUND.name));

    wait_for_error(&client, "the server is a follower, not the leader").await;
    let select = [select_switches()];
    let error = client
        .transact(&select, Duration::from_millis(300))
        .await
        .unwrap_err();
    assert!(error.to_string().contains("not the leader"), "{error}");
}

#[tokio::test]
async fn leaves_partitioned_member() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), NORTHBOUND, 3, Transport::Tcp);
    let client = Client::spawn(settings(&cluster.remotes(), NORTHBOUND.name));
    wait_for_connection(&client).await;

    let leader = cluster.leader();
    for index in (0..3).filter(|index| *index != leader) {
        cluster.members[index].kill();
    }
    wait_for_disconnect(&client).await;
    let select = [select_switches()];
    let error = client
        .transact(&select, Duration::from_millis(300))
        .await
        .unwrap_err();
    assert!(matches!(error, ClientError::Unavailable { .. }), "{error}");
}

#[tokio::test]
async fn rejects_relay() {
    let dir = tempfile::tempdir().unwrap();
    let ca = CertificateAuthority::new("ca");
    let transport = Transport::Tls(&ca);
    let cluster = Cluster::start(&dir.path().join("sb"), SOUTHBOUND, 3, transport);
    let relay = Server::relay(
        &dir.path().join("relay"),
        SOUTHBOUND,
        &cluster.remotes(),
        transport,
    );
    cluster.members[cluster.leader()].ctl(&["chassis-add", "gw1", "geneve", "192.0.2.1"]);

    let client = Client::spawn(tls_settings(&relay.remote(), SOUTHBOUND.name, &ca));

    wait_for_error(&client, "the server is a relay").await;
    let error = commit_chassis_del(&client, &"gw1".into(), None, Duration::from_millis(300))
        .await
        .unwrap_err();
    assert!(
        error.to_string().contains("the server is a relay"),
        "{error}"
    );

    // If the list also has the cluster members, the client uses those.
    let both = format!("{},{}", relay.remote(), cluster.remotes());
    let client = Client::spawn(tls_settings(&both, SOUTHBOUND.name, &ca));

    assert_eq!(deregister(&client, "gw1").await, 2);
}

#[tokio::test]
async fn commits_do_not_change_status() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(dir.path(), NORTHBOUND, 1, Transport::Tcp);
    let client = Client::spawn(settings(&cluster.remotes(), NORTHBOUND.name));
    wait_for_connection(&client).await;

    let mut status = client.status();
    status.borrow_and_update();
    cluster.members[0].ctl(&["ls-add", "ls0"]);
    let select = [select_switches()];
    for _ in 0..10 {
        // Each round trip makes the client process the updates that have arrived.
        client.transact(&select, TIMEOUT).await.unwrap();
    }
    assert!(!status.has_changed().unwrap(), "{}", *status.borrow());
}

/// A clustered server resumes a monitor from its last transaction ID and sends only the changes.
#[tokio::test]
async fn monitor_resumes_after_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), NORTHBOUND, 1, Transport::Tcp);
    let proxy = Proxy::bind("127.0.0.1:0".parse().unwrap(), cluster.members[0].address()).unwrap();
    let remote = format!("tcp:{}", proxy.address());
    let client = Client::spawn(settings(&remote, NORTHBOUND.name));

    let plan: Vec<Operation> = (0..500)
        .map(|number| insert_switch(&format!("switch-{number:04}")))
        .collect();
    client.transact(&plan, TIMEOUT).await.unwrap();
    let mut view = client.monitor(switch_columns(&["name"])).await.unwrap();
    wait_for_switch_count(&mut view, 500).await;
    let initial_length = proxy.server_output().borrow().len();

    cluster.members[0].kill();
    wait_for_disconnect(&client).await;
    assert!(view.current().is_none());
    cluster.members[0].start();
    client
        .transact(&[insert_switch("one-more")], TIMEOUT)
        .await
        .unwrap();
    wait_for_switch_count(&mut view, 501).await;

    let output = proxy.server_output().borrow().clone();
    let resent = String::from_utf8_lossy(&output[initial_length..]);
    assert!(!resent.contains("switch-0123"), "all rows were sent again");
    assert!(resent.contains("[true,\""), "the server did not resume");
}

/// Whatever the outcome of an evacuation during which the leader dies, a retry removes all rows of
/// the chassis and no others.
#[tokio::test]
async fn evacuation_survives_failover() {
    let dir = tempfile::tempdir().unwrap();
    let ca = CertificateAuthority::new("ca");
    let mut cluster = Cluster::start(dir.path(), NORTHBOUND, 3, Transport::Tls(&ca));
    let client = Client::spawn(tls_settings(&cluster.remotes(), NORTHBOUND.name, &ca));

    let server = &cluster.members[cluster.leader()];
    server.ctl(&["lr-add", "lr0"]);
    for number in 0..20 {
        server.ctl_line(&format!(
            "lrp-add lr0 lrp{number} 00:00:00:00:00:{number:02x} 10.0.{number}.1/24 \
             -- lrp-set-gateway-chassis lrp{number} gw1 3 \
             -- lrp-set-gateway-chassis lrp{number} gw2 2"
        ));
    }
    wait_for_connection(&client).await;

    let chassis = "gw1".into();
    let evacuation = tokio::spawn({
        let client = client.clone();
        async move { evacuate(&client, &"gw1".into()).await }
    });
    tokio::task::yield_now().await;
    let leader = cluster.leader();
    cluster.members[leader].kill();
    match evacuation.await.unwrap() {
        Ok(rows) => assert!(rows == 20 || rows == 0),
        Err(error) => assert!(matches!(error, OvnError::Client(_)), "{error}"),
    }

    evacuate(&client, &chassis).await.unwrap();
    assert_eq!(evacuate(&client, &chassis).await.unwrap(), 0);
    let survivor = cluster.leader();
    let remaining =
        cluster.members[survivor].ctl_line("--bare --columns=chassis_name list Gateway_Chassis");
    let remaining: Vec<&str> = remaining.split_whitespace().collect();
    assert_eq!(remaining, vec!["gw2"; 20]);
}
