//! Tests which control node hosts a worker's proxy: claims, refusals, releases and lost links.
//!
//! The tables map each rule of the ownership protocol to the tests that cover it. Tests without a module are
//! in this file. `claims`, `tokens`, `handover`, `drain`, `calls` and `events` are sibling modules. `finder`,
//! `pacer`, `session` and `arbiter` are the unit tests of those cores. `scenarios` runs whole clusters on
//! real sockets.
//!
//! | worker rule | tests |
//! |---|---|
//! | without an owner, dials its last owner, the standbys and discovered addresses | `finder::unowned_worker_dials_last_owner_and_standbys_first`, `finder::late_discovered_address_is_dialled_immediately` |
//! | backs off with full jitter: at most 10 s in the first minute, then 30 s | `finder::backoff_stays_within_its_window` |
//! | runs new calls only for its current generation | `calls::call_for_another_boot_is_refused_at_both_ends` |
//! | refuses calls under any but the current fence as *fenced* | `calls::old_fence_refuses_new_calls_but_accepted_calls_get_their_reply`, `claims::call_from_a_former_owner_is_fenced_and_does_not_run` |
//! | learns its owner's roster version from heartbeats | `claims::claim_is_compared_with_the_latest_roster_of_the_owner` |
//! | closes the link and drops its owner after 15 s without a frame under the current fence | [`heartbeat_timeout_ends_the_session_at_both_ends`], `session::only_messages_with_current_fence_show_liveness` |
//! | runs nothing without an owner | `claims::unowned_worker_runs_nothing_until_the_next_grant` |
//! | on a redirect, connects to the new owner while keeping the current one | [`non_owner_redirects_the_worker`], `finder::next_owner_is_dialled_while_still_owned` |
//! | reaches an unreachable owner through a relay, and reports it after two failures | none yet; for the owner's report, `drain::moved_worker_is_counted_and_unconnected_worker_is_reported` |
//! | accepts a claim if it has no live owner | [`first_claim_gets_fence_one_and_makes_the_worker_ready`], [`standby_takes_over_from_a_crashed_owner`] |
//! | accepts a claim with a valid handover token | [`worker_moves_to_its_acting_owner_after_the_settle_time`] |
//! | accepts a claim from a newer boot of its owner | `claims::newer_boot_of_the_owner_wins_before_the_old_link_times_out` |
//! | accepts a claim from its owner on a newer link, but not on an older one | [`owner_gets_a_higher_fence_on_a_newer_link`], `claims::older_link_of_the_same_boot_does_not_win` |
//! | accepts a claim with a greater (roster, name) if the claimant sees the owner down and the owner has held it for 10 s | [`claim_against_a_down_owner_wins_after_the_protection_period`], `claims::newer_roster_wins_and_the_greater_name_breaks_ties` |
//! | issues a fence above its own last fence and the claimant's | `arbiter::unowned_worker_accepts_first_claim_and_keeps_live_owner`, `arbiter::fences_strictly_increase` |
//! | sends the new owner a snapshot and the last checkpoint | `events::standby_resumes_from_the_checkpoint_after_a_crash` |
//! | sends the former owner a stand-down, and replies for 10 s more | [`worker_moves_to_its_acting_owner_after_the_settle_time`], [`former_owners_call_ends_after_the_linger_on_a_shared_link`] |
//! | refuses any other claim, naming its owner and fence | `claims::refusal_names_the_owner_and_the_claimant_requests_a_handover` |
//! | refuses a token with the wrong worker, boot, fence, receiver or cursors | `tokens::token_is_refused_unless_every_field_matches`, `tokens::token_from_another_claimant_is_refused`, `tokens::token_of_an_earlier_boot_is_refused` |
//! | refuses a token while the last acknowledgement is in flight | [`token_is_refused_until_the_last_acknowledgement_arrives`] |
//!
//! | control node rule | tests |
//! |---|---|
//! | as acting owner, claims a worker without an owner | [`first_claim_gets_fence_one_and_makes_the_worker_ready`] |
//! | claims a worker that it already owns on a new link | [`owner_gets_a_higher_fence_on_a_newer_link`] |
//! | claims a worker whose owner it sees down | [`claim_against_a_down_owner_wins_after_the_protection_period`] |
//! | claims a worker that it was offered | [`early_handover_request_is_served_once_the_owner_learns_the_plan`] |
//! | does not claim another node's worker | [`non_owner_redirects_the_worker`] |
//! | after a refusal, requests a handover from the owner and claims again | [`claim_is_refused_and_retried_while_the_owner_is_alive`], [`refused_claimant_redirects_once_it_is_no_longer_acting_owner`] |
//! | becomes active only on a fence above the last known one, and ignores lower ones | [`fence_not_above_the_known_one_is_rejected`], [`frames_in_flight_during_a_move_and_back_are_not_violations`] |
//! | hands a worker over when another node is the acting owner and the roster has settled | [`worker_moves_to_its_acting_owner_after_the_settle_time`] |
//! | limits the rate of handovers | `handover::handovers_are_limited_per_second_and_in_flight`, `pacer` |
//! | hands nothing over unless it sees a majority of the roster, but still hosts workers without an owner | [`handover_needs_a_majority_and_a_drain_skips_the_settle_time`], `claims::minority_side_hosts_unowned_workers` |
//! | accepts an offer only if it considers itself the acting owner | [`owner_keeps_the_worker_if_the_receiver_declines_or_never_asks`] |
//! | neither handles nor acknowledges events after its offer | `handover::owner_handles_and_acknowledges_nothing_after_its_offer`, [`owner_waits_for_its_handlers_before_it_offers`] |
//! | stays the owner if its offer is declined, and retries after 10 s | [`owner_keeps_the_worker_if_the_receiver_declines_or_never_asks`], `handover::messages_of_an_earlier_handover_are_ignored` |
//! | retries a claim whose token the worker refuses, until the offer expires | `tokens::expired_offer_is_not_used_and_is_made_again` |
//! | stays the owner if a handover takes 30 s, and retries after 10 s | `handover::unanswered_offer_expires_and_queued_events_are_handled` |
//! | cannot revoke an offer | `handover::offer_cannot_be_revoked_and_the_receiver_hands_the_worker_back` |
//! | drops handler states that belong to another boot | `tokens::offer_for_an_earlier_boot_is_declined_with_its_states` |
//! | becomes a standby on a stand-down (a *fenced* call needs no rule, because the worker has sent a stand-down on the control lane) | [`worker_moves_to_its_acting_owner_after_the_settle_time`], `claims::call_from_a_former_owner_is_fenced_and_does_not_run` |
//! | reports a worker as not connected as soon as its link is lost | [`lost_link_is_reported_immediately`] |
//! | lets callers wait if it closed the link so that the worker reconnects | `claims::worker_that_renews_its_link_is_awaited_for_a_limited_time` |
//! | forgets a lost worker after 120 s without a further status report, and attaches it again on a new link | `claims::lost_worker_is_disconnected_for_two_minutes_then_forgotten` |
//! | refuses a call for a worker that has moved, so that the caller retries | `claims::call_for_a_moved_worker_is_refused_as_not_hosted`, `scenarios::joins` |
//! | as a standby, claims a worker whose live owner cannot reach it, even through a relay | none yet |
//! | hands all workers over before it leaves | `drain`, `scenarios::drain`, `scenarios::joins` |

