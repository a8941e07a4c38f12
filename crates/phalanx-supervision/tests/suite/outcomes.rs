//! How task outcomes determine restarts and the state of a job.

use std::collections::BTreeSet;

use bytes::Bytes;
use phalanx_base::{Generation, NodeStatus};
use phalanx_placement::{Preferences, Ranking};
use phalanx_supervision::{
    Action, Attempt, Count, End, EndKind, Found, JobSpec, JobState, LostPolicy, RestartWhen, TaskName,
};

use crate::common::{Outcome, World, id, seconds, spec};

fn restarting(count: Count, when: RestartWhen) -> JobSpec {
    let mut job = spec(count);
    job.restart.when = when;
    job
}

#[test]
fn success_does_not_count_as_a_failure() {
    let mut job = restarting(Count::Exactly(1), RestartWhen::Always);
    job.restart.restarts_max = Some(1);
    let mut world = World::new(&["a"], job);
    for _ in 0..10 {
        world.end_of(0, EndKind::Succeeded);
        assert_eq!((world.state(), world.record(0).failures), (JobState::Placed, 0));
        world.advance(seconds(2));
    }
    // A success also completes an update, however short the run is.
    world.change(|spec| spec.body = Bytes::from_static(b"2"));
    world.end_of(0, EndKind::Succeeded);
    assert_eq!(world.state(), JobState::Placed);
}

#[test]
fn only_a_long_run_resets_the_backoff() {
    for restarts_max in [None, Some(100)] {
        let mut job = spec(Count::Exactly(1));
        (job.restart.window, job.restart.pause_max) = (seconds(30), seconds(16));
        job.restart.restarts_max = restarts_max;
        let mut world = World::new(&["a"], job);
        for failure in 0..20 {
            world.end_of(0, EndKind::Failed);
            world.advance(seconds(15));
            assert!(failure < 4 || world.node_of(0).is_none(), "failure {failure} was restarted early");
            world.advance(seconds(6));
        }
        world.advance(seconds(31));
        world.end_of(0, EndKind::Failed);
        world.advance(seconds(2));
        assert_eq!(world.node_of(0), Some(id("a")));
    }
}

#[test]
fn job_fails_when_all_instances_have_ended_and_retry_repeats_only_the_failed_ones() {
    let mut world = World::new(&["a"], restarting(Count::Exactly(2), RestartWhen::Never));
    world.end_of(0, EndKind::Failed);
    assert_eq!(world.state(), JobState::Degraded);
    world.end_of(1, EndKind::Succeeded);
    assert_eq!(world.state(), JobState::Failed);
    world.advance(seconds(60));
    let retried: Vec<_> = world.records.values().filter_map(|record| record.retried(&world.spec)).collect();
    world.supervisor.handle_job(world.now, world.spec.clone(), retried).unwrap();
    world.settle();
    world.end_of(0, EndKind::Succeeded);
    assert_eq!((world.state(), world.starts.len()), (JobState::Complete, 3));
    // The records belong to the old version until the supervisor has seen the new one.
    world.spec = JobSpec { body: Bytes::from_static(b"2"), ..world.spec.clone() }.after(&world.spec);
    assert_eq!(world.state(), JobState::Placing);
}

#[test]
fn job_state_reflects_a_lost_worker_and_a_count_of_zero() {
    let mut world = World::new(&[], spec(Count::Exactly(1)));
    assert_eq!(world.state(), JobState::Placing);
    world.join("a");
    world.advance(seconds(1));
    world.lose("a");
    world.advance(seconds(1));
    assert_eq!(world.state(), JobState::Degraded);
    world.change(|spec| spec.count = Count::Exactly(0));
    assert_eq!(world.state(), JobState::Placed);
    world.change(|spec| spec.stopped = true);
    assert_eq!(world.state(), JobState::Stopping);
    world.reconnect("a");
    assert_eq!(world.state(), JobState::Stopped);
}

#[test]
fn a_start_that_never_arrived_is_repeated_even_without_restarts() {
    let mut world = World::new(&["a"], restarting(Count::Exactly(0), RestartWhen::Never));
    world.outcomes.push_back(Outcome::RequestLost);
    world.change(|spec| spec.count = Count::Exactly(1));
    world.advance(seconds(2));
    assert_eq!(world.node_of(0), Some(id("a")));
}

#[test]
fn an_unanswered_start_takes_the_outcome_that_the_worker_remembers() {
    let mut world = World::new(&["a"], spec(Count::Exactly(0)));
    world.outcomes.push_back(Outcome::RequestLost);
    world.set_answers_listings(false);
    world.change(|spec| spec.count = Count::Exactly(1));
    let tag = world.record(0).tag();
    assert_eq!(world.supervisor.unanswered_starts(&id("a")), [(tag.clone(), Some(world.now))]);
    let task = TaskName(Bytes::from_static(b"task"));
    let found = Found { tag, task: task.clone(), end: Some(End::new(EndKind::Succeeded)) };
    world.supervisor.handle_found(world.now, &id("a"), Generation::from_u64(1), found);
    world.set_answers_listings(true);
    world.advance(seconds(60));
    assert_eq!((world.state(), world.starts.len()), (JobState::Complete, 1));
    assert_eq!(world.record(0).place.clone().and_then(|place| place.task), Some(task));
}

