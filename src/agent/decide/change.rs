//! Plans the smallest database change, and finds per-chassis keys that override our settings.

use super::setting::{CMS_OPTIONS, Setting};
use super::wanted::{Wanted, bridges};
use crate::agent::observe::LocalDatabase;
use crate::api::{DatapathType, OVNChassisNodeSpec};
use crate::ovs::vsctl::DatabaseChange;

/// Returns the change that brings the database to the wanted settings. It is empty if nothing differs.
pub fn plan_change(
    wanted: &Wanted,
    spec: &OVNChassisNodeSpec,
    database: &LocalDatabase,
) -> DatabaseChange {
    let mut change = DatabaseChange::default();
    let old = database.external_ids.get(CMS_OPTIONS);
    let mut options = old.cloned();
    for (setting, value) in wanted {
        match setting {
            _ if setting.find(database) == *value => {}
            Setting::ExternalId(key) => _ = change.external_ids.insert(key.clone(), value.clone()),
            Setting::OtherConfig(key) => _ = change.other_config.insert(key.clone(), value.clone()),
            token => options = token.put_among(options.as_deref(), value.as_deref()),
        }
    }
    match old {
        _ if options.as_ref() == old => {}
        // `add` does not overwrite options that another writer sets at the same moment.
        None => change
            .add
            .extend(options.map(|options| (CMS_OPTIONS.to_owned(), options))),
        Some(old) => {
            change.expect.insert(CMS_OPTIONS.to_owned(), old.clone());
            change.external_ids.insert(CMS_OPTIONS.to_owned(), options);
        }
    }
    let datapath_type =
        (spec.datapath_type != DatapathType::System).then(|| spec.datapath_type.to_string());
    for name in bridges(spec)
        .into_iter()
        .filter(|name| !database.bridges.contains_key(*name))
    {
        change
            .bridges
            .insert(name.to_owned(), datapath_type.clone());
    }
    change
}

/// Finds keys `<key>-<system-id>` that differ from our settings. `ovn-controller` prefers these keys. The agent reports them and
/// never changes them.
pub fn find_overrides(wanted: &Wanted, database: &LocalDatabase) -> Vec<String> {
    let system_id = database
        .external_ids
        .get("system-id")
        .map(String::as_str)
        .unwrap_or_default();
    let mut found = Vec::new();
    for (setting, value) in wanted {
        let key = match setting {
            Setting::ExternalId(key) => key,
            Setting::OtherConfig(_) => continue,
            _ => CMS_OPTIONS,
        };
        let name = format!("{key}-{system_id}");
        let Some(other) = database.external_ids.get(&name) else {
            continue;
        };
        let prevails = LocalDatabase {
            external_ids: [(key.to_owned(), other.clone())].into(),
            ..Default::default()
        };
        // A specification may name the key for this chassis, too.
        let is_named =
            key != CMS_OPTIONS && wanted.contains_key(&Setting::ExternalId(name.clone()));
        if !is_named && setting.find(&prevails) != *value {
            found.push(format!("{name}={other}"));
        }
    }
    found.dedup();
    found
}

