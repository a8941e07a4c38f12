//! Model-checks the ownership protocol in every reachable state, with two control nodes, one worker and a
//! budget of faults.
//!
//! The model uses the production cores: the worker's `Arbiter` decides each claim, the `Steward` chooses each
//! control node's next step, `Handover` drives the handover, and a `Cursor` tracks the events. The `worker`
//! and `control` modules reimplement the glue code of `WorkerCore` and `Proxy`, with the same steps in the
//! same order, in a form small enough to compare by value. `properties` defines what must hold in each state,
//! and `goal` checks that the worker can be served again from each state.
//!
//! To see the state counts, run `cargo test -p phalanx-jobs ownership_model:: -- --nocapture`. Add
//! `--ignored`, preferably with `--release`, for the tests that take minutes.

#![allow(
    clippy::disallowed_methods,
    reason = "the model's clock needs a start, and the checker's run time is printed"
)]

mod control;
mod enabled_actions;
mod goal;
mod handover;
mod model;
mod network;
mod properties;
mod rules;
mod transition;
mod worker;
mod world;

use std::time::Instant;

use phalanx_jobs::{Config, GIVING_STEP_MAX, OFFER_MARGIN};
use stateright::{Checker, HasDiscoveries, Model};

use model::Ownership;
use rules::{Budget, Mutant, Rules};
use world::Node;

/// Asserts that every property holds in every state, and that the goal is reachable from every state.
fn assert_holds(name: &str, rules: Rules) {
    let model = Ownership { rules };
    let start = Instant::now();
    let checker = model.clone().checker().spawn_bfs().join();
    let (states, checked) = (checker.unique_state_count(), start.elapsed());
    checker.assert_properties();
    let reached = goal::reach(&model);
    let total = start.elapsed();
    println!("{name}: {states} states, checked in {checked:.1?}, with the goal in {total:.1?}");
    assert_eq!(reached.states, states, "the checker and the goal search should explore the same graph");
    assert!(reached.goals > 0, "{name}: the goal is never reached");
    assert_eq!(
        reached.stuck, 0,
        "{name}: after these actions the worker can never be served: {:#?}",
        reached.path
    );
}

/// Asserts that the checker finds a violation of `property` when the mutant is enabled.
fn assert_detects(mutant: Mutant, property: &'static str, rules: Rules) {
    let model = Ownership { rules: Rules { mutant: Some(mutant), ..rules } };
    let until = HasDiscoveries::AnyOf([property].into());
    let checker = model.checker().finish_when(until).spawn_bfs().join();
    let path = checker.discovery(property);
    let steps = path.map(|path| path.into_actions().len());
    println!("{mutant:?}: {steps:?} steps, found among {} states", checker.unique_state_count());
    assert!(steps.is_some(), "the checker should find that {mutant:?} violates \"{property}\"");
}

fn rules_with(events: u8, budget: Budget) -> Rules {
    Rules { events, ..Rules::new(budget) }
}

fn none() -> Budget {
    Budget::default()
}

/// Returns model checker rules that allow no fault except one change of the hash ring, which moves the worker
/// to the other control node.
fn one_move(events: u8) -> Rules {
    rules_with(events, Budget { ring_changes: 1, ..none() })
}

/// Checks the model's timing assumptions about handovers. A handover offer must stay usable for some time. An
/// owner that has sent an offer must detect a dead link before it resumes hosting the worker.
#[test]
fn timeouts_leave_the_offer_margin() {
    assert!(GIVING_STEP_MAX >= 2 * OFFER_MARGIN, "an offer should be usable for some time");
    assert!(
        Config::default().silence_max <= OFFER_MARGIN,
        "an owner should detect a silent link before it resumes after an offer"
    );
}

#[test]
fn move_survives_lost_and_duplicated_messages() {
    assert_holds(
        "a move, messages lost and duplicated",
        rules_with(2, Budget { losses: 1, duplicates: 1, ring_changes: 1, ..none() }),
    );
    let from_b = Rules { owner: Node::B, ..one_move(2) };
    assert_holds("a move in the other direction", from_b);
}

#[test]
fn move_survives_early_timers() {
    assert_holds(
        "a move, an early timer",
        rules_with(2, Budget { early_timers: 1, ring_changes: 1, ..none() }),
    );
}

#[test]
fn move_survives_a_worker_restart() {
    assert_holds("a move, a restart", rules_with(1, Budget { restarts: 1, ring_changes: 1, ..none() }));
}

#[test]
fn move_survives_a_cut_link() {
    assert_holds("a move, a cut", rules_with(0, Budget { cuts: 1, ring_changes: 1, ..none() }));
}