#[test]
fn a_new_supervisor_waits_for_a_start_that_the_previous_one_may_still_deliver() {
    let mut world = World::new(&["a"], restarting(Count::Exactly(0), RestartWhen::Never));
    world.outcomes.push_back(Outcome::RequestLost);
    world.set_answers_listings(false);
    world.change(|spec| spec.count = Count::Exactly(1));
    world.set_answers_listings(true);
    // The repeated start is lost too.
    world.outcomes.push_back(Outcome::RequestLost);
    world.take_over();
    world.advance(seconds(19));
    assert_eq!((world.starts.len(), world.record(0).attempt.0), (2, 1));
    world.advance(seconds(4));
    assert_eq!(world.node_of(0), Some(id("a")));
}

#[test]
fn a_task_without_restarts_is_not_repeated_when_its_worker_leaves_without_reporting_the_outcome() {
    let mut world = World::new(&["a", "b"], restarting(Count::Exactly(1), RestartWhen::Never));
    let worker = world.node_of(0).unwrap();
    world.leave(worker.as_str(), false);
    world.advance(seconds(60));
    assert_eq!((world.state(), world.starts.len()), (JobState::Failed, 1));
}

#[test]
fn a_per_node_success_survives_a_failover_while_its_worker_is_away() {
    let mut world = World::new(&["a"], spec(Count::PerNode));
    let (tag, node) = world.running(true).remove(0);
    world.end(&tag, &node, EndKind::Succeeded);
    world.lose("a");
    world.take_over();
    world.advance(seconds(60));
    world.reboot("a");
    world.advance(seconds(60));
    assert_eq!((world.state(), world.starts.len()), (JobState::Complete, 1));
    world.remove("a");
    assert!(world.records.is_empty());
}

#[test]
fn per_node_job_is_not_degraded_by_drained_or_departed_workers() {
    let mut world = World::new(&["a", "b"], spec(Count::PerNode));
    world.drain("b");
    let (tag, node) = world.running(true).remove(1);
    world.end(&tag, &node, EndKind::Killed);
    world.advance(seconds(60));
    assert_eq!((world.state(), world.count_at("b")), (JobState::Placed, 0));
    world.ready("b");
    world.advance(seconds(1));
    assert_eq!(world.running(true)[1].0.attempt, Attempt(2));
    world.leave("b", true);
    world.advance(seconds(1));
    assert_eq!((world.state(), world.records.len()), (JobState::Placed, 1));
    assert_eq!(world.worker("b").status, NodeStatus::Stopping);
}

#[test]
fn the_tasks_of_a_revoked_worker_move_but_do_not_overlap_under_stop_after() {
    for (on_lost, waits) in [(LostPolicy::Keep, 0), (LostPolicy::StopAfter(seconds(10)), 54)] {
        let mut world = World::new(&["a"], JobSpec { on_lost, ..spec(Count::Exactly(1)) });
        world.join("b");
        world.supervisor.handle_revoked(world.now, BTreeSet::from([id("a")]));
        world.lose("a");
        world.advance(seconds(waits));
        assert_eq!(world.node_of(0).is_some(), waits == 0);
        world.advance(seconds(2));
        assert_eq!(world.node_of(0), Some(id("b")));
    }
}

#[test]
fn each_job_has_its_own_random_placement() {
    let mut world = World::new(&["a", "b", "c", "d"], spec(Count::Exactly(0)));
    let mut chosen = BTreeSet::new();
    for number in 0..20 {
        let mut job = JobSpec { name: format!("job-{number}").parse().unwrap(), ..spec(Count::Exactly(1)) };
        job.preferences = Preferences::new(Ranking::Random);
        world.supervisor.handle_job(world.now, job, []).unwrap();
        let Some(Action::Record(record)) = world.supervisor.poll_action() else { panic!("no record") };
        chosen.insert(record.place.unwrap().node);
    }
    assert_eq!(chosen.len(), 4);
}

#[test]
fn a_job_has_not_failed_while_the_old_attempt_of_a_failed_move_is_running() {
    let mut job = spec(Count::Exactly(1));
    job.restart.restarts_max = Some(0);
    let mut world = World::new(&["a"], job);
    world.join("b");
    world.drain("a");
    world.advance(seconds(1));
    world.end(&world.record(0).tag(), &id("b"), EndKind::Failed);
    assert_eq!((world.count_at("a"), world.state()), (1, JobState::Degraded));
}
