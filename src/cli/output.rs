//! The output and the exit status of the commands.

use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

/// Prints a line. Write errors are ignored, so that a closed pipe does not abort a drain halfway.
pub fn print_line(line: &str) {
    let _ = writeln!(std::io::stdout(), "{}", printable(line));
}

/// Replaces control characters with spaces. Messages quote nodes, which must not be able to forge
/// lines or to control the terminal.
pub fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}

/// Aligns a header and rows in columns. Cells without a header are omitted.
pub fn format_table(header: &[&str], rows: &[Vec<String>]) -> Vec<String> {
    let mut widths: Vec<_> = header.iter().map(|title| title.chars().count()).collect();
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = cell.chars().count().max(*width);
        }
    }

    let mut lines = vec![format_row(header, &widths)];
    lines.extend(rows.iter().map(|row| format_row(row, &widths)));
    lines
}

fn format_row(cells: &[impl AsRef<str>], widths: &[usize]) -> String {
    let padded: Vec<_> = cells
        .iter()
        .zip(widths)
        .map(|(cell, width)| format!("{:width$}", printable(cell.as_ref())))
        .collect();
    padded.join("  ").trim_end().to_owned()
}

/// The failures that have an exit status of their own.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    /// The flags do not fit the OVNChassis.
    #[error("{0}")]
    Usage(String),
    /// Something would be disconnected or stopped.
    #[error("{0}")]
    Rejected(String),
    #[error("node/{node}: timed out after {}s", timeout.as_secs())]
    TimedOut { node: String, timeout: Duration },
    #[error("interrupted")]
    Interrupted,
}

/// Returns the exit status of a command that failed with `error`.
pub fn exit_code(error: &anyhow::Error) -> ExitCode {
    ExitCode::from(match error.downcast_ref() {
        None => 1,
        Some(CommandError::Usage(_)) => 2,
        Some(CommandError::Rejected(_)) => 3,
        // These match timeout(1) and the shell's status for SIGINT.
        Some(CommandError::TimedOut { .. }) => 124,
        Some(CommandError::Interrupted) => 130,
    })
}