use std::time::Duration;

use phalanx_base::{Lane, NodeStatus, Role};
use phalanx_jobs::wire::{Hosting, Message};
use phalanx_jobs::{Config, GIVING_PAUSE, GIVING_STEP_MAX, LINGER, OFFER_RETRY, Outcome, Reason};

use crate::common::{To, World, bytes, node, request, start};

const SECOND: Duration = Duration::from_secs(1);

/// The settle time in the default configuration.
const SETTLE: Duration = Duration::from_secs(10);

#[test]
fn first_claim_gets_fence_one_and_makes_the_worker_ready() {
    let mut world = World::new(Role::Worker, Config::default());
    assert_eq!(world.worker.core.status(), NodeStatus::Connecting);
    world.connect("a");
    assert_eq!(world.hosting("a"), Hosting::Between);
    world.settle();
    assert_eq!(world.fence("a"), Some(1));
    assert_eq!(world.control("a").statuses, [(NodeStatus::Ready, Some(phalanx_base::Fence(1)))]);
    assert_eq!(world.worker.core.status(), NodeStatus::Ready);
    assert_eq!(world.worker.core.owner(), Some(&node("a")));
    let known: Vec<&str> = world.worker.known.iter().map(|standby| standby.node.as_str()).collect();
    assert_eq!(known, ["a", "b"], "the owner comes first");
    world.advance(60 * SECOND);
    assert_eq!(world.control("a").statuses.len(), 1, "an unchanged report should not cause a status event");
}

