//! Transactions, monitors and reconnects against a standalone `ovsdb-server`.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use ovn_chassis_ovsdb::{
    Client, ClientError, Condition, ConnectionError, Datum, MonitorRequest, Mutation, Operation,
    Replica, Row, ServerErrorKind, Status,
};
use test_support::ovsdb::{NORTHBOUND, SOUTHBOUND, Server, Transport, unique_loopback_ip};
use test_support::proxy::Proxy;

use super::{
    INFINITE_DELAY, TIMEOUT, insert_switch, select_switches, settings, switch_columns,
    wait_for_connection, wait_for_disconnect, wait_for_error,
};

fn has_switch(replica: &Replica, name: &str) -> bool {
    replica
        .table("Logical_Switch")
        .values()
        .any(|row| row.text("name") == Ok(name))
}

#[tokio::test]
async fn transacts_over_unix_and_tcp() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::standalone(dir.path(), NORTHBOUND, Transport::Tcp);
    for (number, remote) in [server.unix_remote(), server.remote()].iter().enumerate() {
        let client = Client::spawn(settings(remote, NORTHBOUND.name));
        let plan = [insert_switch(&format!("ls{number}")), select_switches()];
        let outcomes = client.transact(&plan, TIMEOUT).await.unwrap();
        assert_eq!(outcomes[1].rows().len(), number + 1);
    }
}

#[tokio::test]
async fn rejected_transaction_is_atomic() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::standalone(dir.path(), NORTHBOUND, Transport::Tcp);
    let client = Client::spawn(settings(&server.unix_remote(), NORTHBOUND.name));

    let guard = Operation::guard(
        "NB_Global",
        vec![],
        &["name"],
        vec![Row::new().with("name", "other")],
    );
    let duplicate = Operation::insert("Address_Set", Row::new().with("name", "as"));
    let unknown_table = Operation::select("No_Such_Table", vec![], &["name"]);
    for (failing, expected) in [
        (vec![guard], ServerErrorKind::TimedOut),
        (
            vec![duplicate.clone(), duplicate],
            ServerErrorKind::ConstraintViolation,
        ),
        (vec![unknown_table], ServerErrorKind::SyntaxError),
    ] {
        let plan = [vec![insert_switch("a")], failing].concat();
        let error = client.transact(&plan, TIMEOUT).await.unwrap_err();
        assert_eq!(error.server_error().unwrap().kind(), expected, "{error}");
    }

    let outcomes = client
        .transact(&[select_switches()], TIMEOUT)
        .await
        .unwrap();
    assert_eq!(outcomes[0].rows(), []);
}

#[tokio::test]
async fn recovers_from_paused_server() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::standalone(dir.path(), NORTHBOUND, Transport::Tcp);
    let mut settings = settings(&server.remote(), NORTHBOUND.name);
    settings.probe_interval = Duration::from_millis(300);
    settings.connect_timeout = Duration::from_millis(500);
    let client = Client::spawn(settings);
    wait_for_connection(&client).await;

    server.pause();
    let error = client
        .transact(&[insert_switch("late")], Duration::from_millis(200))
        .await
        .unwrap_err();
    assert!(matches!(error, ClientError::Timeout { .. }), "{error}");
    let error = wait_for_disconnect(&client).await;
    assert!(
        matches!(*error, ConnectionError::InactivityTimeout(_)),
        "{error}"
    );

    // While disconnected, the transaction is not sent at all.
    let error = client
        .transact(&[insert_switch("never")], Duration::from_millis(200))
        .await
        .unwrap_err();
    assert!(matches!(error, ClientError::Unavailable { .. }), "{error}");
    server.resume();
    wait_for_connection(&client).await;

    let outcomes = client
        .transact(&[select_switches()], TIMEOUT)
        .await
        .unwrap();
    let names: Vec<&str> = outcomes[0]
        .rows()
        .iter()
        .map(|row| row.text("name").unwrap())
        .collect();
    assert!(
        !names.contains(&"never"),
        "a transaction was sent after its timeout: {names:?}"
    );
}

