//! Finds the routers and ports that are pinned to a chassis. They are not monitored.

use std::collections::BTreeSet;
use std::time::Duration;

use ovn_chassis_ovsdb::{Client, Condition, Datum, Operation, Outcome};

use crate::{OvnError, fetch_if_supported};

/// The tables and `options` keys that pin a row to a chassis. A value that lists several chassis
/// does not match, because such a port is not pinned to any one of them.
const PINNING_OPTIONS: [(&str, &str); 3] = [
    ("Logical_Router", "chassis"),
    ("Logical_Switch_Port", "requested-chassis"),
    ("Logical_Switch_Port", "l2gateway-chassis"),
];

/// Fetches the rows that are pinned to a chassis, formatted as `NAME (TABLE options:KEY)`.
///
/// Pins are deliberate, so they are reported but never changed. OVN accepts a system-id or a
/// hostname in these options; pass both in `names`.
pub async fn fetch_pins(
    client: &Client,
    names: &[&str],
    timeout: Duration,
) -> Result<BTreeSet<String>, OvnError> {
    let queries: Vec<_> = names
        .iter()
        .flat_map(|name| PINNING_OPTIONS.map(|(table, key)| (table, key, *name)))
        .collect();
    let plan: Vec<_> = queries
        .iter()
        .map(|&(table, key, name)| {
            let is_pinned = Condition::includes("options", Datum::map([(key, name)]));
            Operation::select(table, vec![is_pinned], &["name"])
        })
        .collect();
    let outcomes = client.transact(&plan, timeout).await?;

    let mut pins = BTreeSet::new();
    for ((table, key, _), outcome) in queries.iter().zip(&outcomes) {
        for row in outcome.rows() {
            pins.insert(format!("{} ({table} options:{key})", row.text("name")?));
        }
    }

    // This table was added in OVN 22.12.
    let plan: Vec<_> = names
        .iter()
        .map(|name| {
            let names_chassis = vec![Condition::equals("chassis", *name)];
            Operation::select("Chassis_Template_Var", names_chassis, &["chassis"])
        })
        .collect();
    let outcomes = fetch_if_supported(client, &plan, timeout).await?;
    for row in outcomes.iter().flat_map(Outcome::rows) {
        pins.insert(format!(
            "{} (Chassis_Template_Var chassis)",
            row.text("chassis")?
        ));
    }
    Ok(pins)
}
