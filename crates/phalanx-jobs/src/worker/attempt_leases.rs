//! How a worker accepts and enforces the [leases](crate::attempt_lease) of attempts and of named tasks.
//!
//! A task has such a lease from its first grant on. When the lease expires, the task is stopped even if the
//! worker has an owner.

use std::time::{Duration, Instant};

use super::{WorkerCore, WorkerEvent};
use crate::attempt_lease::{LEASE_SLACK, LEASED_START_WINDOW, WorkerTime, minus_drift};
use crate::config::DISCONNECT_GRACE;
use crate::extensions::Extensions;
use crate::lifecycle::TaskState;
use crate::named::{Progress, RecordedStart};
use crate::outcome::Reason;
use crate::started_calls::Begun;
use crate::wire::{Instance, OnDisconnect, TaskId};

const EXPIRED: &str = "its stop-after lease expired, because no control node with a quorum renewed it";
const NAME_EXPIRED: &str = "the lease of its name expired, because no control node with a quorum renewed it";

impl WorkerCore {
    /// Grants the tasks of `attempts` a lease that counts from `from`, and returns the worker's time.
    pub(crate) fn handle_lease_grant(
        &mut self,
        now: Instant,
        from: Option<WorkerTime>,
        attempts: &[Instance],
    ) -> WorkerTime {
        if let Some(from) = from.and_then(|from| self.instant_of(now, from)) {
            for task in self.tasks.running_attempts(&attempts.iter().collect()) {
                self.grant_lease(now, &task, from);
            }
        }
        self.read_clock(now)
    }

    /// Returns the progress of named tasks and the worker's time. Grants the running tasks a lease that counts from `from`.
    pub(crate) fn check_named(
        &mut self,
        now: Instant,
        from: Option<WorkerTime>,
        starts: &[RecordedStart],
    ) -> (WorkerTime, Vec<Progress>) {
        if let Some(from) = from.and_then(|from| self.instant_of(now, from)) {
            for start in starts {
                self.grant_lease(now, &start.task, from);
            }
        }
        (self.read_clock(now), starts.iter().map(|start| self.progress(now, start)).collect())
    }

    fn progress(&self, now: Instant, RecordedStart { task, leased_from }: &RecordedStart) -> Progress {
        let may_arrive = || {
            matches!(self.begun.lookup(&task.0), Begun::No | Begun::TooManyCallers)
                && self.instant_of(now, *leased_from).is_some_and(|from| now < from + LEASED_START_WINDOW)
        };
        match self.tasks.state(task) {
            Some(TaskState::Stopping) => Progress::Stopping,
            Some(_) => Progress::Running,
            None if self.outbox.last_sequence(task).is_some() => Progress::Ended,
            None if may_arrive() => Progress::Expected,
            None => Progress::Gone,
        }
    }

    fn read_clock(&mut self, now: Instant) -> WorkerTime {
        let elapsed = now.saturating_duration_since(*self.clock_origin.get_or_insert(now));
        let milliseconds = u64::try_from(elapsed.as_millis()).unwrap_or(0);
        WorkerTime { generation: self.generation(), milliseconds }
    }

    /// Returns when a task's lease expires, if a control node has granted it one.
    pub(crate) fn granted_lease(&self, task: &TaskId) -> Option<Instant> {
        self.tasks.lease(task)
    }

    /// Returns the time from which the lease in a start's extension list counts, if the list has one.
    ///
    /// # Errors
    ///
    /// Returns the reason to refuse the start if the lease is invalid or too old.
    pub(super) fn start_lease(&self, now: Instant, list: &Extensions) -> Result<Option<Instant>, Reason> {
        let Some(from) = list.get().map_err(|_| Reason::Malformed)? else { return Ok(None) };
        let from = self.instant_of(now, from).ok_or(Reason::OtherGeneration)?;
        if now < from + LEASED_START_WINDOW { Ok(Some(from)) } else { Err(Reason::DeadlineExceeded) }
    }

    /// Extends a task's lease. A grant that has already expired is ignored.
    pub(super) fn grant_lease(&mut self, now: Instant, task: &TaskId, from: Instant) {
        let Some(OnDisconnect::StopAfter { milliseconds }) = self.on_disconnect(task) else { return };
        // An expiry time that overflows the clock means no expiry.
        let expiry = from.checked_add(minus_drift(Duration::from_millis(milliseconds)) + LEASE_SLACK);
        if let Some(expiry) = expiry.filter(|expiry| now < *expiry) {
            self.tasks.extend_lease(task, expiry);
            self.renewals.restart(now);
        }
    }

    /// Dials a standby if the renewals are overdue. A worker without an owner is searching anyway.
    pub(super) fn watch_renewals(&mut self, now: Instant) {
        if self.renewals.poll_timeout().is_none_or(|at| now < at) {
            return;
        }

        let has_doubtful_end =
            self.renewals.has_doubtful_end(now, |task| self.outbox.last_sequence(task).is_some());
        let Some(owner) = self.arbiter.present() else { return self.renewals.stop() };
        if !has_doubtful_end && !self.tasks.has_leases() {
            return self.renewals.stop();
        }

        let (next, dialled) = self.renewals.handle_timeout(now, &owner.control.node);
        self.events.extend(next.map(WorkerEvent::Redirected));

        // A standby that the worker has reached may only redirect it to one that it cannot reach.
        for standby in dialled {
            if !self.sessions.values().any(|session| session.peer().node == standby) {
                self.report_stranded(&standby);
            }
        }
    }

