//! The state that the agent persists in `ovn-chassis.json`, next to the database.
//!
//! It records whether the agent manages the database, and what other clients have configured in it
//! ("foreign" settings), so that these can be listed if the database is lost.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::desired::{DesiredSettings, MANAGED_KEYS, has_chassis_settings};
use super::hostname::InheritedHostname;
use super::setting::{CMS_OPTIONS, Setting, extra_settings};
use crate::agent::database::LocalDatabase;
use crate::agent::ports::PortOrigin;
use crate::api::{OVNChassisNodeSpec, Role};
use crate::model::lists::truncate_text;

/// The maximum number of foreign bridges, ports and settings to record.
const MAX_FOREIGN_ITEMS: usize = 256;
const MAX_PREVIOUS_DATABASES: usize = 9;
/// Values are truncated to this length so that all differences fit into one message.
const MAX_VALUE_LENGTH: usize = 240;
/// Keys of `other_config` that the daemons and hooks set by themselves.
const IGNORED_OTHER_CONFIG: [&str; 2] = ["flow-restore-wait", "vlan-limit"];
/// Keys of `external_ids` that are shared, or set by `ovs-ctl`, OVN or a warm restart.
const IGNORED_EXTERNAL_IDS: [&str; 4] = [
    CMS_OPTIONS,
    "rundir",
    "ovn-managed-flow-restore-wait",
    "ovn-ofctrl-wait-before-clear",
];

