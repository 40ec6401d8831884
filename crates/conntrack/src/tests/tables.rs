//! What a transfer does to the table of the destination.

use std::ops::RangeInclusive;

use rstest::rstest;

use super::gateways::{Gateway, OTHER_ZONE, ZONE};
use crate::OnConflict::{Keep, Replace};
use crate::{Counts, PullError, Zones};

#[test]
#[ignore = "needs root"]
fn copies_only_the_assigned_zone() {
    let [old, new] = Gateway::pair();
    // Several datagrams of the dump.
    let many = Vec::from_iter((1..=500).map(|port| (port, port + 2000)));
    old.seed(old.zone, many.clone());
    old.seed(old.other_zone, [(601, 601)]);
    old.seed(0, [(602, 602)]);
    new.seed(new.other_zone, [(1, 7)]);

    for on_conflict in [Replace, Replace, Keep] {
        let counts = new.pull_from(&old, on_conflict);
        assert_eq!((counts.copied + counts.present, counts.missed()), (500, 0));
        assert_eq!(new.list(new.zone), many);
        assert_eq!(new.list(new.other_zone), [(1, 7)]);
        assert_eq!(new.list(0), []);
    }
    assert_eq!(old.list(old.zone), many);
}

#[test]
#[ignore = "needs root"]
fn only_the_first_pass_replaces_entries() {
    let [old, new] = Gateway::pair();
    old.seed(old.zone, [(1, 11), (2, 12), (3, 13), (4, 14)]);
    new.seed(new.zone, [(1, 21), (3, 13), (7, 11), (8, 12), (9, 19)]);

    let counts = new.pull_from(&old, Keep);
    assert_eq!(
        (counts.copied, counts.present, counts.conflicting),
        (1, 1, 2)
    );
    assert_eq!(
        new.list(new.zone),
        [(1, 21), (3, 13), (4, 14), (7, 11), (8, 12), (9, 19)]
    );

    assert_eq!(new.pull_from(&old, Replace).copied, 4);
    assert_eq!(
        new.list(new.zone),
        [(1, 11), (2, 12), (3, 13), (4, 14), (9, 19)]
    );
}

#[rstest]
#[case::refreshed_on_the_source("-t 100 --state ESTABLISHED", 301..=600)]
#[case::refreshed_here("-t 9000 --state ESTABLISHED", 8000..=9000)]
#[case::closed_here("-t 100 --state TIME_WAIT", 0..=100)]
#[ignore = "needs root"]
fn second_pass_extends_timeouts(#[case] state: &str, #[case] expected: RangeInclusive<u32>) {
    let [old, new] = Gateway::pair();
    old.seed(old.zone, [(1, 11)]);
    new.namespace.sh(&format!(
        "conntrack -I -w {} -u SEEN_REPLY -s 10.0.0.1 -d 198.51.100.1 -n 203.0.113.1:11 \
         -p tcp --sport 1 --dport 80 {state}",
        new.zone
    ));

    assert_eq!(new.pull_from(&old, Keep).present, 1);
    assert!(expected.contains(&new.read_timeout()));
}

#[rstest]
#[case::half_closed("-u SEEN_REPLY -p tcp --sport 1 --dport 2 --state CLOSE_WAIT", 1, 0)]
#[case::closed("-u SEEN_REPLY -p tcp --sport 1 --dport 2 --state TIME_WAIT", 0, 0)]
#[case::unanswered("-p udp --sport 1 --dport 2", 0, 0)]
#[case::esp("-u SEEN_REPLY -p 50", 0, 1)]
#[case::timestamp("-u SEEN_REPLY -p icmp --icmp-type 13 --icmp-code 0 --icmp-id 1", 0, 1)]
#[ignore = "needs root"]
fn copies_only_open_connections(
    #[case] entry: &str,
    #[case] copied: u32,
    #[case] unsupported: u32,
) {
    let [old, new] = Gateway::pair();
    let zone = old.zone;
    old.namespace.sh(&format!(
        "conntrack -I -w {zone} -t 600 -s 10.0.0.1 -d 10.0.0.2 {entry}"
    ));

    let counts = new.pull_from(&old, Replace);
    assert_eq!((counts.copied, counts.unsupported), (copied, unsupported));
}

/// A second walk would find the zone empty.
#[test]
#[ignore = "needs root"]
fn transfers_share_one_walk() {
    let [old, new] = Gateway::pair();
    old.seed(old.zone, (1..=500).map(|port| (port, port)));
    let transfers = [(); 3].map(|()| old.offer_with(&new, |transfer| transfer.is_final = true));

    std::thread::scope(|scope| {
        let pulls = transfers.each_ref();
        for pull in pulls.map(|transfer| scope.spawn(|| new.try_pull(transfer, Keep))) {
            let counts = pull.join().unwrap().unwrap();
            // They race for the same entries.
            assert_eq!(counts.copied + counts.present + counts.conflicting, 500);
        }
    });
    assert_eq!(old.list(old.zone), []);
}