#[tokio::test]
async fn reconnects_after_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = Server::standalone(dir.path(), NORTHBOUND, Transport::Tcp);
    let client = Client::spawn(settings(&server.unix_remote(), NORTHBOUND.name));
    wait_for_connection(&client).await;

    server.kill();
    wait_for_disconnect(&client).await;

    // The transaction waits for the server to restart.
    let call = tokio::spawn(async move { client.transact(&[select_switches()], TIMEOUT).await });
    server.start();
    call.await.unwrap().unwrap();
}

#[tokio::test]
async fn view_tracks_the_database() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = Server::standalone(dir.path(), NORTHBOUND, Transport::Tcp);
    let client = Client::spawn(settings(&server.unix_remote(), NORTHBOUND.name));

    client
        .transact(&[insert_switch("first")], TIMEOUT)
        .await
        .unwrap();
    let tables = switch_columns(&["name", "other_config"]);
    let mut view = client.monitor(tables).await.unwrap();
    view.wait_for(TIMEOUT, |replica| has_switch(replica, "first"))
        .await
        .unwrap();

    server.ctl_line("ls-add second -- set Logical_Switch second other_config:a=b other_config:c=d");
    view.wait_for(TIMEOUT, |replica| has_switch(replica, "second"))
        .await
        .unwrap();

    server.ctl_line("remove Logical_Switch second other_config a");
    view.wait_for(TIMEOUT, |replica| {
        let mut rows = replica.table("Logical_Switch").values();
        rows.any(|row| row.text_map("other_config") == Ok(vec![("c", "d")]))
    })
    .await
    .unwrap();

    server.kill();
    wait_for_disconnect(&client).await;
    assert!(view.current().is_none(), "the view returned stale data");

    server.start();
    server.ctl(&["ls-del", "first"]);
    view.wait_for(TIMEOUT, |replica| {
        !has_switch(replica, "first") && has_switch(replica, "second")
    })
    .await
    .unwrap();
    assert!(matches!(
        *client.status().borrow(),
        Status::Connected { synced: true, .. }
    ));
}

#[tokio::test]
async fn monitor_conditions_filter_rows() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::standalone(dir.path(), NORTHBOUND, Transport::Tcp);
    server.ctl(&["ls-add", "wanted", "--", "ls-add", "other"]);
    let client = Client::spawn(settings(&server.unix_remote(), NORTHBOUND.name));

    let request = MonitorRequest {
        any_of: vec![Condition::equals("name", "wanted")],
        ..MonitorRequest::columns(&["name"])
    };
    let mut view = client
        .monitor(BTreeMap::from([("Logical_Switch".to_owned(), request)]))
        .await
        .unwrap();
    let replica = view.wait_for(TIMEOUT, |_| true).await.unwrap();
    assert_eq!(replica.table("Logical_Switch").len(), 1);

    // A row that starts to match the condition arrives as an insertion.
    let rename = Operation::update(
        "Logical_Switch",
        vec![Condition::equals("name", "other")],
        Row::new().with("name", "wanted"),
    );
    client.transact(&[rename], TIMEOUT).await.unwrap();
    view.wait_for(TIMEOUT, |replica| {
        replica.table("Logical_Switch").len() == 2
    })
    .await
    .unwrap();
}

#[tokio::test]
async fn reports_unknown_column() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::standalone(dir.path(), NORTHBOUND, Transport::Tcp);
    let client = Client::spawn(settings(&server.unix_remote(), NORTHBOUND.name));

    let tables = switch_columns(&["colour"]);
    let view = client.monitor(tables).await.unwrap();
    wait_for_error(&client, "no column `colour` in table `Logical_Switch`").await;
    assert!(view.current().is_none());
}

#[tokio::test]
async fn reports_unknown_database() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::standalone(dir.path(), NORTHBOUND, Transport::Tcp);
    let client = Client::spawn(settings(&server.unix_remote(), SOUTHBOUND.name));

    let message = wait_for_error(&client, "has no database `OVN_Southbound`").await;
    assert!(message.starts_with(&server.unix_remote()), "{message}");
}

