//! Tests the delivery of task events to their handler: in order, with a gap for each loss, and without
//! repeats unless there is a fault.

use std::time::Duration;

use bytes::Bytes;
use phalanx_base::{Lane, Role};
use phalanx_jobs::wire::{EventBody, Message, TaskId};
use phalanx_jobs::{Config, EVENTS_IN_FLIGHT_MAX, TaskEnd};

use crate::common::{To, World, bytes, node, start};

const SECOND: Duration = Duration::from_secs(1);

fn with_task(config: Config) -> (World, TaskId) {
    let mut world = World::new(Role::Worker, config);
    world.connect("a");
    world.settle();
    let task = TaskId(world.call("a", start()));
    world.settle();
    (world, task)
}

fn emit(world: &mut World, task: &TaskId, count: usize) {
    for number in 0..count {
        world.emit(task, bytes(&number.to_string()));
    }
}

fn all_handled(world: &World) {
    assert_eq!(world.history.missing(world.worker.boot.generation), []);
}

/// Reconnects the worker and returns the number of event logs that it reports to its new owner.
fn logs_of(world: &mut World) -> u32 {
    world.cut_all();
    world.automatic = false;
    let link = world.connect("a");
    while world.deliver(link, To::Worker, Lane::Control) {}
    let frame = &world.wires[&link].lanes[&(To::Control, Lane::Control)][0];
    let Ok(Message::Attached(attached)) = Message::from_frame(frame) else { panic!("{frame:?}") };
    attached.tasks
}

#[test]
fn events_arrive_in_order_and_the_end_is_the_last() {
    let (mut world, task) = with_task(Config::default());
    emit(&mut world, &task, 200);
    world.end(&task, TaskEnd::Done(bytes("output")));
    world.emit(&task, bytes("too late"));
    world.settle();
    assert_eq!(world.history.handled(world.worker.boot.generation, &task).len(), 201);
    let last = world.control("a").dispatched.last().unwrap().entries.last().unwrap().clone();
    assert_eq!(last, (201, EventBody::Ended(TaskEnd::Done(bytes("output")))));
    assert_eq!(logs_of(&mut world), 0, "the log is dropped once its end is acknowledged");
}

#[test]
fn handover_loses_and_repeats_no_event() {
    let (mut world, task) = with_task(Config::default());
    for (at, owner) in ["b", "a", "b"].into_iter().enumerate() {
        world.automatic = false;
        emit(&mut world, &task, 100);
        world.settle();
        world.set_acting(owner);
        emit(&mut world, &task, 50);
        world.automatic = true;
        // Wait for the roster to settle, and for a node that is still connected to retry its claim.
        world.advance(13 * SECOND);
        assert!(world.hosts(owner), "move {at}");
        all_handled(&world);
        assert_eq!(world.control(owner).redelivered, 0);
    }
    assert!(!world.history.faulty, "without a fault, the history rejects repeated events");
    assert_eq!(world.history.handled(world.worker.boot.generation, &task).len(), 450);
}

#[test]
fn standby_resumes_from_the_checkpoint_after_a_crash() {
    let (mut world, task) = with_task(Config::default());
    emit(&mut world, &task, 3);
    world.settle();
    world.automatic = false;
    emit(&mut world, &task, 2);
    world.settle();
    world.crash("a");
    world.set_acting("b");
    world.connect("b");
    world.automatic = true;
    world.settle();
    let batch = world.control("b").dispatched[0].clone();
    assert_eq!(
        batch.restore,
        Some(Some(bytes("3"))),
        "the checkpoint should be the state after three events"
    );
    assert_eq!(batch.entries[0].0, 4, "delivery should resume after the checkpoint");
    all_handled(&world);
}

#[test]
fn lost_link_redelivers_only_unhandled_events() {
    let (mut world, task) = with_task(Config::default());
    world.automatic = false;
    emit(&mut world, &task, 100);
    world.settle();
    let link = world.links_of("a")[0];
    world.cut(link, true, true);
    // The handler finishes its batch while there is no link.
    assert!(world.handle_one("a"));
    world.connect("a");
    world.automatic = true;
    world.settle();
    all_handled(&world);
    let entries: usize = world.control("a").dispatched.iter().map(|batch| batch.entries.len()).sum();
    assert_eq!(entries, 100);
    assert_eq!(
        world.control("a").redelivered,
        0,
        "the worker should get the acknowledgement before it resends"
    );
}