#[test]
fn non_owner_redirects_the_worker() {
    let mut world = World::new(Role::Worker, Config::default());
    world.connect("b");
    world.settle();
    assert_eq!(world.fence("a"), Some(1), "the worker should follow the redirect");
    assert_eq!(world.links_of("b").len(), 0, "the worker should close its link to b");
    assert!(world.hosts("a"));
}

#[test]
fn claim_is_refused_and_retried_while_the_owner_is_alive() {
    let mut world = World::attached();
    world.set_view("b", |view| view.acting = Some("b"));
    world.connect("b");
    world.settle();
    assert!(world.hosts("a") && !world.hosts("b"));
    world.advance(30 * SECOND);
    assert!(world.hosts("a") && !world.hosts("b"), "b should not win while it sees a alive");
    let link = world.links_of("a")[0];
    world.cut(link, true, true);
    world.advance(3 * SECOND);
    assert_eq!(world.fence("b"), Some(2));
}

#[test]
fn claim_against_a_down_owner_wins_after_the_protection_period() {
    let mut world = World::attached();
    world.set_view("b", |view| {
        view.acting = Some("b");
        view.down.insert("a");
        view.roster = 10;
    });
    world.connect("b");
    world.advance(9 * SECOND);
    assert!(world.hosts("a"), "a has owned the worker for less than ten seconds");
    world.advance(4 * SECOND);
    assert_eq!((world.fence("a"), world.fence("b")), (None, Some(2)));
    assert_eq!(
        world.control("a").status(),
        Some(NodeStatus::Connecting),
        "a should have received a stand-down"
    );
    assert_eq!(world.control("b").status(), Some(NodeStatus::Ready));
}

#[test]
fn refused_claimant_redirects_once_it_is_no_longer_acting_owner() {
    let mut world = World::attached();
    world.set_view("b", |view| view.acting = Some("b"));
    world.connect("b");
    world.settle();
    world.set_view("b", |view| view.acting = Some("a"));
    world.automatic = false;
    world.advance(3 * SECOND);
    assert_eq!(world.worker.redirected, Some(node("a")));
    assert!(world.hosts("a"));
}

#[test]
fn worker_granted_to_an_abandoned_claim_is_handed_back() {
    let mut world = World::attached();
    world.set_view("b", |view| view.acting = Some("b"));
    world.connect("b");
    world.settle();
    // `b` abandons its claim. Before its redirect arrives, the worker loses `a` and grants the claim that it
    // remembers.
    world.set_view("b", |view| view.acting = Some("a"));
    world.jump(2 * SECOND);
    world.cut(world.links_of("a")[0], true, true);
    world.settle();
    assert!(world.hosts("b"));
    world.advance(SETTLE);
    assert!(world.hosts("a") && !world.hosts("b"), "b should hand the worker back to a");
}

#[test]
fn standby_takes_over_from_a_crashed_owner() {
    let mut world = World::attached();
    world.crash("a");
    assert_eq!(world.worker.core.status(), NodeStatus::Connecting);
    world.set_acting("b");
    world.connect("b");
    world.settle();
    assert_eq!(world.fence("b"), Some(2));
}

