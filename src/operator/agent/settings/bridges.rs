//! Adds the missing bridges to a change of the settings. Pure.

use std::collections::BTreeMap;

use ovn_chassis_api::{DatapathType, OVNChassisNodeSpec};

use crate::agent::apply::change::plan_keys;
use crate::agent::apply::setting::DesiredSettings;
use crate::agent::observe::database::LocalDatabase;
use crate::operator::agent::uplinks::plan::desired_bridges;
use crate::ovs::vsctl::DatabaseChange;

/// Like [`plan_keys`], with the bridges.
pub fn plan_change(
    desired: &DesiredSettings,
    spec: &OVNChassisNodeSpec,
    database: &LocalDatabase,
) -> DatabaseChange {
    DatabaseChange {
        bridges: plan_bridges(spec, database),
        ..plan_keys(desired, database)
    }
}

/// Returns the missing bridges, as in [`DatabaseChange::bridges`].
pub fn plan_bridges(
    spec: &OVNChassisNodeSpec,
    database: &LocalDatabase,
) -> BTreeMap<String, Option<String>> {
    let datapath_type =
        (spec.datapath_type != DatapathType::System).then(|| spec.datapath_type.to_string());
    desired_bridges(spec)
        .into_iter()
        .filter(|name| !database.bridges.contains_key(*name))
        .map(|name| (name.to_owned(), datapath_type.clone()))
        .collect()
}

/// Finds existing bridges with the wrong `datapath_type`. The agent does not change it, because
/// that would tear the bridge down.
pub fn find_wrong_datapaths(spec: &OVNChassisNodeSpec, database: &LocalDatabase) -> Vec<String> {
    if spec.datapath_type == DatapathType::System {
        // A userspace bridge on such a node is a deliberate choice of the user.
        return Vec::new();
    }

    let expected = spec.datapath_type.to_string();
    let mut mismatches = Vec::new();
    for name in desired_bridges(spec) {
        if let Some(found) = database.bridges.get(name)
            && *found != expected
        {
            mismatches.push(format!(
                "{name} has datapath_type {found:?}, expected {expected:?}"
            ));
        }
    }
    mismatches
}

#[cfg(test)]
mod tests {
    use ovn_chassis_api::BridgeMapping;
    use ovn_chassis_api::SharedSettings;
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;
    use crate::agent::apply::change::find_overrides;
    use crate::agent::apply::setting::{CMS_OPTIONS, Setting};
    use crate::agent::decide::tests::{self, pairs};
    use crate::operator::agent::decide::tests::desired;
    use crate::operator::agent::settings::desired::MANAGED_KEYS;

