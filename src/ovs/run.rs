//! One process: bounded in time and output, and reported with its arguments, its status and its stderr.

use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::Command;

/// A tool of the node answers in lines, not in megabytes; more than this is a fault of the tool and is cut off.
const OUTPUT_LIMIT: u64 = 1 << 20;
/// How much of stderr an error message carries.
const STDERR_IN_MESSAGE: usize = 2000;

/// Why a process gave no answer.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The program is missing or may not be executed.
    #[error("cannot start `{command}`: {source}")]
    Start {
        command: Box<str>,
        source: std::io::Error,
    },
    /// It ran, and said no.
    #[error("`{command}` ended with {status}: {stderr}")]
    Failed {
        command: Box<str>,
        status: ExitStatus,
        stderr: Box<str>,
    },
    /// It did not end in time and was killed.
    #[error("`{command}` did not end within {:.1} s and was killed: {stderr}", deadline.as_secs_f64())]
    Deadline {
        command: Box<str>,
        deadline: Duration,
        stderr: Box<str>,
    },
    /// Its output could not be read.
    #[error("cannot read what `{command}` prints: {source}")]
    Output {
        command: Box<str>,
        source: std::io::Error,
    },
}

/// Runs a command to its end and returns what it printed to stdout.
///
/// A process that outlives the deadline is killed; so is one whose caller goes away. Its stdin is empty.
pub async fn run(call: &mut Command, deadline: Duration) -> Result<String, RunError> {
    let command = describe(call.as_std());
    let mut child = call
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|source| RunError::Start {
            command: command.clone(),
            source,
        })?;
    let (stdout_pipe, stderr_pipe) = (child.stdout.take(), child.stderr.take());
    let mut stdout = Vec::new();
    let mut stderr = Vec::new();
    let ended = tokio::time::timeout(deadline, async {
        let (out, err) = tokio::join!(
            read_bounded(stdout_pipe, &mut stdout),
            read_bounded(stderr_pipe, &mut stderr)
        );
        out.and(err)?;
        child.wait().await
    })
    .await;
    match ended {
        Ok(Ok(status)) if status.success() => Ok(String::from_utf8_lossy(&stdout).into_owned()),
        Ok(Ok(status)) => Err(RunError::Failed {
            command,
            status,
            stderr: message_of(&stderr),
        }),
        Ok(Err(source)) => Err(RunError::Output { command, source }),
        Err(_) => {
            // The kill is sent by hand and waited for, so that nobody meets the process after this call. The only
            // failure is "it has ended already".
            let _ = child.kill().await;
            Err(RunError::Deadline {
                command,
                deadline,
                stderr: message_of(&stderr),
            })
        }
    }
}

/// The command as a person would type it.
fn describe(command: &std::process::Command) -> Box<str> {
    let words = std::iter::once(command.get_program())
        .chain(command.get_args())
        .map(|word| {
            let word = word.to_string_lossy();
            let is_plain = !word.is_empty()
                && !word.contains(|c: char| c.is_whitespace() || c == '"' || c == '\'');
            if is_plain {
                word.into_owned()
            } else {
                format!("{word:?}")
            }
        });
    words.collect::<Vec<_>>().join(" ").into()
}

/// Reads a pipe to its end, keeps the first [`OUTPUT_LIMIT`] bytes and drops the rest, so that the writer never
/// blocks on a full pipe.
async fn read_bounded(
    pipe: Option<impl AsyncRead + Unpin>,
    into: &mut Vec<u8>,
) -> std::io::Result<()> {
    let Some(mut pipe) = pipe else { return Ok(()) };
    (&mut pipe).take(OUTPUT_LIMIT).read_to_end(into).await?;
    tokio::io::copy(&mut pipe, &mut tokio::io::sink()).await?;
    Ok(())
}

/// The last part of stderr on one line: the cause stands at the end, after the warnings.
fn message_of(stderr: &[u8]) -> Box<str> {
    let tail = stderr
        .get(stderr.len().saturating_sub(STDERR_IN_MESSAGE)..)
        .unwrap_or(stderr);
    let text = String::from_utf8_lossy(tail);
    let lines = text
        .lines()
        .map(|line| without_stamp(line).trim())
        .filter(|line| !line.is_empty());
    let line = lines.collect::<Vec<_>>().join("; ");
    if line.is_empty() {
        "nothing on stderr".into()
    } else {
        line.into()
    }
}

/// A log line of an Open vSwitch tool without its time and number: the same fault twice is the same message twice.
fn without_stamp(line: &str) -> &str {
    match line.splitn(3, '|').collect::<Vec<_>>().as_slice() {
        [time, number, rest] if time.ends_with('Z') && number.parse::<u32>().is_ok() => rest,
        _ => line,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn sh(script: &str, deadline: Duration) -> Result<String, RunError> {
        run(Command::new("sh").args(["-c", script]), deadline).await
    }

    const SOON: Duration = Duration::from_secs(10);

    #[tokio::test]
    async fn the_answer_is_stdout_and_a_failure_keeps_arguments_status_and_stderr() {
        assert_eq!(sh("echo one; echo two >&2", SOON).await.unwrap(), "one\n");
        let text = sh("echo no such bridge >&2; exit 3", SOON)
            .await
            .unwrap_err()
            .to_string();
        assert!(text.contains("sh -c \"echo no such bridge"), "{text}");
        assert!(
            text.contains("exit status: 3") && text.ends_with("no such bridge"),
            "{text}"
        );
        let missing = run(&mut Command::new("/nonexistent/ovs-vsctl"), SOON)
            .await
            .unwrap_err()
            .to_string();
        assert!(
            missing.starts_with("cannot start `/nonexistent/ovs-vsctl`"),
            "{missing}"
        );
    }

    #[test]
    fn the_same_fault_is_the_same_message_whenever_it_happens() {
        let log = |second: u8| {
            format!(
                "2026-11-30T22:47:0{second}Z|00001|unixctl|WARN|failed to connect\ncannot connect\n"
            )
        };
        assert_eq!(message_of(log(1).as_bytes()), message_of(log(2).as_bytes()));
        assert_eq!(
            &*message_of(log(1).as_bytes()),
            "unixctl|WARN|failed to connect; cannot connect"
        );
        assert_eq!(&*message_of(b"a|b|c"), "a|b|c");
    }

    #[tokio::test]
    async fn a_process_that_hangs_is_killed_at_the_deadline() {
        let begun = std::time::Instant::now();
        let error = sh("echo slow >&2; exec sleep 60", Duration::from_millis(200))
            .await
            .unwrap_err();
        assert!(matches!(error, RunError::Deadline { .. }), "{error}");
        assert!(error.to_string().contains("slow"), "{error}");
        assert!(begun.elapsed() < Duration::from_secs(5));
    }

    #[tokio::test]
    async fn endless_output_is_cut_and_does_not_block_the_writer() {
        let answer = sh("head -c 3000000 /dev/zero", SOON).await.unwrap();
        assert_eq!(answer.len() as u64, OUTPUT_LIMIT);
    }
}