/// The contents of `ovn-chassis.json`. The aliases are the keys that earlier versions wrote.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    /// The [`LocalDatabase::id`] of the managed database. Empty if it had no row yet.
    pub database: String,
    /// The UID of the OVNChassisNode. It changes when a node leaves and joins again.
    #[serde(default, rename = "object")]
    pub chassis_node_uid: String,
    /// The `ovn-*` keys of `external_ids` as last applied.
    #[serde(default)]
    pub applied: BTreeMap<String, Option<String>>,
    /// Previously managed databases, newest first. One of them may be restored from a backup.
    #[serde(default, alias = "earlier")]
    pub previous_databases: Vec<String>,
    /// `next_cfg` when `foreign` last changed. A lower value means the database was rolled back.
    #[serde(default, alias = "changes")]
    pub next_cfg: i64,
    /// `enable-chassis-as-gw` was already set. It is kept until the node has had the gateway label.
    #[serde(default)]
    pub keeps_gateway_flag: bool,
    /// The hostname from before a migration. It applies while none is configured.
    #[serde(default)]
    pub inherited_hostname: Option<InheritedHostname>,
    /// The [`extra_settings`] that the agent owns, and removes when they disappear from the spec.
    #[serde(default, alias = "written")]
    pub owned: BTreeSet<Setting>,
    /// Descriptions of the bridges, ports and settings that other clients configured.
    #[serde(default, alias = "ofOthers")]
    pub foreign: BTreeMap<String, String>,
    /// The [`OVNChassisNodeSpec::config_hash`] at the time the database was replaced.
    #[serde(default)]
    pub replaced_under: Option<String>,
    /// Foreign items of the replaced database that are still missing.
    #[serde(default)]
    pub lost: BTreeMap<String, String>,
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
        let owned = find_owned_settings(managing, database, spec);
        let mut foreign = find_foreign_items(database, &owned);
        let mut next = previous.cloned().unwrap_or_default();

        if spec.gateway || spec.role == Role::None {
            next.keeps_gateway_flag = false;
        } else if managing.is_none() && Setting::Gateway.find(database).is_some() {
            next.keeps_gateway_flag = true;
        }

        let is_other_file = previous.is_some_and(|record| !record.is_current(database));
        let is_rolled_back = previous.is_some_and(|record| database.next_cfg < record.next_cfg);
        let is_replaced = is_other_file || is_rolled_back;
        if is_replaced {
            next.lost.append(&mut next.foreign);
            next.replaced_under = Some(spec.config_hash.clone());
        }
        if is_other_file {
            next.previous_databases.insert(0, next.database.clone());
            next.previous_databases.retain(|id| *id != database.id);
            next.previous_databases.truncate(MAX_PREVIOUS_DATABASES);
        }
        next.database.clone_from(&database.id);

        // An item is no longer lost once the user has restored it or the spec sets it.
        next.lost.retain(|name, _| !foreign.contains_key(name));
        for setting in &owned {
            next.lost.remove(&setting.to_string());
        }
        next.owned = owned;

        // The agent restores its own ports and bridges.
        for (port, _) in database.ports_from(PortOrigin::Agent) {
            foreign.remove(&format!("port {port}"));
        }
        for bridge in &database.created_bridges {
            foreign.remove(&format!("bridge {bridge}"));
        }

        let foreign = foreign.into_iter().take(MAX_FOREIGN_ITEMS).collect();
        if is_replaced || next.foreign != foreign {
            next.next_cfg = database.next_cfg;
            next.foreign = foreign;
        }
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
        ExtraSettingsPlan { desired, conflicts }
    }

    /// Stops reporting the loss of the database.
    pub fn dismiss_lost(&mut self) {
        self.lost.clear();
        self.replaced_under = None;
    }

    /// Whether a port or bridge of a replaced database is still missing.
    pub fn has_lost_port_or_bridge(&self) -> bool {
        self.lost
            .keys()
            .any(|name| name.starts_with("port ") || name.starts_with("bridge "))
    }

    /// Describes the loss of the database. Returns `None` once nothing is missing and the settings
    /// have changed since.
    pub fn format_loss(&self, spec: &OVNChassisNodeSpec) -> Option<String> {
        if self.lost.is_empty() && self.replaced_under.as_ref() != Some(&spec.config_hash) {
            return None;
        }

        let items: Vec<String> = self
            .lost
            .iter()
            .map(|(name, detail)| format!("{name} ({detail})"))
            .collect();
        let missing = if items.is_empty() {
            "nothing else is missing".to_owned()
        } else {
            format!(
                "restore the following, or delete ovn-chassis.json in the database directory to \
                 dismiss it: {}",
                items.join(", ")
            )
        };
        Some(format!(
            "conf.db was lost or damaged and has been replaced by a new or older one (an \
             unreadable one is kept as conf.db.broken-N); the managed settings are restored; \
             {missing}"
        ))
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

/// Describes the bridges and ports, and the settings that the agent could not restore by itself.
fn find_foreign_items(
    database: &LocalDatabase,
    owned: &BTreeSet<Setting>,
) -> BTreeMap<String, String> {
    let mut items = BTreeMap::new();
    for (port, description) in &database.ports {
        items.insert(format!("port {port}"), format!("on {description}"));
    }
    for (bridge, datapath) in &database.bridges {
        if *bridge != database.integration_bridge {
            let datapath = if datapath.is_empty() {
                "system"
            } else {
                datapath
            };
            items.insert(format!("bridge {bridge}"), format!("datapath {datapath}"));
        }
    }

    let external_ids = database
        .external_ids
        .iter()
        .map(|(key, value)| (Setting::ExternalId(key.clone()), value));
    let other_config = database
        .other_config
        .iter()
        .map(|(key, value)| (Setting::OtherConfig(key.clone()), value));
    for (setting, value) in external_ids.chain(other_config) {
        if !owned.contains(&setting) && !is_ignored(&setting) {
            items.insert(setting.to_string(), value.clone());
        }
    }

    let mut options = database.external_ids.get(CMS_OPTIONS).cloned();
    for token in owned.iter().chain([&Setting::Gateway]) {
        options = token.replace_token(options.as_deref(), None);
    }
    if let Some(options) = options
        && !options.is_empty()
    {
        items.insert(format!("external_ids:{CMS_OPTIONS}"), options);
    }
    items
}

/// Whether the agent or a daemon maintains this setting.
fn is_ignored(setting: &Setting) -> bool {
    match setting {
        Setting::ExternalId(key) => {
            MANAGED_KEYS.contains(&key.as_str()) || IGNORED_EXTERNAL_IDS.contains(&key.as_str())
        }
        // `ovn-controller` leaves one index for each system-id that it has used.
        Setting::OtherConfig(key) => {
            IGNORED_OTHER_CONFIG.contains(&key.as_str()) || key.starts_with("ovn-chassis-idx-")
        }
        _ => false,
    }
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
    use super::*;
    use crate::agent::decide::tests::{self, desired, pairs};
    use crate::api::BridgeMapping;
    use crate::api::SharedSettings;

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

    fn with_port(next_cfg: i64, port: Option<&str>) -> LocalDatabase {
        let mut database = database("1", &[]);
        database.next_cfg = next_cfg;
        if let Some(port) = port {
            database.ports.insert(port.into(), "br-ex".into());
        }
        database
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
            gateway: true,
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
    fn lists_lost_foreign_items() {
        let mut old = database(
            "1",
            &[(
                "ovn-cms-options",
                "availability-zones=az-1,enable-chassis-as-gw",
            )],
        );
        old.bridges = pairs(&[("br-int", "system"), ("br-mgmt", "")]);
        old.integration_bridge = "br-int".into();
        old.other_config = pairs(&[("ovn-chassis-idx-id-a", ""), ("hw-offload", "true")]);
        let record = Record::next(None, &old, &spec());
        let record = Record::next(Some(&record), &database("2", &[]), &spec());
        let lost = [
            ("bridge br-mgmt", "datapath system"),
            ("external_ids:ovn-cms-options", "availability-zones=az-1"),
            ("other_config:hw-offload", "true"),
        ];
        assert_eq!(record.lost, pairs(&lost));
        assert!(
            record.keeps_gateway_flag,
            "the inherited flag survives the loss"
        );
    }

    #[test]
    fn reads_earlier_format() {
        let json = serde_json::json!({
            "database": "2",
            "earlier": ["1"],
            "changes": 7,
            "written": [{"otherConfig": "hw-offload"}],
            "ofOthers": {"port eth1": "on br-ex"},
        });
        let expected = Record {
            database: "2".into(),
            previous_databases: vec!["1".into()],
            next_cfg: 7,
            owned: [Setting::OtherConfig("hw-offload".into())].into(),
            foreign: pairs(&[("port eth1", "on br-ex")]),
            ..Record::default()
        };
        assert_eq!(serde_json::from_value::<Record>(json).unwrap(), expected);
    }

    #[test]
    fn detects_rollback() {
        let record = Record::next(None, &with_port(7, Some("eth1")), &spec());
        let removed = Record::next(Some(&record), &with_port(8, None), &spec());
        assert_eq!(removed.format_loss(&spec()), None);
        let older = Record::next(Some(&record), &with_port(6, None), &spec());
        assert!(
            older
                .format_loss(&spec())
                .unwrap()
                .contains("port eth1 (on br-ex)")
        );
        assert_eq!(
            Record::next(Some(&older), &with_port(6, None), &spec()),
            older
        );
    }

    #[test]
    fn manages_restored_backup() {
        let one = database("1", &[("ovn-cms-options", "enable-chassis-as-gw")]);
        let two = database("2", &[]);
        let gateway = OVNChassisNodeSpec {
            gateway: true,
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
}
