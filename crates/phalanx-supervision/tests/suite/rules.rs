//! One scenario for each basic rule of supervision.

use bytes::Bytes;
use phalanx_base::Generation;
use phalanx_placement::Class;
use phalanx_supervision::{
    Action, Attempt, Count, EVENTS_MAX, EndKind, Found, InstanceState, JobError, JobEvent, JobStatus,
    RestartPolicy, RestartWhen, Supervisor, Tag, TaskName, UpdatePolicy,
};

use crate::common::{Outcome, World, class, id, replace_after, seconds, spec};

#[test]
fn job_is_placed_evenly_and_recorded_as_running() {
    let world = World::new(&["a", "b", "c"], spec(Count::Exactly(6)));
    assert_eq!(["a", "b", "c"].map(|name| world.count_at(name)), [2, 2, 2]);
    assert!(world.records.values().all(|record| record.state == InstanceState::Running));
    let placed = JobEvent::JobChanged { job: world.spec.name.clone(), status: JobStatus::Placed };
    assert!(world.events.contains(&placed));
}

#[test]
fn spread_takes_precedence_over_load() {
    let mut job = spec(Count::Exactly(4));
    job.preferences = job.preferences.spread_over("zone".parse().unwrap(), None).unwrap();
    let mut world = World::new(&[], job);
    for (name, zone) in [("a", "1"), ("b", "2"), ("c", "2")] {
        world.join(name);
        world.worker(name).labels = format!("fit;zone={zone}");
        world.report(&id(name));
    }
    world.advance(seconds(1));
    assert_eq!(["a", "b", "c"].map(|name| world.count_at(name)), [2, 1, 1]);
}

#[test]
fn nothing_starts_before_its_record_is_durable() {
    let mut world = World::new(&["a"], spec(Count::Exactly(0)));
    let job =
        phalanx_supervision::JobSpec { count: Count::Exactly(1), ..world.spec.clone() }.after(&world.spec);
    world.supervisor.handle_job(world.now, job, []).unwrap();
    let Some(Action::Record(record)) = world.supervisor.poll_action() else { panic!("no record") };
    assert_eq!(record.state, InstanceState::Starting);
    assert_eq!(world.supervisor.poll_action(), None);
    let now = world.now;
    world.supervisor.handle_recorded(now, &record.job, &record.instance, record.revision - 1);
    assert_eq!(world.supervisor.poll_action(), None, "an older revision must not release the start");
    world.supervisor.handle_recorded(now, &record.job, &record.instance, record.revision);
    assert!(matches!(world.supervisor.poll_action(), Some(Action::Start { tag, .. }) if tag == record.tag()));
}

#[test]
fn write_confirmation_of_a_deleted_instance_does_not_apply_to_its_successor() {
    let mut world = World::new(&["a"], spec(Count::Exactly(1)));
    let old = world.record(0).clone();
    world.change(|spec| spec.count = Count::Exactly(0));
    let job =
        phalanx_supervision::JobSpec { count: Count::Exactly(1), ..world.spec.clone() }.after(&world.spec);
    world.supervisor.handle_job(world.now, job, []).unwrap();
    let Some(Action::Record(record)) = world.supervisor.poll_action() else { panic!("no record") };
    assert_eq!(record.state, InstanceState::Starting);
    world.supervisor.handle_recorded(world.now, &old.job, &old.instance, old.revision);
    assert_eq!(world.supervisor.poll_action(), None, "the new record is not durable");
}

#[test]
fn unplaceable_job_is_reported_at_once() {
    let mut job = spec(Count::Exactly(3));
    job.class = Class { name: "shop.api".into(), version: 2 };
    let world = World::new(&["a", "b"], job);
    let waiting = JobEvent::Waiting {
        job: world.spec.name.clone(),
        instances: 3,
        reason: "of 2 nodes, 2 lack class shop.api version 2".into(),
        may_pass: false,
    };
    assert_eq!(world.events.iter().filter(|event| **event == waiting).count(), 1, "{:?}", world.events);
    assert!(world.starts.is_empty());
}

