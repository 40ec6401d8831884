//! Runs the command that was typed.

use clap::Parser;

fn main() -> std::process::ExitCode {
    // One line for a person, whatever RUST_BACKTRACE says.
    ovn_chassis::cli::run(ovn_chassis::cli::Cli::parse()).unwrap_or_else(|error| {
        if error
            .downcast_ref::<std::io::Error>()
            .is_some_and(|e| e.kind() == std::io::ErrorKind::BrokenPipe)
        {
            // The reader closed the pipe, as `head` does.
            return std::process::ExitCode::SUCCESS;
        }
        eprintln!("error: {}", ovn_chassis::ops::chain(error.as_ref()));
        ovn_chassis::cli::exit_code(&error)
    })
}
