//! Tests that a draining control node reports what blocks each remaining worker.

use std::time::Duration;

use phalanx_base::{Lane, NodeStatus};
use phalanx_jobs::wire::TaskId;
use phalanx_jobs::{
    BLOCKED_NAMED_MAX, BlockReason, Blocked, DrainProgress, GIVING_PAUSE, GIVING_STEP_MAX, LINGER,
};
use proptest::prelude::*;

use crate::common::{Fleet, To, World, bytes, class, node, request, start};

const SECOND: Duration = Duration::from_secs(1);

/// Makes control node `a` drain, and makes both nodes agree that `b` should now host the worker.
fn leave(world: &mut World) {
    world.set_view("a", |view| (view.acting, view.leaving) = (Some("b"), true));
    world.set_view("b", |view| view.acting = Some("b"));
}

fn progress(world: &World) -> DrainProgress {
    world.controls["a"].core.drain_progress(world.now)
}

/// Returns why the handover of the test's only worker is blocked, and for how many seconds it has been
/// blocked.
fn blocked(world: &World) -> (BlockReason, u64) {
    let progress = progress(world);
    let [Blocked { reason, waited, .. }] = &progress.blocked[..] else { panic!("{progress:?}") };
    (reason.clone(), waited.as_secs())
}

fn counts(progress: &DrainProgress) -> [usize; 5] {
    let DrainProgress { total, moved, lost, released, left, .. } = *progress;
    [total, moved, lost, released, left]
}

#[test]
fn moved_worker_is_counted_and_unconnected_worker_is_reported() {
    let mut world = World::attached();
    assert_eq!(progress(&world), DrainProgress::default(), "a is not draining");
    world.automatic = false;
    leave(&mut world);
    world.settle();
    let receiver = || node("b");
    assert_eq!(blocked(&world), (BlockReason::Calling { receiver: receiver() }, 0));
    world.advance(4 * SECOND);
    assert_eq!(blocked(&world), (BlockReason::Calling { receiver: receiver() }, 4));
    world.advance(2 * SECOND);
    assert_eq!(blocked(&world), (BlockReason::NotLinked { receiver: receiver() }, 6));
    assert!(blocked(&world).0.to_string().contains("reach an address that b advertises"));
    // The reason stays the same during the backoff and during the retry.
    world.advance(GIVING_STEP_MAX);
    assert_eq!(blocked(&world), (BlockReason::NotLinked { receiver: receiver() }, 36));
    world.advance(GIVING_PAUSE);
    assert_eq!(blocked(&world), (BlockReason::NotLinked { receiver: receiver() }, 46));
    world.connect("b");
    world.settle();
    assert_eq!(counts(&progress(&world)), [1, 1, 0, 0, 0]);
    assert_eq!(progress(&world).blocked, []);
}

#[test]
fn handler_that_never_returns_is_reported_and_then_left_behind() {
    let mut world = World::attached();
    world.automatic = false;
    let [task, other] = [world.call("a", start()), world.call("a", start())].map(TaskId);
    world.settle();
    world.emit(&task, bytes("1"));
    world.settle();
    world.advance(7 * SECOND);
    world.emit(&other, bytes("1"));
    world.settle();
    leave(&mut world);
    world.connect("b");
    world.settle();
    let handler = |task: &TaskId| BlockReason::Handler { task: task.clone(), class: class() };
    assert_eq!(blocked(&world), (handler(&task), 7), "the longest-running handler should be reported");
    world.advance(10 * SECOND);
    assert!(blocked(&world).0.to_string().contains("work's events has not returned for task a@"));
    assert!(world.handle_one("a"));
    assert_eq!(blocked(&world), (handler(&other), 10), "the other handler should be reported next");
    // A handler that outlasts the timeout is a fault, after which its events may be repeated.
    world.history.faulty = true;
    world.advance(GIVING_STEP_MAX);
    assert!(world.handle_one("b") && !world.handle_one("b"), "only the stuck batch should be repeated");
    assert_eq!(counts(&progress(&world)), [1, 1, 0, 0, 0]);
    assert_eq!(world.history.missing(world.worker.boot.generation), []);
}