#[tokio::test]
async fn answers_server_echo() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::standalone(dir.path(), NORTHBOUND, Transport::Tcp);

    // Add a listener that probes every second instead of every five.
    let ip = unique_loopback_ip();
    server.ctl_line(&format!(
        "set-connection ptcp:6650:{ip} -- set Connection . inactivity_probe=1000"
    ));
    server.appctl(&[
        "ovsdb-server/add-remote",
        "db:OVN_Northbound,NB_Global,connections",
    ]);
    let listener = SocketAddr::new(ip, 6650);
    test_support::poll_until("the second listener", TIMEOUT, || {
        TcpStream::connect(listener)
    });

    let proxy = Proxy::bind("127.0.0.1:0".parse().unwrap(), listener).unwrap();
    let mut settings = settings(&format!("tcp:{}", proxy.address()), NORTHBOUND.name);
    settings.probe_interval = INFINITE_DELAY;
    let client = Client::spawn(settings);
    wait_for_connection(&client).await;

    let status = client.status();
    // The server would close the connection instead of sending a second unanswered echo.
    let mut output = proxy.server_output();
    let echoes =
        output.wait_for(|output| String::from_utf8_lossy(output).matches("\"echo\"").count() >= 4);
    tokio::time::timeout(TIMEOUT, echoes)
        .await
        .expect("no echoes")
        .unwrap();
    assert!(
        matches!(*status.borrow(), Status::Connected { .. }),
        "{}",
        *status.borrow()
    );
    client
        .transact(&[select_switches()], TIMEOUT)
        .await
        .unwrap();
}

#[tokio::test]
async fn handles_large_messages() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::standalone(dir.path(), NORTHBOUND, Transport::Tcp);
    let client = Client::spawn(settings(&server.remote(), NORTHBOUND.name));

    let plan: Vec<Operation> = (0..20_000)
        .map(|number| insert_switch(&format!("ls{number}")))
        .collect();
    client.transact(&plan, TIMEOUT).await.unwrap();
    let outcomes = client
        .transact(&[select_switches()], TIMEOUT)
        .await
        .unwrap();
    assert_eq!(outcomes[0].rows().len(), 20_000);

    let mut limited = settings(&server.remote(), NORTHBOUND.name);
    limited.max_frame_size = 100_000;
    let client = Client::spawn(limited);

    let error = client
        .transact(&[select_switches()], TIMEOUT)
        .await
        .unwrap_err();
    assert!(
        error.to_string().contains("longer than 100000 bytes"),
        "{error}"
    );
}

#[tokio::test]
async fn mutates_only_given_keys() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::standalone(dir.path(), NORTHBOUND, Transport::Tcp);
    server.ctl_line("ls-add a -- set Logical_Switch a external_ids:keep=me external_ids:remove=me");
    let client = Client::spawn(settings(&server.unix_remote(), NORTHBOUND.name));

    let remove = Mutation::delete("external_ids", Datum::set(["remove"]));
    let add = Mutation::insert("external_ids", Datum::map([("new", "one")]));
    let plan = [
        Operation::mutate("Logical_Switch", vec![], vec![remove, add]),
        Operation::select("Logical_Switch", vec![], &["external_ids"]),
    ];
    let outcomes = client.transact(&plan, TIMEOUT).await.unwrap();
    assert_eq!(outcomes[0].count(), 1);
    assert_eq!(
        outcomes[1].rows()[0].text_map("external_ids").unwrap(),
        [("keep", "me"), ("new", "one")]
    );
}

#[tokio::test]
async fn task_stops_with_last_handle() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::standalone(dir.path(), NORTHBOUND, Transport::Tcp);
    let client = Client::spawn(settings(&server.unix_remote(), NORTHBOUND.name));
    wait_for_connection(&client).await;

    let mut status = client.status();
    let second = client.clone();
    drop(client);
    second
        .transact(&[select_switches()], TIMEOUT)
        .await
        .unwrap();
    drop(second);
    let stopped = async { while status.changed().await.is_ok() {} };
    tokio::time::timeout(TIMEOUT, stopped)
        .await
        .expect("the task is still running");
}
