//! Fail points, at which the crash tests kill the process.
//!
//! They are only compiled with the `failpoints` feature, which no image is built with.

/// Marks a point between two externally visible side effects.
///
/// With the `failpoints` feature, the process kills itself with SIGKILL if the environment variable
/// `OVN_CHASSIS_FAIL_POINT` equals `name`. Without the feature, this is a no-op.
#[inline]
pub fn fail_point(name: &str) {
    #[cfg(feature = "failpoints")]
    crash_if_selected(name);
    #[cfg(not(feature = "failpoints"))]
    let _ = name;
}

#[cfg(feature = "failpoints")]
fn crash_if_selected(name: &str) {
    use nix::sys::signal::{Signal, kill};
    use nix::unistd::Pid;

    const ENV_VAR: &str = "OVN_CHASSIS_FAIL_POINT";

    if !std::env::var(ENV_VAR).is_ok_and(|selected| selected == name) {
        return;
    }

    tracing::warn!(name, "crashing at the fail point selected by {ENV_VAR}");
    let _ = kill(Pid::this(), Signal::SIGKILL);
    // Make no further progress until the signal is delivered.
    loop {
        std::thread::park();
    }
}