#[test]
#[ignore = "needs root"]
fn connection_that_closes_elsewhere_is_not_sent_again() {
    let [old, new] = Gateway::pair();
    let move_zone = |from: &Gateway, to: &Gateway| {
        to.pull_from(from, Replace);
        let last = from.offer_with(to, |transfer| transfer.is_final = true);
        to.try_pull(&last, Keep).unwrap();
    };
    old.seed(old.zone, [(1, 11), (2, 12)]);
    old.seed(old.other_zone, [(1, 11)]);

    move_zone(&old, &new);
    let zone = new.zone;
    new.namespace
        .sh(&format!("conntrack -D -w {zone} -p tcp --sport 1"));
    move_zone(&new, &old);
    move_zone(&old, &new);

    assert_eq!(new.list(new.zone), [(2, 12)]);
    assert_eq!(old.list(old.other_zone), [(1, 11)]);
}

#[rstest]
#[case::closed("TIME_WAIT", 11, 0..=100)]
#[case::reset("CLOSE", 11, 0..=100)]
#[case::other_translation("TIME_WAIT", 21, 301..=600)]
#[ignore = "needs root"]
fn copy_expires_if_the_connection_closed_before_the_move(
    #[case] state: &str,
    #[case] port: u16,
    #[case] expected: RangeInclusive<u32>,
) {
    let [old, new] = Gateway::pair();
    new.seed(new.zone, [(1, 11)]);
    old.seed_in_state(state, 100, old.zone, [(1, port)]);

    let last = old.offer_with(&new, |transfer| transfer.is_final = true);
    assert_eq!(new.try_pull(&last, Keep).unwrap(), Counts::default());
    assert!(expected.contains(&new.read_timeout()));
}

#[test]
#[ignore = "needs root"]
fn open_connections_arrive_among_many_closed_ones() {
    let [old, new] = Gateway::pair();
    let closed = Vec::from_iter((1..=250).map(|port| (port, 1000 + port)));
    new.seed(new.zone, closed.clone());
    old.seed_in_state("TIME_WAIT", 100, old.zone, closed);
    old.seed(old.zone, (251..=300).map(|port| (port, 1000 + port)));

    let last = old.offer_with(&new, |transfer| transfer.is_final = true);
    assert_eq!(new.try_pull(&last, Keep).unwrap().copied, 50);
    let list = format!(
        "conntrack -L -w {} 2>/dev/null | awk '$3 > 100' | wc -l",
        new.zone
    );
    assert_eq!(new.namespace.sh(&list).trim(), "50");
}

#[test]
#[ignore = "needs root"]
fn leaves_room_in_the_table() {
    let [old, mut new] = Gateway::pair();
    old.seed(old.zone, (1..=200).map(|port| (port, port)));
    // The size of the table is the same for all namespaces.
    let size = new.namespace.sh("sysctl -n net.netfilter.nf_conntrack_max");
    new.host.limits.max_table_usage = 64.0 / size.trim().parse::<f64>().unwrap();

    for on_conflict in [Replace, Keep] {
        assert_eq!(new.pull_from(&old, on_conflict).without_room, 136);
        assert_eq!(new.list(new.zone).len(), 64);
    }
}

#[rstest]
#[case::missing(&[])]
#[case::of_the_host(&[(ZONE, 0)])]
#[case::shared(&[(ZONE, 1), (OTHER_ZONE, 1)])]
#[ignore = "needs root"]
fn needs_a_zone_of_its_own(#[case] numbers: &[(&str, u16)]) {
    let [old, new] = Gateway::pair();
    old.seed(old.zone, [(1, 1)]);
    new.zones
        .send_replace(Some(Zones::from_iter(numbers.to_vec())));

    assert_eq!(new.pull_from(&old, Replace).without_zone, 1);
    assert_eq!(new.namespace.sh("conntrack -C").trim(), "0");

    new.seed(0, [(2, 2)]);
    new.seed(1, [(3, 3)]);
    let result = old.try_pull(&new.offer(&old), Replace);
    assert!(
        matches!(result, Err(PullError::SourceLacksZones)),
        "{result:?}"
    );
    assert_eq!(old.list(old.zone), [(1, 1)]);
}

#[test]
#[ignore = "needs root"]
fn reports_a_userspace_datapath() {
    let [kernel, userspace] = Gateway::pair();
    userspace.zones.send_replace(None);

    let result = kernel.try_pull(&userspace.offer(&kernel), Replace);
    assert!(
        matches!(result, Err(PullError::SourceUnavailable)),
        "{result:?}"
    );
    let result = userspace.try_pull(&kernel.offer(&userspace), Replace);
    assert!(matches!(result, Err(PullError::Table(_))), "{result:?}");
}
