//! What the agent remembers of the node's database, in a file beside it: whether its settings are ours already, and what others
//! keep in it. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::hostname::InheritedHostname;
use super::setting::{CMS_OPTIONS, Setting, named_settings};
use super::wanted::{OUR_KEYS, Wanted, has_chassis_settings};
use crate::agent::observe::LocalDatabase;
use crate::api::{OVNChassisNodeSpec, Role};
use crate::model::lists::cut;

/// Most ports and settings of others that are remembered.
const MOST_REMEMBERED: usize = 256;
/// Most databases that are remembered besides the last one.
const MOST_EARLIER: usize = 9;
/// Keys of `other_config` that come and go by themselves.
const PASSING: [&str; 2] = ["flow-restore-wait", "vlan-limit"];
/// Keys of `external_ids` that are shared, written by `ovs-ctl`, or marks of OVN and of our restarts.
const NOT_OF_OTHERS: [&str; 4] = [
    CMS_OPTIONS,
    "rundir",
    "ovn-managed-flow-restore-wait",
    "ovn-ofctrl-wait-before-clear",
];
/// The longest value that a message shows: all differences fit into one.
const LONGEST_SHOWN: usize = 240;

/// The file's content.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    /// The database whose settings are ours ([`LocalDatabase::id`]); empty for one that had no row yet.
    pub database: String,
    /// UID of the OVNChassisNode that our settings are from. A node that left and came back has a new one.
    #[serde(default)]
    pub object: String,
    /// OVN's keys of `external_ids` as we last set them.
    #[serde(default)]
    pub applied: BTreeMap<String, Option<String>>,
    /// Ids of the databases before that one, the newest first: a backup may bring one back.
    #[serde(default)]
    pub earlier: Vec<String>,
    /// [`LocalDatabase::changes`] when `of_others` last changed. A lower number means that an older state of the database came back.
    #[serde(default)]
    pub changes: i64,
    /// `enable-chassis-as-gw` was there before us. It stays until the node has had the gateway label once.
    #[serde(default)]
    pub keeps_gateway_flag: bool,
    /// The hostname from before a migration. It applies while none is configured.
    #[serde(default)]
    pub inherited_hostname: Option<InheritedHostname>,
    /// Settings of [`named_settings`] that are ours: they go when the specification names them no more.
    #[serde(default)]
    pub written: BTreeSet<Setting>,
    /// Ports and settings that others put into the database: nobody else knows them.
    #[serde(default)]
    pub of_others: BTreeMap<String, String>,
    /// The database before this one was lost under these settings ([`OVNChassisNodeSpec::config_hash`]).
    #[serde(default)]
    pub replaced_under: Option<String>,
    /// What that one held of others, and this one lacks.
    #[serde(default)]
    pub lost: BTreeMap<String, String>,
}

impl Record {
    /// Whether this record still counts. While the node was no chassis, somebody else may have used the host.
    pub fn is_valid(&self, object: &str, database: &LocalDatabase) -> bool {
        let is_unchanged = |(key, value): (&String, &Option<String>)| {
            database.external_ids.get(key) == value.as_ref()
        };
        self.object == object || self.applied.iter().all(is_unchanged)
    }

    /// Notes what is about to be applied. `ovs-ctl` sets `system-id` and `hostname`, too: they do not tell who used the host.
    pub fn note_applied(&mut self, object: &str, wanted: &Wanted) {
        object.clone_into(&mut self.object);
        for (setting, value) in wanted {
            if let Setting::ExternalId(key) = setting
                && key.starts_with("ovn-")
            {
                self.applied.insert(key.clone(), value.clone());
            }
        }
    }

    /// Whether the settings in this database are ours.
    pub fn is_ours(&self, database: &LocalDatabase) -> bool {
        self.is_same(database) || self.earlier.contains(&database.id)
    }

