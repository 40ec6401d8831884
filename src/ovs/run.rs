//! Runs a child process with a timeout and bounded output.

use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::{ChildStdin, Command};

/// Output beyond this size is discarded. The tools normally print only a few lines.
const MAX_OUTPUT_BYTES: u64 = 1 << 20;
/// The maximum amount of stderr included in an error message.
const MAX_STDERR_MESSAGE_BYTES: usize = 2000;

/// A failure to run a command to successful completion.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The binary is missing or not executable.
    #[error("cannot start `{command}`: {source}")]
    Start {
        command: Box<str>,
        source: std::io::Error,
    },
    /// The process exited with a non-zero status or was killed by a signal.
    #[error("`{command}` failed with {status}: {stderr}")]
    Failed {
        command: Box<str>,
        status: ExitStatus,
        stderr: Box<str>,
    },
    /// The process exceeded its timeout and was killed.
    #[error("`{command}` timed out after {:.1} s and was killed: {stderr}", timeout.as_secs_f64())]
    Timeout {
        command: Box<str>,
        timeout: Duration,
        stderr: Box<str>,
    },
    /// Reading the output of the process failed.
    #[error("cannot read the output of `{command}`: {source}")]
    Output {
        command: Box<str>,
        source: std::io::Error,
    },
}

/// Runs a command with an empty stdin and returns its stdout.
///
/// The process is killed when the timeout expires or the future is dropped.
pub async fn run(call: &mut Command, timeout: Duration) -> Result<String, RunError> {
    run_with_input(call, "", MAX_OUTPUT_BYTES, timeout).await
}

/// Like [`run`], but writes `input` to stdin and truncates stdout to `max_stdout_bytes`.
pub async fn run_with_input(
    call: &mut Command,
    input: &str,
    max_stdout_bytes: u64,
    timeout: Duration,
) -> Result<String, RunError> {
    let command = format_command(call.as_std());
    let mut child = call
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|source| RunError::Start {
            command: command.clone(),
            source,
        })?;

    let stdin_pipe = child.stdin.take();
    let stdout_pipe = child.stdout.take();
    let stderr_pipe = child.stderr.take();
    let mut stdout = Vec::new();
    let mut stderr = Vec::new();
    let result = tokio::time::timeout(timeout, async {
        let ((), out, err) = tokio::join!(
            write_and_close(stdin_pipe, input),
            read_bounded(stdout_pipe, max_stdout_bytes, &mut stdout),
            read_bounded(stderr_pipe, MAX_OUTPUT_BYTES, &mut stderr)
        );
        out.and(err)?;
        child.wait().await
    })
    .await;

    match result {
        Ok(Ok(status)) if status.success() => Ok(String::from_utf8_lossy(&stdout).into_owned()),
        Ok(Ok(status)) => Err(RunError::Failed {
            command,
            status,
            stderr: summarize_stderr(&stderr),
        }),
        Ok(Err(source)) => Err(RunError::Output { command, source }),
        Err(_) => {
            // Kill and reap the process explicitly, so that it is gone when this function returns.
            // The only possible error is that it has already exited.
            let _ = child.kill().await;
            Err(RunError::Timeout {
                command,
                timeout,
                stderr: summarize_stderr(&stderr),
            })
        }
    }
}

/// Formats a command line for error messages.
fn format_command(command: &std::process::Command) -> Box<str> {
    let words: Vec<_> = std::iter::once(command.get_program())
        .chain(command.get_args())
        .map(|word| quote_if_needed(&word.to_string_lossy()))
        .collect();
    words.join(" ").into()
}

fn quote_if_needed(word: &str) -> String {
    let needs_quotes =
        word.is_empty() || word.contains(|c: char| c.is_whitespace() || c == '"' || c == '\'');
    if needs_quotes {
        format!("{word:?}")
    } else {
        word.to_owned()
    }
}

async fn write_and_close(pipe: Option<ChildStdin>, input: &str) {
    if let Some(mut pipe) = pipe {
        // This fails if the process exits early. Its exit status then explains why.
        let _ = pipe.write_all(input.as_bytes()).await;
    }
}