    fn spec() -> OVNChassisNodeSpec {
        OVNChassisNodeSpec {
            gateway_flag: true.into(),
            settings: SharedSettings {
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

    fn plan(spec: &OVNChassisNodeSpec, database: &LocalDatabase) -> DatabaseChange {
        plan_change(&desired(spec), spec, database)
    }

    /// A database to which [`spec`] has been applied.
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
    fn plans_minimal_guarded_change() {
        let mut database = applied();
        let mut spec = spec();
        spec.settings.bridge_mappings[0].physical_network = "other".into();
        let external_ids = [("ovn-bridge-mappings".into(), Some("other:br-ex".into()))].into();
        assert_eq!(
            plan(&spec, &database),
            DatabaseChange {
                external_ids,
                ..Default::default()
            }
        );
        // Removing the last mapping removes the key.
        spec.settings.bridge_mappings.clear();
        let external_ids = [("ovn-bridge-mappings".into(), None)].into();
        assert_eq!(
            plan(&spec, &database),
            DatabaseChange {
                external_ids,
                ..Default::default()
            }
        );

        database.external_ids.remove("ovn-bridge-mappings");
        spec.gateway_flag.set(false);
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
    fn finds_conflicting_overrides() {
        let mut database = applied();
        database.external_ids.extend(pairs(&[
            ("ovn-remote-id-a", "tcp:198.51.100.1:6642"),
            ("ovn-encap-type-id-a", "geneve"),
            ("ovn-cms-options-id-a", "x,enable-chassis-as-gw"),
            ("ovn-remote-id-b", "tcp:198.51.100.2:6642"),
            ("ovn-monitor-all-id-a", "true"),
        ]));
        let settings = desired(&spec());
        assert_eq!(
            find_overrides(&settings, &database),
            ["ovn-remote-id-a=tcp:198.51.100.1:6642"]
        );
        assert!(plan(&spec(), &database).is_empty());

        // Extra settings can be overridden too, unless the spec sets the chassis-specific key.
        let mut extra = settings.clone();
        extra.insert(
            Setting::ExternalId("ovn-monitor-all".into()),
            Some("false".into()),
        );
        assert_eq!(
            find_overrides(&extra, &database)[0],
            "ovn-monitor-all-id-a=true"
        );
        extra.insert(
            Setting::ExternalId("ovn-monitor-all-id-a".into()),
            Some("true".into()),
        );
        assert_eq!(find_overrides(&extra, &database).len(), 1);

        let not_gateway = desired(&OVNChassisNodeSpec {
            gateway_flag: false.into(),
            ..spec()
        });
        assert_eq!(
            find_overrides(&not_gateway, &database)[1..],
            ["ovn-cms-options-id-a=x,enable-chassis-as-gw"]
        );
        // If the key should be absent, any value overrides it.
        database.external_ids = pairs(&[
            ("system-id", "id-a"),
            ("ovn-bridge-mappings-id-a", "x:br-x"),
        ]);
        let unmapped = desired(&OVNChassisNodeSpec {
            settings: SharedSettings {
                bridge_mappings: vec![],
                ..spec().settings
            },
            ..spec()
        });
        assert_eq!(
            find_overrides(&unmapped, &database),
            ["ovn-bridge-mappings-id-a=x:br-x"]
        );
    }

    #[test]
    fn reports_wrong_datapath() {
        let netdev = OVNChassisNodeSpec {
            datapath_type: DatapathType::Netdev,
            ..spec()
        };
        let wrong = ["br-ex has datapath_type \"\", expected \"netdev\""];
        assert_eq!(find_wrong_datapaths(&netdev, &applied()), wrong);
        assert!(find_wrong_datapaths(&spec(), &applied()).is_empty());
        // ovn-controller would create this bridge with the kernel datapath.
        assert_eq!(
            plan(&netdev, &applied()).bridges,
            [("br-int".into(), Some("netdev".into()))].into()
        );
    }

    proptest! {
        #[test]
        fn preserves_foreign_settings(
            foreign in btree_map("[a-z]{1,6}-[a-z-]{1,12}", ".{0,20}", 0..8),
            tokens in vec("[a-z=:0-9 -]{1,10}", 0..4),
            managed in btree_map(select(MANAGED_KEYS.to_vec()), "[a-z.]{0,10}", 0..4),
            gateway: bool,
        ) {
            prop_assume!(tokens.iter().all(|token| token.trim() != "enable-chassis-as-gw"));
            let mut database = LocalDatabase { external_ids: foreign, ..Default::default() };
            for (key, value) in managed {
                database.external_ids.insert(key.to_owned(), value);
            }
            database.external_ids.remove(CMS_OPTIONS);
            if !tokens.is_empty() {
                database.external_ids.insert(CMS_OPTIONS.to_owned(), tokens.join(","));
            }

            let change = plan(&OVNChassisNodeSpec { gateway_flag: gateway.into(), ..spec() }, &database);

            let allowed = [&MANAGED_KEYS[..], &[CMS_OPTIONS, "bridge br-ex"]].concat();
            for name in change.names() {
                prop_assert!(allowed.contains(&name.as_str()), "{change}");
            }

            let written = change.external_ids.get(CMS_OPTIONS);
            prop_assert_ne!(written, Some(&None));
            let remaining: Vec<&str> = written
                .and_then(Option::as_ref)
                .or(change.add.get(CMS_OPTIONS))
                .or(database.external_ids.get(CMS_OPTIONS))
                .into_iter()
                .flat_map(|options| options.split(','))
                .filter(|token| *token != "enable-chassis-as-gw")
                .collect();
            prop_assert_eq!(remaining, tokens);
        }
    }
}
