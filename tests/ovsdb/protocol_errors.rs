//! UUID misbehaving server must cause an error, never a panic, a hang or incorrect data.

use std::collections::BTreeMap;
use std::time::Duration;

use ovn_chassis_ovsdb::{
    Client, ClientError, ConnectionError, MonitorRequest, Operation, Settings, TransactError,
};
use serde_json::{Value, json};

use super::mock_server::{Connection, MockServer};
use super::{
    TIMEOUT, settings_without_retry, wait_for_connection, wait_for_disconnect, wait_for_error,
};

fn mock_settings(server: &MockServer) -> Settings {
    settings_without_retry(&server.remote(), "T")
}

/// Returns the `_Server.Database` row of a cluster member.
fn member(leader: bool, index: u64) -> Value {
    let uuid = json!(["uuid", "00000000-0000-0000-0000-00000000000c"]);
    json!({
        "name": "T",
        "model": "clustered",
        "connected": true,
        "leader": leader,
        "index": index,
        "cid": uuid,
        "sid": uuid,
    })
}

fn select() -> [Operation; 1] {
    [Operation::select("X", vec![], &["name"])]
}

#[tokio::test]
async fn rejects_invalid_messages() {
    let cases: [(&[u8], &str); 6] = [
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", "does not speak OVSDB"),
        (b"\x15\x03\x03\x00\x02\x02\x28", "does not speak OVSDB"),
        (b"{\"id\": tru}", "message is not JSON"),
        (
            b"{\"hello\": \"world\"}",
            "not a JSON-RPC request, reply or notification",
        ),
        (
            b"{\"id\":1,\"result\":{\"Database\":{\"x\":{\"new\":7}}},\"error\":null}",
            "expected a row as an object",
        ),
        (
            b"{\"id\":1,\"result\":{},\"error\":null}",
            "has no database `T`",
        ),
    ];
    for (bytes, expected) in cases {
        let server = MockServer::bind().await;
        let client = Client::spawn(mock_settings(&server));
        let mut connection = server.accept().await;
        connection.send_bytes(bytes).await;
        wait_for_error(&client, expected).await;
        connection.wait_for_close().await;
    }
}

#[tokio::test]
async fn rejects_oversized_message() {
    let server = MockServer::bind().await;
    let mut settings = mock_settings(&server);
    settings.max_frame_size = 10_000;
    let client = Client::spawn(settings);

    let mut connection = server.accept().await;
    connection.send_bytes(b"{\"method\":\"").await;
    for _ in 0..20 {
        connection.send_bytes(&[b'x'; 1_000]).await;
    }
    wait_for_error(&client, "longer than 10000 bytes").await;
}

#[tokio::test]
async fn silent_server_times_out() {
    let server = MockServer::bind().await;
    let mut settings = mock_settings(&server);
    settings.connect_timeout = Duration::from_millis(200);
    let client = Client::spawn(settings);

    let _connection = server.accept().await;
    wait_for_error(&client, "no usable connection within 200 ms").await;
}

#[tokio::test]
async fn echo_and_inactivity_timeout() {
    let server = MockServer::bind().await;
    let mut settings = mock_settings(&server);
    settings.probe_interval = Duration::from_millis(100);
    let client = Client::spawn(settings);

    let mut connection = server.accept_as_standalone().await;
    wait_for_connection(&client).await;

    connection
        .send(json!({"id": "echo", "method": "echo", "params": [1, "two"]}))
        .await;
    let reply = loop {
        let message = connection.receive().await.unwrap();
        if message["id"] == "echo" {
            break message;
        }
        // This is the client's own inactivity probe.
        assert_eq!(message["method"], "echo");
        connection.reply(&message, json!([])).await;
    };
    assert_eq!(reply["result"], json!([1, "two"]));
    let error = wait_for_disconnect(&client).await;
    assert!(
        matches!(*error, ConnectionError::InactivityTimeout(_)),
        "{error}"
    );
}

