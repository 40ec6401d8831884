//! What a command prints, and its exit code.

use std::io::Write;
use std::process::ExitCode;

/// Prints a line. A closed pipe does not end a drain half-way.
pub fn tell(line: &str) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

/// Aligns rows in columns. It omits cells that have no header.
pub fn table<'a>(header: impl IntoIterator<Item = &'a str>, rows: &[Vec<String>]) -> Vec<String> {
    let header: Vec<String> = header.into_iter().map(str::to_owned).collect();
    let all = || std::iter::once(&header).chain(rows);
    let width = |column: usize| {
        all()
            .filter_map(|row| row.get(column))
            .map(|cell| cell.chars().count())
            .max()
    };
    let widths: Vec<usize> = (0..header.len()).filter_map(width).collect();
    let line = |row: &Vec<String>| {
        let cells = row
            .iter()
            .zip(&widths)
            .map(|(cell, width)| format!("{cell:width$}  "));
        cells.collect::<String>().trim_end().to_owned()
    };
    all().map(line).collect()
}

/// Why a command ended early, where the exit code tells it apart from other failures.
#[derive(Debug, thiserror::Error)]
pub enum Stop {
    #[error("{0}")]
    WrongUsage(String),
    /// Something would be cut off.
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    TimeOver(String),
    #[error("interrupted")]
    Interrupted,
}

/// The exit code of a command that failed.
pub fn exit_code(error: &anyhow::Error) -> ExitCode {
    ExitCode::from(match error.downcast_ref() {
        None => 1,
        Some(Stop::WrongUsage(_)) => 2,
        Some(Stop::Refused(_)) => 3,
        // `timeout` and shells use the same codes.
        Some(Stop::TimeOver(_)) => 124,
        Some(Stop::Interrupted) => 130,
    })
}
