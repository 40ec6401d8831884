//! Tracks `status.usedNetworks`. Pure.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// The list shrinks at most this often, which limits the status updates when workloads move.
const SHRINK_INTERVAL: Duration = Duration::from_secs(30);

/// The physical networks that OVN has connected on this node.
#[derive(Debug, Clone, Default)]
pub struct UsedNetworks {
    /// `None` before the first observation.
    pub names: Option<BTreeSet<String>>,
    shrunk_at: Option<Instant>,
}

impl UsedNetworks {
    /// Records whether each mapped network is used. Returns when the list is due to shrink.
    pub fn update<'a>(
        &mut self,
        mapped: impl Iterator<Item = (&'a str, bool)>,
        now: Instant,
    ) -> Option<Instant> {
        let previous = self.names.take().unwrap_or_default();
        let shrink_at = self.shrunk_at.map_or(now, |at| at + SHRINK_INTERVAL);
        let mut names = BTreeSet::new();
        let mut due_at = None;

        for (name, is_used) in mapped {
            if is_used {
                names.insert(name.to_owned());
            } else if previous.contains(name) && now < shrink_at {
                names.insert(name.to_owned());
                due_at = Some(shrink_at);
            } else if previous.contains(name) {
                self.shrunk_at = Some(now);
            }
        }
        self.names = Some(names);
        due_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn update(used: &mut UsedNetworks, mapped: &[(&str, bool)], now: Instant) -> String {
        used.update(mapped.iter().copied(), now);
        Vec::from_iter(used.names.clone().unwrap()).join(",")
    }

    #[test]
    fn grows_at_once_and_shrinks_slowly() {
        let used = &mut UsedNetworks::default();
        let now = Instant::now();
        assert_eq!(update(used, &[("a", true), ("b", false)], now), "a");
        assert_eq!(update(used, &[("a", false), ("b", true)], now), "b");
        assert_eq!(update(used, &[("a", true), ("b", false)], now), "a,b");

        let later = now + SHRINK_INTERVAL;
        assert_eq!(update(used, &[("a", true), ("b", false)], later), "a");
        assert_eq!(update(used, &[("b", false)], later), "");
    }
}
