//! Tests of lost workers and supervisor failover.

use bytes::Bytes;
use phalanx_base::Generation;
use phalanx_supervision::{
    Attempt, Count, EndKind, InstanceRecord, InstanceState, JobEvent, JobStatus, LATE_START_MAX, LostPolicy,
    Place, ROUND_MIN, RestartWhen, STOP_AFTER_MARGIN, StartFailure, StartFailureKind, Supervisor, Tag,
    TaskName, UNSEEN_GRACE,
};

use crate::common::{Outcome, World, id, replace_after, seconds, spec};

#[test]
fn keep_policy_leaves_instances_on_a_lost_worker() {
    let mut world = World::new(&["a", "b"], spec(Count::Exactly(2)));
    world.lose("a");
    world.advance(seconds(3_600));
    assert_eq!(world.starts.len(), 2);
    assert!(world.records.values().any(|record| record.state == InstanceState::Unknown));
    let degraded = JobEvent::JobChanged { job: world.spec.name.clone(), status: JobStatus::Degraded };
    assert!(world.events.contains(&degraded));
    world.reconnect("a");
    world.advance(seconds(1));
    assert!(world.records.values().all(|record| record.state == InstanceState::Running));
    // After a reboot the old tasks have certainly ended.
    world.reboot("a");
    world.advance(seconds(1));
    assert_eq!((world.starts.len(), world.running(true).len()), (3, 2));
}

#[test]
fn lost_instance_is_replaced_only_when_allowed_and_stopped_when_it_returns() {
    let mut job = spec(Count::Exactly(1));
    job.on_lost = replace_after(20);
    let mut world = World::new(&["a", "b"], job);
    let first = world.node_of(0).unwrap();
    world.lose(first.as_str());
    world.advance(seconds(19));
    assert_eq!(world.starts.len(), 1);
    world.set_may_replace(false);
    world.advance(seconds(60));
    assert_eq!(world.starts.len(), 1);
    world.set_may_replace(true);
    world.advance(seconds(1));
    assert_eq!(world.record(0).attempt, Attempt(2));
    assert_eq!(
        world.running(false).len(),
        2,
        "the old task cannot be stopped while its worker is unreachable"
    );
    world.reconnect(first.as_str());
    assert_eq!(world.running(false).len(), 1);
    assert_ne!(world.node_of(0), Some(first));
    assert!(!world.record(0).ended[0].may_run);
}

#[test]
fn old_attempt_is_stopped_after_a_scale_down_and_a_failover() {
    let mut job = spec(Count::Exactly(1));
    job.on_lost = replace_after(5);
    let mut world = World::new(&["a", "b"], job);
    let first = world.node_of(0).unwrap();
    world.lose(first.as_str());
    world.advance(seconds(10));
    world.change(|spec| spec.count = Count::Exactly(0));
    world.advance(seconds(10));
    assert_eq!(world.records.len(), 1, "the record is kept while one of its attempts may be running");
    world.take_over();
    world.advance(seconds(60));
    assert_eq!(world.running(false).len(), 1);
    world.reconnect(first.as_str());
    world.advance(seconds(1));
    assert_eq!((world.running(false).len(), world.records.len()), (0, 0));
}

#[test]
fn stop_after_policy_replaces_a_task_only_after_the_margin() {
    let mut job = spec(Count::Exactly(1));
    job.on_lost = LostPolicy::StopAfter(seconds(30));
    let mut world = World::new(&["a", "b"], job);
    let first = world.node_of(0).unwrap();
    world.lose(first.as_str());
    world.advance(seconds(30) + STOP_AFTER_MARGIN - seconds(1));
    assert_eq!(world.starts.len(), 1);
    world.advance(seconds(2));
    assert_eq!(world.starts.len(), 2);
}

