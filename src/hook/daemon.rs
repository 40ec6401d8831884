//! The three daemons: which claim they run under, which programs they need, where they answer, how they are started.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::ovs::appctl::{self, AppctlError};
use crate::ovs::rundir::RunDirs;

/// A daemon of the chassis. The names are those of the programs, of the containers and of the lock files.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    clap::ValueEnum,
    strum::AsRefStr,
    strum::Display,
)]
#[strum(serialize_all = "kebab-case")]
pub enum Daemon {
    /// The local database.
    OvsdbServer,
    /// The datapath.
    OvsVswitchd,
    /// The chassis' link to the Southbound database.
    OvnController,
}

impl Daemon {
    pub const ALL: [Daemon; 3] = [
        Daemon::OvsdbServer,
        Daemon::OvsVswitchd,
        Daemon::OvnController,
    ];

    /// The name of the daemon's claim. All daemons of one pod share a claim.
    pub fn claim(self) -> &'static str {
        if self == Daemon::OvnController {
            "ovn-controller"
        } else {
            "ovs"
        }
    }

    /// The programs that must work before this container may take over: the daemon and its tools.
    pub fn programs(self) -> &'static [&'static str] {
        match self {
            Daemon::OvsdbServer => &["ovsdb-server", "ovsdb-tool", "ovs-appctl"],
            Daemon::OvsVswitchd => &["ovs-vswitchd", "ovs-vsctl", "ovs-appctl"],
            Daemon::OvnController => &["ovn-controller", "ovs-vsctl", "ovn-appctl"],
        }
    }

    /// The folder with its socket and pid file.
    pub fn folder(self, dirs: &RunDirs) -> &Path {
        if self == Daemon::OvnController {
            &dirs.ovn
        } else {
            &dirs.ovs
        }
    }

    /// Its pid file.
    pub fn pid_file(self, dirs: &RunDirs) -> PathBuf {
        self.folder(dirs).join(format!("{self}.pid"))
    }

    /// The control socket by the name that people use.
    pub fn plain_socket(self, dirs: &RunDirs) -> PathBuf {
        self.folder(dirs).join(format!("{self}.ctl"))
    }

    /// The control socket to talk to. `ovn-controller` chooses a name with its process id: older ones take no other.
    pub fn control_socket(self, dirs: &RunDirs) -> PathBuf {
        let pid = std::fs::read_to_string(self.pid_file(dirs)).unwrap_or_default();
        let numbered = self.folder(dirs).join(format!("{self}.{}.ctl", pid.trim()));
        if numbered.exists() {
            numbered
        } else {
            self.plain_socket(dirs)
        }
    }

    /// Sends a command without arguments. The socket is looked up for each call, because a restart may change it.
    pub async fn ask(
        self,
        dirs: &RunDirs,
        command: &str,
        deadline: Duration,
    ) -> Result<String, AppctlError> {
        appctl::ask(&self.control_socket(dirs), command, &[], deadline).await
    }

    /// Like [`Self::ask`], but also reaches the `ovn-controller` of a previous installation that
    /// uses the run directory of Open vSwitch.
    pub async fn ask_any_instance(
        self,
        dirs: &RunDirs,
        command: &str,
        deadline: Duration,
    ) -> Result<String, AppctlError> {
        let answer = self.ask(dirs, command, deadline).await;
        if answer.is_ok() || self != Daemon::OvnController {
            return answer;
        }
        let shared = dirs.with_shared_run_directory();
        self.ask(&shared, command, deadline).await.or(answer)
    }

    /// The arguments it is started with, in the foreground and logging to the console. `tls` is the folder with the
    /// certificate, when there is one.
    pub fn arguments(self, dirs: &RunDirs, tls: Option<&Path>) -> Vec<String> {
        let mut arguments = vec![format!("--pidfile={}", self.pid_file(dirs).display())];
        if self != Daemon::OvnController {
            arguments.push(format!("--unixctl={}", self.plain_socket(dirs).display()));
        }
        if let (Daemon::OvnController, Some(folder)) = (self, tls) {
            for (option, file) in [
                ("private-key", "tls.key"),
                ("certificate", "tls.crt"),
                ("ca-cert", "ca.crt"),
            ] {
                arguments.push(format!("--{option}={}", folder.join(file).display()));
            }
        }
        arguments.extend(["-vconsole:info", "-vsyslog:off", "-vfile:off"].map(String::from));
        match self {
            Daemon::OvsdbServer => arguments.extend([
                format!("--remote=p{}", dirs.db_remote()),
                format!("--remote=punix:{}", dirs.public_db_socket().display()),
                // The `db:` ones keep what a person set with `ovs-vsctl set-manager` and `set-ssl` alive.
                "--remote=db:Open_vSwitch,Open_vSwitch,manager_options".to_owned(),
                "--private-key=db:Open_vSwitch,SSL,private_key".to_owned(),
                "--certificate=db:Open_vSwitch,SSL,certificate".to_owned(),
                "--bootstrap-ca-cert=db:Open_vSwitch,SSL,ca_cert".to_owned(),
                dirs.conf_db().display().to_string(),
            ]),
            Daemon::OvsVswitchd | Daemon::OvnController => arguments.push(dirs.db_remote()),
        }
        arguments
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ovn_controller_gets_the_certificate() {
        let dirs = RunDirs {
            ovs: "/r".into(),
            ovn: "/n".into(),
            database: "/d".into(),
        };
        let key = "--private-key=/t/tls.key".to_owned();
        let with_key = Daemon::ALL.map(|daemon| {
            daemon
                .arguments(&dirs, Some(Path::new("/t")))
                .contains(&key)
        });
        assert_eq!(with_key, [false, false, true]);
    }
}
