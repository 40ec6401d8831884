//! The gateway ports that have changed lately, so that a reader need not look at the others.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};

const CAPACITY: usize = 1000;

#[derive(Debug)]
pub struct Journal {
    /// The position of the oldest entry.
    forgotten: usize,
    ports: VecDeque<String>,
}

impl Default for Journal {
    /// Each has a range of positions of its own, because a reader outlives a connection.
    fn default() -> Self {
        static NEXT_RANGE: AtomicUsize = AtomicUsize::new(0);
        Self {
            forgotten: NEXT_RANGE.fetch_add(1 << 40, Ordering::Relaxed),
            ports: VecDeque::new(),
        }
    }
}

impl Journal {
    pub(super) fn record(&mut self, port: String) {
        if self.ports.len() == CAPACITY {
            self.ports.pop_front();
            self.forgotten += 1;
        }
        self.ports.push_back(port);
    }

    /// Records a change that may concern any port.
    pub(super) fn record_all(&mut self) {
        self.forgotten = self.position() + 1;
        self.ports.clear();
    }

    pub fn position(&self) -> usize {
        self.forgotten + self.ports.len()
    }

    /// The ports that have changed since a [`Self::position`], or `None` if any may have.
    pub fn since(&self, position: usize) -> Option<impl Iterator<Item = &String>> {
        let start = position.checked_sub(self.forgotten)?;
        (start <= self.ports.len()).then(|| self.ports.range(start..))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reader_learns_that_it_has_missed_changes() {
        let mut journal = Journal::default();
        let start = journal.position();
        assert!(Journal::default().since(start).is_none());

        (0..=CAPACITY).for_each(|number| journal.record(number.to_string()));
        assert!(journal.since(start).is_none());
        assert_eq!(journal.since(start + 1).unwrap().next().unwrap(), "1");

        let position = journal.position();
        assert_eq!(journal.since(position).unwrap().count(), 0);
        journal.record_all();
        assert!(journal.since(position).is_none());
        assert_eq!(journal.since(journal.position()).unwrap().count(), 0);
    }
}