/// Control nodes renew the task's lease until the record says `Unknown`.
#[test]
fn stop_after_counts_from_when_the_loss_is_recorded() {
    let mut job = spec(Count::Exactly(1));
    job.on_lost = LostPolicy::StopAfter(seconds(30));
    let mut world = World::new(&["a", "b"], job);
    let first = world.node_of(0).unwrap();
    world.set_holds_records(true);
    world.lose(first.as_str());
    world.advance(seconds(100));
    world.set_holds_records(false);
    world.advance(seconds(30) + STOP_AFTER_MARGIN - seconds(1));
    assert_eq!(world.starts.len(), 1);
    world.advance(seconds(2));
    assert_eq!(world.starts.len(), 2);
}

#[test]
fn stop_after_job_repeats_a_lost_start_only_when_it_can_no_longer_arrive() {
    let mut job = spec(Count::Exactly(0));
    job.on_lost = LostPolicy::StopAfter(seconds(10));
    let mut world = World::new(&["a", "b"], job);
    world.outcomes.push_back(Outcome::RequestLost);
    world.change(|job| job.count = Count::Exactly(1));
    world.advance(LATE_START_MAX - seconds(1));
    assert_eq!((world.record(0).state, world.starts.len()), (InstanceState::Unknown, 1));
    world.advance(seconds(30));
    assert_eq!((world.record(0).state, world.starts.len()), (InstanceState::Running, 2));
}

#[test]
fn new_supervisor_sends_a_recorded_start_that_its_predecessor_has_not() {
    let mut world = World::new(&["a", "b"], spec(Count::Exactly(0)));
    world.set_answers_listings(false);
    world.outcomes.push_back(Outcome::RequestLost);
    world.change(|job| job.count = Count::Exactly(1));
    let recorded = (world.record(0).tag(), world.record(0).place.clone().unwrap().node);
    world.take_over();
    world.set_answers_listings(true);
    world.advance(seconds(5));
    assert_eq!((world.record(0).state, world.running(true)), (InstanceState::Running, vec![recorded]));
}

#[test]
fn new_supervisor_finds_running_tasks_and_starts_no_duplicates() {
    let mut job = spec(Count::Exactly(4));
    job.on_lost = replace_after(0);
    let mut world = World::new(&["a", "b"], job);
    world.take_over();
    world.advance(UNSEEN_GRACE * 2);
    assert_eq!((world.starts.len(), world.running(true).len()), (4, 4));
    assert!(world.records.values().all(|record| record.state == InstanceState::Running));
}

/// The supervisor loses its records, and then finds the job's tasks still running on the workers. Their
/// version is unknown, so they must be replaced one at a time, and this must not count as failures.
#[test]
fn running_tasks_are_found_after_their_records_are_lost() {
    for answers_listings in [true, false] {
        let workers: &[&str] = if answers_listings { &["a", "b"] } else { &["a"] };
        let mut world = World::new(workers, spec(Count::Exactly(4)));
        let running = world.running(true);
        world.running_min = 3;
        // A worker whose listing is late refuses the duplicate starts in the meantime.
        world.set_answers_listings(answers_listings);
        world.lose_records();
        world.advance(seconds(8));
        world.set_answers_listings(true);
        assert!(!answers_listings || world.starts.len() < 8, "the tasks must not all be replaced at once");
        assert!(answers_listings || world.running(true) == running);
        world.advance(seconds(120));
        assert_eq!(world.running(true).len(), 4);
        for record in world.records.values() {
            assert_eq!(
                (record.state, record.task_version),
                (InstanceState::Running, world.spec.task_version)
            );
            assert!(record.ended.iter().all(|ended| ended.was_asked), "{record:?}");
        }
    }
}

#[test]
fn brief_second_supervisor_stops_and_starts_nothing() {
    let mut world = World::new(&["a", "b", "c"], spec(Count::Exactly(3)));
    let (running, starts) = (world.running(true), world.starts.len());
    for _ in 0..3 {
        world.second_supervisor();
        world.advance(seconds(60));
        assert_eq!(world.running(true), running);
        assert!(world.records.values().all(|record| record.state == InstanceState::Running));
    }
    assert_eq!(world.starts.len(), starts);
    assert!(!world.events.iter().any(|event| {
        matches!(
            event,
            JobEvent::InstanceChanged { to: InstanceState::Unknown | InstanceState::Succeeded, .. }
        )
    }));
}