#[test]
fn owner_gets_a_higher_fence_on_a_newer_link() {
    let mut world = World::attached();
    let first = world.links_of("a")[0];
    let second = world.connect("a");
    world.settle();
    assert_eq!(world.fence("a"), Some(2));
    assert!(world.wires.contains_key(&first), "the former link lingers for replies");
    world.advance(LINGER);
    assert!(!world.wires.contains_key(&first));
    assert_eq!(world.links_of("a"), [second]);
    assert!(world.hosts("a"));
}

#[test]
fn worker_moves_to_its_acting_owner_after_the_settle_time() {
    let mut world = World::attached();
    let link = world.links_of("a")[0];
    world.set_acting("b");
    world.advance(SETTLE - Duration::from_millis(1));
    assert_eq!((world.fence("a"), world.links_of("b").len()), (Some(1), 0));
    world.advance(Duration::from_millis(1));
    assert_eq!((world.fence("a"), world.fence("b")), (None, Some(2)));
    assert_eq!(world.control("a").status(), Some(NodeStatus::Connecting));
    world.advance(LINGER - Duration::from_millis(1));
    assert!(world.wires.contains_key(&link));
    world.advance(Duration::from_millis(1));
    assert!(!world.wires.contains_key(&link), "a retired session ends after the linger");
    assert!(world.hosts("b"));
    world.advance(120 * SECOND);
    assert_eq!(world.hosting("a"), Hosting::Unknown, "a forgets a worker that does not return");
}

#[test]
fn frames_in_flight_during_a_move_and_back_are_not_violations() {
    let mut world = World::attached();
    let task = world.call("a", start());
    world.settle();
    let task = phalanx_jobs::wire::TaskId(task);
    // Events and reports under the first fence are in flight while `a` hands the worker over and claims it
    // again.
    world.emit(&task, bytes("1"));
    world.jump(5 * SECOND);
    world.set_acting("b");
    world.advance(SETTLE);
    assert_eq!(world.fence("b"), Some(2));
    world.emit(&task, bytes("2"));
    world.set_acting("a");
    world.advance(SETTLE);
    assert_eq!(world.fence("a"), Some(3));
    assert_eq!(world.history.handled(world.worker.boot.generation, &task), [1, 2]);
    assert_eq!(world.control("a").redelivered + world.control("b").redelivered, 0);
    world.advance(LINGER);
    assert_eq!((world.links_of("a").len(), world.links_of("b").len()), (1, 0));
}

#[test]
fn owner_waits_for_its_handlers_before_it_offers() {
    let mut world = World::attached();
    world.automatic = false;
    let task = phalanx_jobs::wire::TaskId(world.call("a", start()));
    world.settle();
    world.emit(&task, bytes("1"));
    world.settle();
    world.set_acting("b");
    world.connect("b");
    world.advance(SETTLE + 3 * SECOND);
    assert_eq!(world.worker.core.owner(), Some(&node("a")), "the handler of a has not returned");
    world.emit(&task, bytes("2"));
    world.settle();
    assert!(world.handle_one("a"));
    assert_eq!(world.control("a").pending_batches.len(), 0, "no new batch should start during a handover");
    world.automatic = true;
    world.settle();
    assert!(world.hosts("b"));
    assert_eq!(world.history.missing(world.worker.boot.generation), []);
}

#[test]
fn owner_resumes_events_when_a_handover_is_cancelled() {
    let mut world = World::attached();
    world.automatic = false;
    let tasks = [world.call("a", start()), world.call("a", start())].map(phalanx_jobs::wire::TaskId);
    world.settle();
    for task in &tasks {
        world.emit(task, bytes("1"));
        world.settle();
        world.emit(task, bytes("2"));
    }
    world.settle();
    world.set_acting("b");
    world.connect("b");
    world.advance(SETTLE + 3 * SECOND);
    world.emit(&tasks[1], bytes("3"));
    world.settle();
    world.handle_one("a");
    world.set_acting("a");
    world.automatic = true;
    world.settle();
    assert_eq!(world.fence("a"), Some(1), "a should have kept the worker throughout");
    assert_eq!(
        world.history.missing(world.worker.boot.generation),
        [],
        "queued events should be handled without waiting for a new one"
    );
    world.emit(&tasks[0], bytes("4"));
    world.settle();
    assert_eq!(world.fence("a"), Some(1));
}

