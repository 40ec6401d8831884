//! Parses the dumps of `ovs-ofctl`, and decides which saved entries to restore. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The flow that `ovs-vswitchd` adds to every new bridge, unless its `fail_mode` is `secure`.
const DEFAULT_FLOW: &str = "priority=0 actions=NORMAL";
/// Selects [`DEFAULT_FLOW`] in a strict deletion.
pub(super) const DEFAULT_FLOW_MATCH: &str = "table=0,priority=0";

/// The words before a flow's actions that do not identify it.
const FLOW_ATTRIBUTES: [&str; 9] = [
    "cookie=",
    "idle_timeout=",
    "hard_timeout=",
    "importance=",
    "send_flow_rem",
    "check_overlap",
    "reset_counts",
    "no_packet_counts",
    "no_byte_counts",
];
/// Open vSwitch sets this flag on every flow that is added with OpenFlow 1.0.
const OPENFLOW_10_FLAG: &str = "reset_counts";
/// Actions without an exact equivalent in later versions. For example, `mod_vlan_vid` pushes a tag
/// only if the packet has none, and `strip_vlan` does not require the flow to match on a tag.
const OPENFLOW_10_ACTIONS: [&str; 6] = [
    "mod_vlan_",
    "strip_vlan",
    "mod_nw_",
    "mod_tp_",
    "dec_ttl",
    "enqueue",
];
/// Instructions and actions that an OpenFlow 1.0 dump omits or rewrites.
const POST_OPENFLOW_10_ACTIONS: [&str; 6] = [
    "meter:",
    "clear_actions",
    "write_actions",
    "write_metadata",
    "goto_table",
    "push_vlan:0x88a8",
];

/// The OpenFlow state of a bridge. Each entry has the syntax of the `ovs-ofctl` command that adds
/// it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tables {
    pub(super) tlv_mappings: Vec<String>,
    pub(super) meters: Vec<String>,
    pub(super) groups: Vec<String>,
    pub(super) flows: Vec<String>,
    /// Flows that keep their meaning only if they are added with OpenFlow 1.0. Not in `flows`.
    pub(super) openflow_10_flows: Vec<String>,
}

impl Tables {
    /// The number of flows.
    pub fn flow_count(&self) -> usize {
        self.all_flows().count()
    }

    /// The total length of all entries.
    pub fn size_in_bytes(&self) -> usize {
        self.all_flows()
            .chain(&self.tlv_mappings)
            .chain(&self.meters)
            .chain(&self.groups)
            .map(String::len)
            .sum()
    }

    fn all_flows(&self) -> impl Iterator<Item = &String> {
        self.flows.iter().chain(&self.openflow_10_flows)
    }

    pub(super) fn has_only_flows(&self) -> bool {
        self.tlv_mappings.is_empty() && self.meters.is_empty() && self.groups.is_empty()
    }

    pub(super) fn may_have_openflow_10_flows(&self) -> bool {
        self.flows.iter().any(|flow| may_be_openflow_10(flow))
    }

    /// Replaces the flows that need OpenFlow 1.0 with their form in `dump`, which used that
    /// version.
    pub(super) fn separate_openflow_10_flows(&mut self, dump: &[String]) {
        let mut originals: BTreeMap<String, &String> = dump
            .iter()
            .filter(|flow| contains_any(flow, &OPENFLOW_10_ACTIONS))
            .map(|flow| (flow_key(flow), flow))
            .collect();

        for flow in std::mem::take(&mut self.flows) {
            match originals.remove(&flow_key(&flow)) {
                Some(original) if may_be_openflow_10(&flow) => {
                    self.openflow_10_flows.push(original.clone());
                }
                _ => self.flows.push(flow),
            }
        }
    }
}

fn may_be_openflow_10(flow: &str) -> bool {
    flow.contains(OPENFLOW_10_FLAG) && !contains_any(flow, &POST_OPENFLOW_10_ACTIONS)
}

fn contains_any(flow: &str, actions: &[&str]) -> bool {
    actions.iter().any(|action| flow.contains(action))
}

/// Parses `dump-flows --no-stats`, which prints one flow per line.
pub(super) fn parse_flows(dump: &str) -> Vec<String> {
    dump.lines()
        .filter(|line| line.contains("actions="))
        .map(|line| line.trim().to_owned())
        .collect()
}

