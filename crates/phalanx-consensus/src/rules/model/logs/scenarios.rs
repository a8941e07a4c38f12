//! The configurations that are checked. In a set of nodes, the lowest bit is the first node.

use std::mem::discriminant;

use stateright::Model;

use super::Fault::*;
use super::cluster::{Cluster, Command};
use super::properties::Mark::*;
use super::properties::{BREACHES, Mark};
use super::{Action, Budget, Fault, Scenario, State};
use crate::rules::model::cluster::Bits;
use crate::rules::model::scenarios::search;

const ALL_FAULTS: &[Fault] = &[Crash, Stop, Reinstall, Restore, Partition, EarlyCommand, Remove, MakeStrict];

impl State {
    fn blank(count: usize, durable: Bits, is_strict: bool) -> Self {
        let cluster =
            Cluster { nodes: vec![Default::default(); count], durable, is_strict, ..Cluster::default() };
        Self { view: cluster.view(), cluster, images: vec![Vec::new(); count], ..Self::default() }
    }

    /// Takes an action outside of the budget, and then all steps in the default order.
    fn then(mut self, action: Action) -> Self {
        let mut next = Some(action);
        while let Some(action) = next {
            self.act(action);
            assert_eq!(self.breach(), None);
            next = self.view.steps.first().cloned().map(Action::System);
        }
        self
    }

    fn breach(&self) -> Option<&'static str> {
        BREACHES.iter().find(|mark| self.has(**mark)).map(|mark| mark.property().name)
    }
}

/// Returns a cluster that has grown from its first node, and holds one write.
fn formed(count: usize, durable: Bits, is_strict: bool) -> State {
    State::blank(count, durable, is_strict).then(Action::Repair(Command::Create(0))).then(Action::Write(0))
}

fn strict(count: usize) -> State {
    formed(count, (1 << count) - 1, true)
}

fn lenient(count: usize) -> State {
    formed(count, (1 << count) - 1, false)
}

/// Restores the first of five voters to its time as the sole voter, and isolates it with two reinstalled nodes.
fn regrown(five: State) -> State {
    let apart = five.then(Action::Crash(0)).then(Action::Partition(0b00111));
    let empty = apart.then(Action::Crash(2)).then(Action::Reinstall(1)).then(Action::Reinstall(2));
    empty.then(Action::Restore { node: 0, image: 0 }).then(Action::Restart(0)).then(Action::Restart(2))
}

/// Explores all runs within a budget of writes, faults and preemptions.
fn check(start: State, budget: [u8; 3], kinds: &'static [Fault], reaches: &'static [Mark]) {
    let [writes, faults, preemptions] = budget;
    search(Scenario {
        start: State { budget: Budget { writes, faults, preemptions }, ..start },
        kinds,
        reaches,
    });
}

/// Follows one random run to its end, with a budget that is too large for a search.
fn walk(start: State, seed: u64) {
    let mut random = fastrand::Rng::with_seed(seed);
    let budget = Budget { writes: random.u8(0..4), faults: random.u8(1..8), preemptions: random.u8(0..12) };
    let (mut state, mut path) = (State { budget, ..start.clone() }, Vec::new());
    let scenario = Scenario { start, kinds: ALL_FAULTS, reaches: &[] };
    loop {
        let mut actions = Vec::new();
        scenario.actions(&state, &mut actions);
        if !state.view.steps.is_empty() && random.u8(..5) > 0 {
            actions.retain(|action| !state.is_preemption(action));
        }
        // Most actions are restores, so the kind is drawn first.
        let mut kinds: Vec<_> = actions.iter().map(discriminant).collect();
        kinds.dedup();
        let Some(kind) = random.choice(kinds) else { return };
        actions.retain(|action| discriminant(action) == kind);
        let action = random.choice(actions).unwrap();
        path.push(action.clone());
        state = scenario.next_state(&state, action).unwrap();
        assert_eq!(state.breach(), None, "seed {seed}: {path:?}");
    }
}

#[test]
fn three_voters_stop_and_start_in_any_order() {
    check(strict(3), [1, 3, 0], &[Stop], &[Shutdown, Transfer]);
}

#[test]
fn a_voter_fails_at_any_step() {
    check(strict(3), [1, 1, 1], &[Crash, Reinstall, Unmount, Partition], &[SurvivedLoss]);
}

#[test]
fn a_voter_is_restored_to_any_time() {
    check(strict(3), [1, 1, 0], &[Restore], &[SurvivedRestore, RevertedLog, Fork, Discard, Reassignment]);
    check(lenient(3), [1, 1, 0], &[Restore], &[RevertedLog, Secession]);
}