#[test]
fn handover_needs_a_majority_and_a_drain_skips_the_settle_time() {
    let mut world = World::attached();
    world.set_view("a", |view| (view.acting, view.may_give) = (Some("b"), false));
    world.set_view("b", |view| view.acting = Some("b"));
    world.advance(60 * SECOND);
    assert_eq!(world.fence("a"), Some(1), "a node without a majority should hand nothing over");
    world.set_view("a", |view| (view.may_give, view.leaving) = (true, true));
    world.settle();
    assert_eq!(world.fence("b"), Some(2));
}

#[test]
fn owner_keeps_the_worker_if_the_receiver_declines_or_never_asks() {
    let mut world = World::attached();
    world.set_view("a", |view| (view.acting, view.leaving) = (Some("b"), true));
    // `b` does not know that it is now the acting owner, so it redirects the worker back and requests no
    // handover.
    world.advance(GIVING_STEP_MAX + GIVING_PAUSE);
    assert_eq!(world.fence("a"), Some(1));
    let link = world.connect("b");
    world.automatic = false;
    world.settle();
    world.set_view("b", |view| view.acting = Some("b"));
    while world.deliver(link, To::Worker, Lane::Control) || world.deliver(link, To::Control, Lane::Control) {}
    assert!(world.deliver_peer_message("a", "b"), "b requests the worker");
    world.set_view("b", |view| view.acting = Some("a"));
    assert!(world.deliver_peer_message("b", "a"), "a offers");
    world.settle();
    assert_eq!(world.fence("a"), Some(1), "an offer that is declined changes nothing");
    let task = phalanx_jobs::wire::TaskId(world.call("a", start()));
    world.automatic = true;
    world.settle();
    world.emit(&task, bytes("1"));
    world.settle();
    assert_eq!(world.history.missing(world.worker.boot.generation), [], "events flow as before");
}

#[test]
fn early_handover_request_is_served_once_the_owner_learns_the_plan() {
    let mut world = World::attached();
    world.connect("b");
    world.set_view("b", |view| view.acting = Some("b"));
    world.settle();
    assert_eq!(world.fence("b"), None, "a does not know of the change yet");
    world.set_view("a", |view| (view.acting, view.leaving) = (Some("b"), true));
    world.settle();
    assert_eq!(world.fence("b"), Some(2));
}

#[test]
fn token_is_refused_until_the_last_acknowledgement_arrives() {
    let mut world = World::attached();
    world.automatic = false;
    let task = phalanx_jobs::wire::TaskId(world.call("a", start()));
    world.settle();
    world.emit(&task, bytes("1"));
    world.settle();
    world.connect("b");
    world.set_acting("b");
    world.advance(SETTLE + 3 * SECOND);
    world.handle_one("a");
    // Delay the acknowledgement, so that `b` has the offer before the worker knows `a`'s cursor.
    let link = world.links_of("a")[0];
    let held = world.wires.get_mut(&link).unwrap().lanes.remove(&(To::Worker, Lane::Control)).unwrap();
    world.settle();
    assert_eq!(world.fence("b"), None, "the last acknowledgement has not arrived");
    world.wires.get_mut(&link).unwrap().lanes.insert((To::Worker, Lane::Control), held);
    world.advance(OFFER_RETRY);
    assert_eq!(world.fence("b"), Some(2));
    world.automatic = true;
    world.settle();
    assert_eq!(world.history.handled(world.worker.boot.generation, &task), [1]);
    assert_eq!(world.control("b").redelivered, 0);
}

#[test]
fn former_owners_link_stays_open_during_a_transfer() {
    let mut world = World::attached();
    let link = world.links_of("a")[0];
    world.worker.core.handle_transfer_begun(link);
    world.set_acting("b");
    world.advance(SETTLE + 3 * LINGER);
    assert!(world.hosts("b") && world.wires.contains_key(&link));
    world.worker.core.handle_transfer_ended(link);
    world.advance(LINGER);
    assert!(!world.wires.contains_key(&link));
}