/// Parses `dump-groups`, which prints one group per line below each reply header.
pub(super) fn parse_groups(dump: &str) -> Vec<String> {
    dump.lines()
        .map(str::trim)
        .filter(|line| line.starts_with("group_id="))
        .map(str::to_owned)
        .collect()
}

/// Parses `dump-meters`: a line `meter=ID FLAGS bands=`, followed by a `type=` line for each band.
pub(super) fn parse_meters(dump: &str) -> Vec<String> {
    let mut meters: Vec<String> = Vec::new();
    for line in dump.lines().map(str::trim) {
        if line.starts_with("meter=") {
            meters.push(line.to_owned());
        } else if line.starts_with("type=")
            && let Some(meter) = meters.last_mut()
        {
            if !meter.ends_with('=') {
                meter.push(' ');
            }
            meter.push_str(line);
        }
    }
    meters
}

/// Parses `dump-tlv-map`, a table with the columns class, type, length and match field.
pub(super) fn parse_tlv_mappings(dump: &str) -> Vec<String> {
    dump.lines().filter_map(parse_tlv_mapping).collect()
}

fn parse_tlv_mapping(line: &str) -> Option<String> {
    match line.split_whitespace().collect::<Vec<_>>().as_slice() {
        [class, kind, length, field] if field.starts_with("tun_metadata") => Some(format!(
            "{{class={class},type={kind},len={length}}}->{field}"
        )),
        _ => None,
    }
}

/// Returns the table, priority and match, which identify a flow.
fn flow_key(flow: &str) -> String {
    flow.split_whitespace()
        .take_while(|word| !word.starts_with("actions="))
        .filter(|word| !FLOW_ATTRIBUTES.iter().any(|name| word.starts_with(name)))
        .collect()
}

/// Returns the `meter=ID` or `group_id=ID` at the start of an entry.
fn id_key(entry: &str) -> String {
    entry.split([' ', ',']).take(1).collect()
}

/// Returns the entries of `saved` that a newly started bridge lacks.
///
/// An entry that its owner has already added again is newer than the saved one, so it stays. Only
/// the default flow is overwritten.
pub(super) fn plan_additions(saved: &Tables, current: &Tables) -> Tables {
    let mut current_flows = current.flows.clone();
    if !saved.flows.iter().any(|flow| flow == DEFAULT_FLOW) {
        current_flows.retain(|flow| flow != DEFAULT_FLOW);
    }

    let mut flows = find_missing(&saved.flows, &current_flows, flow_key);
    // These would be rejected after an overlapping flow that was originally added later.
    flows.sort_by_key(|flow| !flow.contains("check_overlap"));
    Tables {
        tlv_mappings: find_missing(&saved.tlv_mappings, &current.tlv_mappings, str::to_owned),
        meters: find_missing(&saved.meters, &current.meters, id_key),
        groups: find_missing(&saved.groups, &current.groups, id_key),
        flows,
        openflow_10_flows: find_missing(&saved.openflow_10_flows, &current_flows, flow_key),
    }
}

fn find_missing(saved: &[String], current: &[String], key: fn(&str) -> String) -> Vec<String> {
    let present: BTreeSet<String> = current.iter().map(|entry| key(entry)).collect();
    saved
        .iter()
        .filter(|entry| !present.contains(&key(entry)))
        .cloned()
        .collect()
}