#[test]
fn workers_left_at_the_deadline_are_released_and_keep_their_reason() {
    let mut world = World::attached();
    world.automatic = false;
    let task = TaskId(world.call("a", start()));
    world.settle();
    world.emit(&task, bytes("1"));
    leave(&mut world);
    world.connect("b");
    world.advance(3 * SECOND);
    let now = world.now;
    // As after a crash, the events that a handler was processing are redelivered to the next owner.
    world.history.faulty = true;
    world.control("a").core.release_all(now);
    world.settle();
    assert_eq!(counts(&progress(&world)), [1, 0, 0, 1, 0]);
    world.advance(3 * SECOND);
    let why = BlockReason::Handler { task: task.clone(), class: class() };
    assert_eq!(blocked(&world), (why, 3), "the reason should stay as it was at the deadline");
    assert_eq!(world.fence("b"), Some(2));
    world.control("a").pending_batches.clear();
    world.automatic = true;
    world.settle();
    assert_eq!(world.history.handled(world.worker.boot.generation, &task), [1]);
}

#[test]
fn unanswered_and_declined_offers_are_distinguished() {
    let mut world = World::attached();
    world.connect("b");
    world.automatic = false;
    world.settle();
    leave(&mut world);
    let link = world.links_of("b")[0];
    let exchange = |world: &mut World| {
        while world.deliver(link, To::Worker, Lane::Control)
            || world.deliver(link, To::Control, Lane::Control)
        {}
    };
    exchange(&mut world);
    assert!(world.deliver_peer_message("a", "b"), "b requests the worker");
    assert_eq!(blocked(&world), (BlockReason::OfferUnanswered { receiver: node("b") }, 0));
    world.jump(8 * SECOND);
    assert_eq!(blocked(&world), (BlockReason::OfferUnanswered { receiver: node("b") }, 8));
    world.set_view("b", |view| view.acting = Some("a"));
    assert!(world.deliver_peer_message("b", "a"), "the offer arrives");
    while world.deliver_peer_message("a", "b") {}
    assert_eq!(blocked(&world), (BlockReason::OfferDeclined { receiver: node("b") }, 0));
    world.jump(3 * SECOND);
    assert_eq!(blocked(&world), (BlockReason::OfferDeclined { receiver: node("b") }, 3));
    world.set_view("b", |view| view.acting = Some("b"));
    world.advance(GIVING_PAUSE + GIVING_STEP_MAX);
    assert_eq!(counts(&progress(&world)), [1, 1, 0, 0, 0]);
}

#[test]
fn calls_in_flight_are_awaited_after_the_worker_has_moved() {
    let mut world = World::attached();
    let calls = [world.call("a", request()), world.call("a", request())];
    world.settle();
    leave(&mut world);
    world.settle();
    assert_eq!(counts(&progress(&world)), [1, 1, 0, 0, 0]);
    assert_eq!(blocked(&world).0, BlockReason::CallsUnderWay { calls: 2 });
    assert!(!world.controls["a"].core.is_empty_handed());
    world.answer(&calls[0]);
    world.settle();
    assert_eq!(blocked(&world).0, BlockReason::CallsUnderWay { calls: 1 });
    world.advance(LINGER);
    assert!(
        world.controls["a"].core.is_empty_handed(),
        "calls that take longer are retried at the next owner"
    );
    assert_eq!(progress(&world).blocked, []);
}

#[test]
fn worker_without_a_receiver_stays_and_does_not_block_the_drain() {
    let mut world = World::attached();
    world.set_view("a", |view| (view.acting, view.leaving) = (None, true));
    world.settle();
    assert_eq!(counts(&progress(&world)), [1, 0, 0, 0, 1]);
    assert_eq!(blocked(&world), (BlockReason::NoReceiver, 0));
    assert!(world.controls["a"].core.is_empty_handed());
    let now = world.now;
    world.control("a").core.release_all(now);
    assert_eq!(counts(&progress(&world)), [1, 0, 0, 0, 1], "the worker has no other owner to be released to");
    assert_eq!(blocked(&world).0, BlockReason::NoReceiver);
    assert!(world.hosts("a"));
}

#[test]
fn rate_limited_workers_are_listed_after_actionable_ones() {
    let mut fleet = Fleet::new(100);
    fleet.set_view(|view| (view.acting, view.leaving) = (Some("b"), true));
    fleet.advance(6 * SECOND);
    let progress = fleet.core.drain_progress(fleet.now);
    assert_eq!(counts(&progress), [100, 0, 0, 0, 100]);
    assert_eq!(progress.blocked.len(), BLOCKED_NAMED_MAX);
    let not_linked = BlockReason::NotLinked { receiver: node("b") };
    assert!(progress.blocked.iter().all(|blocked| blocked.reason == not_linked), "{progress:?}");
    // The first 16 handovers are overdue, so 16 more have started.
    for number in 0..28 {
        fleet.stand_down(number);
    }
    fleet.lose(28, false);
    fleet.lose(29, true);
    fleet.report(30, NodeStatus::Stopping);
    let progress = fleet.core.drain_progress(fleet.now);
    assert_eq!(counts(&progress), [100, 28, 2, 0, 70]);
    let waiting = progress.blocked.iter().filter(|blocked| blocked.reason == BlockReason::Pace).count();
    assert_eq!(
        (progress.blocked.len(), waiting),
        (BLOCKED_NAMED_MAX, 14),
        "two of the first 32 workers should remain"
    );
}

