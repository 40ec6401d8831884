//! The state that the agent persists in `ovn-chassis.json`, next to the database. Pure.
//!
//! It records whether the agent manages the database, and which settings it owns there.

use std::collections::{BTreeMap, BTreeSet};

use ovn_chassis_api::lists::truncate_text;
use ovn_chassis_api::{OVNChassisNodeSpec, Role};
use serde::{Deserialize, Serialize};

use super::desired::has_chassis_settings;
use super::extra::extra_settings;
use super::hostname::InheritedHostname;
use super::original_values::OriginalValues;
use crate::agent::apply::setting::{DesiredSettings, Setting};
use crate::agent::observe::database::LocalDatabase;

const MAX_PREVIOUS_DATABASES: usize = 9;
/// Values are truncated to this length so that all differences fit into one message.
const MAX_VALUE_LENGTH: usize = 240;

/// The contents of `ovn-chassis.json`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    /// The [`LocalDatabase::id`] of the managed database. Empty if it had no row yet.
    pub database: String,
    /// The UID of the OVNChassisNode. It changes when a node leaves and joins again.
    #[serde(default)]
    pub chassis_node_uid: String,
    /// The `ovn-*` keys of `external_ids` as last applied.
    #[serde(default)]
    pub applied: BTreeMap<String, Option<String>>,
    /// Previously managed databases, newest first. One of them may be restored from a backup.
    #[serde(default)]
    pub previous_databases: Vec<String>,
    /// `enable-chassis-as-gw` was already set. It is kept until the node has had the gateway label.
    #[serde(default)]
    pub keeps_gateway_flag: bool,
    /// The values of other clients that a revert has to restore.
    #[serde(default)]
    pub original_values: OriginalValues,
    /// The hostname from before a migration. It applies while none is configured.
    #[serde(default)]
    pub inherited_hostname: Option<InheritedHostname>,
    /// The [`extra_settings`] that the agent owns, and removes when they disappear from the spec.
    #[serde(default)]
    pub owned: BTreeSet<Setting>,
    /// The [`OVNChassisNodeSpec::config_hash`] at the time the database was replaced. The
    /// replacement is reported until the settings change.
    #[serde(default)]
    pub replaced_under: Option<String>,
}

/// The result of [`Record::plan_extra_settings`].
pub struct ExtraSettingsPlan {
    /// The desired values of the settings that the agent owns.
    pub desired: DesiredSettings,
    /// One message per setting that another client has set to a different value.
    pub conflicts: Vec<String>,
}

impl Record {
    /// Computes the new record. `previous` may describe this database or one that it replaced.
    pub fn next(
        previous: Option<&Self>,
        database: &LocalDatabase,
        spec: &OVNChassisNodeSpec,
    ) -> Self {
        let managing = previous.filter(|record| record.manages(database));
        let mut next = previous.cloned().unwrap_or_default();
        next.owned = find_owned_settings(managing, database, spec);

        if spec.gateway_flag.is_set() || spec.role == Role::None {
            next.keeps_gateway_flag = false;
        } else if managing.is_none() && Setting::Gateway.find(database).is_some() {
            next.keeps_gateway_flag = true;
        }

        next.replaced_under
            .take_if(|hash| *hash != spec.config_hash);
        if previous.is_some_and(|record| !record.is_current(database)) {
            next.replaced_under = Some(spec.config_hash.clone());
            next.previous_databases.insert(0, next.database.clone());
            next.previous_databases.retain(|id| *id != database.id);
            next.previous_databases.truncate(MAX_PREVIOUS_DATABASES);
        }
        next.database.clone_from(&database.id);
        next
    }

    /// Whether the record still applies. Another installation may have used the host between the
    /// node leaving and joining again.
    pub fn is_valid(&self, chassis_node_uid: &str, database: &LocalDatabase) -> bool {
        self.chassis_node_uid == chassis_node_uid
            || self
                .applied
                .iter()
                .all(|(key, value)| database.external_id(key) == value.as_deref())
    }

    /// Records the settings that are about to be applied. Skips `system-id` and `hostname`:
    /// `ovs-ctl` sets them too, so they do not show who used the host.
    pub fn set_applied(&mut self, chassis_node_uid: &str, desired: &DesiredSettings) {
        chassis_node_uid.clone_into(&mut self.chassis_node_uid);
        for (setting, value) in desired {
            if let Setting::ExternalId(key) = setting
                && key.starts_with("ovn-")
            {
                self.applied.insert(key.clone(), value.clone());
            }
        }
    }

