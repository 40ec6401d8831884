//! The `ovn-chassis` binary.

use std::io;
use std::process::ExitCode;

use clap::Parser;
use ovn_chassis::cli;
use ovn_chassis_runtime::ops;

fn main() -> ExitCode {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    use_built_in_resolvers();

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

/// Ignores the `hosts` line of nsswitch.conf(5). A static binary would load the modules that it
/// names, and crash if they belong to another version of glibc.
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
#[expect(unsafe_code, reason = "no crate wraps this function of <nss.h>")]
fn use_built_in_resolvers() {
    use std::ffi::{c_char, c_int};

    unsafe extern "C" {
        fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
    }
    // SAFETY: Both strings are static and end in NUL, and no other thread is running yet.
    unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
}

fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error
        .downcast_ref::<io::Error>()
        .is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}