#[test]
fn scaling_down_stops_and_deletes_the_highest_indexes() {
    let mut world = World::new(&["a", "b"], spec(Count::Exactly(5)));
    world.change(|spec| spec.count = Count::Exactly(2));
    assert_eq!(world.running(false).len(), 2);
    assert!(world.node_of(0).is_some() && world.node_of(1).is_some());
    assert_eq!(world.records.len(), 2);
    assert_eq!(world.starts.len(), 5, "the remaining instances must not be restarted");
}

/// No task may be started on a stopping worker. The worker exits just after its last task ends, so the
/// outcome of a start in flight would stay unknown forever.
#[test]
fn nothing_is_started_on_a_stopping_worker() {
    let mut world = World::new(&["a"], spec(Count::Exactly(1)));
    world.supervisor.handle_node_stopping(world.now, &id("a"));
    world.end_of(0, EndKind::Killed);
    world.advance(seconds(1));
    assert_eq!((world.node_of(0), world.starts.len()), (None, 1));
    world.join("b");
    world.advance(seconds(1));
    assert_eq!(world.node_of(0), Some(id("b")));
}

#[test]
fn failures_back_off_until_the_restart_limit_is_reached() {
    let mut job = spec(Count::Exactly(1));
    job.restart = RestartPolicy { restarts_max: Some(2), ..RestartPolicy::default() };
    let mut world = World::new(&["a"], job);
    for backoff in [1, 2] {
        world.end_of(0, EndKind::Failed);
        assert_eq!(world.node_of(0), None);
        // Jitter adds at most a quarter.
        world.advance(seconds(backoff) + seconds(backoff) / 4);
        assert_eq!(world.node_of(0), Some(id("a")));
    }
    world.end_of(0, EndKind::Failed);
    world.advance(seconds(3_600));
    let record = world.record(0);
    assert_eq!((record.state, record.attempt), (InstanceState::Failed, Attempt(3)));
    assert_eq!(record.ended.len(), 3);
    assert_eq!(record.ended[0].last_lines, ["last words"]);
    // A new version resets the failure count.
    world.change(|spec| spec.body = Bytes::from_static(b"2"));
    assert_eq!(world.node_of(0), Some(id("a")));
    assert_eq!(world.record(0).failures, 0);
}

/// If an instance is deleted and recreated, it must soon run again. Its worker still remembers the old
/// attempt numbers and refuses them, so the new instance has to skip past those numbers quickly.
#[test]
fn recreated_instance_skips_old_attempt_numbers_quickly() {
    let mut world = World::new(&["a"], spec(Count::Exactly(1)));
    for _ in 0..40 {
        world.end_of(0, EndKind::Failed);
        world.advance(seconds(400));
    }
    assert!(world.record(0).attempt > Attempt(30));
    world.change(|spec| spec.count = Count::Exactly(0));
    assert!(world.records.is_empty());
    world.change(|spec| spec.count = Count::Exactly(1));
    world.advance(seconds(10));
    assert_eq!(world.node_of(0), Some(id("a")), "{:?}", world.record(0));
}

/// An instance is running on one worker when another worker reports a later attempt of it. The running
/// attempt must be kept, because the report may be false or stale.
#[test]
fn running_attempt_is_not_abandoned_on_another_workers_report() {
    let mut world = World::new(&["a"], spec(Count::Exactly(1)));
    world.join("b");
    let tag = world.record(0).tag();
    for attempt in [tag.attempt.next(), Attempt(u64::MAX)] {
        let found = Found {
            tag: Tag { attempt, ..tag.clone() },
            task: TaskName(Bytes::from_static(b"x")),
            end: None,
        };
        let (now, generation) = (world.now, Generation::from_u64(1));
        world.supervisor.handle_found(now, &id("b"), generation, found);
        world.settle();
        assert_eq!((world.node_of(0), world.record(0).attempt), (Some(id("a")), tag.attempt));
    }
}