    /// Whether the record is about this database. Without an id the database has no `Open_vSwitch` row yet: our first write creates it.
    fn is_same(&self, database: &LocalDatabase) -> bool {
        self.database == database.id || self.database.is_empty()
    }

    /// What to remember now. `before` is the record as it is, of this database or of one before it.
    pub fn next(
        before: Option<&Self>,
        database: &LocalDatabase,
        spec: &OVNChassisNodeSpec,
    ) -> Self {
        let written = settings_of_ours(
            before.filter(|record| record.is_ours(database)),
            database,
            spec,
        );
        let things = things_of_others(database, &written);
        let had_flag = Setting::Gateway.find(database).is_some();
        let mut next = before.cloned().unwrap_or_default();
        let is_same = before.is_none_or(|record| record.is_same(database));
        // Another database took its place, or an older state of itself: what others had set may be lost.
        let is_replaced = before.is_some() && (!is_same || database.changes < next.changes);
        next.keeps_gateway_flag |=
            had_flag && !before.is_some_and(|record| record.is_ours(database));
        next.keeps_gateway_flag &= !spec.gateway && spec.role != Role::None;
        if is_replaced {
            next.lost.append(&mut next.of_others);
            next.replaced_under = Some(spec.config_hash.clone());
        }
        if !is_same {
            next.earlier.insert(0, std::mem::take(&mut next.database));
            next.earlier.retain(|id| *id != database.id);
            next.earlier.truncate(MOST_EARLIER);
        }
        next.database.clone_from(&database.id);
        let is_back = |thing: &String| {
            things.contains_key(thing)
                || written.iter().any(|setting| setting.to_string() == *thing)
        };
        next.lost.retain(|thing, _| !is_back(thing));
        next.written = written;
        let of_others = things.into_iter().take(MOST_REMEMBERED).collect();
        if is_replaced || next.of_others != of_others {
            next.changes = database.changes;
            next.of_others = of_others;
        }
        next
    }

    /// Of the settings that the specification names: what it wants of those that are ours, and how it differs from those that somebody
    /// else had set before.
    pub fn judge_named(
        &self,
        spec: &OVNChassisNodeSpec,
        database: &LocalDatabase,
    ) -> (Wanted, Vec<String>) {
        let mut ours: Wanted = self
            .written
            .iter()
            .map(|setting| (setting.clone(), None))
            .collect();
        let mut of_others = Vec::new();
        for (setting, then) in named_settings(spec) {
            if let Some(value) = ours.get_mut(&setting) {
                *value = Some(then);
            } else if let Some(now) = setting.find(database).filter(|_| !setting.is_default(spec)) {
                of_others.push(say_difference(&setting.to_string(), &now, Some(&then)));
            }
        }
        (ours, of_others)
    }

    /// Nothing that was lost is missed any more.
    pub fn forget_lost(&mut self) {
        self.lost.clear();
        self.replaced_under = None;
    }

    /// What to say about a database that was lost: for as long as something is missing, and until the next change of settings.
    pub fn say_lost(&self, spec: &OVNChassisNodeSpec) -> Option<String> {
        if self.lost.is_empty() && self.replaced_under.as_ref() != Some(&spec.config_hash) {
            return None;
        }
        let missing = if self.lost.is_empty() {
            "nothing else is missing".to_owned()
        } else {
            format!(
                "set again what only the old one knew, or delete ovn-chassis.json in the database directory to forget it: {}",
                self.lost
                    .iter()
                    .map(|(thing, detail)| format!("{thing} ({detail})"))
                    .collect::<Vec<_>>()
                    .join(", ")
            )
        };
        Some(format!(
            "conf.db was lost or damaged, and a new or an older one took its place (an unreadable one is kept as conf.db.broken-N); our settings are back; {missing}"
        ))
    }
}

