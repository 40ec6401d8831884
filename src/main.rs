//! The `ovn-chassis` binary.

use std::io;
use std::process::ExitCode;

use clap::Parser;
use ovn_chassis::{cli, ops};

fn main() -> ExitCode {
    match cli::run(cli::Cli::parse()) {
        Ok(code) => code,
        // The reader closed the pipe, as `head` does.
        Err(error) if is_broken_pipe(&error) => ExitCode::SUCCESS,
        Err(error) => {
            // Print a single line, regardless of RUST_BACKTRACE.
            let message = ops::format_error_chain(error.as_ref());
            eprintln!("error: {}", cli::printable(&message));
            cli::exit_code(&error)
        }
    }
}

fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error
        .downcast_ref::<io::Error>()
        .is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}
