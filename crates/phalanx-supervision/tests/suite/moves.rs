//! Tasks that are stopped from outside, and instances that move.

use phalanx_base::NodeStatus;
use phalanx_supervision::{Attempt, Count, EndKind, InstanceState, JobStatus, LostPolicy, RestartWhen, Tag};

use crate::common::{Outcome, World, id, seconds, spec};

#[test]
fn a_stop_from_outside_is_neither_a_success_nor_a_failure() {
    for when in [RestartWhen::Never, RestartWhen::OnFailure, RestartWhen::Always] {
        let mut job = spec(Count::Exactly(1));
        (job.restart.when, job.restart.restarts_max) = (when, Some(0));
        let mut world = World::new(&["a", "b"], job);
        let first = world.at(0).unwrap();
        world.advance(seconds(60));
        world.end_of(0, EndKind::Killed);
        assert!(
            world.at(0).is_some_and(|node| node != first),
            "{when:?}: the task must restart at once on another worker"
        );
        assert_eq!((world.record(0).attempt, world.record(0).failures), (Attempt(2), 0));
    }
}

#[test]
fn what_is_stopped_again_and_again_waits_longer_each_time() {
    let mut world = World::new(&["a", "b"], spec(Count::Exactly(1)));
    for _ in 0..600 {
        if world.at(0).is_some() {
            world.end_of(0, EndKind::Killed);
        }
        world.advance(seconds(1));
    }
    assert!((5..15).contains(&world.starts.len()), "{} starts in ten minutes", world.starts.len());
    world.advance(seconds(600));
    world.end_of(0, EndKind::Killed);
    assert!(world.at(0).is_some(), "a healthy run must reset the backoff");
}

#[test]
fn a_worker_that_has_stopped_has_no_task_left_whatever_was_heard() {
    for is_heard in [true, false] {
        let mut world = World::new(&["a", "b", "c"], spec(Count::Exactly(3)));
        world.set_may_replace(false);
        world.leave("a", is_heard);
        assert_eq!((world.running(true).len(), world.starts.len()), (3, 4), "ends reported: {is_heard}");
        world.reboot("a");
        world.advance(seconds(60));
        assert_eq!((world.running(true).len(), world.starts.len()), (3, 4));
    }
}

#[test]
fn a_drain_starts_instances_elsewhere_before_it_stops_them() {
    let mut world = World::new(&["a"], spec(Count::Exactly(2)));
    world.fewest = 2;
    world.drain("a");
    world.advance(seconds(60));
    assert_eq!((world.count_at("a"), world.starts.len()), (2, 2), "there is no other worker yet");
    world.come("b");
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
    world.come("c");
    world.advance(seconds(60));
    assert_eq!(world.count_at("b"), 2);
}

#[test]
fn a_new_supervisor_goes_on_with_a_move() {
    let mut world = World::new(&["a"], spec(Count::Exactly(1)));
    world.fewest = 1;
    world.come("b");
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
fn what_cannot_start_elsewhere_goes_on_where_it_is() {
    let mut world = World::new(&["a", "b"], spec(Count::Exactly(1)));
    world.fewest = 1;
    let first = world.at(0).unwrap();
    world.outcomes.extend([Outcome::Refused; 50]);
    world.drain(first.as_str());
    world.advance(seconds(3_600));
    assert_eq!(world.running(false), [(Tag { attempt: Attempt(1), ..world.record(0).tag() }, first.clone())]);
    world.outcomes.clear();
    world.advance(seconds(600));
    assert!(world.at(0).is_some_and(|node| node != first));
    assert_eq!(world.running(false).len(), 1);
}

#[test]
fn what_must_not_run_twice_ends_before_it_moves() {
    let mut job = spec(Count::Exactly(2));
    job.on_lost = LostPolicy::StopAfter(seconds(10));
    let mut world = World::new(&["a"], job);
    world.fewest = 1;
    world.drain("a");
    world.come("b");
    world.advance(seconds(1));
    assert_eq!((world.count_at("a"), world.count_at("b")), (1, 1));
    world.advance(seconds(20));
    assert_eq!((world.count_at("a"), world.count_at("b")), (0, 2));
}

#[test]
fn work_that_is_done_while_it_moves_is_not_done_again() {
    let mut world = World::new(&["a"], spec(Count::Exactly(1)));
    world.come("b");
    world.drain("a");
    world.advance(seconds(1));
    let (tag, node) = world.running(false).into_iter().find(|(_, node)| *node == id("a")).unwrap();
    world.end(&tag, &node, EndKind::Succeeded);
    world.advance(seconds(600));
    assert_eq!((world.running(false).len(), world.starts.len()), (0, 2));
    assert_eq!(world.record(0).state, InstanceState::Succeeded);
}

#[test]
fn a_drain_lets_work_that_is_never_started_again_come_to_its_end() {
    let mut job = spec(Count::Exactly(1));
    job.restart.when = RestartWhen::Never;
    let mut world = World::new(&["a"], job);
    world.come("b");
    world.drain("a");
    world.advance(seconds(600));
    assert_eq!((world.at(0), world.starts.len()), (Some(id("a")), 1));
}

#[test]
fn what_runs_beside_an_object_stays_though_the_object_goes() {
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