/// Reads the first `max_bytes` of a pipe and discards the rest, so that the writer never blocks.
async fn read_bounded(
    pipe: Option<impl AsyncRead + Unpin>,
    max_bytes: u64,
    into: &mut Vec<u8>,
) -> std::io::Result<()> {
    let Some(mut pipe) = pipe else { return Ok(()) };
    (&mut pipe).take(max_bytes).read_to_end(into).await?;
    tokio::io::copy(&mut pipe, &mut tokio::io::sink()).await?;
    Ok(())
}

/// Joins the tail of stderr into one line. The cause of a failure comes last, after any warnings.
fn summarize_stderr(stderr: &[u8]) -> Box<str> {
    let tail = stderr
        .get(stderr.len().saturating_sub(MAX_STDERR_MESSAGE_BYTES)..)
        .unwrap_or(stderr);
    let text = String::from_utf8_lossy(tail);
    let lines = text
        .lines()
        .map(|line| strip_log_prefix(line).trim())
        .filter(|line| !line.is_empty());
    let line = lines.collect::<Vec<_>>().join("; ");
    if line.is_empty() {
        "nothing on stderr".into()
    } else {
        line.into()
    }
}

/// Strips the timestamp and sequence number from an Open vSwitch log line, so that a repeated error
/// yields an identical message.
fn strip_log_prefix(line: &str) -> &str {
    match line.splitn(3, '|').collect::<Vec<_>>().as_slice() {
        [time, number, rest] if time.ends_with('Z') && number.parse::<u32>().is_ok() => rest,
        _ => line,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn sh(script: &str, timeout: Duration) -> Result<String, RunError> {
        run(Command::new("sh").args(["-c", script]), timeout).await
    }

    const TEST_TIMEOUT: Duration = Duration::from_secs(10);

    #[tokio::test]
    async fn returns_stdout() {
        assert_eq!(
            sh("echo one; echo two >&2", TEST_TIMEOUT).await.unwrap(),
            "one\n"
        );
    }

    #[tokio::test]
    async fn error_describes_failure() {
        let text = sh("echo no such bridge >&2; exit 3", TEST_TIMEOUT)
            .await
            .unwrap_err()
            .to_string();
        assert!(text.contains("sh -c \"echo no such bridge"), "{text}");
        assert!(
            text.contains("exit status: 3") && text.ends_with("no such bridge"),
            "{text}"
        );
    }

    #[tokio::test]
    async fn error_names_missing_binary() {
        let missing = run(&mut Command::new("/nonexistent/ovs-vsctl"), TEST_TIMEOUT)
            .await
            .unwrap_err()
            .to_string();
        assert!(
            missing.starts_with("cannot start `/nonexistent/ovs-vsctl`"),
            "{missing}"
        );
    }

    #[test]
    fn strips_log_timestamps() {
        for time in ["2026-11-30T22:47:01Z", "2026-11-30T22:47:02Z"] {
            let log = format!("{time}|00001|unixctl|WARN|failed to connect\ncannot connect\n");
            assert_eq!(
                &*summarize_stderr(log.as_bytes()),
                "unixctl|WARN|failed to connect; cannot connect"
            );
        }
        assert_eq!(&*summarize_stderr(b"a|b|c"), "a|b|c");
    }

    #[tokio::test]
    async fn kills_process_on_timeout() {
        let running = sh("echo slow >&2; exec sleep 600", Duration::from_millis(200));
        let error = tokio::time::timeout(TEST_TIMEOUT, running)
            .await
            .expect("the process was not killed")
            .unwrap_err();
        assert!(matches!(error, RunError::Timeout { .. }), "{error}");
        assert!(error.to_string().contains("slow"), "{error}");
    }

    #[tokio::test]
    async fn truncates_long_output() {
        let stdout = sh("head -c 3000000 /dev/zero", TEST_TIMEOUT).await.unwrap();
        assert_eq!(stdout.len() as u64, MAX_OUTPUT_BYTES);
    }
}