#[test]
fn a_restored_voter_is_isolated() {
    let apart = |start: State| start.then(Action::Partition(0b001));
    check(
        apart(strict(3)),
        [1, 1, 0],
        &[Restore, Reinstall, EarlyCommand],
        &[ForgottenWrite, Refusal, Import, Recovery],
    );
    check(apart(lenient(3)), [1, 1, 0], &[Restore, Reinstall], &[Secession, Import]);
}

#[test]
fn a_single_node_is_restored() {
    check(strict(1), [1, 2, 0], ALL_FAULTS, &[Creation, Refusal]);
}

#[test]
fn a_strict_pair() {
    check(strict(2), [1, 2, 0], &[Crash, Stop, Reinstall, Restore], &[Transfer, Fork, Recovery]);
    check(strict(2).then(Action::Crash(0)), [0, 2, 0], &[Reinstall], &[Creation]);
}

#[test]
fn a_lenient_pair() {
    check(lenient(2), [1, 2, 0], &[Crash, Stop, Restore, MakeStrict], &[Takeover, Secession, Import]);
}

#[test]
fn a_restored_leader_repeats_a_term() {
    // The learner's crash makes it forget that the second election was committed.
    let start = strict(2).then(Action::Crash(0)).then(Action::Restart(0)).then(Action::Crash(1));
    check(start, [1, 1, 0], &[Restore], &[RepeatedPosition]);
}

#[test]
fn a_voter_has_an_in_memory_learner() {
    check(formed(2, 0b01, true), [1, 2, 0], &[Stop, Reinstall, Restore, EarlyCommand], &[Recovery, Discard]);
    check(formed(2, 0b01, false), [1, 2, 0], &[Stop, Restore], &[Takeover, Import]);
}

#[test]
fn empty_strict_nodes_start() {
    check(State::blank(3, 0b111, true), [0, 1, 1], &[Crash, Reinstall], &[Recovery]);
}

#[test]
fn a_reinstalled_node_starts_another_cluster() {
    let start = strict(3).then(Action::Partition(0b001)).then(Action::Reinstall(0));
    check(start, [1, 1, 0], &[EarlyCommand], &[Creation, Refusal, Import, Discard]);
    let start = lenient(2).then(Action::MakeStrict(0)).then(Action::Partition(0b01));
    check(start, [1, 1, 0], &[Reinstall], &[Refusal, Import, Discard]);
}

#[test]
fn a_restored_copy_grows_to_three_voters() {
    for five in [strict(5), lenient(5)] {
        check(regrown(five), [1, 0, 0], &[], &[QuorumFork, Import, Discard, Recovery]);
    }
}

#[test]
fn five_voters_shrink_only_by_removal() {
    check(strict(5).then(Action::Crash(4)), [0, 1, 0], &[Stop, Remove], &[Removal]);
}

#[test]
#[ignore = "very slow: explores a large model"]
fn large_three_voters() {
    for start in [strict(3), lenient(3)] {
        check(start.clone(), [1, 2, 0], ALL_FAULTS, &[Fork, Import, Discard, Recovery]);
        check(start, [1, 1, 2], ALL_FAULTS, &[Fork]);
    }
}

#[test]
#[ignore = "very slow: explores a large model"]
fn large_pairs() {
    for (durable, is_strict) in [(0b11, true), (0b11, false), (0b01, true), (0b01, false)] {
        for budget in [[1, 3, 0], [1, 2, 1]] {
            check(formed(2, durable, is_strict), budget, ALL_FAULTS, &[Fork, Import]);
        }
    }
}

#[test]
#[ignore = "very slow: explores a large model"]
fn large_shutdown() {
    check(strict(3), [1, 3, 1], &[Stop, Crash], &[Shutdown, Transfer]);
}

#[test]
#[ignore = "very slow: explores a large model"]
fn large_restored_copy() {
    for five in [strict(5), lenient(5)] {
        check(regrown(five), [1, 1, 0], ALL_FAULTS, &[QuorumFork, Import, Discard]);
    }
}

#[test]
#[ignore = "very slow: explores a large model"]
fn large_random_runs() {
    let clusters =
        [(1, 0b1), (2, 0b11), (2, 0b01), (3, 0b111), (3, 0b011), (4, 0b0111), (4, 0b1111), (5, 0b11111)];
    for (count, durable) in clusters {
        for is_strict in [true, false] {
            println!("{count} nodes, durable: {durable:b}, strict: {is_strict}");
            let starts = [State::blank(count, durable, is_strict), formed(count, durable, is_strict)];
            (0..6_000).for_each(|seed| walk(starts[usize::from(seed % 5 > 0)].clone(), seed));
        }
    }
}
