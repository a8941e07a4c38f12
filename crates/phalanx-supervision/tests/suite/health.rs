//! Jobs with health checks: updates and drains wait until the new task is healthy.

use bytes::Bytes;
use phalanx_supervision::{Count, EndKind, JobEvent, JobSpec};

use crate::common::{World, id, seconds, spec};

/// Returns a job with health checks that updates one instance at a time.
fn checked(count: u32) -> JobSpec {
    let mut job = spec(Count::Exactly(count));
    job.update.healthy_after = seconds(10);
    job.requirements = job.requirements.checked().unwrap();
    job
}

fn updated(world: &World) -> usize {
    world.records.values().filter(|record| record.task_version > 1).count()
}

fn update(world: &mut World) {
    world.change(|spec| spec.body = Bytes::from_static(b"2"));
}

#[test]
fn update_continues_once_the_new_instance_has_been_healthy_for_long_enough() {
    let mut world = World::new(&["a", "b"], checked(3));
    update(&mut world);
    for health in [None, Some(false)] {
        world.health = health;
        world.advance(seconds(100));
        assert_eq!(updated(&world), 1, "{health:?}");
    }
    world.health = Some(true);
    world.advance(seconds(8));
    // Each failed check restarts the `healthy_after` period.
    world.health = Some(false);
    world.advance(seconds(2));
    world.health = Some(true);
    world.advance(seconds(9));
    assert_eq!(updated(&world), 1);
    world.advance(seconds(3));
    assert_eq!(updated(&world), 2);
    world.advance(seconds(40));
    let complete = JobEvent::RolloutComplete { job: world.spec.name.clone(), task_version: 2 };
    assert!(updated(&world) == 3 && world.events.contains(&complete), "{:?}", world.events);
    let queries = world.health_queries;
    world.advance(seconds(600));
    assert_eq!(world.health_queries, queries, "no health is queried after the update has completed");
}

#[test]
fn update_pauses_at_its_deadline_if_the_check_never_passes() {
    let mut world = World::new(&["a", "b"], checked(3));
    update(&mut world);
    world.advance(seconds(700));
    let paused = |event: &JobEvent| matches!(event, JobEvent::RolloutPaused { reason, .. } if reason.contains("health check"));
    assert!(world.events.iter().any(paused), "{:?}", world.events);
    assert_eq!((updated(&world), world.running(true).len()), (1, 3));
}

#[test]
fn update_pauses_when_a_new_instance_fails() {
    let mut world = World::new(&["a", "b"], checked(3));
    update(&mut world);
    world.end_of(0, EndKind::Failed);
    world.health = Some(true);
    world.advance(seconds(600));
    assert!(world.supervisor.job(&world.spec.name).unwrap().is_rollout_paused());
    assert_eq!(updated(&world), 1);
}

/// The supervisor fails over repeatedly in the middle of an update. No further instance may be replaced until
/// the first one passes its health check.
#[test]
fn new_supervisor_waits_for_the_same_health_check() {
    let mut world = World::new(&["a", "b"], checked(3));
    update(&mut world);
    for _ in 0..5 {
        world.advance(seconds(30));
        world.take_over();
    }
    assert_eq!(updated(&world), 1);
    world.health = Some(true);
    world.advance(seconds(60));
    assert_eq!(updated(&world), 3);
}

#[test]
fn drain_keeps_the_old_task_until_the_new_one_is_healthy() {
    let mut world = World::new(&["a"], checked(1));
    world.running_min = 1;
    world.join("b");
    world.drain("a");
    world.advance(seconds(3_600));
    assert_eq!((world.count_at("a"), world.count_at("b")), (1, 1));
    world.take_over();
    world.advance(seconds(60));
    assert_eq!((world.count_at("a"), world.count_at("b")), (1, 1));
    world.health = Some(true);
    world.advance(seconds(15));
    assert_eq!((world.count_at("a"), world.count_at("b")), (0, 1));
}

#[test]
fn worker_without_health_check_support_gets_no_checked_task() {
    for count in [Count::Exactly(1), Count::PerNode] {
        let mut world = World::new(&["a"], spec(Count::Exactly(0)));
        world.supports_checks = false;
        world.report(&id("a"));
        world.change(|spec| *spec = JobSpec { count, ..checked(1) });
        world.advance(seconds(60));
        assert_eq!(world.starts.len(), 0, "{count:?}");
        world.supports_checks = true;
        world.report(&id("a"));
        world.advance(seconds(60));
        assert_eq!(world.count_at("a"), 1, "{count:?}");
    }
}

#[test]
fn job_without_health_checks_sends_no_queries() {
    let mut world = World::new(&["a", "b"], spec(Count::Exactly(3)));
    update(&mut world);
    world.advance(seconds(100));
    assert_eq!((updated(&world), world.health_queries), (3, 0));
}