/// Those that we wrote before, and those that the specification names now and nobody else has set to another value. `before` is
/// the record of this database.
fn settings_of_ours(
    before: Option<&Record>,
    database: &LocalDatabase,
    spec: &OVNChassisNodeSpec,
) -> BTreeSet<Setting> {
    let before = before
        .map(|record| record.written.clone())
        .unwrap_or_default();
    let is_free = |setting: &Setting, value: &String| {
        setting.find(database).is_none_or(|found| found == *value)
    };
    let named = named_settings(spec).into_iter().filter(|(setting, value)| {
        let may_overwrite = spec.overwrite_settings && !setting.is_default(spec);
        may_overwrite || before.contains(setting) || is_free(setting, value)
    });
    let named: BTreeSet<Setting> = named.map(|(setting, _)| setting).collect();
    before
        .into_iter()
        .filter(|setting| setting.find(database).is_some())
        .chain(named)
        .collect()
}

/// Bridges, the ports that people added to them, and settings that are not ours.
fn things_of_others(
    database: &LocalDatabase,
    written: &BTreeSet<Setting>,
) -> BTreeMap<String, String> {
    let mut things = BTreeMap::new();
    for (port, bridge) in &database.ports {
        things.insert(format!("port {port}"), format!("on {bridge}"));
    }
    for (bridge, datapath) in database
        .bridges
        .iter()
        .filter(|(bridge, _)| **bridge != database.integration_bridge)
    {
        let datapath = if datapath.is_empty() {
            "system"
        } else {
            datapath
        };
        things.insert(format!("bridge {bridge}"), format!("datapath {datapath}"));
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
        if !written.contains(&setting) && !is_of_daemons_or_ours(&setting) {
            things.insert(setting.to_string(), value.clone());
        }
    }
    let mut options = database.external_ids.get(CMS_OPTIONS).cloned();
    for token in written.iter().chain([&Setting::Gateway]) {
        options = token.put_among(options.as_deref(), None);
    }
    if let Some(options) = options.filter(|others| !others.is_empty()) {
        things.insert(format!("external_ids:{CMS_OPTIONS}"), options);
    }
    things
}

fn is_of_daemons_or_ours(setting: &Setting) -> bool {
    match setting {
        Setting::ExternalId(key) => {
            OUR_KEYS.contains(&key.as_str()) || NOT_OF_OTHERS.contains(&key.as_str())
        }
        // Each system-id that `ovn-controller` had here leaves an index.
        Setting::OtherConfig(key) => {
            PASSING.contains(&key.as_str()) || key.starts_with("ovn-chassis-idx-")
        }
        _ => false,
    }
}

/// Names a setting that an apply would change. `then` is none where it would go.
fn say_difference(name: &str, now: &str, then: Option<&str>) -> String {
    format!(
        "{name} is {}, would become {}",
        cut(now, LONGEST_SHOWN),
        cut(then.unwrap_or("nothing"), LONGEST_SHOWN)
    )
}

/// What an apply would change in a database that is not ours yet. A host on which Open vSwitch merely ran has a `system-id` and a
/// `hostname` by `ovs-ctl`, and was no chassis: there nothing differs.
pub fn find_differences(wanted: &Wanted, database: &LocalDatabase) -> Vec<String> {
    if !has_chassis_settings(database) {
        return Vec::new();
    }
    let differs = |(setting, then): (&Setting, &Option<String>)| {
        let Setting::ExternalId(key) = setting else {
            return None;
        };
        // OVN treats an empty value as unset.
        let now = setting.find(database).filter(|value| !value.is_empty())?;
        let is_same = then
            .as_ref()
            .is_some_and(|then| elements(then) == elements(&now));
        (!is_same).then(|| say_difference(key, &now, then.as_deref()))
    };
    wanted.iter().filter_map(differs).collect()
}