/// Bridges that exist with another datapath than the one wanted. Changing it would tear the bridge down, so a person
/// has to.
pub fn find_wrong_datapaths(spec: &OVNChassisNodeSpec, database: &LocalDatabase) -> Vec<String> {
    if spec.datapath_type == DatapathType::System {
        // A bridge that somebody made for a userspace datapath is their choice.
        return Vec::new();
    }
    let expected = spec.datapath_type.to_string();
    let differing = bridges(spec).into_iter().filter_map(|name| {
        let found = database.bridges.get(name)?;
        (*found != expected)
            .then(|| format!("{name} has datapath_type {found:?}, expected {expected:?}"))
    });
    differing.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::decide::tests::{self, pairs, wanted};
    use crate::agent::decide::wanted::OUR_KEYS;
    use crate::api::BridgeMapping;
    use proptest::prelude::*;

    fn spec() -> OVNChassisNodeSpec {
        OVNChassisNodeSpec {
            bridge_mappings: vec![BridgeMapping {
                physical_network: "ext".into(),
                bridge: "br-ex".into(),
            }],
            gateway: true,
            ..tests::spec()
        }
    }

    fn plan(spec: &OVNChassisNodeSpec, database: &LocalDatabase) -> DatabaseChange {
        plan_change(&wanted(spec), spec, database)
    }

    /// A database that holds what [`spec`] wants.
    fn applied() -> LocalDatabase {
        let mut database = tests::applied();
        let more = [
            ("ovn-bridge-mappings", "ext:br-ex"),
            ("ovn-cms-options", "b=2,enable-chassis-as-gw,a=1"),
        ];
        database.external_ids.extend(pairs(&more));
        database.bridges = pairs(&[("br-ex", "")]);
        database
    }

    #[test]
    fn field26_field27_only_the_key_that_differs_is_written_and_what_was_read_is_guarded() {
        let mut database = applied();
        let mut spec = spec();
        spec.bridge_mappings[0].physical_network = "other".into();
        let external_ids = [("ovn-bridge-mappings".into(), Some("other:br-ex".into()))].into();
        assert_eq!(
            plan(&spec, &database),
            DatabaseChange {
                external_ids,
                ..Default::default()
            }
        );
        // The last one gone takes the key away, and leaves the bridge.
        spec.bridge_mappings.clear();
        let external_ids = [("ovn-bridge-mappings".into(), None)].into();
        assert_eq!(
            plan(&spec, &database),
            DatabaseChange {
                external_ids,
                ..Default::default()
            }
        );

        database.external_ids.remove("ovn-bridge-mappings");
        spec.gateway = false;
        let expect = pairs(&[("ovn-cms-options", "b=2,enable-chassis-as-gw,a=1")]);
        let external_ids = [("ovn-cms-options".into(), Some("b=2,a=1".into()))].into();
        assert_eq!(
            plan(&spec, &database),
            DatabaseChange {
                expect,
                external_ids,
                ..Default::default()
            }
        );
    }

    #[test]
    fn overrides_that_say_something_else_are_found_and_never_written() {
        let mut database = applied();
        database.external_ids.extend(pairs(&[
            ("ovn-remote-id-a", "tcp:198.51.100.1:6642"),
            ("ovn-encap-type-id-a", "geneve"),
            ("ovn-cms-options-id-a", "x,enable-chassis-as-gw"),
            ("ovn-remote-id-b", "tcp:198.51.100.2:6642"),
            ("ovn-monitor-all-id-a", "true"),
        ]));
        let wanted_now = wanted(&spec());
        assert_eq!(
            find_overrides(&wanted_now, &database),
            ["ovn-remote-id-a=tcp:198.51.100.1:6642"]
        );
        assert!(plan(&spec(), &database).is_empty());
        // The same for a setting that the specification names, unless it names the one for this chassis, too.
        let mut named = wanted_now.clone();
        let mut name = |key: &str, value: &str| {
            named.insert(Setting::ExternalId(key.into()), Some(value.into()));
            find_overrides(&named, &database)
        };
        assert_eq!(
            name("ovn-monitor-all", "false")[0],
            "ovn-monitor-all-id-a=true"
        );
        assert_eq!(name("ovn-monitor-all-id-a", "true").len(), 1);
        let off = wanted(&OVNChassisNodeSpec {
            gateway: false,
            ..spec()
        });
        assert_eq!(
            find_overrides(&off, &database)[1..],
            ["ovn-cms-options-id-a=x,enable-chassis-as-gw"]
        );
        // Where the key should be absent, any value is another one.
        database.external_ids = pairs(&[
            ("system-id", "id-a"),
            ("ovn-bridge-mappings-id-a", "x:br-x"),
        ]);
        let unmapped = wanted(&OVNChassisNodeSpec {
            bridge_mappings: vec![],
            ..spec()
        });
        assert_eq!(
            find_overrides(&unmapped, &database),
            ["ovn-bridge-mappings-id-a=x:br-x"]
        );
    }

    #[test]
    fn a_bridge_with_another_datapath_is_named_and_left() {
        let netdev = OVNChassisNodeSpec {
            datapath_type: DatapathType::Netdev,
            ..spec()
        };
        let wrong = ["br-ex has datapath_type \"\", expected \"netdev\""];
        assert_eq!(find_wrong_datapaths(&netdev, &applied()), wrong);
        assert!(find_wrong_datapaths(&spec(), &applied()).is_empty());
        // ovn-controller would make this one with the kernel's datapath.
        assert_eq!(
            plan(&netdev, &applied()).bridges,
            [("br-int".into(), Some("netdev".into()))].into()
        );
    }

    proptest! {
        /// Row 14: whatever others keep in the database, in any state of ours, an apply leaves it to the byte.
        #[test]
        fn row_14_others_keys_and_tokens_survive_every_apply(
            others in prop::collection::btree_map("[a-z]{1,6}-[a-z-]{1,12}", ".{0,20}", 0..8),
            tokens in prop::collection::vec("[a-z=:0-9 -]{1,10}", 0..4),
            ours in prop::collection::btree_map(prop::sample::select(OUR_KEYS.to_vec()), "[a-z.]{0,10}", 0..4),
            gateway: bool,
        ) {
            prop_assume!(tokens.iter().all(|token| token.trim() != "enable-chassis-as-gw"));
            let mut database = LocalDatabase { external_ids: others, ..Default::default() };
            database.external_ids.extend(ours.into_iter().map(|(key, value)| (key.to_owned(), value)));
            database.external_ids.remove(CMS_OPTIONS);
            if !tokens.is_empty() {
                database.external_ids.insert(CMS_OPTIONS.to_owned(), tokens.join(","));
            }
            let change = plan(&OVNChassisNodeSpec { gateway, ..spec() }, &database);
            let is_ours = |name: &String| [&OUR_KEYS[..], &[CMS_OPTIONS, "bridge br-ex"]].concat().contains(&name.as_str());
            prop_assert!(change.names().iter().all(is_ours), "{change}");
            let written = change.external_ids.get(CMS_OPTIONS).and_then(Option::as_ref).or(change.add.get(CMS_OPTIONS));
            let options = written.or(database.external_ids.get(CMS_OPTIONS)).into_iter().flat_map(|text| text.split(','));
            let left: Vec<&str> = options.filter(|token| *token != "enable-chassis-as-gw").collect();
            prop_assert_eq!(left, tokens);
            prop_assert_ne!(change.external_ids.get(CMS_OPTIONS), Some(&None));
        }
    }
}