/// A task can be reported as lost before the supervisor learns that the task's worker has restarted. The loss
/// must not count as a failure.
#[test]
fn task_lost_in_a_worker_restart_does_not_count_as_a_failure() {
    for when in [RestartWhen::OnFailure, RestartWhen::Always] {
        let mut job = spec(Count::Exactly(1));
        (job.restart.when, job.restart.restarts_max) = (when, Some(0));
        let mut world = World::new(&["a", "b"], job);
        world.end_of(0, EndKind::Lost);
        assert!(world.node_of(0).is_some(), "{when:?}");
        assert_eq!((world.record(0).attempt, world.record(0).failures), (Attempt(2), 0));
    }
}

#[test]
fn task_that_survives_a_worker_restart_is_not_started_elsewhere() {
    let mut world = World::new(&["a", "b"], spec(Count::Exactly(2)));
    let before = world.running(false);
    world.lose("a");
    world.advance(seconds(30));
    world.restart("a");
    world.advance(seconds(30));
    assert_eq!((world.running(false), world.starts.len()), (before, 2));
    assert!(world.records.values().all(|record| record.state == InstanceState::Running));
}

#[test]
fn start_that_never_reached_its_worker_does_not_count_as_a_failure() {
    for restarts_max in [Some(0), Some(1), None] {
        let mut job = spec(Count::PerNode);
        job.restart.restarts_max = restarts_max;
        let mut world = World::new(&[], job);
        world.outcomes.extend([Outcome::RequestLost, Outcome::RequestLost, Outcome::RequestLost]);
        world.join("a");
        world.advance(seconds(300));
        assert_eq!(world.running(true).len(), 1, "with {restarts_max:?} restarts");
        assert!(world.records.values().all(|record| record.failures == 0));
    }
}

#[test]
fn leave_of_an_earlier_boot_does_not_end_tasks_of_the_current_boot() {
    let mut world = World::new(&["a"], spec(Count::PerNode));
    world.leave("a", true);
    world.restart("a");
    world.advance(seconds(5));
    let starts = world.starts.len();
    assert_eq!(world.running(true).len(), 1);
    world.events.clear();
    world.take_over_with_stale_boot("a");
    world.reconnect("a");
    world.advance(seconds(60));
    assert_eq!((world.running(true).len(), world.starts.len()), (1, starts), "{:?}", world.events);
    let has_ended =
        |event: &JobEvent| matches!(event, JobEvent::InstanceChanged { to, .. } if to.is_terminal());
    assert!(!world.events.iter().any(has_ended), "{:?}", world.events);
}

#[test]
fn duplicate_of_the_same_attempt_is_stopped() {
    let mut world = World::new(&["a", "b"], spec(Count::Exactly(1)));
    let own = world.record(0).clone();
    let other = id(if world.node_of(0) == Some(id("a")) { "b" } else { "a" });
    // A supervisor that was suspended starts the same attempt elsewhere, and its record has the same
    // revision.
    let task = TaskName(Bytes::from_static(b"rival"));
    let worker = world.worker(other.as_str());
    worker.tasks.insert(task.clone(), own.tag());
    let place = Place { node: other, generation: Generation::from_u64(worker.generation), task: Some(task) };
    let conflicting = InstanceRecord { place: Some(place), ..own.clone() };
    world.supervisor.handle_job(world.now, world.spec.clone(), [conflicting]).unwrap();
    world.advance(seconds(1));
    assert_eq!((world.running(false).len(), world.node_of(0)), (1, own.place.map(|place| place.node)));
}