#[test]
fn success_is_final_unless_the_policy_is_always() {
    let mut world = World::new(&["a"], spec(Count::Exactly(1)));
    world.end_of(0, EndKind::Succeeded);
    world.advance(seconds(600));
    assert_eq!(world.record(0).state, InstanceState::Succeeded);
    let complete = JobEvent::JobChanged { job: world.spec.name.clone(), status: JobStatus::Complete };
    assert!(world.events.contains(&complete));

    let mut job = spec(Count::Exactly(1));
    job.restart.when = RestartWhen::Always;
    let mut world = World::new(&["a"], job);
    world.end_of(0, EndKind::Succeeded);
    world.advance(seconds(2));
    assert_eq!(world.record(0).attempt, Attempt(2));
}

#[test]
fn a_worker_that_refuses_is_avoided() {
    let mut world = World::new(&[], spec(Count::Exactly(1)));
    world.outcomes.push_back(Outcome::Refused);
    world.join("a");
    world.advance(seconds(1));
    world.join("b");
    world.advance(seconds(5));
    assert_eq!(world.node_of(0), Some(id("b")));
    assert_eq!(world.record(0).failures, 0, "a refusal must not count as a task failure");
}

#[test]
fn instances_leave_the_workers_on_which_they_keep_failing() {
    let mut world = World::new(&["a", "b", "good"], spec(Count::Exactly(6)));
    for _ in 0..8 {
        for (tag, node) in world.running(true).into_iter().filter(|(_, node)| *node != id("good")) {
            world.end(&tag, &node, EndKind::Failed);
        }
        world.advance(seconds(10));
    }
    assert_eq!(world.count_at("good"), 6);
}

#[test]
fn refused_start_is_not_a_failure_if_the_previous_supervisor_may_have_sent_it() {
    let mut world = World::new(&["a", "b"], spec(Count::Exactly(1)));
    let first = world.node_of(0).unwrap();
    let second = if first == id("a") { "b" } else { "a" };
    world.take_over();
    world.outcomes.push_back(Outcome::Refused);
    world.drain(first.as_str());
    world.advance(seconds(60));
    let failed =
        |event: &JobEvent| matches!(event, JobEvent::InstanceChanged { to: InstanceState::Failed, .. });
    assert!(!world.events.iter().any(failed), "{:?}", world.events);
    assert_eq!(world.node_of(0), Some(id(second)), "{:?}", world.events);
}

#[test]
fn unanswered_start_is_found_by_a_listing() {
    let mut world = World::new(&["a", "b"], spec(Count::Exactly(0)));
    world.outcomes.push_back(Outcome::ResponseLost);
    world.set_answers_listings(false);
    world.change(|spec| spec.count = Count::Exactly(1));
    world.advance(seconds(60));
    assert_eq!(world.record(0).state, InstanceState::Unknown);
    assert_eq!(world.starts.len(), 1, "the task must not be started elsewhere in the meantime");
    world.set_answers_listings(true);
    world.advance(seconds(5));
    assert_eq!((world.record(0).state, world.record(0).attempt), (InstanceState::Running, Attempt(1)));
}

#[test]
fn a_start_that_did_not_happen_is_followed_by_another_attempt() {
    let mut world = World::new(&["a"], spec(Count::Exactly(0)));
    world.outcomes.push_back(Outcome::RequestLost);
    world.change(|spec| spec.count = Count::Exactly(1));
    assert_eq!(world.node_of(0), None);
    world.advance(seconds(2));
    assert_eq!((world.record(0).state, world.record(0).attempt), (InstanceState::Running, Attempt(2)));
    assert_eq!(world.record(0).ended[0].state, InstanceState::Killed);
}

