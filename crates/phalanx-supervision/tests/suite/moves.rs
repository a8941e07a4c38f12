//! Tasks that are stopped from outside, and instances that move.

use phalanx_base::NodeStatus;
use phalanx_supervision::{Attempt, Count, EndKind, InstanceState, JobStatus, LostPolicy, RestartWhen, Tag};

use crate::common::{Outcome, World, id, seconds, spec};

#[test]
fn external_stop_is_neither_a_success_nor_a_failure() {
    for when in [RestartWhen::Never, RestartWhen::OnFailure, RestartWhen::Always] {
        let mut job = spec(Count::Exactly(1));
        (job.restart.when, job.restart.restarts_max) = (when, Some(0));
        let mut world = World::new(&["a", "b"], job);
        let first = world.node_of(0).unwrap();
        world.advance(seconds(60));
        world.end_of(0, EndKind::Killed);
        assert!(
            world.node_of(0).is_some_and(|node| node != first),
            "{when:?}: the task must restart at once on another worker"
        );
        assert_eq!((world.record(0).attempt, world.record(0).failures), (Attempt(2), 0));
    }
}

#[test]
fn repeated_external_stops_back_off() {
    let mut world = World::new(&["a", "b"], spec(Count::Exactly(1)));
    for _ in 0..600 {
        if world.node_of(0).is_some() {
            world.end_of(0, EndKind::Killed);
        }
        world.advance(seconds(1));
    }
    assert!((5..15).contains(&world.starts.len()), "{} starts in ten minutes", world.starts.len());
    world.advance(seconds(600));
    world.end_of(0, EndKind::Killed);
    assert!(world.node_of(0).is_some(), "a healthy run must reset the backoff");
}

#[test]
fn tasks_of_a_worker_that_left_are_replaced_even_if_their_ends_were_not_reported() {
    for reports_ends in [true, false] {
        let mut world = World::new(&["a", "b", "c"], spec(Count::Exactly(3)));
        world.set_may_replace(false);
        world.leave("a", reports_ends);
        assert_eq!((world.running(true).len(), world.starts.len()), (3, 4), "ends reported: {reports_ends}");
        world.reboot("a");
        world.advance(seconds(60));
        assert_eq!((world.running(true).len(), world.starts.len()), (3, 4));
    }
}

#[test]
fn drain_starts_the_new_task_before_it_stops_the_old_one() {
    let mut world = World::new(&["a"], spec(Count::Exactly(2)));
    world.running_min = 2;
    world.drain("a");
    world.advance(seconds(60));
    assert_eq!((world.count_at("a"), world.starts.len()), (2, 2), "there is no other worker yet");
    world.join("b");
    world.advance(seconds(1));
    assert_eq!(
        (world.count_at("a"), world.count_at("b")),
        (2, 1),
        "instances move one at a time, and the new task starts first"
    );
    assert_eq!(world.supervisor.job(&world.spec.name).unwrap().status(), JobStatus::Placed);
    world.advance(seconds(10));
    assert_eq!((world.count_at("a"), world.count_at("b")), (1, 2));
    world.advance(seconds(10));
    assert_eq!((world.count_at("a"), world.count_at("b")), (0, 2));
    // A worker on standby accepts no new tasks, but keeps its current ones.
    world.worker("b").status = NodeStatus::Standby;
    world.report(&id("b"));
    world.join("c");
    world.advance(seconds(60));
    assert_eq!(world.count_at("b"), 2);
}

#[test]
fn new_supervisor_continues_a_move() {
    let mut world = World::new(&["a"], spec(Count::Exactly(1)));
    world.running_min = 1;
    world.join("b");
    world.outcomes.push_back(Outcome::Refused);
    world.drain("a");
    world.advance(seconds(1));
    assert_eq!(world.record(0).set_aside().map(|aside| aside.attempt), Some(Attempt(1)));
    // The old task stays while the new one is not running, and until the new one has run for long enough.
    for _ in 0..4 {
        world.take_over();
        world.advance(seconds(5));
        assert_eq!(world.count_at("a"), 1);
    }
    world.advance(seconds(10));
    assert_eq!((world.count_at("a"), world.count_at("b")), (0, 1));
    assert_eq!(world.record(0).set_aside(), None);
}

#[test]
fn task_that_cannot_start_elsewhere_keeps_running() {
    let mut world = World::new(&["a", "b"], spec(Count::Exactly(1)));
    world.running_min = 1;
    let first = world.node_of(0).unwrap();
    world.outcomes.extend([Outcome::Refused; 50]);
    world.drain(first.as_str());
    world.advance(seconds(3_600));
    assert_eq!(world.running(false), [(Tag { attempt: Attempt(1), ..world.record(0).tag() }, first.clone())]);
    world.outcomes.clear();
    world.advance(seconds(600));
    assert!(world.node_of(0).is_some_and(|node| node != first));
    assert_eq!(world.running(false).len(), 1);
}

#[test]
fn stop_after_task_is_stopped_before_it_moves() {
    let mut job = spec(Count::Exactly(2));
    job.on_lost = LostPolicy::StopAfter(seconds(10));
    let mut world = World::new(&["a"], job);
    world.running_min = 1;
    world.drain("a");
    world.join("b");
    world.advance(seconds(1));
    assert_eq!((world.count_at("a"), world.count_at("b")), (1, 1));
    world.advance(seconds(20));
    assert_eq!((world.count_at("a"), world.count_at("b")), (0, 2));
}

#[test]
fn task_that_succeeds_during_a_move_is_not_repeated() {
    let mut world = World::new(&["a"], spec(Count::Exactly(1)));
    world.join("b");
    world.drain("a");
    world.advance(seconds(1));
    let (tag, node) = world.running(false).into_iter().find(|(_, node)| *node == id("a")).unwrap();
    world.end(&tag, &node, EndKind::Succeeded);
    world.advance(seconds(600));
    assert_eq!((world.running(false).len(), world.starts.len()), (0, 2));
    assert_eq!(world.record(0).state, InstanceState::Succeeded);
}

#[test]
fn drain_lets_a_task_without_restarts_finish() {
    let mut job = spec(Count::Exactly(1));
    job.restart.when = RestartWhen::Never;
    let mut world = World::new(&["a"], job);
    world.join("b");
    world.drain("a");
    world.advance(seconds(600));
    assert_eq!((world.node_of(0), world.starts.len()), (Some(id("a")), 1));
}

#[test]
fn task_placed_near_an_object_stays_when_the_object_moves() {
    const WITH_OBJECT: &str = "fit,films;phalanx.near=films/a";
    for (count, expected) in [(Count::Exactly(1), [1, 0]), (Count::PerNode, [1, 1])] {
        let mut job = spec(count);
        job.requirements = job.requirements.near("films/a").unwrap();
        let mut world = World::new(&["a", "b"], job);
        let label = |world: &mut World, name: &str, labels: &str| {
            world.worker(name).labels = labels.into();
            world.report(&id(name));
            world.advance(seconds(10));
        };
        assert_eq!(["a", "b"].map(|name| world.count_at(name)), [0, 0], "no worker has the object");
        label(&mut world, "a", WITH_OBJECT);
        assert_eq!(["a", "b"].map(|name| world.count_at(name)), [1, 0]);
        label(&mut world, "a", "fit");
        label(&mut world, "b", WITH_OBJECT);
        assert_eq!(["a", "b"].map(|name| world.count_at(name)), expected);
        world.leave("a", true);
        world.advance(seconds(10));
        assert_eq!(
            ["a", "b"].map(|name| world.count_at(name)),
            [0, 1],
            "the next attempt needs the object again"
        );
    }
}