/// During a network partition, another supervisor started an extra task, and the record of that task was
/// lost. The task must still be found and stopped.
#[test]
fn task_without_a_record_is_found_and_stopped() {
    for (own, unrecorded) in [(2, 1), (2, 2), (2, 3)] {
        let mut world = World::new(&["a", "b", "c"], spec(Count::Exactly(1)));
        world.end_of(0, EndKind::Killed);
        world.advance(seconds(60));
        let (tag, here) = (world.record(0).tag(), world.record(0).place.clone().unwrap().node);
        assert_eq!(tag.attempt, Attempt(own));
        let other = id(if here == id("a") { "b" } else { "a" });
        // This call postpones the check for duplicate attempts, because only a periodic listing finds this
        // duplicate.
        world.set_answers_listings(true);
        let second = Tag { attempt: Attempt(unrecorded), ..tag.clone() };
        world.worker(other.as_str()).tasks.insert(TaskName(Bytes::from_static(b"unrecorded")), second);
        world.report(&other);
        world.advance(ROUND_MIN * 2);
        assert_eq!(world.running(false), [(tag, here)], "with unrecorded attempt {unrecorded}");
    }
}

/// A start response arrives late, after another control node has started the same attempt on a different
/// worker. The current task must not be affected.
#[test]
fn late_response_from_another_worker_does_not_affect_the_current_task() {
    let mut world = World::new(&["a", "b"], spec(Count::Exactly(1)));
    let (own, here) = (world.record(0).clone(), world.node_of(0).unwrap());
    let other = id(if here == id("a") { "b" } else { "a" });
    let task = TaskName(Bytes::from_static(b"late"));
    world.set_answers_listings(true);
    world.worker(other.as_str()).tasks.insert(task.clone(), own.tag());
    world.supervisor.handle_start_answered(world.now, &own.tag(), &other, Ok(task));
    world.advance(seconds(1));
    assert_eq!(world.record(0).place, own.place);
    assert_eq!(world.running(false), [(own.tag(), here.clone())], "the late task must be stopped");
    let failure = StartFailure { kind: StartFailureKind::Refused, reason: "the worker is full".to_owned() };
    world.supervisor.handle_start_answered(world.now, &own.tag(), &other, Err(failure));
    world.advance(seconds(1));
    assert_eq!(world.running(false), [(own.tag(), here)]);
}

/// Applications written for earlier versions do not tell the supervisor which worker responded. The
/// supervisor must then attribute the response to the worker in the instance's record.
#[test]
#[allow(deprecated, reason = "tests the deprecated method")]
fn response_without_a_worker_is_attributed_to_the_recorded_worker() {
    let mut world = World::new(&["a", "b"], spec(Count::Exactly(1)));
    let (own, task) = (world.record(0).clone(), TaskName(Bytes::from_static(b"answered")));
    let unknown = Tag { attempt: Attempt(9), ..own.tag() };
    world.supervisor.handle_started(world.now, &unknown, Ok(task.clone()));
    world.advance(seconds(0));
    assert_eq!(*world.record(0), own);
    world.supervisor.handle_started(world.now, &own.tag(), Ok(task.clone()));
    world.advance(seconds(0));
    let place = own.place.map(|place| Place { task: Some(task), ..place });
    assert_eq!((world.record(0).state, &world.record(0).place), (InstanceState::Running, &place));
}

/// A supervisor lost contact with a worker long ago and was then suspended. Meanwhile the worker ran tasks
/// for another supervisor. The first supervisor now takes the job over, just before the worker reconnects to
/// it.
///
/// The `stop-after` time must count from the takeover, not from the old loss, so the task must not be
/// replaced.
#[test]
fn new_supervisor_waits_for_stop_after_from_the_takeover() {
    let mut job = spec(Count::Exactly(1));
    job.on_lost = LostPolicy::StopAfter(seconds(10));
    let mut world = World::new(&["a"], job);
    let records: Vec<_> = world.records.values().cloned().collect();
    world.supervisor = Supervisor::new(world.now, 7);
    world.report(&id("a"));
    world.lose("a");
    world.advance(seconds(60));
    world.supervisor.handle_job(world.now, world.spec.clone(), records).unwrap();
    world.join("b");
    world.advance(seconds(5));
    assert_eq!((world.record(0).state, world.starts.len()), (InstanceState::Unknown, 1));
    world.reconnect("a");
    assert_eq!((world.record(0).state, world.node_of(0)), (InstanceState::Running, Some(id("a"))));
}