#[test]
fn joined_progress_sums_the_counts_and_limits_the_blocked_list() {
    let blocked_worker = |number: u64, reason| Blocked {
        reason,
        worker: node(&format!("w{number}")),
        waited: Duration::from_secs(number),
    };
    let shard = |reason: BlockReason| DrainProgress {
        total: 30,
        moved: 4,
        lost: 3,
        released: 2,
        left: 21,
        blocked: (0..10).map(|number| blocked_worker(number, reason.clone())).collect(),
        done: false,
    };
    let not_linked = BlockReason::NotLinked { receiver: node("b") };
    let joined = DrainProgress::joined([shard(BlockReason::Pace), shard(not_linked.clone())]);
    assert_eq!(counts(&joined), [60, 8, 6, 4, 42]);
    let reasons: Vec<_> = joined.blocked.iter().map(|blocked| &blocked.reason).collect();
    assert_eq!(reasons[..10], [&not_linked; 10]);
    assert_eq!(reasons[10..], [&BlockReason::Pace; 6]);
}

#[derive(Debug, Clone)]
enum Action {
    Attach(u64),
    Lose(u64, bool),
    StandDown(u64),
    Report(u64),
    Pass(u64),
    Receiver(Option<&'static str>),
    Release,
}

fn action() -> impl Strategy<Value = Action> {
    let worker = 0u64..40;
    prop_oneof![
        4 => worker.clone().prop_map(Action::Attach),
        4 => (worker.clone(), any::<bool>()).prop_map(|(worker, left)| Action::Lose(worker, left)),
        6 => worker.clone().prop_map(Action::StandDown),
        2 => worker.prop_map(Action::Report),
        4 => (0u64..40_000).prop_map(Action::Pass),
        1 => prop_oneof![Just(None), Just(Some("b")), Just(Some("c"))].prop_map(Action::Receiver),
        1 => Just(Action::Release),
    ]
}

proptest! {
    /// Applies random actions while a control node drains. Each worker must be counted exactly once, and the
    /// workers reported as remaining must be exactly those still hosted. Each remaining worker must be listed
    /// with a reason, up to the list's size limit.
    #[test]
    fn the_counts_of_a_drain_add_up(turns in prop::collection::vec(action(), 1..120)) {
        let mut fleet = Fleet::new(30);
        fleet.set_view(|view| (view.acting, view.leaving) = (Some("b"), true));
        let mut total = 30;
        for turn in turns {
            match turn {
                Action::Attach(worker) => fleet.attach(worker),
                Action::Lose(worker, left) => fleet.lose(worker, left),
                Action::StandDown(worker) => fleet.stand_down(worker),
                Action::Report(worker) => fleet.report(worker, NodeStatus::Stopping),
                Action::Pass(milliseconds) => fleet.advance(Duration::from_millis(milliseconds)),
                Action::Receiver(acting) => fleet.set_view(|view| view.acting = acting),
                Action::Release => fleet.core.release_all(fleet.now),
            }
            fleet.events();
            let progress = fleet.core.drain_progress(fleet.now);
            let [all, moved, lost, released, left] = counts(&progress);
            prop_assert_eq!(all, moved + lost + released + left);
            prop_assert!(all >= total, "the total should never decrease: {:?}", progress);
            total = all;
            let hosted = fleet.core.workers().filter(|(_, _, hosted)| hosted.is_some()).count();
            prop_assert_eq!(left, hosted);
            prop_assert!(progress.blocked.len() <= BLOCKED_NAMED_MAX);
            prop_assert!(progress.blocked.len() >= left.min(BLOCKED_NAMED_MAX));
            // When the node reports that it can stop, workers may remain only if there is no receiver for
            // them.
            if fleet.core.is_empty_handed() && fleet.view.acting.is_some() {
                prop_assert_eq!(left, 0);
            }
        }
    }
}