#[test]
fn crash_is_survived() {
    assert_holds("a crash", rules_with(0, Budget { crashes: 1, ..none() }));
}

#[test]
fn false_suspicion_is_survived() {
    assert_holds("a suspicion, a command", rules_with(1, Budget { suspicions: 1, commands: 1, ..none() }));
}

#[test]
fn cut_links_and_restarts_are_survived() {
    assert_holds(
        "a cut, a restart, a command",
        rules_with(1, Budget { cuts: 1, restarts: 1, commands: 1, ..none() }),
    );
}

#[test]
#[ignore = "very slow: half a million states"]
fn move_with_events_survives_a_cut_link() {
    assert_holds(
        "a move, a cut, a loss",
        rules_with(1, Budget { cuts: 1, losses: 1, ring_changes: 1, ..none() }),
    );
}

#[test]
#[ignore = "very slow: a quarter of a million states"]
fn move_survives_loss_duplication_and_early_timers() {
    let budget = Budget { losses: 1, duplicates: 1, early_timers: 1, ring_changes: 1, ..none() };
    assert_holds("a move, three faults", rules_with(2, budget));
}

#[test]
#[ignore = "very slow: a quarter of a million states"]
fn crash_is_survived_with_events() {
    assert_holds("a crash, with events", rules_with(1, Budget { crashes: 1, ..none() }));
}

#[test]
#[ignore = "very slow: more than a million states"]
fn false_suspicion_is_survived_with_another_fault() {
    assert_holds("a suspicion, a cut", rules_with(1, Budget { suspicions: 1, cuts: 1, ..none() }));
    assert_holds("a suspicion, a move", rules_with(1, Budget { suspicions: 1, ring_changes: 1, ..none() }));
}

#[test]
#[ignore = "very slow: half a million states"]
fn reordered_frames_do_no_harm() {
    assert_holds(
        "a move, reordered frames",
        rules_with(1, Budget { reorderings: 1, commands: 1, ring_changes: 1, ..none() }),
    );
}

#[test]
#[ignore = "by hand: twelve million states, and gigabytes"]
fn move_survives_a_control_node_crash() {
    assert_holds("a move, a crash", rules_with(1, Budget { crashes: 1, ring_changes: 1, ..none() }));
}

#[test]
fn detects_declining_an_accepted_offer() {
    assert_detects(Mutant::TakenOfferDeclined, "graceful moves repeat no event", one_move(2));
}

#[test]
fn detects_ignoring_the_cursors_of_a_token() {
    assert_detects(Mutant::CursorsIgnored, "graceful moves repeat no event", one_move(2));
}

#[test]
fn detects_offering_before_handlers_return() {
    assert_detects(
        Mutant::QuietNotAwaited,
        "a token is accepted only after its issuer's handlers have returned",
        one_move(2),
    );
}

#[test]
fn detects_resuming_while_an_offer_is_valid() {
    let rules = rules_with(2, Budget { early_timers: 1, ring_changes: 1, ..none() });
    assert_detects(Mutant::MarginIgnored, "a token is accepted only before its issuer resumes", rules);
}

#[test]
fn detects_a_missing_stand_down() {
    assert_detects(
        Mutant::StandDownNotSent,
        "a former owner handles no events after a handover",
        one_move(1),
    );
}

#[test]
fn detects_running_commands_of_a_former_owner() {
    let rules = rules_with(1, Budget { commands: 1, ring_changes: 1, ..none() });
    assert_detects(Mutant::FormerOwnerObeyed, "commands run only under the current fence", rules);
}

#[test]
fn detects_accepting_acknowledgements_of_a_former_owner() {
    let rules = rules_with(1, Budget { suspicions: 1, ..none() });
    assert_detects(Mutant::LateAcknowledgementsTaken, "messages of a former owner have no effect", rules);
}

#[test]
fn detects_forgetting_issued_fences() {
    let rules = rules_with(0, Budget { cuts: 1, ..none() });
    assert_detects(Mutant::FencesForgotten, "no fence is issued twice", rules);
}

#[test]
fn detects_accepting_an_equal_fence() {
    let rules = rules_with(1, Budget { reorderings: 1, ring_changes: 1, ..none() });
    assert_detects(Mutant::EqualFenceAccepted, "fences increase at each control node", rules);
}

#[test]
fn detects_not_retrying_a_refused_claim() {
    let rules = Rules { mutant: Some(Mutant::ClaimNotRepeated), ..one_move(1) };
    let reached = goal::reach(&Ownership { rules });
    println!("ClaimNotRepeated: {} of {} states cannot reach the goal", reached.stuck, reached.states);
    assert!(
        reached.stuck > 0 && !reached.path.is_empty(),
        "without retries, the worker should stay with its old owner after a ring change"
    );
}