#[test]
fn former_owners_call_ends_after_the_linger_on_a_shared_link() {
    let mut world = World::new(Role::Control, Config::default());
    for control in ["a", "b"] {
        world.connect(control);
    }
    world.settle();
    let [quick, slow] = [world.call("a", request()), world.call("a", request())];
    world.settle();
    world.set_acting("b");
    world.advance(SETTLE + 3 * SECOND);
    assert!(world.hosts("b"));
    world.answer(&quick);
    world.settle();
    assert!(
        matches!(world.control("a").outcomes(&quick)[..], [Outcome::Done(_)]),
        "the reply should arrive over the former owner's link"
    );
    world.advance(LINGER);
    let lost = Outcome::Unknown(Reason::LinkLost);
    assert_eq!(world.control("a").outcomes(&slow), [&lost]);
}

#[test]
fn state_too_large_for_a_checkpoint_is_sent_with_the_offer() {
    let mut world = World::attached();
    world.checkpoints = false;
    let task = phalanx_jobs::wire::TaskId(world.call("a", start()));
    world.settle();
    world.emit(&task, bytes("1"));
    world.settle();
    for acting in ["b", "a"] {
        // The first move carries the state that a handler holds. The second carries a state that no handler
        // has loaded yet.
        world.set_acting(acting);
        world.advance(SETTLE);
        assert!(world.hosts(acting));
    }
    world.emit(&task, bytes("2"));
    world.settle();
    let restored = world.control("a").dispatched.last().and_then(|batch| batch.restore.clone());
    assert_eq!(restored, Some(Some(bytes("1"))));
}

#[test]
fn handlers_learn_that_the_tasks_of_an_earlier_boot_are_lost() {
    let mut world = World::attached();
    let tasks = [world.call("a", start()), world.call("a", start())].map(phalanx_jobs::wire::TaskId);
    world.settle();
    world.emit(&tasks[0], bytes("1"));
    world.settle();
    world.automatic = false;
    world.emit(&tasks[1], bytes("1"));
    world.settle();
    world.restart_worker();
    world.connect("a");
    world.settle();
    let lost = world.control("a").lost_tasks.clone();
    assert_eq!(lost, [(tasks[0].clone(), 2)], "the other handler has not returned");
    world.handle_one("a");
    let lost = world.control("a").lost_tasks.clone();
    assert_eq!(
        lost,
        [(tasks[0].clone(), 2), (tasks[1].clone(), 2)],
        "each gap should start after the last handled event"
    );
}

#[test]
fn leaving_node_releases_its_remaining_workers() {
    let mut world = World::attached();
    world.set_view("a", |view| (view.acting, view.leaving) = (Some("b"), true));
    world.set_view("b", |view| view.acting = Some("b"));
    let now = world.now;
    world.control("a").core.release_all(now);
    world.settle();
    assert_eq!((world.fence("a"), world.fence("b")), (None, Some(2)));
}

#[test]
fn lost_link_is_reported_immediately() {
    let mut world = World::attached();
    let link = world.links_of("a")[0];
    world.cut(link, true, true);
    assert_eq!(world.control("a").status(), Some(NodeStatus::NotConnected));
    assert_eq!(world.hosting("a"), Hosting::NotConnected);
    assert_eq!(world.worker.core.status(), NodeStatus::Connecting);
    let refused = world.call("a", request());
    let expected = Outcome::NotExecuted(Reason::NotConnected);
    assert_eq!(world.control("a").outcomes(&refused), [&expected]);
    world.connect("a");
    world.settle();
    assert_eq!(world.fence("a"), Some(2));
    assert_eq!(world.control("a").status(), Some(NodeStatus::Ready));
}