/// Whether the restart has brought back a default flow that the bridge's owner had deleted.
pub(super) fn should_delete_default_flow(saved: &Tables, current: &Tables) -> bool {
    let default_key = flow_key(DEFAULT_FLOW);
    current.flows.iter().any(|flow| flow == DEFAULT_FLOW)
        && !saved.all_flows().any(|flow| flow_key(flow) == default_key)
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn with_flows(flows: &[&str]) -> Tables {
        Tables {
            flows: parse_flows(&flows.join("\n")),
            ..Tables::default()
        }
    }

    #[test]
    fn parses_meters() {
        let dump = "OFPST_METER_CONFIG reply (OF1.5) (xid=0x2):\n\
            meter=1 kbps burst bands=\ntype=drop rate=100 burst_size=10\ntype=drop rate=200\n\n\
            meter=2 pktps bands=\ntype=drop rate=5\n";
        assert_eq!(
            parse_meters(dump),
            [
                "meter=1 kbps burst bands=type=drop rate=100 burst_size=10 type=drop rate=200",
                "meter=2 pktps bands=type=drop rate=5"
            ]
        );
    }

    #[test]
    fn parses_tlv_mappings() {
        let dump = "NXT_TLV_TABLE_REPLY (xid=0x2):\n max option space=256 max fields=64\n\n  \
            class  type  length  match field\n ------  ----  ------  --------------\n \
            0xffff     0       4  tun_metadata0\n";
        assert_eq!(
            parse_tlv_mappings(dump),
            ["{class=0xffff,type=0,len=4}->tun_metadata0"]
        );
    }

    #[test]
    fn keeps_entries_that_were_added_again() {
        let mut saved = with_flows(&[
            "cookie=0x1, hard_timeout=9, priority=5,ip actions=drop",
            "table=1, priority=5,ip actions=drop",
        ]);
        saved.groups = parse_groups("group_id=1,type=all\ngroup_id=10,type=all");
        let mut current = with_flows(&["cookie=0x2, reset_counts priority=5,ip actions=NORMAL"]);
        current.groups = parse_groups("group_id=1,type=select");

        let missing = plan_additions(&saved, &current);
        assert_eq!(missing.flows, ["table=1, priority=5,ip actions=drop"]);
        assert_eq!(missing.groups, ["group_id=10,type=all"]);
        assert_eq!(plan_additions(&saved, &saved), Tables::default());
    }

    #[rstest]
    #[case::untouched(&[DEFAULT_FLOW], &[DEFAULT_FLOW], 0, false)]
    #[case::deleted(&[], &[DEFAULT_FLOW], 0, true)]
    #[case::replaced(&["priority=0 actions=drop"], &[DEFAULT_FLOW], 1, false)]
    #[case::secure(&[DEFAULT_FLOW], &[], 1, false)]
    #[case::added_by_owner(&[], &["cookie=0x1, priority=0 actions=NORMAL"], 0, false)]
    fn restores_default_flow_as_saved(
        #[case] saved: &[&str],
        #[case] current: &[&str],
        #[case] additions: usize,
        #[case] deletes: bool,
    ) {
        let saved = with_flows(saved);
        let current = with_flows(current);
        assert_eq!(plan_additions(&saved, &current).flow_count(), additions);
        assert_eq!(should_delete_default_flow(&saved, &current), deletes);
    }

    #[test]
    fn separates_openflow_10_flows() {
        let mut tables = with_flows(&[
            "reset_counts in_port=1 actions=pop_vlan,output:2",
            "reset_counts in_port=2 actions=output:1",
            "dl_vlan=3 actions=pop_vlan,output:2",
            "reset_counts dl_vlan=4 actions=meter:1,pop_vlan,output:2",
        ]);
        let dump = with_flows(&[
            "in_port=1 actions=strip_vlan,output:2",
            "in_port=2 actions=output:1",
            "dl_vlan=3 actions=strip_vlan,output:2",
            "dl_vlan=4 actions=strip_vlan,output:2",
        ]);

        tables.separate_openflow_10_flows(&dump.flows);
        assert_eq!(
            tables.openflow_10_flows,
            ["in_port=1 actions=strip_vlan,output:2"]
        );
        assert_eq!(tables.flow_count(), 4);
    }

    #[test]
    fn fuzz_ofctl_output() {
        let seeds = [
            " cookie=0x2, duration=1234.007s, table=0, priority=5,ip actions=resubmit(,9)\n \
             reset_counts check_overlap in_port=1 actions=strip_vlan,output:2\n",
            "group_id=1,type=all,bucket=bucket_id:0,actions=output:1\ngroup_id=10,type=select\n",
            "meter=1 kbps burst bands=\ntype=drop rate=100 burst_size=10\ntype=drop rate=200\n",
            " class  type  length  match field\n 0xffff     0       4  tun_metadata0\n",
        ];
        test_support::fuzz::fuzz_text(&seeds, |output| {
            let current = Tables {
                flows: parse_flows(output),
                groups: parse_groups(output),
                meters: parse_meters(output),
                tlv_mappings: parse_tlv_mappings(output),
                ..Tables::default()
            };
            let mut saved = current.clone();
            saved.separate_openflow_10_flows(&current.flows);
            plan_additions(&saved, &current);
            should_delete_default_flow(&saved, &current);
            crate::ovs::datapath::parse_oldest_flow_age(output);
            saved.size_in_bytes() > 0
        });
    }
}
