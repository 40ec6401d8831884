//! Statistics of the datapaths and interfaces of `ovs-vswitchd`.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use ovn_chassis_ovsdb::{Atom, Condition, Datum, Operation, Outcome, Row};

use super::appctl::{AppctlError, send_command, transact};

/// The statistics of one datapath, as described in ovs-dpctl(8).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DatapathStatistics {
    /// `system` for the kernel datapath, `netdev` for the userspace datapath.
    pub kind: String,
    /// Packets that matched a cached flow.
    pub hits: u64,
    /// Packets that matched none, and needed an upcall.
    pub misses: u64,
    /// Upcalls that were dropped before they reached `ovs-vswitchd`.
    pub lost: u64,
    /// The current number of cached flows.
    pub flows: u64,
}

/// `Interface.statistics`, by keys such as `rx_errors`. A device reports only what it supports.
pub type InterfaceStatistics = BTreeMap<String, u64>;

/// Fetches the statistics of the datapaths from the `ovs-vswitchd` at `socket`.
pub async fn fetch_datapath_statistics(
    socket: &Path,
    timeout: Duration,
) -> Result<Vec<DatapathStatistics>, AppctlError> {
    let reply = send_command(socket, "dpctl/show", &[], timeout).await?;
    Ok(parse_datapaths(&reply))
}

/// Parses `dpctl/show`: a `TYPE@NAME:` line for each datapath, followed by indented details.
pub(super) fn parse_datapaths(text: &str) -> Vec<DatapathStatistics> {
    let mut datapaths = Vec::new();
    let mut current = None;
    for line in text.lines() {
        if !line.starts_with(char::is_whitespace) {
            datapaths.extend(current.take());
            current = parse_header(line);
        } else if let Some(datapath) = &mut current {
            parse_detail(line, datapath);
        }
    }
    datapaths.extend(current);
    datapaths
}

/// Returns `None` for a datapath that does not belong to `ovs-vswitchd`, which names its own
/// `ovs-TYPE`.
fn parse_header(line: &str) -> Option<DatapathStatistics> {
    let (kind, name) = line.strip_suffix(':')?.split_once('@')?;
    (name.strip_prefix("ovs-") == Some(kind)).then(|| DatapathStatistics {
        kind: kind.to_owned(),
        ..DatapathStatistics::default()
    })
}

fn parse_detail(line: &str, datapath: &mut DatapathStatistics) {
    match line.split_whitespace().collect::<Vec<_>>().as_slice() {
        ["lookups:", hits, misses, lost, ..] => {
            datapath.hits = parse_count(hits);
            datapath.misses = parse_count(misses);
            datapath.lost = parse_count(lost);
        }
        ["flows:", flows] => datapath.flows = parse_count(flows),
        _ => {}
    }
}

/// Parses `COUNT` or `NAME:COUNT`.
fn parse_count(word: &str) -> u64 {
    let count = word.split_once(':').map_or(word, |(_, count)| count);
    count.parse().unwrap_or_default()
}

/// Fetches the statistics of the named interfaces from the database at `socket`, by name.
/// `ovs-vswitchd` updates them every five seconds by default.
pub async fn fetch_interface_statistics(
    socket: &Path,
    names: &[String],
    timeout: Duration,
) -> Result<BTreeMap<String, InterfaceStatistics>, AppctlError> {
    let mut queries = Vec::new();
    for name in names {
        let has_name = vec![Condition::equals("name", name.as_str())];
        queries.push(Operation::select(
            "Interface",
            has_name,
            &["name", "statistics"],
        ));
    }
    if queries.is_empty() {
        return Ok(BTreeMap::new());
    }

    let outcomes = transact(socket, &queries, timeout).await?;
    let rows = outcomes.iter().flat_map(Outcome::rows);
    Ok(rows.filter_map(parse_interface).collect())
}

fn parse_interface(row: &Row) -> Option<(String, InterfaceStatistics)> {
    let Datum::Map(pairs) = row.get("statistics")? else {
        return None;
    };
    let mut statistics = InterfaceStatistics::new();
    for pair in pairs {
        if let (Atom::String(key), Atom::Integer(value)) = pair
            && let Ok(value) = u64::try_from(*value)
        {
            statistics.insert(key.clone(), value);
        }
    }
    Some((row.text("name").ok()?.to_owned(), statistics))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_own_datapaths() {
        let text = "system@ovs-system:\n  lookups: hit:900 missed:20 lost:3\n  flows: 7\n  \
            masks: hit:5000 total:2 hit/pkt:1.50\n  cache: hit:80 hit-rate:9.00%\n  \
            port 0: ovs-system (internal)\n\
            system@other:\n  lookups: hit:1 missed:1 lost:1\n  flows: 1\n";
        let expected = DatapathStatistics {
            kind: "system".to_owned(),
            hits: 900,
            misses: 20,
            lost: 3,
            flows: 7,
        };
        assert_eq!(parse_datapaths(text), [expected]);
    }
}
