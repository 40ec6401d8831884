//! A client for the daemons' control sockets. It speaks the protocol of `ovs-appctl`: JSON-RPC 1.0, one request, one text reply.
//! The database socket of `ovsdb-server` uses JSON-RPC too. Frequent calls use this client, because starting a process is
//! expensive on a busy node.

use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::timeout;

use crate::ovsdb::frame::{FrameReader, Message, request};
use crate::ovsdb::operation::{check_results, transact_params};
use crate::ovsdb::{Operation, Outcome};

/// The longest answer that is asked for here is `bfd/show`: some 700 bytes a tunnel, so a mesh of 20,000 nodes fits.
const ANSWER_LIMIT: usize = 16 << 20;

/// Why a daemon gave no answer.
#[derive(Debug, thiserror::Error)]
pub enum AppctlError {
    /// Nobody listens: the daemon is away, or not that far yet. The command was not delivered.
    #[error("cannot connect to {0}")]
    Connect(String),
    /// The daemon returned an error.
    #[error("{0}")]
    Refused(String),
    /// No answer came. The command may have run.
    #[error("{0}")]
    Unanswered(String),
}

/// How many rules all tables of all bridges of `ovs-vswitchd` hold, its own hidden ones included; none when it does not say.
/// It changes whenever a table is emptied or filled, and costs `ovs-vswitchd` a sum over its tables, however full they are.
pub async fn count_rules(socket: &Path, deadline: Duration) -> Result<Option<u64>, AppctlError> {
    // `handlers:1 ports:3 revalidators:1 rules:22 udpif keys:4`
    let counts = ask(socket, "memory/show", &[], deadline).await?;
    Ok(counts
        .split_whitespace()
        .find_map(|word| word.strip_prefix("rules:")?.parse().ok()))
}

/// Sends one command and returns the text that it prints.
pub async fn ask(
    socket: &Path,
    command: &str,
    arguments: &[&str],
    deadline: Duration,
) -> Result<String, AppctlError> {
    call(socket, command, json!(arguments).to_string(), deadline)
        .await
        .map(text)
}

/// Carries out a transaction in the node's database behind this socket.
pub async fn transact(
    socket: &Path,
    operations: &[Operation],
    deadline: Duration,
) -> Result<Vec<Outcome>, AppctlError> {
    let result = call(
        socket,
        "transact",
        transact_params("Open_vSwitch", operations),
        deadline,
    )
    .await?;
    check_results(operations, result).map_err(|error| {
        AppctlError::Refused(format!(
            "`transact` to {} was refused: {error}",
            socket.display()
        ))
    })
}

/// Sends one request and returns its result.
async fn call(
    socket: &Path,
    command: &str,
    params: String,
    deadline: Duration,
) -> Result<Value, AppctlError> {
    let socket_name = socket.display();
    let unanswered = |why| {
        AppctlError::Unanswered(format!(
            "`{command}` to {socket_name} was not answered: {why}"
        ))
    };
    let exchange = async {
        let connected = UnixStream::connect(socket).await;
        let stream =
            connected.map_err(|error| AppctlError::Connect(format!("{socket_name}: {error}")))?;
        let answer = converse(stream, command, params)
            .await
            .map_err(|error| unanswered(error.to_string()))?;
        answer.map_err(|no| {
            AppctlError::Refused(format!(
                "`{command}` to {socket_name} was refused: {}",
                text(no)
            ))
        })
    };
    let late = |_| {
        unanswered(format!(
            "it took longer than {:.1} s",
            deadline.as_secs_f64()
        ))
    };
    timeout(deadline, exchange).await.map_err(late)?
}

/// Ok(Err) is the daemon's own error.
async fn converse(
    mut stream: UnixStream,
    command: &str,
    params: String,
) -> anyhow::Result<Result<Value, Value>> {
    let request = request(0, command, params);
    stream.write_all(request.as_bytes()).await?;
    let mut frames = FrameReader::new(ANSWER_LIMIT);
    let mut bytes = [0; 4096];
    loop {
        if let Some(frame) = frames.next_frame()? {
            return match Message::parse(&frame)? {
                Message::Reply { result, error, .. } => Ok(error.map_or(Ok(result), Err)),
                Message::Request { .. } => anyhow::bail!("a question came back"),
            };
        }
        match stream.read(&mut bytes).await? {
            0 => anyhow::bail!("the connection was closed"),
            read => frames.push(bytes.get(..read).unwrap_or_default()),
        }
    }
}

fn text(value: Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), |text| text.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::UnixListener;

    const SOON: Duration = Duration::from_secs(5);

    /// What `ask` makes of a peer that answers with this and closes.
    async fn answered(answer: &str) -> (Result<String, AppctlError>, Value) {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("d.ctl");
        let listener = UnixListener::bind(&socket).unwrap();
        let peer = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = vec![0; 4096];
            let read = stream.read(&mut request).await.unwrap();
            // Who has read enough closes.
            let _ = stream.write_all(answer.as_bytes()).await;
            serde_json::from_slice(&request[..read]).unwrap()
        };
        tokio::join!(ask(&socket, "exit", &["--restart"], SOON), peer)
    }

    #[tokio::test]
    async fn a_command_and_its_answer() {
        let (answer, request) = answered(r#"{"id":0,"result":"one\ntwo\n","error":null}"#).await;
        assert_eq!(answer.unwrap(), "one\ntwo");
        assert_eq!(
            request,
            json!({"id": 0, "method": "exit", "params": ["--restart"]})
        );
    }

    #[tokio::test]
    async fn the_answer_of_a_large_mesh_arrives_and_one_without_end_is_refused() {
        let session = format!("---- ovn-node-0 ----\\n{}\\n", "x".repeat(680));
        let of = |sessions: usize| {
            format!(
                r#"{{"id":0,"result":"{}","error":null}}"#,
                session.repeat(sessions)
            )
        };
        assert_eq!(
            answered(&of(10_000))
                .await
                .0
                .unwrap()
                .matches("---- ovn")
                .count(),
            10_000
        );
        assert!(
            answered(&of(30_000))
                .await
                .0
                .unwrap_err()
                .to_string()
                .contains("longer than")
        );
    }

    #[tokio::test]
    async fn every_other_answer_is_an_error_that_names_socket_and_command() {
        for (answer, words) in [
            (
                r#"{"id":0,"result":null,"error":"\"exit\" is not a valid command"}"#,
                "refused: \"exit\" is not",
            ),
            ("", "the connection was closed"),
            ("HTTP/1.1 400", "byte 0x48"),
            (
                r#"{"id":0,"method":"echo","params":[]}"#,
                "a question came back",
            ),
        ] {
            let message = answered(answer).await.0.unwrap_err().to_string();
            assert!(
                message.contains("d.ctl") && message.contains("`exit`") && message.contains(words),
                "{message}"
            );
        }
    }

    #[tokio::test]
    async fn a_daemon_that_is_away_or_hangs_costs_no_more_than_the_deadline() {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("d.ctl");
        assert!(matches!(
            ask(&socket, "version", &[], SOON).await,
            Err(AppctlError::Connect(_))
        ));
        let _hangs = UnixListener::bind(&socket).unwrap();
        let error = ask(&socket, "version", &[], Duration::from_millis(50))
            .await
            .unwrap_err();
        assert!(matches!(error, AppctlError::Unanswered(_)), "{error}");
    }
}
