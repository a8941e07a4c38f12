//! Tests of record precedence, and of roster convergence for any order of arrival.

use super::*;
use phalanx_base::{AddressList, Boot, Generation, RosterState};
use proptest::prelude::*;

fn record(name: &str, generation: u64, standing: Standing, version: u64) -> Record {
    let boot = Boot { node: NodeId::new(name).unwrap(), generation: Generation::from_u64(generation) };
    let addresses = AddressList::default();
    Record { boot, standing, weight: 1, zone: String::new(), addresses, version }
}

fn id(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

fn roster(stored: impl IntoIterator<Item = Record>) -> Roster {
    Roster::new(record("me", 5, Standing::Joining, 1), stored)
}

#[test]
fn own_record_is_raised_above_every_foreign_claim() {
    let mut roster = roster([record("me", 4, Standing::Active, 7)]);
    assert_eq!((roster.own().version, roster.own().generation()), (8, Generation::from_u64(5)));
    assert_eq!(roster.merge(record("me", 5, Standing::GivenUp, 9)), Merge::Refuted);
    assert_eq!((roster.own().version, roster.own().standing), (10, Standing::Joining));
    assert_eq!(roster.merge(record("me", 5, Standing::Active, 10)), Merge::Refuted);
    assert_eq!(
        roster.merge(record("me", 5, Standing::Joining, 11)),
        Merge::Unchanged,
        "this is the node's own record"
    );
    assert_eq!(
        roster.merge(record("me", 5, Standing::GivenUp, 10)),
        Merge::Unchanged,
        "this claim is outdated"
    );
    assert_eq!(roster.view().entry(&id("me")).map(|e| e.state), Some(RosterState::Joining));
}

#[test]
fn losing_claim_of_the_same_version_is_also_refuted() {
    let mut roster = roster([]);
    roster.write_own(Standing::Active);
    assert_eq!(roster.merge(record("me", 4, Standing::Joining, 2)), Merge::Refuted);
    assert_eq!(roster.own().version, 3);
}

#[test]
fn majorities_count_evicted_nodes_but_not_those_that_left() {
    let others = ["a", "b", "c", "d"].map(|name| record(name, 1, Standing::Active, 1));
    let mut roster = roster(others);
    assert!(!roster.has_majority(|node| *node == id("a")));
    assert!(roster.has_majority(|node| *node == id("a") || *node == id("b")));
    roster.merge(record("c", 1, Standing::GivenUp, 2));
    assert!(!roster.has_majority(|node| *node == id("a")));
    roster.merge(record("d", 1, Standing::Left, 2));
    roster.merge(record("c", 1, Standing::Left, 3));
    assert!(roster.has_majority(|node| *node == id("a")));
}

#[test]
fn tombstones_are_identical_on_all_nodes_and_do_not_count_towards_majorities() {
    let others = ["a", "b", "c", "d"].map(|name| record(name, 1, Standing::GivenUp, 1));
    let mut here = roster(others.clone());
    let mut there = roster(others);
    assert!(!here.has_majority(|node| *node == id("a")));
    for name in ["c", "d"] {
        let written = here.write_tombstone(&id(name), Standing::Cleaned).cloned();
        assert_eq!(written.as_ref(), there.write_tombstone(&id(name), Standing::Cleaned));
        assert_eq!(here.write_tombstone(&id(name), Standing::Cleaned), None);
    }
    assert!(here.has_majority(|node| *node == id("a")));
    assert_eq!(here.voter_count(), 3);
    assert_eq!(here.write_tombstone(&id("nobody"), Standing::Removed), None);
}

#[test]
fn removal_applies_to_this_boot_but_not_to_the_next() {
    let mut cleaned = roster([]);
    assert_eq!(cleaned.merge(record("me", 5, Standing::Cleaned, 9)), Merge::Refuted);
    assert_eq!((cleaned.own().standing, cleaned.own().version), (Standing::Joining, 10));
    let mut removed = roster([]);
    removed.write_own(Standing::Active);
    removed.write_own(Standing::Draining);
    assert_eq!(removed.merge(record("me", 5, Standing::Removed, 2)), Merge::Expelled);
    assert_eq!((removed.own().standing, removed.own().version), (Standing::Removed, 4));
    assert_eq!(removed.merge(record("me", 5, Standing::Removed, 2)), Merge::Unchanged);
    let restarted = roster([record("me", 4, Standing::Removed, 7)]);
    assert_eq!((restarted.own().standing, restarted.own().version), (Standing::Joining, 8));
}

#[test]
fn smaller_side_is_decided_by_size_and_then_by_lowest_id() {
    // The local ID sorts after `a` and `b`, and before `x` and `y`.
    let others = |names: [&str; 3]| names.map(|name| record(name, 1, Standing::Active, 1));
    let with_lowest = roster(others(["a", "b", "x"]));
    assert!(!with_lowest.is_smaller_side(|node| *node == id("a")));
    assert!(with_lowest.is_smaller_side(|node| *node == id("b")));
    assert!(with_lowest.is_smaller_side(|_| false));
    assert!(!with_lowest.is_smaller_side(|node| *node != id("a")));
    let lowest = roster(others(["n", "x", "y"]));
    assert!(!lowest.is_smaller_side(|node| *node == id("y")));
    assert!(lowest.is_smaller_side(|_| false));
    assert!(!roster([]).is_smaller_side(|_| false));
}

#[test]
fn either_of_two_nodes_is_a_majority() {
    assert!(roster([record("a", 1, Standing::Active, 1)]).has_majority(|_| false));
    assert!(roster([]).has_majority(|_| false));
}

#[test]
fn full_roster_drops_only_nodes_that_are_gone() {
    let name = |n: usize| format!("n{n:03}");
    let mut roster = roster((1..ROSTER_NODES_MAX).map(|n| {
        let standing = if n < 3 { Standing::Left } else { Standing::Active };
        record(&name(n), n as u64, standing, 1)
    }));
    assert_eq!(roster.len(), ROSTER_NODES_MAX);
    assert_eq!(roster.merge(record("late-gone", 9, Standing::Left, 1)), Merge::Full);
    assert_eq!(roster.merge(record("x", 9, Standing::Joining, 1)), Merge::Changed);
    assert!(roster.record(&id(&name(1))).is_none() && roster.record(&id(&name(2))).is_some());
    assert_eq!(roster.merge(record("y", 9, Standing::Joining, 1)), Merge::Changed);
    assert_eq!(roster.merge(record("z", 9, Standing::Joining, 1)), Merge::Full);
    assert_eq!(roster.len(), ROSTER_NODES_MAX);
}

fn any_record() -> impl Strategy<Value = Record> {
    let standing = prop_oneof![
        Just(Standing::Joining),
        Just(Standing::Active),
        Just(Standing::Draining),
        Just(Standing::GivenUp),
        Just(Standing::Cleaned),
        Just(Standing::Left),
        Just(Standing::Removed)
    ];
    // The ranges are small, so that records of one node tie in version and standing and only their bytes
    // decide.
    (0..4_u8, 1..3_u64, standing, 1..3_u16, "[ab]?", 1..4_u64).prop_map(
        |(node, generation, standing, weight, zone, version)| Record {
            weight,
            zone,
            ..record(&format!("n{node}"), generation, standing, version)
        },
    )
}

fn merged(roster: &Roster, other: &Roster) -> Roster {
    let mut roster = roster.clone();
    for record in other.others() {
        roster.merge(record.clone());
    }
    roster
}

proptest! {
    #[test]
    fn any_order_and_repetition_of_arrival_gives_the_same_roster(
        records in proptest::collection::vec(any_record(), 0..24),
        order in proptest::collection::vec(any::<proptest::sample::Index>(), 0..48),
    ) {
        let in_order = roster(records.clone());
        let mut shuffled: Vec<Record> = match records.is_empty() {
            true => Vec::new(),
            false => order.iter().map(|index| index.get(&records).clone()).collect(),
        };
        shuffled.extend(records.into_iter().rev());
        let rearranged = roster(shuffled);
        prop_assert_eq!(in_order.view(), rearranged.view());
        prop_assert_eq!(in_order, rearranged);
    }

    #[test]
    fn merging_rosters_is_commutative_associative_and_idempotent(
        a in proptest::collection::vec(any_record(), 0..12),
        b in proptest::collection::vec(any_record(), 0..12),
        c in proptest::collection::vec(any_record(), 0..12),
    ) {
        let a = roster(a);
        let b = roster(b);
        let c = roster(c);
        prop_assert_eq!(merged(&a, &b), merged(&b, &a));
        prop_assert_eq!(merged(&merged(&a, &b), &c), merged(&a, &merged(&b, &c)));
        prop_assert_eq!(merged(&a, &a), a);
    }

    #[test]
    fn exactly_one_side_of_any_partition_is_the_smaller(
        size in 1..9_usize,
        mask: u16,
    ) {
        let names: Vec<String> = (0..size).map(|n| format!("n{n}")).collect();
        let side = |bit: u16| (0..size).filter(move |at| mask >> at & 1 == bit);
        let is_smaller = |bit: u16| {
            let first = side(bit).next()?;
            let own = record(&names[first], 1, Standing::Active, 1);
            let others = names.iter().filter(|name| **name != names[first]);
            let roster = Roster::new(own, others.map(|name| record(name, 1, Standing::Active, 1)));
            let seen: Vec<NodeId> = side(bit).map(|at| id(&names[at])).collect();
            Some(roster.is_smaller_side(|node| seen.contains(node)))
        };
        match (is_smaller(0), is_smaller(1)) {
            (Some(one), Some(other)) => prop_assert_ne!(one, other),
            (alone, none) => prop_assert_eq!(alone.or(none), Some(false)),
        }
    }

    #[test]
    fn the_roster_version_never_shrinks(records in proptest::collection::vec(any_record(), 0..24)) {
        let mut roster = roster([]);
        for record in records {
            let before = (roster.view().version(), roster.clone());
            let merge = roster.merge(record);
            prop_assert!(roster.view().version() >= before.0);
            prop_assert_eq!(merge == Merge::Unchanged, roster == before.1);
        }
    }

    #[test]
    fn exactly_one_of_two_different_records_of_a_node_supersedes(a in any_record(), b in any_record()) {
        let b = Record { boot: Boot { node: a.node().clone(), ..b.boot.clone() }, ..b };
        prop_assert_eq!(a != b, a.supersedes(&b) != b.supersedes(&a));
    }

    #[test]
    fn records_round_trip_and_junk_is_rejected(record in any_record(), junk: Vec<u8>) {
        prop_assert_eq!(Record::decode(&record.encode()), Ok(record));
        if let Ok(decoded) = Record::decode(&junk) {
            prop_assert_eq!(Record::decode(&decoded.encode()), Ok(decoded));
        }
    }
}