    /// Whether the agent has taken over this database.
    pub fn manages(&self, database: &LocalDatabase) -> bool {
        self.is_current(database) || self.previous_databases.contains(&database.id)
    }

    /// An empty ID matches any database: our first write creates the `Open_vSwitch` row.
    fn is_current(&self, database: &LocalDatabase) -> bool {
        self.database == database.id || self.database.is_empty()
    }

    /// Splits the [`extra_settings`] into those that the agent owns and those that conflict.
    pub fn plan_extra_settings(
        &self,
        spec: &OVNChassisNodeSpec,
        database: &LocalDatabase,
    ) -> ExtraSettingsPlan {
        let mut desired: DesiredSettings = self
            .owned
            .iter()
            .map(|setting| (setting.clone(), None))
            .collect();
        let mut conflicts = Vec::new();

        for (setting, value) in extra_settings(spec) {
            if self.owned.contains(&setting) {
                desired.insert(setting, Some(value));
            } else if !setting.is_default(spec)
                && let Some(current) = setting.find(database)
            {
                let name = setting.to_string();
                conflicts.push(format_difference(&name, &current, Some(&value)));
            }
        }
        desired.extend(self.original_values.plan_restore(spec));
        ExtraSettingsPlan { desired, conflicts }
    }
}

/// Returns the extra settings that the agent has written before or may write now.
fn find_owned_settings(
    record: Option<&Record>,
    database: &LocalDatabase,
    spec: &OVNChassisNodeSpec,
) -> BTreeSet<Setting> {
    let mut owned = record
        .map(|record| record.owned.clone())
        .unwrap_or_default();
    owned.retain(|setting| setting.find(database).is_some());

    for (setting, value) in extra_settings(spec) {
        let may_overwrite = spec.overwrite_settings && !setting.is_default(spec);
        let has_conflict = setting.find(database).is_some_and(|found| found != value);
        if may_overwrite || !has_conflict {
            owned.insert(setting);
        }
    }
    owned
}

fn format_difference(name: &str, current: &str, desired: Option<&str>) -> String {
    format!(
        "{name} is {}, would become {}",
        truncate_text(current, MAX_VALUE_LENGTH),
        truncate_text(desired.unwrap_or("nothing"), MAX_VALUE_LENGTH)
    )
}

/// Lists the values that taking over this database would overwrite.
///
/// The list is empty if the host was never a chassis, even though `ovs-ctl` has set `system-id` and
/// `hostname`.
pub fn find_differences(desired: &DesiredSettings, database: &LocalDatabase) -> Vec<String> {
    if !has_chassis_settings(database) {
        return Vec::new();
    }

    let mut differences = Vec::new();
    for (setting, value) in desired {
        let Setting::ExternalId(key) = setting else {
            continue;
        };
        // OVN treats an empty value as unset.
        let current = database.external_id(key).unwrap_or_default();
        if !current.is_empty() && value.as_deref().map(parse_set) != Some(parse_set(current)) {
            differences.push(format_difference(key, current, value.as_deref()));
        }
    }
    differences
}

/// The order of bridge mappings, remotes and encapsulation types is irrelevant.
fn parse_set(text: &str) -> BTreeSet<&str> {
    text.split(',').map(str::trim).collect()
}

#[cfg(test)]
mod tests {
    use ovn_chassis_api::BridgeMapping;
    use ovn_chassis_api::SharedSettings;

    use super::*;
    use crate::agent::decide::tests;
    use crate::operator::agent::decide::tests::desired;
    use crate::operator::agent::state_file::RECORD_FILE;

    fn spec() -> OVNChassisNodeSpec {
        OVNChassisNodeSpec {
            settings: SharedSettings {
                ovn_remote: Some("ssl:192.0.2.1:6642,ssl:192.0.2.2:6642".into()),
                bridge_mappings: vec![BridgeMapping {
                    interface: None,
                    physical_network: "ext".into(),
                    bridge: "br-ex".into(),
                    probe: None,
                }],
                ..tests::spec().settings
            },
            ..tests::spec()
        }
    }

    fn database(id: &str, pairs: &[(&str, &str)]) -> LocalDatabase {
        LocalDatabase {
            id: id.into(),
            ..tests::database(pairs)
        }
    }

