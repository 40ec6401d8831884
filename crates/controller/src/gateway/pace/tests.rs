use rstest::rstest;

use super::*;

fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn names(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(ToString::to_string).collect()
}

fn step(ports: impl IntoIterator<Item = usize>) -> Step {
    Step {
        ports: ports.into_iter().map(|port| port.to_string()).collect(),
        changes: Vec::new(),
    }
}

/// Moves `total` ports to a gateway that needs `per_port` to claim one. Returns the size of each
/// batch.
fn batch_sizes(total: usize, northd: Duration, per_port: Duration) -> Vec<usize> {
    let mut steps: Vec<_> = (0..total).map(|port| step([port])).collect();
    let mut pacer = Pacer::default();
    let mut bindings = Bindings::default();
    let mut now = Instant::now();
    let mut sizes = Vec::new();

    while !steps.is_empty() {
        let size = pacer.select(steps.iter(), 0).len();
        let ports: BTreeSet<_> = steps.drain(..size).flat_map(|step| step.ports).collect();
        sizes.push(size);
        pacer.start(ports.clone(), now);
        pacer.await_northd(now);

        now += northd;
        bindings.lowest_rows += size;
        pacer.update(&ports, &bindings, now);
        now += per_port * u32::try_from(size).unwrap();
        assert_eq!(pacer.update(&BTreeSet::new(), &bindings, now), Pace::Ready);
    }
    sizes
}

#[rstest]
#[case::slow_gateway(24, 0, 100, &[1, 2, 4, 5, 5, 5, 2])]
#[case::slow_northd_is_no_reason_for_small_batches(24, 15_000, 100, &[1, 2, 4, 5, 5, 5, 2])]
#[case::very_slow_gateway(7, 0, 9000, &[1, 2, 2, 2])]
#[case::fast_gateway(1000, 0, 1, &[1, 2, 4, 8, 16, 32, 64, 128, 256, 256, 233])]
fn adapts_the_size(
    #[case] total: usize,
    #[case] northd: u64,
    #[case] per_port: u64,
    #[case] expected: &[usize],
) {
    assert_eq!(
        batch_sizes(total, millis(northd), millis(per_port)),
        expected
    );
}

#[test]
fn ports_of_one_group_move_together() {
    let steps = [step([0, 1, 2]), step([3])];
    assert_eq!(Pacer::default().select(steps.iter(), 0), steps[..1]);
}

#[test]
fn large_group_does_not_enlarge_the_next_batch() {
    let start = Instant::now();
    let group = step(0..100).ports.into_iter().collect();
    let mut pacer = Pacer::default();
    pacer.start(group, start);
    pacer.update(&names(&[]), &Bindings::default(), start + millis(200));

    let routers: Vec<_> = (100..250).map(|port| step([port])).collect();
    assert_eq!(pacer.select(routers.iter(), 0).len(), 2);
}

#[test]
fn waits_for_flows_and_flaps() {
    let start = Instant::now();
    let mut pacer = Pacer::default();
    pacer.start(names(&["a"]), start);

    for (elapsed, unclaimed, installing, is_ready) in [
        (100, names(&[]), names(&[]), true),
        (250, names(&["a"]), names(&[]), false),
        (400, names(&[]), names(&["a"]), false),
        (5000, names(&[]), names(&["a"]), false),
        (5001, names(&[]), names(&["other"]), true),
    ] {
        let bindings = Bindings {
            installing,
            ..Bindings::default()
        };
        let pace = pacer.update(&unclaimed, &bindings, start + millis(elapsed));
        assert_eq!(pace == Pace::Ready, is_ready, "after {elapsed} ms");
    }
}

