//! `ovn-chassis install DIR`: copies the binary and the hook script into a shared volume.
//!
//! An init container runs this when the daemons use another image than ours.

use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use ovn_chassis_runtime::ops::{LogFormat, telemetry};

/// Embedded because the volume is mounted over the image's own copy.
const PRE_STOP_SCRIPT: &str = include_str!("../../hooks/pre-stop");

/// Copies this binary to DIR/ovn-chassis and the preStop hook to DIR/hooks/pre-stop.
#[derive(Debug, Clone, clap::Args)]
pub struct InstallArgs {
    /// Destination directory
    #[arg(value_name = "DIR")]
    dir: PathBuf,
}

/// Runs the command.
pub fn run(args: &InstallArgs) -> anyhow::Result<()> {
    telemetry::init(LogFormat::Text);

    let binary = File::open("/proc/self/exe").context("cannot open the running binary")?;
    let hooks_dir = args.dir.join("hooks");
    install(binary, &args.dir, "ovn-chassis")?;
    install(PRE_STOP_SCRIPT.as_bytes(), &hooks_dir, "pre-stop")
}

/// Creates or replaces the executable `dir/name` atomically.
///
/// A container that starts concurrently never sees a partial file, and a copy that is being
/// executed is never written to.
fn install(content: impl Read, dir: &Path, name: &str) -> anyhow::Result<()> {
    let target = dir.join(name);
    let temporary = dir.join(format!(".{name}.{}", std::process::id()));
    fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;

    let result =
        write_executable(content, &temporary).and_then(|()| fs::rename(&temporary, &target));
    if result.is_err() {
        // Best effort: the original error is the one to report.
        let _ = fs::remove_file(&temporary);
    }
    result.with_context(|| format!("cannot write {}", target.display()))?;

    tracing::info!("installed {}", target.display());
    Ok(())
}

fn write_executable(mut content: impl Read, path: &Path) -> io::Result<()> {
    let mut file = File::create(path)?;
    io::copy(&mut content, &mut file)?;
    file.set_permissions(Permissions::from_mode(0o755))?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaces_an_existing_executable() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("opt");
        install("one".as_bytes(), &dir, "tool").unwrap();
        install("two".as_bytes(), &dir, "tool").unwrap();

        let target = dir.join("tool");
        let mode = fs::metadata(&target).unwrap().permissions().mode();
        assert_eq!(fs::read_to_string(&target).unwrap(), "two");
        assert_eq!(mode & 0o777, 0o755);
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
    }

    #[test]
    fn error_names_the_directory() {
        let error = install(io::empty(), Path::new("/dev/null/sub"), "tool").unwrap_err();
        assert_eq!(error.to_string(), "cannot create /dev/null/sub");
    }
}
