//! A client for the daemons' control sockets and the local database socket.
//!
//! It speaks the protocol of `ovs-appctl`: JSON-RPC 1.0 with one request and one reply per
//! connection. Frequent calls use it because spawning a process is expensive on a busy node.

use std::io::ErrorKind;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use ovn_chassis_ovsdb::frame::{FrameReader, Message, request};
use ovn_chassis_ovsdb::operation::{check_results, transact_params};
use ovn_chassis_ovsdb::{Operation, Outcome};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

/// The largest reply is that of `bfd/show`, at about 700 bytes per tunnel. This fits 20,000
/// tunnels.
const MAX_REPLY_BYTES: usize = 16 << 20;

/// A failed request to a daemon.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AppctlError {
    /// The daemon is not listening, so the command was not delivered.
    #[error("cannot connect to {0}")]
    Connect(String),
    /// The daemon returned an error.
    #[error("{0}")]
    Rejected(String),
    /// No valid reply arrived. The command may or may not have run.
    #[error("{0}")]
    NoReply(String),
}

/// The OpenFlow state of `ovs-vswitchd`, summed over all bridges.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenFlowCounts {
    /// The number of rules, including hidden ones, or `None` if the daemon does not report one. It
    /// changes whenever a table is cleared or filled.
    pub rules: Option<u64>,
    /// The number of connections. `ovn-controller` keeps three or four open.
    pub connections: u64,
}

impl OpenFlowCounts {
    /// Parses the output of `memory/show`, which omits counts of zero.
    fn parse(output: &str) -> Self {
        Self {
            rules: find_count(output, "rules:"),
            connections: find_count(output, "ofconns:").unwrap_or(0),
        }
    }
}

/// What the memory usage of `ovn-controller` shows about its flows (`controller/ofctrl.c`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ControllerUsage {
    /// The size of the flows that it has computed, or `None` if it has none.
    pub desired_flows_kib: Option<u64>,
    /// It has sent flows to the switch.
    pub has_installed: bool,
    /// The switch has yet to acknowledge some of them.
    pub has_backlog: bool,
    /// The socket to the switch is full, so it has yet to send some of them.
    pub is_sending: bool,
    /// A logical switch or router has a port or a gateway on this chassis.
    pub has_datapaths: bool,
}

impl ControllerUsage {
    /// Parses the output of `memory/show`, which omits sizes of zero.
    pub fn parse(output: &str) -> Self {
        Self {
            desired_flows_kib: find_count(output, "ofctrl_desired_flow_usage-KB:"),
            has_installed: find_count(output, "ofctrl_installed_flow_usage-KB:").is_some(),
            has_backlog: find_count(output, "oflow_update_usage-KB:").is_some(),
            is_sending: find_count(output, "ofctrl_rconn_packet_counter-KB:").is_some(),
            has_datapaths: find_count(output, "local_datapath_usage-KB:").is_some(),
        }
    }
}

fn find_count(output: &str, prefix: &str) -> Option<u64> {
    output
        .split_whitespace()
        .find_map(|word| word.strip_prefix(prefix)?.parse().ok())
}

/// Queries `ovs-vswitchd` at `socket`. This is cheap however large its tables are.
pub async fn fetch_openflow_counts(
    socket: &Path,
    timeout: Duration,
) -> Result<OpenFlowCounts, AppctlError> {
    let output = send_command(socket, "memory/show", &[], timeout).await?;
    Ok(OpenFlowCounts::parse(&output))
}

/// Sends a command like `ovs-appctl` and returns its trimmed output.
pub async fn send_command(
    socket: &Path,
    command: &str,
    arguments: &[&str],
    timeout: Duration,
) -> Result<String, AppctlError> {
    call(socket, command, json!(arguments).to_string(), timeout)
        .await
        .map(into_text)
}

