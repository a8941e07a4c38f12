//! The configurations that are checked. In a set of nodes, the lowest bit is the first node.

use std::fmt::Debug;
use std::hash::Hash;

use stateright::{Checker, Expectation, HasDiscoveries, Model};

use super::Fault::{Crash, Delay, EarlyCommand, Partition, Wipe};
use super::cluster::Cluster;
use super::{Fault, Scenario};

const ALL_FAULTS: &[Fault] = &[Crash, Wipe, Partition, Delay, EarlyCommand];

/// Ends the search if a broken rule makes the state space explode. Repeated visits count.
const STATES_MAX: usize = 3_000_000;

/// Explores all runs with at most `writes` writes and `faults` faults.
fn check(start: Cluster, writes: u8, faults: u8, kinds: &'static [Fault], reaches: &'static [&'static str]) {
    search(Scenario { start, writes, faults, kinds, reaches });
}

/// Visits every state of a model, and asserts its properties.
pub(super) fn search<M>(scenario: M)
where
    M: Model<State: Debug + Clone + PartialEq + Hash + Send + Sync, Action: Debug + Clone + PartialEq>
        + Send
        + Sync
        + 'static,
{
    let mut invariants = scenario.properties();
    invariants.retain(|property| property.expectation == Expectation::Always);
    let checker = scenario
        .checker()
        .target_state_count(STATES_MAX)
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    println!("{} states", checker.unique_state_count());
    // A violation ends the search early, so it is reported before the witnesses that are then missing.
    let discoveries = checker.discoveries();
    for invariant in invariants.iter().filter(|invariant| discoveries.contains_key(invariant.name)) {
        checker.assert_no_discovery(invariant.name);
    }
    assert!(checker.state_count() < STATES_MAX, "the search is incomplete");
    checker.assert_properties();
}

fn durable(count: usize) -> Cluster {
    Cluster::blank(count, (1 << count) - 1)
}

fn three_voters() -> Cluster {
    durable(3).with_quorum_group(0b111, 0b111)
}

fn two_rivals() -> Cluster {
    durable(3).with_quorum_group(0b011, 0b001).with_quorum_group(0b100, 0b100)
}

fn three_rivals() -> Cluster {
    durable(3).with_quorum_group(0b001, 0b001).with_quorum_group(0b010, 0b010).with_quorum_group(0b100, 0b100)
}

fn in_memory_voter() -> Cluster {
    Cluster::blank(4, 0b1110).with_single_voter_group(0b1111, 0b0001)
}

#[test]
fn a_durable_pair() {
    check(durable(2), 2, 2, &[Crash, Wipe, Partition], &["takeover", "fork", "import"]);
}

#[test]
fn three_durable_nodes_form_a_quorum_group() {
    check(durable(3), 1, 1, &[Crash, Wipe, Partition], &["takeover", "quorum write", "recovery"]);
}

#[test]
fn three_voters_lose_their_majority() {
    check(three_voters(), 1, 2, ALL_FAULTS, &["quorum write", "recovery", "forfeited write"]);
}

#[test]
fn three_in_memory_nodes() {
    check(Cluster::blank(3, 0), 1, 1, &[Crash, Partition], &["takeover", "fork", "import"]);
}

#[test]
fn nodes_start_apart() {
    check(durable(3).partitioned(0b001), 2, 0, &[], &["fork", "import", "three voters"]);
}

#[test]
fn two_quorum_groups_meet() {
    check(two_rivals(), 1, 1, ALL_FAULTS, &["merge", "import", "recovery"]);
}

#[test]
fn three_quorum_groups_meet() {
    check(three_rivals(), 0, 1, &[Wipe], &["merge", "import", "recovery"]);
}

#[test]
fn an_in_memory_voter_has_three_durable_learners() {
    check(in_memory_voter(), 0, 0, &[], &["three voters"]);
}

#[test]
fn a_group_enters_quorum_mode_while_it_meets_an_older_one() {
    let start = durable(4).with_single_voter_group(0b0001, 0b0001).with_single_voter_group(0b1110, 0b1000);
    check(start, 0, 1, &[Delay], &["three voters", "import"]);
}

#[test]
#[ignore = "very slow: explores a large model"]
fn large_durable_pair() {
    check(durable(2), 2, 3, ALL_FAULTS, &["takeover", "fork", "import"]);
}

#[test]
#[ignore = "very slow: explores a large model"]
fn large_three_durable_nodes() {
    check(durable(3), 1, 2, ALL_FAULTS, &["takeover", "quorum write", "recovery", "forfeited write"]);
}

#[test]
#[ignore = "very slow: explores a large model"]
fn large_three_voters() {
    check(three_voters(), 1, 3, ALL_FAULTS, &["quorum write", "recovery", "forfeited write", "merge"]);
}

#[test]
#[ignore = "very slow: explores a large model"]
fn large_five_voters() {
    let start = durable(5).with_quorum_group(0b11111, 0b11111);
    check(start, 1, 2, &[Crash, Wipe], &["quorum write", "three voters"]);
}

#[test]
#[ignore = "very slow: explores a large model"]
fn large_in_memory_nodes() {
    let start = Cluster::blank(3, 0).with_single_voter_group(0b111, 0b001);
    check(start, 2, 2, &[Crash, Partition, Delay], &["takeover", "fork", "import"]);
}

#[test]
#[ignore = "very slow: explores a large model"]
fn large_in_memory_voter() {
    check(in_memory_voter(), 1, 1, &[Crash, Partition], &["takeover", "quorum write"]);
}

#[test]
#[ignore = "very slow: explores a large model"]
fn large_rivals() {
    check(two_rivals(), 1, 2, ALL_FAULTS, &["merge", "recovery", "forfeited write"]);
    check(three_rivals(), 0, 2, ALL_FAULTS, &["merge", "recovery", "forfeited write"]);
}

#[test]
#[ignore = "very slow: explores a large model"]
fn large_three_voters_meet_a_rival() {
    let start = durable(4).with_quorum_group(0b0111, 0b0111).with_quorum_group(0b1000, 0b1000);
    check(start, 0, 2, &[Wipe, Partition, EarlyCommand], &["merge", "recovery", "forfeited write"]);
}