#[test]
fn end_with_a_lost_acknowledgement_is_not_handled_again() {
    let (mut world, task) = with_task(Config::default());
    emit(&mut world, &task, 2);
    world.end(&task, TaskEnd::Stopped);
    world.automatic = false;
    world.settle();
    while world.handle_one("a") {}
    let link = world.links_of("a")[0];
    world.cut(link, true, true);
    world.connect("a");
    world.automatic = true;
    world.settle();
    let entries: usize = world.control("a").dispatched.iter().map(|batch| batch.entries.len()).sum();
    assert_eq!(entries, 3, "a control node that did not crash should handle each entry once");
    assert_eq!(logs_of(&mut world), 0, "the worker should have received the acknowledgement");
}

#[test]
fn backlog_does_not_block_the_acknowledgement_of_handled_events() {
    let (mut world, first) = with_task(Config::default());
    let second = TaskId(world.call("a", start()));
    world.settle();
    // The first task's events are handled, and their acknowledgements lost.
    world.automatic = false;
    emit(&mut world, &first, 900);
    world.settle();
    while world.handle_one("a") {}
    world.cut_all();
    // The second task's backlog exceeds the window, which both tasks share.
    emit(&mut world, &second, 2 * EVENTS_IN_FLIGHT_MAX);
    world.connect("a");
    world.automatic = true;
    world.settle();
    all_handled(&world);
    // If the window leaked slots, it would be exhausted now.
    emit(&mut world, &first, 2 * EVENTS_IN_FLIGHT_MAX);
    world.settle();
    all_handled(&world);
    world.end(&first, TaskEnd::Stopped);
    world.end(&second, TaskEnd::Stopped);
    world.settle();
    assert_eq!(logs_of(&mut world), 0);
}

#[test]
fn repeated_acknowledgement_carries_the_matching_checkpoint() {
    let (mut world, task) = with_task(Config::default());
    emit(&mut world, &task, 3);
    world.automatic = false;
    world.settle();
    while world.handle_one("a") {}
    world.cut_all();
    world.connect("a");
    world.settle();
    // `a` has repeated its acknowledgement and now crashes. The next owner must get the checkpoint for that
    // sequence number.
    world.crash("a");
    world.set_acting("b");
    world.connect("b");
    world.automatic = true;
    emit(&mut world, &task, 1);
    world.settle();
    let batch = world.control("b").dispatched[0].clone();
    assert_eq!((batch.restore, batch.entries[0].0), (Some(Some(bytes("3"))), 4));
}

#[test]
fn oversized_state_clears_the_checkpoint() {
    let (mut world, task) = with_task(Config::default());
    emit(&mut world, &task, 3);
    world.settle();
    world.checkpoints = false;
    emit(&mut world, &task, 2);
    world.settle();
    world.crash("a");
    world.set_acting("b");
    world.connect("b");
    emit(&mut world, &task, 1);
    world.settle();
    let batch = world.control("b").dispatched[0].clone();
    assert_eq!((batch.restore, batch.entries[0].0), (Some(None), 6));
}

#[test]
fn heartbeat_does_not_start_events_before_all_snapshots_arrive() {
    let (mut world, task) = with_task(Config::default());
    // `b`'s claim is refused for so long that a heartbeat is already due when the claim is granted.
    world.set_view("b", |view| view.acting = Some("b"));
    let link = world.connect("b");
    world.advance(6 * SECOND);
    world.automatic = false;
    emit(&mut world, &task, 3);
    world.cut(world.links_of("a")[0], true, true);
    for _ in 0..3 {
        world.jump(SECOND);
        while world.deliver(link, To::Worker, Lane::Control) {}
    }
    // Deliver only the worker's acceptance, not its snapshots, and then advance the clock.
    while !world.hosts("b") {
        assert!(world.deliver(link, To::Control, Lane::Control));
    }
    world.jump(SECOND);
    world.automatic = true;
    world.settle();
    all_handled(&world);
    assert_eq!((world.links_of("b"), world.control("b").redelivered), (vec![link], 0));
}

#[test]
fn outbox_overflow_is_reported_as_one_gap() {
    let config = Config { outbox_bytes_max: 1_000, ..Config::default() };
    let (mut world, task) = with_task(config);
    world.cut_all();
    emit(&mut world, &task, 100);
    world.connect("a");
    world.settle();
    let generation = world.worker.boot.generation;
    all_handled(&world);
    let gaps = world.history.gaps[&(generation, task.clone())].clone();
    assert_eq!(gaps.len(), 1);
    assert!(gaps[0].0 == 1 && gaps[0].1 > 80 && gaps[0].1 < 100, "{gaps:?}");
    emit(&mut world, &task, 5);
    world.settle();
    world.end(&task, TaskEnd::Stopped);
    world.settle();
    all_handled(&world);
}

