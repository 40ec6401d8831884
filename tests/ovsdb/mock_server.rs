//! A scripted OVSDB server for behavior that `ovsdb-server` never shows.

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

pub struct MockServer {
    listener: TcpListener,
}

/// The server side of a client's connection.
pub struct Connection {
    stream: TcpStream,
    buffer: Vec<u8>,
}

impl MockServer {
    pub async fn bind() -> Self {
        Self {
            listener: TcpListener::bind("127.0.0.1:0").await.unwrap(),
        }
    }

    pub fn remote(&self) -> String {
        let address = self.listener.local_addr().unwrap();
        format!("tcp:{address}")
    }

    pub async fn accept(&self) -> Connection {
        let (stream, _) = self.listener.accept().await.unwrap();
        Connection {
            stream,
            buffer: Vec::new(),
        }
    }

    /// Accepts a client and reports that this is a standalone server for database `T`.
    pub async fn accept_as_standalone(&self) -> Connection {
        let mut connection = self.accept().await;
        let row = json!({
            "name": "T",
            "model": "standalone",
            "connected": true,
            "leader": true,
            "index": ["set", []],
            "cid": ["set", []],
            "sid": ["set", []],
        });
        connection.reply_server_status(row).await;
        connection
    }
}

impl Connection {
    /// Returns the next message, or `None` if the client has closed the connection.
    pub async fn receive(&mut self) -> Option<Value> {
        loop {
            let mut parser =
                serde_json::Deserializer::from_slice(&self.buffer).into_iter::<Value>();
            match parser.next() {
                Some(Ok(message)) => {
                    let consumed = parser.byte_offset();
                    self.buffer.drain(..consumed);
                    return Some(message);
                }
                Some(Err(error)) => assert!(error.is_eof(), "the client sent {error}"),
                None => {}
            }
            let mut chunk = [0_u8; 4096];
            match self.stream.read(&mut chunk).await {
                Ok(length @ 1..) => self.buffer.extend_from_slice(&chunk[..length]),
                _ => return None,
            }
        }
    }

    /// Returns the next message, which must be a request for `method`.
    pub async fn expect_request(&mut self, method: &str) -> Value {
        let message = self
            .receive()
            .await
            .unwrap_or_else(|| panic!("the client disconnected before `{method}`"));
        assert_eq!(message["method"], method, "{message}");
        message
    }

    pub async fn send(&mut self, message: Value) {
        self.send_bytes(message.to_string().as_bytes()).await;
    }

    pub async fn send_bytes(&mut self, bytes: &[u8]) {
        // If the client has disconnected, the next step of the test detects it.
        let _ = self.stream.write_all(bytes).await;
    }

    pub async fn reply(&mut self, request: &Value, result: Value) {
        self.send(json!({"id": request["id"], "result": result, "error": null}))
            .await;
    }

    /// Replies to the client's `_Server` monitor request with this `Database` row.
    pub async fn reply_server_status(&mut self, row: Value) {
        let request = self.expect_request("monitor").await;
        assert_eq!(request["params"][0], "_Server");
        let rows = json!({"Database": {"00000000-0000-0000-0000-000000000001": {"new": row}}});
        self.reply(&request, rows).await;
    }

    /// Waits until the client closes the connection.
    pub async fn wait_for_close(&mut self) {
        while self.receive().await.is_some() {}
    }
}