#[test]
fn stalls_only_without_progress() {
    let timeout = CLAIM_TIMEOUT.get();
    let bindings = Bindings::default();
    let mut now = Instant::now();
    // The batch stems from a previous leader.
    let mut pacer = Pacer::default();

    for unclaimed in [names(&["a", "b", "c"]), names(&["b", "c"]), names(&["c"])] {
        now += timeout - millis(1);
        assert_eq!(
            pacer.update(&unclaimed, &bindings, now),
            Pace::Wait(timeout)
        );
    }

    // A binding that flaps is no progress.
    pacer.update(&names(&["b", "c"]), &bindings, now + timeout / 2);
    let pace = pacer.update(&names(&["c"]), &bindings, now + timeout);
    assert_eq!(pace, Pace::Stalled(vec!["c".to_owned()]));
}

#[rstest]
#[case::largest_batch(256, 1)]
#[case::failover(1000, 4)]
fn time_to_claim_grows_with_the_ports(#[case] ports: usize, #[case] factor: u32) {
    let ports = step(0..ports).ports.into_iter().collect();
    let pace = Pacer::default().update(&ports, &Bindings::default(), Instant::now());
    assert_eq!(pace, Pace::Wait(factor * CLAIM_TIMEOUT.get()));
}

#[test]
fn outage_of_the_central_blames_no_gateway() {
    let timeout = CLAIM_TIMEOUT.get();
    let port = names(&["a"]);
    let mut bindings = Bindings::default();
    let mut now = Instant::now();
    let mut pacer = Pacer::default();
    pacer.start(port.clone(), now);
    pacer.await_northd(now);

    // ovn-northd is down.
    now += 10 * timeout;
    assert_eq!(pacer.update(&port, &bindings, now), Pace::Wait(timeout));
    bindings.lowest_rows += 1;
    assert_eq!(pacer.update(&port, &bindings, now), Pace::Wait(timeout));

    // The Southbound database is down.
    pacer.restart_timeouts();
    now += 10 * timeout;
    assert_eq!(pacer.update(&port, &bindings, now), Pace::Wait(timeout));
    let pace = pacer.update(&port, &bindings, now + timeout);
    assert_eq!(pace, Pace::Stalled(vec!["a".to_owned()]));
}

#[test]
fn port_that_never_comes_up_does_not_stall() {
    let start = Instant::now();
    let bindings = Bindings {
        installing: names(&["a"]),
        ..Bindings::default()
    };
    let mut pacer = Pacer::default();
    pacer.start(names(&["a"]), start);

    pacer.update(&names(&[]), &bindings, start);
    let pace = pacer.update(&names(&[]), &bindings, start + 3 * CLAIM_TIMEOUT.get());
    assert_eq!(pace, Pace::Ready);
}

#[test]
fn port_that_was_claimed_gets_more_time() {
    let start = Instant::now();
    let bindings = Bindings::default();
    let port = names(&["a"]);
    let mut pacer = Pacer::default();
    pacer.start(port.clone(), start);
    pacer.update(&names(&[]), &bindings, start);

    let timeout = 3 * CLAIM_TIMEOUT.get();
    assert_eq!(pacer.update(&port, &bindings, start), Pace::Wait(timeout));
    let pace = pacer.update(&port, &bindings, start + timeout);
    assert_eq!(pace, Pace::Stalled(vec!["a".to_owned()]));
}

#[rstest]
#[case::one_slow_batch_halves_it(&[100, 100, 100, 9000, 100], &[2, 4, 8, 4, 8])]
#[case::slow_first_batch_is_forgotten(&[9000, 200, 1800], &[2, 4, 2])]
#[case::overhead_does_not_keep_it_at_one(&[100, 2000, 2000, 2100, 2200], &[2, 1, 2, 4, 7])]
fn size_follows_claim_times(#[case] claim_times: &[u64], #[case] expected: &[usize]) {
    let mut pacer = Pacer::default();
    let mut sizes = Vec::new();
    for claim_time in claim_times {
        pacer.resize(pacer.size.max(1), millis(*claim_time));
        sizes.push(pacer.size);
    }
    assert_eq!(sizes, expected);
}