#[tokio::test]
async fn rejects_malformed_replies() {
    for reply in [
        json!([]),
        json!([{}]),
        json!([{"rows": 7}]),
        json!({"rows": []}),
        json!(null),
        json!([null]),
    ] {
        let server = MockServer::bind().await;
        let client = Client::spawn(mock_settings(&server));
        let server_side = async {
            let mut connection = server.accept_as_standalone().await;
            let request = connection.expect_request("transact").await;
            connection.reply(&request, reply.clone()).await;
            connection
        };
        let plan = select();
        let (_connection, result) = tokio::join!(server_side, client.transact(&plan, TIMEOUT));
        let error = result.unwrap_err();
        let ClientError::Transact { source, .. } = &error else {
            panic!("{reply}: {error}");
        };
        assert!(
            matches!(**source, TransactError::Malformed(_)),
            "{reply}: {error}"
        );
    }
}

#[tokio::test]
async fn reports_loss_before_reply() {
    let server = MockServer::bind().await;
    let client = Client::spawn(mock_settings(&server));

    let server_side = async {
        let mut connection = server.accept_as_standalone().await;
        connection.expect_request("transact").await;
    };
    let plan = select();
    let ((), result) = tokio::join!(server_side, client.transact(&plan, TIMEOUT));
    let error = result.unwrap_err();
    assert!(
        matches!(error, ClientError::ConnectionLost { .. }),
        "{error}"
    );
    assert!(
        error.to_string().contains("closed the connection"),
        "{error}"
    );
}

#[tokio::test]
async fn ignores_late_reply() {
    let server = MockServer::bind().await;
    let client = Client::spawn(mock_settings(&server));

    let server_side = async {
        let mut connection = server.accept_as_standalone().await;
        let first = connection.expect_request("transact").await;
        let second = connection.expect_request("transact").await;
        connection
            .reply(&first, json!([{"rows": [{"name": "late"}]}]))
            .await;
        connection
            .reply(&second, json!([{"rows": [{"name": "right"}]}]))
            .await;
        connection
    };
    let client_side = async {
        let error = client
            .transact(&select(), Duration::from_millis(100))
            .await
            .unwrap_err();
        assert!(matches!(error, ClientError::Timeout { .. }), "{error}");
        client.transact(&select(), TIMEOUT).await.unwrap()
    };
    let (_connection, outcomes) = tokio::join!(server_side, client_side);
    assert_eq!(outcomes[0].rows()[0].text("name"), Ok("right"));
}

fn tables() -> BTreeMap<String, MonitorRequest> {
    BTreeMap::from([("X".to_owned(), MonitorRequest::columns(&["name"]))])
}

const UUID: &str = "00000000-0000-0000-0000-00000000000a";

async fn reply_schema(connection: &mut Connection) {
    let request = connection.expect_request("get_schema").await;
    connection
        .reply(
            &request,
            json!({"tables": {"X": {"columns": {"name": {"type": "string"}}}}}),
        )
        .await;
}

#[tokio::test]
async fn bad_update_invalidates_view() {
    let server = MockServer::bind().await;
    let client = Client::spawn(mock_settings(&server));

    let mut view = client.monitor(tables()).await.unwrap();
    let mut connection = server.accept_as_standalone().await;
    reply_schema(&mut connection).await;
    let request = connection.expect_request("monitor_cond_since").await;
    connection.reply(&request, json!([false, UUID, {}])).await;
    view.wait_for(TIMEOUT, |_| true).await.unwrap();
    let params = json!([0, UUID, {"X": {UUID: {"modify": {"name": "x"}}}}]);
    connection
        .send(json!({"id": null, "method": "update3", "params": params}))
        .await;
    wait_for_error(&client, "update modifies an unknown row").await;
    assert!(view.current().is_none());
}

#[tokio::test]
async fn rejects_stale_raft_index() {
    let ahead = MockServer::bind().await;
    let behind = MockServer::bind().await;
    let remotes = format!("{},{}", ahead.remote(), behind.remote());
    let client = Client::spawn(settings_without_retry(&remotes, "T"));

    let mut connection = ahead.accept().await;
    connection.reply_server_status(member(true, 100)).await;
    wait_for_connection(&client).await;

    // The leader steps down. The next member claims leadership with an older log.
    let row = "00000000-0000-0000-0000-000000000001";
    let params = json!(["_server", {"Database": {row: {"new": member(false, 120)}}}]);
    connection
        .send(json!({"id": null, "method": "update", "params": params}))
        .await;
    let mut connection = behind.accept().await;
    connection.reply_server_status(member(true, 99)).await;
    wait_for_error(&client, "its Raft index is 99, but 100 was already seen").await;
}