#[test]
fn update_replaces_instances_one_at_a_time_as_they_become_healthy() {
    let mut job = spec(Count::Exactly(3));
    job.update = UpdatePolicy { max_parallel: 1, healthy_after: seconds(10), ..UpdatePolicy::default() };
    let mut world = World::new(&["a", "b"], job);
    world.change(|spec| spec.body = Bytes::from_static(b"2"));
    let new = |world: &World| world.records.values().filter(|record| record.task_version == 2).count();
    for healthy in 0..3 {
        assert_eq!(new(&world), healthy + 1);
        world.advance(seconds(10));
    }
    world.advance(seconds(1));
    let complete = JobEvent::RolloutComplete { job: world.spec.name.clone(), task_version: 2 };
    assert!(world.events.contains(&complete), "{:?}", world.events);
    assert_eq!(world.starts.len(), 6);
}

#[test]
fn records_overwritten_from_stale_state_are_rewritten() {
    let mut world = World::new(&["a", "b"], spec(Count::Exactly(2)));
    let earlier: Vec<_> = world.records.values().cloned().collect();
    world.second_supervisor();
    world.second_supervisor_with(earlier);
    assert!(world.records.values().all(|record| record.state == InstanceState::Running));
}

#[test]
fn failed_update_pauses_until_the_next_version() {
    let mut job = spec(Count::Exactly(3));
    job.update.healthy_after = seconds(10);
    let mut world = World::new(&["a"], job);
    world.change(|spec| spec.body = Bytes::from_static(b"2"));
    world.end_of(0, EndKind::Failed);
    world.advance(seconds(3_000));
    assert!(
        world.events.iter().any(|event| matches!(event, JobEvent::RolloutPaused { reason, .. }
        if reason == "instance [0] of the new version failed: Failed")),
        "{:?}",
        world.events
    );
    let old = world.records.values().filter(|record| record.task_version == 1).count();
    assert_eq!(old, 2, "the other instances must keep the old version");
    assert!(world.supervisor.job(&world.spec.name).unwrap().is_rollout_paused());
    world.change(|spec| spec.body = Bytes::from_static(b"3"));
    world.advance(seconds(60));
    assert!(world.records.values().all(|record| record.task_version == 3));
    assert!(!world.supervisor.job(&world.spec.name).unwrap().is_rollout_paused());
}

#[test]
fn update_pauses_even_if_the_failed_instance_is_not_restarted() {
    for when in [RestartWhen::Never, RestartWhen::OnFailure] {
        let mut job = spec(Count::Exactly(3));
        (job.restart.when, job.restart.restarts_max) = (when, Some(0));
        let mut world = World::new(&["a"], job);
        world.change(|spec| spec.body = Bytes::from_static(b"2"));
        world.end_of(0, EndKind::Failed);
        world.advance(seconds(3_000));
        assert!(world.supervisor.job(&world.spec.name).unwrap().is_rollout_paused(), "{when:?}");
        assert_eq!(world.running(true).len(), 2, "the other instances must keep running");
        world.change(|spec| spec.body = Bytes::from_static(b"3"));
        world.advance(seconds(60));
        assert!(world.records.values().all(|record| record.task_version == 3));
        assert_eq!(world.running(true).len(), 3);
    }
}

#[test]
fn an_update_without_progress_pauses_at_its_deadline() {
    let mut world = World::new(&["a"], spec(Count::Exactly(2)));
    world.change(|spec| spec.class = Class { version: 9, ..class() });
    world.advance(seconds(700));
    let paused = |event: &JobEvent| matches!(event, JobEvent::RolloutPaused { .. });
    assert!(world.events.iter().any(paused), "{:?}", world.events);
    assert_eq!(world.running(true).len(), 1, "only one instance may be stopped for the update");
}