#[test]
fn slow_handler_causes_a_gap_but_keeps_the_link() {
    let config = Config { outbox_bytes_max: 10_000, ..Config::default() };
    let (mut world, task) = with_task(config);
    world.automatic = false;
    let link = world.links_of("a")[0];
    for _ in 0..4 * EVENTS_IN_FLIGHT_MAX {
        emit(&mut world, &task, 1);
        world.settle();
    }
    assert_eq!(world.links_of("a"), [link], "a slow handler should not make the worker look like a flood");
    world.automatic = true;
    world.settle();
    all_handled(&world);
    assert!(world.hosts("a"));
}

#[test]
fn large_output_does_not_raise_the_outbox_limit_for_other_tasks() {
    let config = Config { outbox_bytes_max: 5_000, ..Config::default() };
    let (mut world, task) = with_task(config);
    let emitter = TaskId(world.call("a", start()));
    world.settle();
    world.cut_all();
    world.end(&task, TaskEnd::Done(Bytes::from(vec![0; 4_000])));
    emit(&mut world, &emitter, 1_000);
    world.connect("a");
    world.settle();
    all_handled(&world);
    let gap = world.history.gaps[&(world.worker.boot.generation, emitter)][0];
    assert!(gap.1 > 970, "the emitting task should lose every event beyond the limit: {gap:?}");
}

#[test]
fn worker_restart_ends_the_tracked_tasks() {
    let (mut world, task) = with_task(Config::default());
    emit(&mut world, &task, 3);
    world.automatic = false;
    world.settle();
    let forgotten = world.control("a").forgotten;
    let generation = world.worker.boot.generation;
    assert!(world.control("a").core.follows(&node("w"), generation, &task));
    world.restart_worker();
    world.connect("a");
    world.settle();
    assert_eq!(world.control("a").forgotten, forgotten, "the handlers should get the task's end first");
    assert!(
        world.control("a").core.follows(&node("w"), generation, &task),
        "the task's state should be kept until then"
    );
    // The handler returns after the restart. Nothing is acknowledged, and the handler then gets the gap and
    // the end.
    world.handle_one("a");
    world.automatic = true;
    world.settle();
    assert!(!world.control("a").core.follows(&node("w"), generation, &task));
    assert_eq!(world.control("a").lost_tasks, [(task, 4)], "the queued events should precede the gap");
    assert_eq!(world.fence("a"), Some(1), "a new boot should restart its fences at 1");
    assert_eq!(world.worker.core.running_tasks(), 0);
}

#[test]
fn events_wait_until_the_owner_has_the_snapshot_of_their_log() {
    let (mut world, task) = with_task(Config::default());
    world.cut_all();
    emit(&mut world, &task, 10);
    let link = world.connect("a");
    // The task emits after the worker has accepted the claim but before the acceptance arrives. The world
    // delivers the event lane first.
    world.deliver(link, To::Worker, Lane::Control);
    emit(&mut world, &task, 10);
    world.settle();
    world.set_acting("b");
    emit(&mut world, &task, 10);
    world.advance(13 * SECOND);
    assert!(world.hosts("b"));
    assert_eq!(world.control("a").redelivered + world.control("b").redelivered, 0);
    all_handled(&world);
}

#[test]
fn start_that_never_arrived_is_no_longer_tracked() {
    let (mut world, _) = with_task(Config::default());
    let lost = TaskId(world.call("a", start()));
    let generation = world.worker.boot.generation;
    assert!(world.control("a").core.follows(&node("w"), generation, &lost));
    world.cut_all();
    world.connect("a");
    world.settle();
    assert!(!world.control("a").core.follows(&node("w"), generation, &lost));
    world.advance(SECOND);
}

/// A request to start a task is lost when its link fails. It is retried on a new link, before the worker has
/// reported the positions of all its event logs. The task's events must still be handled.
#[test]
fn start_retried_while_a_session_opens_is_tracked() {
    let (mut world, _) = with_task(Config::default());
    let lost = TaskId(world.call("a", start()));
    world.cut_all();
    world.automatic = false;
    let link = world.connect("a");
    assert!(world.deliver(link, To::Worker, Lane::Control), "the claim arrives");
    assert!(
        world.deliver(link, To::Control, Lane::Control),
        "the acceptance arrives, but a snapshot is still in flight"
    );
    let again = world.proxy_call(lost.0.clone(), start(), Duration::from_secs(30));
    world.submit("a", again);
    world.automatic = true;
    world.settle();
    world.emit(&lost, bytes("heard"));
    world.settle();
    all_handled(&world);
}
