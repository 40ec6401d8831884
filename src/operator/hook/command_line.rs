//! The binaries and arguments with which the operator runs each daemon.

use std::path::Path;

use crate::host::daemon::Daemon;
use crate::ovs::rundir::RunDirs;

impl Daemon {
    /// Returns the binaries that must work before the daemon's container may take over.
    pub(crate) fn required_binaries(self) -> &'static [&'static str] {
        match self {
            Daemon::OvsdbServer => &["ovsdb-server", "ovsdb-tool", "ovs-appctl"],
            Daemon::OvsVswitchd => &["ovs-vswitchd", "ovs-vsctl", "ovs-appctl"],
            Daemon::OvnController => &["ovn-controller", "ovs-vsctl", "ovn-appctl"],
        }
    }

    /// Returns the arguments that run the daemon in the foreground, logging to the console.
    pub fn arguments(self, dirs: &RunDirs, tls_dir: Option<&Path>) -> Vec<String> {
        let mut arguments = vec![format!("--pidfile={}", self.pid_file(dirs).display())];
        if self != Daemon::OvnController {
            arguments.push(format!("--unixctl={}", self.stable_socket(dirs).display()));
        } else if let Some(tls_dir) = tls_dir {
            arguments.extend([
                format!("--private-key={}", tls_dir.join("tls.key").display()),
                format!("--certificate={}", tls_dir.join("tls.crt").display()),
                format!("--ca-cert={}", tls_dir.join("ca.crt").display()),
            ]);
        }
        arguments.extend(["-vconsole:info", "-vsyslog:off", "-vfile:off"].map(String::from));

        match self {
            Daemon::OvsdbServer => arguments.extend([
                format!("--remote=p{}", dirs.db_remote()),
                format!("--remote=punix:{}", dirs.public_db_socket().display()),
                // The `db:` options honor `ovs-vsctl set-manager` and `ovs-vsctl set-ssl`.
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
    fn only_ovn_controller_gets_the_key() {
        let dirs = RunDirs {
            ovs: "/run/openvswitch".into(),
            ovn: "/run/ovn".into(),
            database: "/var/lib/openvswitch".into(),
            is_sidecar_mode: false,
        };

        for daemon in Daemon::ALL {
            let arguments = daemon.arguments(&dirs, Some(Path::new("/tls")));
            let has_key = arguments.contains(&"--private-key=/tls/tls.key".to_owned());
            assert_eq!(has_key, daemon == Daemon::OvnController, "{daemon}");
        }
    }
}