/// Connects now, but sends the command only once this process has exited. Nobody reads the reply.
///
/// A shell inherits the connection, and waits for the end of a pipe that this process keeps open.
pub async fn send_command_at_exit(
    socket: &Path,
    command: &str,
    arguments: &[&str],
) -> std::io::Result<()> {
    let stream = UnixStream::connect(socket).await?.into_std()?;
    let shell = Command::new("/bin/sh")
        .args(["-c", r#"read -r line; printf %s "$0""#])
        .arg(request(0, command, json!(arguments).to_string()))
        .stdin(Stdio::piped())
        .stdout(OwnedFd::from(stream))
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()?;
    std::mem::forget(shell);
    Ok(())
}

/// Runs a transaction on the `Open_vSwitch` database at `socket`.
pub async fn transact(
    socket: &Path,
    operations: &[Operation],
    timeout: Duration,
) -> Result<Vec<Outcome>, AppctlError> {
    let result = call(
        socket,
        "transact",
        transact_params("Open_vSwitch", operations),
        timeout,
    )
    .await?;
    check_results(operations, result).map_err(|error| {
        AppctlError::Rejected(format!(
            "`transact` to {} was rejected: {error}",
            socket.display()
        ))
    })
}

/// Sends one request and returns its result.
async fn call(
    socket: &Path,
    command: &str,
    params: String,
    timeout: Duration,
) -> Result<Value, AppctlError> {
    let path = socket.display();
    let exchange = async {
        let stream = UnixStream::connect(socket).await;
        let stream = stream.map_err(|error| match error.kind() {
            // The daemon listens, but has been busy for so long that its backlog is full.
            ErrorKind::WouldBlock => AppctlError::NoReply(format!("{path} accepts no connection")),
            _ => AppctlError::Connect(format!("{path}: {error}")),
        })?;

        match round_trip(stream, command, params).await {
            Ok(Ok(result)) => Ok(result),
            Ok(Err(error)) => Err(AppctlError::Rejected(format!(
                "`{command}` to {path} was rejected: {}",
                into_text(error)
            ))),
            Err(error) => Err(AppctlError::NoReply(format!(
                "`{command}` to {path} got no reply: {error}"
            ))),
        }
    };

    tokio::time::timeout(timeout, exchange).await.map_err(|_| {
        AppctlError::NoReply(format!(
            "`{command}` to {path} timed out after {:.1} s",
            timeout.as_secs_f64()
        ))
    })?
}

/// Writes a request and reads the reply. The inner `Result` is the reply's `result` or `error`.
async fn round_trip(
    mut stream: UnixStream,
    command: &str,
    params: String,
) -> anyhow::Result<Result<Value, Value>> {
    let request = request(0, command, params);
    stream.write_all(request.as_bytes()).await?;

    let mut frames = FrameReader::new(MAX_REPLY_BYTES);
    let mut bytes = [0; 4096];
    loop {
        if let Some(frame) = frames.next_frame()? {
            return match Message::parse(&frame)? {
                Message::Reply { result, error, .. } => Ok(error.map_or(Ok(result), Err)),
                Message::Request { .. } => anyhow::bail!("expected a reply, got a request"),
            };
        }
        match stream.read(&mut bytes).await? {
            0 => anyhow::bail!("the connection was closed"),
            read => frames.push(bytes.get(..read).unwrap_or_default()),
        }
    }
}

fn into_text(value: Value) -> String {
    match value {
        Value::String(text) => text.trim().to_owned(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::UnixListener;

    const TEST_TIMEOUT: Duration = Duration::from_secs(5);

    /// Sends a command to a fake daemon that writes `reply`. Returns the result and the request.
    async fn call_fake_daemon(reply: &str) -> (Result<String, AppctlError>, Value) {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("d.ctl");
        let listener = UnixListener::bind(&socket).unwrap();
        let peer = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = vec![0; 4096];
            let read = stream.read(&mut request).await.unwrap();
            // The client may close the connection before it has read everything.
            let _ = stream.write_all(reply.as_bytes()).await;
            serde_json::from_slice(&request[..read]).unwrap()
        };
        tokio::join!(
            send_command(&socket, "exit", &["--restart"], TEST_TIMEOUT),
            peer
        )
    }

    #[tokio::test]
    async fn sends_request_and_trims_reply() {
        let (reply, request) =
            call_fake_daemon(r#"{"id":0,"result":"one\ntwo\n","error":null}"#).await;
        assert_eq!(reply.unwrap(), "one\ntwo");
        assert_eq!(
            request,
            json!({"id": 0, "method": "exit", "params": ["--restart"]})
        );
    }

    fn bfd_reply(sessions: usize) -> String {
        let session = format!("---- ovn-node-0 ----\\n{}\\n", "x".repeat(680));
        format!(
            r#"{{"id":0,"result":"{}","error":null}}"#,
            session.repeat(sessions)
        )
    }

    #[tokio::test]
    async fn accepts_large_reply() {
        let (result, _) = call_fake_daemon(&bfd_reply(10_000)).await;
        assert_eq!(result.unwrap().matches("---- ovn").count(), 10_000);
    }

    #[tokio::test]
    async fn rejects_oversized_reply() {
        let (result, _) = call_fake_daemon(&bfd_reply(30_000)).await;
        let message = result.unwrap_err().to_string();
        assert!(message.contains(&MAX_REPLY_BYTES.to_string()), "{message}");
    }

    #[tokio::test]
    async fn errors_name_socket_and_command() {
        for (reply, expected) in [
            (
                r#"{"id":0,"result":null,"error":"\"exit\" is not a valid command"}"#,
                "rejected: \"exit\" is not",
            ),
            ("", "the connection was closed"),
            ("HTTP/1.1 400", "byte 0x48"),
            (
                r#"{"id":0,"method":"echo","params":[]}"#,
                "expected a reply",
            ),
        ] {
            let message = call_fake_daemon(reply).await.0.unwrap_err().to_string();
            assert!(
                message.contains("d.ctl")
                    && message.contains("`exit`")
                    && message.contains(expected),
                "{message}"
            );
        }
    }

    #[tokio::test]
    async fn reports_absent_or_hung_daemon() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("d.ctl");
        assert!(matches!(
            send_command(&socket, "version", &[], TEST_TIMEOUT).await,
            Err(AppctlError::Connect(_))
        ));
        let _unresponsive = UnixListener::bind(&socket).unwrap();
        let error = send_command(&socket, "version", &[], Duration::from_millis(50))
            .await
            .unwrap_err();
        assert!(matches!(error, AppctlError::NoReply(_)), "{error}");
    }

    #[test]
    fn parses_openflow_counts() {
        let counts = OpenFlowCounts::parse("handlers:2 ofconns:4 ports:7 rules:310 udpif keys:2");
        assert_eq!(counts.rules, Some(310));
        assert_eq!(counts.connections, 4);
        assert_eq!(OpenFlowCounts::parse("ports:7 rules:310").connections, 0);
    }

    #[test]
    fn fuzz_appctl_output() {
        let seeds = [
            "handlers:2 ofconns:4 ports:7 rules:310 udpif keys:2",
            "---- ovn-b-0 ----\n\tForwarding: true\n\tLocal Session State: up\n\n---- c ----\n",
        ];
        test_support::fuzz::fuzz_text(&seeds, |output| {
            let counts = OpenFlowCounts::parse(output);
            let sessions = crate::ovs::tunnels::parse_sessions(output);
            counts.rules.is_some() || !sessions.is_empty()
        });
    }
}