    /// Stops the tasks whose leases have expired. The grace period counts from the expiry, so a worker that
    /// was frozen does not add to it.
    pub(super) fn expire_leases(&mut self, now: Instant) {
        for (task, expiry) in self.tasks.expired_leases(now) {
            if !self.tasks.stops_by(&task, expiry + DISCONNECT_GRACE) {
                let note = if self.tasks.name(&task).is_some() { NAME_EXPIRED } else { EXPIRED };
                self.tasks.explain(&task, note.to_owned());
                self.stop_task(now, &task, expiry + DISCONNECT_GRACE);
            }
        }
    }

    /// Converts a time to an instant no later than `now`. Returns `None` for a time of another process.
    fn instant_of(&self, now: Instant, time: WorkerTime) -> Option<Instant> {
        if time.generation != self.generation() {
            return None;
        }
        let origin = self.clock_origin?;
        Some(origin + Duration::from_millis(time.milliseconds).min(now.saturating_duration_since(origin)))
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "any instant will do")]
mod tests {
    use bytes::Bytes;
    use phalanx_base::{Generation, Lane};

    use super::super::tests::{attached, call, sent};
    use super::*;
    use crate::config::Config;
    use crate::outcome::Outcome;
    use crate::session::LinkNumber;
    use crate::wire::{ClassId, Message, Verb};

    /// The length of a lease with a `stop-after` of 10 s.
    const LEASE: Duration = Duration::from_millis(29_990);

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    fn attempt(number: u64) -> Instance {
        Instance::new("web", "#0", number).unwrap()
    }

    /// Returns a worker whose owner never times out, and the worker's time at `now`.
    fn worker(now: Instant) -> (WorkerCore, WorkerTime) {
        let mut worker = attached(now, Config { silence_max: seconds(9_999), ..Config::default() });
        let time = worker.handle_lease_grant(now, None, &[]);
        (worker, time)
    }

    /// Starts attempt 2 with a `stop-after` of 10 s, and returns the outcome.
    fn start(worker: &mut WorkerCore, now: Instant, lease: Option<WorkerTime>) -> Outcome {
        let verb = Verb::Start {
            class: ClassId { name: "test".into(), version: 1 },
            body: Bytes::new(),
            on_disconnect: OnDisconnect::StopAfter { milliseconds: 10_000 },
            instance: Some(attempt(2)),
        };
        let list = lease.map(|lease| Extensions::default().with(&lease).unwrap()).unwrap_or_default();
        let frame = call(1, 1, verb).append(list.as_bytes());
        worker.handle_frame(now, LinkNumber(1), Lane::Request, &frame).unwrap();
        let outcome = |message| match message {
            Message::Outcome(reply) => Some(reply.outcome),
            _ => None,
        };
        sent(worker).into_iter().find_map(outcome).unwrap()
    }

    /// Advances the worker to `now`, and returns the deadline of the stop request that this causes.
    fn stop_deadline(worker: &mut WorkerCore, now: Instant) -> Option<Instant> {
        worker.handle_timeout(now);
        std::iter::from_fn(|| worker.poll_event()).find_map(|event| match event {
            WorkerEvent::StopTask(_, at) => Some(at),
            _ => None,
        })
    }

    #[test]
    fn a_lease_expires_although_the_worker_has_an_owner() {
        let now = Instant::now();
        let (mut worker, time) = worker(now);
        assert!(matches!(start(&mut worker, now + seconds(14), Some(time)), Outcome::Done(_)));
        assert_eq!(stop_deadline(&mut worker, now + seconds(29)), None);
        assert_eq!(stop_deadline(&mut worker, now + seconds(35)), Some(now + LEASE + DISCONNECT_GRACE));
        assert!(worker.owner().is_some());
    }

    #[test]
    fn a_delayed_start_is_refused() {
        let now = Instant::now();
        let (mut worker, time) = worker(now);
        let outcome = start(&mut worker, now + LEASED_START_WINDOW, Some(time));
        assert_eq!((outcome, worker.running_tasks()), (Outcome::NotExecuted(Reason::DeadlineExceeded), 0));
    }

    #[test]
    fn a_renewal_counts_from_its_own_time_and_applies_to_one_attempt() {
        let now = Instant::now();
        let (mut worker, time) = worker(now);
        start(&mut worker, now, Some(time));
        let task = worker.tasks().next().unwrap().task;
        let at = |second: u64| WorkerTime { milliseconds: second * 1_000, ..time };
        let mut renew = |from, number| {
            worker.handle_lease_grant(now + seconds(20), Some(from), &[attempt(number)]);
            worker.granted_lease(&task).unwrap() - LEASE - now
        };
        assert_eq!(renew(at(5), 2), seconds(5), "a delayed grant");
        assert_eq!(renew(at(3), 2), seconds(5), "an older grant");
        assert_eq!(renew(at(9), 3), seconds(5), "another attempt");
        let restarted = WorkerTime { generation: Generation::from_u64(2), ..at(9) };
        assert_eq!(renew(restarted, 2), seconds(5), "another process");
        assert_eq!(renew(at(99), 2), seconds(20), "a time in the future");
    }

    #[test]
    fn a_task_that_started_without_a_lease_needs_one_after_its_first_grant() {
        let now = Instant::now();
        let (mut worker, time) = worker(now);
        start(&mut worker, now, None);
        let later = now + seconds(100);
        let time = worker.handle_lease_grant(later, Some(time), &[attempt(2)]);
        assert_eq!(stop_deadline(&mut worker, later), None, "an expired grant is ignored");
        worker.handle_lease_grant(later, Some(time), &[attempt(2)]);
        assert!(stop_deadline(&mut worker, later + LEASE).is_some());
    }
}