#[test]
fn per_node_job_follows_the_eligible_workers() {
    let mut world = World::new(&["a", "b"], spec(Count::PerNode));
    world.join("c");
    world.advance(seconds(1));
    assert_eq!(["a", "b", "c"].map(|name| world.count_at(name)), [1, 1, 1]);
    world.worker("b").labels = String::new();
    world.report(&id("b"));
    world.advance(seconds(1));
    assert_eq!(["a", "b", "c"].map(|name| world.count_at(name)), [1, 0, 1]);
    world.remove("c");
    world.advance(seconds(1));
    assert_eq!(world.records.len(), 1);
}

#[test]
fn stopped_job_stays_stopped_until_it_is_started_again() {
    let mut world = World::new(&["a"], spec(Count::Exactly(2)));
    world.change(|spec| spec.stopped = true);
    assert!(world.running(false).is_empty());
    assert!(world.records.values().all(|record| record.state == InstanceState::Killed));
    world.take_over();
    world.advance(seconds(600));
    assert!(world.running(false).is_empty());
    world.change(|spec| spec.stopped = false);
    assert_eq!(world.running(false).len(), 2);
    assert!(world.records.values().all(|record| record.attempt == Attempt(2)));
}

#[test]
fn removing_a_job_stops_its_tasks_and_releasing_it_does_not() {
    let mut world = World::new(&["a"], spec(Count::Exactly(2)));
    let name = world.spec.name.clone();
    world.supervisor.handle_release(&name);
    world.settle();
    assert_eq!((world.running(false).len(), world.records.len()), (2, 2));
    world.take_over();
    world.supervisor.handle_job_removed(world.now, &name);
    let again = world.supervisor.handle_job(world.now, world.spec.clone(), []);
    assert_eq!(again, Err(JobError::BeingRemoved(name.clone())));
    world.settle();
    assert_eq!((world.running(false).len(), world.records.len()), (0, 0));
    assert!(world.supervisor.job(&name).is_none());
    assert!(world.events.contains(&JobEvent::JobRemoved { job: name }));
}

#[test]
fn an_older_version_is_refused() {
    let mut world = World::new(&["a"], spec(Count::Exactly(1)));
    let old = world.spec.clone();
    world.change(|spec| spec.count = Count::Exactly(2));
    let refused = world.supervisor.handle_job(world.now, old, []);
    assert_eq!(refused, Err(JobError::Stale { given: 1, known: 2 }));
}

#[test]
fn unread_events_are_dropped_and_counted() {
    let mut world = World::new(&["a"], spec(Count::Exactly(0)));
    let other = Supervisor::new(world.now, 9);
    let mut supervisor = std::mem::replace(&mut world.supervisor, other);
    let mut job = world.spec.clone();
    for round in 0..EVENTS_MAX {
        // Each change of a job's state is an event.
        job = phalanx_supervision::JobSpec { stopped: round % 2 == 0, ..job.clone() }.after(&job);
        supervisor.handle_job(world.now, job.clone(), []).unwrap();
        while supervisor.poll_action().is_some() {}
    }
    for round in 0..8 {
        job = phalanx_supervision::JobSpec { stopped: round % 2 == 0, ..job.clone() }.after(&job);
        supervisor.handle_job(world.now, job.clone(), []).unwrap();
        while supervisor.poll_action().is_some() {}
    }
    assert!(matches!(supervisor.poll_event(), Some(JobEvent::Missed { count: 8.. })));
    assert_eq!(std::iter::from_fn(|| supervisor.poll_event()).count(), EVENTS_MAX);
}

#[test]
fn disallowing_replacement_withholds_a_pending_start() {
    let mut job = spec(Count::Exactly(1));
    job.on_lost = replace_after(5);
    let mut world = World::new(&["a", "b"], job);
    let first = world.node_of(0).unwrap();
    world.set_holds_records(true);
    world.lose(first.as_str());
    world.advance(seconds(10));
    world.set_may_replace(false);
    world.set_holds_records(false);
    world.advance(seconds(60));
    assert_eq!(world.starts.len(), 1, "the record became durable after replacement was disallowed");
    world.set_may_replace(true);
    assert_eq!(world.starts.len(), 2);
}
