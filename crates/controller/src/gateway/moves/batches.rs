//! Divides a planned move into batches. Pure.
//!
//! The old gateway releases a port before the new one has its flows, and each port of a transaction
//! waits for the flows of all others. But every transaction also has a fixed cost on the new
//! gateway, which grows with the number of routers (see docs/measurements.md). So each further
//! batch makes a move longer, and it has to end before a preStop hook gives up.

use ovn_chassis_ovn::northbound::Step;

/// The size of the first batch. If its successor claims nothing, only one router is affected.
pub const FIRST_SIZE: usize = 1;
/// The most batches that follow the first.
const MAX_BATCHES: usize = 4;
/// Batches of this size are not divided further.
const SMALL_SIZE: usize = 10;

/// Returns the number of ports in each batch after the first. `total` is the number of ports in the
/// move, including those that have moved.
pub fn size(total: usize) -> usize {
    let ports = total.saturating_sub(FIRST_SIZE).max(1);
    let batches = ports.div_ceil(SMALL_SIZE).min(MAX_BATCHES);
    ports.div_ceil(batches)
}

/// Returns the first steps that together have `size` ports. The batch can be larger, because the
/// ports of one step share their priorities. A step that exceeds `size` is a batch of its own.
pub fn select<'a>(steps: impl Iterator<Item = &'a Step>, size: usize) -> Vec<Step> {
    let mut selected = Vec::new();
    let mut ports = 0;
    for step in steps {
        if step.ports.len() > size && !selected.is_empty() {
            break;
        }
        selected.push(step.clone());
        ports += step.ports.len();
        if ports >= size {
            break;
        }
    }
    selected
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case(0, 1)]
    #[case(2, 1)]
    #[case(11, 10)]
    #[case(13, 6)]
    #[case(41, 10)]
    #[case(300, 75)]
    #[case(1000, 250)]
    fn size_depends_on_the_total(#[case] total: usize, #[case] expected: usize) {
        assert_eq!(size(total), expected);
    }

    #[test]
    fn ports_of_one_group_move_together() {
        let steps = [3, 2, 1, 50].map(|ports| Step {
            ports: vec![String::new(); ports],
            changes: Vec::new(),
        });
        assert_eq!(select(steps.iter(), FIRST_SIZE), steps[..1]);
        assert_eq!(select(steps.iter(), 4), steps[..2]);
        assert_eq!(select(steps.iter(), 10), steps[..3]);
    }
}