/// Lists of mappings, addresses and tunnel types mean the same in any order.
fn elements(text: &str) -> BTreeSet<&str> {
    text.split(',').map(str::trim).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::decide::tests::{self, pairs, wanted};
    use crate::api::BridgeMapping;

    fn spec() -> OVNChassisNodeSpec {
        OVNChassisNodeSpec {
            ovn_remote: Some("ssl:192.0.2.1:6642,ssl:192.0.2.2:6642".into()),
            bridge_mappings: vec![BridgeMapping {
                physical_network: "ext".into(),
                bridge: "br-ex".into(),
            }],
            ..tests::spec()
        }
    }

    fn database(id: &str, pairs: &[(&str, &str)]) -> LocalDatabase {
        LocalDatabase {
            id: id.into(),
            ..tests::database(pairs)
        }
    }

    #[test]
    fn field58_each_setting_of_an_earlier_installation_is_a_difference() {
        let unmapped = OVNChassisNodeSpec {
            bridge_mappings: vec![],
            ..spec()
        };
        let remotes = "ssl:192.0.2.1:6642,ssl:192.0.2.2:6642";
        for (spec, key, now, then) in [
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
            let expected = [format!("{key} is {now}, would become {then}")];
            assert_eq!(
                find_differences(&wanted(spec), &database("1", &[(key, now)])),
                expected
            );
        }
        let of_ovs_ctl = [
            ("system-id", "x"),
            ("hostname", "node-a.example"),
            ("rundir", "/run"),
        ];
        let count = |pairs: &[(&str, &str)]| {
            find_differences(&wanted(&spec()), &database("1", pairs)).len()
        };
        assert_eq!(count(&of_ovs_ctl), 0, "the host was no chassis");
        assert_eq!(
            count(&[&of_ovs_ctl[..], &[("ovn-encap-type", "geneve")]].concat()),
            2
        );
        assert_eq!(
            count(&[("ovn-remote", "ssl:192.0.2.2:6642,ssl:192.0.2.1:6642")]),
            0,
            "another order"
        );
    }

    #[test]
    fn a_flag_of_before_us_stays_until_the_node_was_a_gateway_of_ours_or_leaves() {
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
    fn field49_whatever_somebody_put_into_the_lost_database_is_named() {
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
            "the flag of before us was lost with it"
        );
    }

    #[test]
    fn field49_a_database_that_lost_its_last_changes_is_told_from_one_that_somebody_changed() {
        let with_port = |changes: i64, port: Option<&str>| {
            let ports = port
                .map(|port| (port.to_owned(), "br-ex".to_owned()))
                .into_iter()
                .collect();
            LocalDatabase {
                changes,
                ports,
                ..database("1", &[])
            }
        };
        let record = Record::next(None, &with_port(7, Some("eth1")), &spec());
        let removed = Record::next(Some(&record), &with_port(8, None), &spec());
        assert_eq!(removed.say_lost(&spec()), None);
        let older = Record::next(Some(&record), &with_port(6, None), &spec());
        assert!(
            older
                .say_lost(&spec())
                .unwrap()
                .contains("port eth1 (on br-ex)")
        );
        assert_eq!(
            Record::next(Some(&older), &with_port(6, None), &spec()),
            older
        );
    }

    #[test]
    fn field49_a_database_of_ours_that_a_backup_brings_back_is_ours() {
        let (one, two) = (
            database("1", &[("ovn-cms-options", "enable-chassis-as-gw")]),
            database("2", &[]),
        );
        let gateway = OVNChassisNodeSpec {
            gateway: true,
            ..spec()
        };
        let record = Record::next(None, &one, &gateway);
        let record = Record::next(Some(&record), &two, &gateway);
        assert!(
            record.is_ours(&one) && record.is_ours(&two) && !record.is_ours(&database("3", &[]))
        );
        let record = Record::next(Some(&record), &one, &spec());
        assert!(!record.keeps_gateway_flag, "the flag in it is ours");
        assert_eq!(
            (record.database.as_str(), record.earlier),
            ("1", vec!["2".to_owned()])
        );
    }
}
