//! Changes of the local database as plain data, and the one `ovs-vsctl` call that makes them.
//!
//! A change is one transaction: all of it or nothing. `--no-wait`, because a settings change must not hang on a
//! `ovs-vswitchd` that is away or has hundreds of ports without a device.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fmt;
use std::time::Duration;

use tokio::process::Command;

use super::run::{RunError, run};
use super::rundir::RunDirs;

/// Longest time of a change.
const CHANGE_SECONDS: u64 = 15;
/// The same for one that expects values: if one differs by now, the tool waits for it until the time is over, and the agent with it.
const EXPECTING_SECONDS: u64 = 3;

/// Runs the tool. It gives up by itself after these seconds, and is killed if it does not.
pub(super) async fn vsctl(
    dirs: &RunDirs,
    seconds: u64,
    arguments: impl IntoIterator<Item = impl AsRef<OsStr>>,
) -> Result<(), RunError> {
    let mut call = Command::new("ovs-vsctl");
    call.env("OVS_RUNDIR", &dirs.ovs)
        .arg(format!("--db={}", dirs.db_remote()))
        .arg(format!("--timeout={seconds}"));
    run(call.args(arguments), Duration::from_secs(seconds + 2))
        .await
        .map(drop)
}

/// What to change in `Open_vSwitch.external_ids` and `other_config`, key by key, and which bridges to make.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DatabaseChange {
    /// Values that must still stand when the change is made, because it was computed from them. If one differs by now,
    /// the call fails when its time is over.
    pub expect: BTreeMap<String, String>,
    /// Keys to set only where they are absent: a value that somebody else put there meanwhile stays.
    pub add: BTreeMap<String, String>,
    /// New values in `external_ids`. None removes the key.
    pub external_ids: BTreeMap<String, Option<String>>,
    /// The same for `other_config`.
    pub other_config: BTreeMap<String, Option<String>>,
    /// Bridges to create, each with its `datapath_type`. None is the kernel datapath.
    pub bridges: BTreeMap<String, Option<String>>,
}

impl DatabaseChange {
    /// True when there is nothing to write.
    pub fn is_empty(&self) -> bool {
        self.names().is_empty()
    }

    /// The names of what changes, for messages: keys first, bridges after.
    pub fn names(&self) -> Vec<String> {
        let keys: BTreeSet<_> = self
            .external_ids
            .keys()
            .chain(self.add.keys())
            .chain(self.other_config.keys())
            .collect();
        keys.into_iter()
            .cloned()
            .chain(self.bridges.keys().map(|name| format!("bridge {name}")))
            .collect()
    }

    /// The arguments of the call that makes this change.
    fn arguments(&self) -> Vec<String> {
        let mut arguments = vec!["--no-wait".to_owned()];
        let mut command = |words: &[&str]| {
            arguments.extend(["--"].iter().chain(words).map(|word| (*word).to_owned()))
        };
        for (key, value) in &self.expect {
            command(&[
                "wait-until",
                "Open_vSwitch",
                ".",
                &format!("external_ids:{key}={}", quoted(value)),
            ]);
        }
        for (key, value) in &self.add {
            command(&[
                "add",
                "Open_vSwitch",
                ".",
                "external_ids",
                &format!("{key}={}", quoted(value)),
            ]);
        }
        for (column, keys) in [
            ("external_ids", &self.external_ids),
            ("other_config", &self.other_config),
        ] {
            for (key, value) in keys {
                match value {
                    Some(value) => command(&[
                        "set",
                        "Open_vSwitch",
                        ".",
                        &format!("{column}:{key}={}", quoted(value)),
                    ]),
                    None => command(&["remove", "Open_vSwitch", ".", column, key]),
                }
            }
        }
        for (name, datapath_type) in &self.bridges {
            command(&["--may-exist", "add-br", name]);
            if let Some(kind) = datapath_type {
                command(&[
                    "set",
                    "Bridge",
                    name,
                    &format!("datapath_type={}", quoted(kind)),
                ]);
            }
        }
        arguments
    }
}

impl fmt::Display for DatabaseChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.names().join(", "))
    }
}

/// Makes the change, in one process and one transaction.
pub async fn apply_change(dirs: &RunDirs, change: &DatabaseChange) -> Result<(), RunError> {
    let seconds = if change.expect.is_empty() {
        CHANGE_SECONDS
    } else {
        EXPECTING_SECONDS
    };
    vsctl(dirs, seconds, change.arguments()).await
}

/// A value as the tool's own string syntax, which is JSON's: commas, blanks and quotes inside arrive as they are.
fn quoted(value: &str) -> String {
    serde_json::Value::from(value).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_one_call_and_lists_each_key_once() {
        let set = |key: &str, value: &str| (key.to_owned(), Some(value.to_owned()));
        let change = DatabaseChange {
            expect: [("ovn-cms-options".to_owned(), "a,b".to_owned())].into(),
            add: [("hostname".to_owned(), "n".to_owned())].into(),
            external_ids: [
                set("ovn-cms-options", "a"),
                set("system-id", "x"),
                ("ovn-bridge-mappings".into(), None),
            ]
            .into(),
            other_config: [set("hw-offload", "true"), ("max-idle".into(), None)].into(),
            bridges: [set("br-ex", "netdev")].into(),
        };
        assert_eq!(
            change
                .arguments()
                .join(" ")
                .split(" -- ")
                .collect::<Vec<_>>(),
            [
                "--no-wait",
                r#"wait-until Open_vSwitch . external_ids:ovn-cms-options="a,b""#,
                r#"add Open_vSwitch . external_ids hostname="n""#,
                "remove Open_vSwitch . external_ids ovn-bridge-mappings",
                r#"set Open_vSwitch . external_ids:ovn-cms-options="a""#,
                r#"set Open_vSwitch . external_ids:system-id="x""#,
                r#"set Open_vSwitch . other_config:hw-offload="true""#,
                "remove Open_vSwitch . other_config max-idle",
                "--may-exist add-br br-ex",
                r#"set Bridge br-ex datapath_type="netdev""#,
            ]
        );
        let names = "hostname, hw-offload, max-idle, ovn-bridge-mappings, ovn-cms-options, system-id, bridge br-ex";
        assert_eq!(change.to_string(), names);
        assert!(
            DatabaseChange {
                expect: change.expect,
                ..Default::default()
            }
            .is_empty(),
            "it changes nothing"
        );
    }
}