    fn count_differences(external_ids: &[(&str, &str)]) -> usize {
        find_differences(&desired(&spec()), &database("1", external_ids)).len()
    }

    #[test]
    fn finds_differing_settings() {
        let unmapped = OVNChassisNodeSpec {
            settings: SharedSettings {
                bridge_mappings: vec![],
                ..spec().settings
            },
            ..spec()
        };
        let remotes = "ssl:192.0.2.1:6642,ssl:192.0.2.2:6642";
        for (spec, key, current, new) in [
            (&spec(), "ovn-encap-ip", "10.20.0.12", "192.0.2.9"),
            (&spec(), "ovn-encap-type", "vxlan", "geneve"),
            (&spec(), "ovn-remote", "tcp:198.51.100.1:6642", remotes),
            (&spec(), "ovn-remote-probe-interval", "5000", "0"),
            (
                &spec(),
                "ovn-bridge-mappings",
                "physnet9:br-nine",
                "ext:br-ex",
            ),
            (
                &unmapped,
                "ovn-bridge-mappings",
                "physnet9:br-nine",
                "nothing",
            ),
        ] {
            let expected = [format!("{key} is {current}, would become {new}")];
            assert_eq!(
                find_differences(&desired(spec), &database("1", &[(key, current)])),
                expected
            );
        }

        let set_by_ovs_ctl = [
            ("system-id", "x"),
            ("hostname", "node-a.example"),
            ("rundir", "/run"),
        ];
        assert_eq!(count_differences(&set_by_ovs_ctl), 0, "never a chassis");

        let chassis = [&set_by_ovs_ctl[..], &[("ovn-encap-type", "geneve")]].concat();
        assert_eq!(count_differences(&chassis), 2);

        let reordered = [("ovn-remote", "ssl:192.0.2.2:6642,ssl:192.0.2.1:6642")];
        assert_eq!(count_differences(&reordered), 0);
    }

    #[test]
    fn keeps_inherited_gateway_flag() {
        let flagged = database("1", &[("ovn-cms-options", "enable-chassis-as-gw")]);
        let first = Record::next(None, &flagged, &spec());
        assert!(first.keeps_gateway_flag);
        assert!(Record::next(Some(&first), &flagged, &spec()).keeps_gateway_flag);
        let gateway = OVNChassisNodeSpec {
            gateway_flag: true.into(),
            ..spec()
        };
        for changed in [
            gateway,
            OVNChassisNodeSpec {
                role: Role::None,
                ..spec()
            },
        ] {
            let second = Record::next(Some(&first), &flagged, &changed);
            assert!(!second.keeps_gateway_flag);
            assert!(
                !Record::next(Some(&second), &flagged, &spec()).keeps_gateway_flag,
                "once is enough"
            );
        }
    }

    #[test]
    fn inherited_gateway_flag_survives_database_loss() {
        let flagged = database("1", &[("ovn-cms-options", "enable-chassis-as-gw")]);
        let record = Record::next(None, &flagged, &spec());
        let record = Record::next(Some(&record), &database("2", &[]), &spec());
        assert!(record.keeps_gateway_flag);
    }

    #[test]
    fn manages_restored_backup() {
        let one = database("1", &[("ovn-cms-options", "enable-chassis-as-gw")]);
        let two = database("2", &[]);
        let gateway = OVNChassisNodeSpec {
            gateway_flag: true.into(),
            ..spec()
        };
        let record = Record::next(None, &one, &gateway);
        let record = Record::next(Some(&record), &two, &gateway);
        assert!(
            record.manages(&one) && record.manages(&two) && !record.manages(&database("3", &[]))
        );
        let record = Record::next(Some(&record), &one, &spec());
        assert!(!record.keeps_gateway_flag, "the agent set this flag");
        assert_eq!(record.database.as_str(), "1");
        assert_eq!(record.previous_databases, vec!["2".to_owned()]);
    }

    #[test]
    fn reads_the_record_of_each_release() {
        for stored in test_support::releases::stored(&format!("database/{RECORD_FILE}")) {
            let record: Record = serde_json::from_value(stored.json()).unwrap();
            let reread = serde_json::json!(record);
            stored.assert_whole("Settings record", &stored.json(), &reread, &[]);
        }
    }
}