#[test]
fn heartbeat_timeout_ends_the_session_at_both_ends() {
    for (worker_sees, control_sees) in [(false, false), (true, false), (false, true)] {
        let mut world = World::attached();
        world.advance(60 * SECOND);
        assert!(world.hosts("a"), "heartbeats should keep the session alive");
        let link = world.links_of("a")[0];
        world.cut(link, worker_sees, control_sees);
        // The last heartbeat may already be one interval old.
        world.advance(9 * SECOND);
        assert_eq!(world.hosts("a"), !control_sees);
        assert_eq!(world.worker.core.owner().is_some(), !worker_sees);
        world.advance(6 * SECOND);
        assert!(!world.hosts("a") && world.worker.core.owner().is_none());
        assert!(world.wires.is_empty(), "both have closed their end");
    }
}

#[test]
fn shared_link_outlives_its_sessions() {
    let mut world = World::new(Role::Control, Config::default());
    let links = [world.connect("a"), world.connect("b")];
    world.advance(60 * SECOND);
    assert_eq!(world.fence("a"), Some(1));
    world.set_acting("b");
    world.advance(60 * SECOND);
    assert_eq!((world.fence("a"), world.fence("b")), (None, Some(2)));
    world.set_acting("a");
    world.advance(60 * SECOND);
    assert_eq!((world.fence("a"), world.fence("b")), (Some(3), None), "a retired session opens again");
    assert_eq!(world.wires.keys().copied().collect::<Vec<_>>(), links);
}

#[test]
fn worker_stays_while_there_is_no_acting_owner() {
    let mut world = World::attached();
    world.set_view("a", |view| view.acting = None);
    world.advance(60 * SECOND);
    assert_eq!(world.fence("a"), Some(1));
}

#[test]
fn fence_not_above_the_known_one_is_rejected() {
    let mut world = World::attached();
    let link = world.links_of("a")[0];
    world.cut(link, true, true);
    world.automatic = false;
    let link = world.connect("a");
    while world.deliver(link, To::Worker, Lane::Control) {}
    let wire = world.wires.get_mut(&link).unwrap();
    let lane = wire.lanes.get_mut(&(To::Control, Lane::Control)).unwrap();
    let Ok(Message::Attached(mut attached)) = Message::from_frame(&lane[0]) else { panic!("{lane:?}") };
    attached.fence = phalanx_base::Fence(1);
    lane[0] = Message::from(attached).to_frame();
    let core = &mut world.controls.get_mut("a").unwrap().core;
    core.handle_frame(world.now, link, Lane::Control, &lane[0]);
    assert!(!world.hosts("a"));
}

#[test]
fn duplicate_of_an_accepted_offer_is_not_declined() {
    let mut world = World::attached();
    let task = phalanx_jobs::wire::TaskId(world.call("a", start()));
    world.settle();
    world.automatic = false;
    let link_of_a = world.links_of("a")[0];
    let link = world.connect("b");
    let exchange = |world: &mut World| {
        while world.deliver(link, To::Worker, Lane::Control)
            || world.deliver(link, To::Control, Lane::Control)
        {}
    };
    world.set_view("b", |view| view.acting = Some("b"));
    exchange(&mut world);
    assert!(world.deliver_peer_message("a", "b"), "b requests the worker");
    // `b` repeats its request while the offer is in flight, so a duplicate offer follows.
    world.jump(phalanx_jobs::CLAIM_RETRY);
    exchange(&mut world);
    world.set_view("a", |view| (view.acting, view.leaving) = (Some("b"), true));
    world.emit(&task, bytes("1"));
    while world.deliver(link_of_a, To::Control, Lane::Event) {}
    assert!(world.deliver_peer_message("b", "a"), "a offers");
    exchange(&mut world);
    assert!(world.hosts("b"), "b should host the worker before a learns of it");
    assert!(world.deliver_peer_message("a", "b"), "b requests the worker again");
    assert!(world.deliver_peer_message("b", "a"), "a offers again");
    world.deliver_peer_message("a", "b");
    assert_eq!(world.control("a").pending_batches.len(), 0, "a should not handle events that b will handle");
    world.automatic = true;
    world.settle();
    assert_eq!(world.history.missing(world.worker.boot.generation), []);
}
