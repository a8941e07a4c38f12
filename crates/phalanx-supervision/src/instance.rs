//! The state of one instance: its persistent record, and the in-memory state of the current supervisor.
//!
//! Every state change goes through [`Instance::transition`], which rejects illegal transitions. A late
//! message therefore cannot change an attempt that has ended.

use std::time::{Duration, Instant};

use phalanx_base::NodeId;

use crate::backoff::jittered;
use crate::check_history::CheckHistory;
use crate::end::{End, EndKind};
use crate::event::{Events, JobEvent};
use crate::name::{Attempt, InstanceName, JobName};
use crate::record::{EndedAttempt, InstanceRecord, Place};
use crate::restart::Failures;
use crate::spec::JobSpec;
use crate::state::InstanceState;
use crate::text;

/// How long a job's new supervisor waits for the previous supervisor's last records, and for the response to
/// the previous supervisor's last start request.
const INHERITED_GRACE: Duration = Duration::from_secs(20);

/// How long after an attempt was recorded as `Unknown` a worker may still accept its start, if the job has
/// `stop-after`. This is the worker's limit of 15 s and a margin.
pub const LATE_START_MAX: Duration = Duration::from_secs(20);

/// The reason why an instance's attempt is being replaced by the next one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    /// The instance is being updated to a new task version. Cleared when that version starts.
    Update,
    /// The instance is moving, because its worker is draining or no longer matches the job.
    Move,
}

/// The progress of repeating a start that the previous supervisor recorded, but may not have sent. A worker accepts each
/// attempt once, so it does not matter whose request arrives first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Resend {
    Due,
    InFlight,
    Done,
}

/// The findings of the current reconciliation pass about an instance.
#[derive(Debug, Default)]
pub(crate) struct Visit {
    /// The record's revision at the start of the pass, or `None` if the instance was not active then.
    pub(crate) revision: Option<u64>,
    /// When the instance must be examined again.
    pub(crate) wake_at: Option<Instant>,
    /// Whether the instance could be placed now, and was skipped because others come first.
    pub(crate) is_queued: bool,
}

impl Visit {
    /// Schedules another look at the instance no later than `at`.
    pub(crate) fn wake(&mut self, at: Instant) {
        self.wake_at = Some(self.wake_at.map_or(at, |own| own.min(at)));
    }
}

#[derive(Debug)]
pub(crate) struct Instance {
    pub(crate) record: InstanceRecord,
    /// The last revision of the instance's record that was handed to the I/O driver for storing. The next
    /// field, `durable`, is the last revision that the driver has persisted.
    pub(crate) sent: u64,
    pub(crate) durable: u64,
    /// When this supervisor created or adopted the instance.
    pub(crate) since: Instant,
    /// Whether the instance was adopted from another supervisor.
    is_inherited: bool,
    /// Whether the start request of a `Starting` attempt has been sent.
    pub(crate) is_start_sent: bool,
    /// When this supervisor sent the start request; `None` if another supervisor sent it.
    pub(crate) start_sent_at: Option<Instant>,
    pub(crate) resend: Option<Resend>,
    pub(crate) running_since: Option<Instant>,
    pub(crate) health: CheckHistory,
    /// Whether the instance has stayed healthy for `healthy_after` while running its current task version,
    /// and has not been down since.
    pub(crate) is_verified: bool,
    /// When the backoff ends. Until then, the supervisor does not start a `Pending` attempt. For an `Unknown`
    /// attempt, it does not query the worker's task list again.
    pub(crate) wait_until: Option<Instant>,
    /// The number of consecutive refused starts. `avoided` is the worker to avoid for the next start.
    pub(crate) refusals: u32,
    pub(crate) avoided: Option<NodeId>,
    /// Whether a start has gone to the worker of the last run since that run began.
    pub(crate) has_tried_last_worker: bool,
    /// The earliest time at which the instance is retried if a worker has free capacity, even if its backoff
    /// has not ended. Set only if the last worker tried was full.
    pub(crate) capacity_retry_from: Option<Instant>,
    pub(crate) failures: Failures,
    /// Whether the supervisor's attempt number is out of date, because the worker has already seen this
    /// attempt or a later one.
    pub(crate) is_behind: bool,
    /// Set while it is unknown whether the attempt is running. Holds the sequence number of the last task
    /// listing that was requested before the doubt arose. Any listing with a higher number resolves it.
    pub(crate) unresolved_since_listing: Option<u64>,
    /// When the supervisor last requested a listing to resolve the `Unknown` attempt.
    pub(crate) listing_requested_at: Option<Instant>,
    /// When the supervisor saw that the attempt's `Unknown` state is durable. Control nodes do not grant a
    /// lease to an attempt that is recorded as `Unknown`.
    pub(crate) lease_revoked_at: Option<Instant>,
    /// When the next request to stop the instance's task is due. The next field, `stops`, counts the requests
    /// sent so far.
    pub(crate) stop_at: Option<Instant>,
    pub(crate) stops: u32,
    pub(crate) change: Option<Change>,
    pub(crate) visit: Visit,
}

/// The time, seed and event queue that a state change of an instance needs.
pub(crate) struct Context<'a> {
    pub(crate) now: Instant,
    pub(crate) seed: u64,
    pub(crate) events: &'a mut Events,
}

impl Instance {
    /// Creates a pending instance whose revisions start after `last_revision`.
    pub(crate) fn new(job: JobName, name: InstanceName, last_revision: u64, now: Instant) -> Self {
        let revision = last_revision.saturating_add(1);
        Self::from_record(InstanceRecord { revision, ..InstanceRecord::new(job, name) }, now)
    }

    fn from_record(record: InstanceRecord, now: Instant) -> Self {
        Self {
            record,
            sent: 0,
            durable: 0,
            since: now,
            is_inherited: false,
            is_start_sent: false,
            start_sent_at: None,
            resend: None,
            running_since: None,
            health: CheckHistory::default(),
            is_verified: false,
            wait_until: None,
            refusals: 0,
            avoided: None,
            has_tried_last_worker: false,
            capacity_retry_from: None,
            failures: Failures::default(),
            is_behind: false,
            unresolved_since_listing: None,
            listing_requested_at: None,
            lease_revoked_at: None,
            stop_at: None,
            stops: 0,
            change: None,
            visit: Visit::default(),
        }
    }

    /// Creates an instance from the record that a previous supervisor stored. If the record shows a live
    /// attempt, its state becomes `Unknown`. If the instance was waiting to restart, its backoff starts over.
    pub(crate) fn adopt(record: InstanceRecord, spec: &JobSpec, context: &mut Context<'_>) -> Self {
        let revision = record.revision;
        let mut instance = Self::from_record(record.truncated(), context.now);
        (instance.sent, instance.durable, instance.is_inherited) = (revision, revision, true);
        instance.failures = Failures::inherited(instance.record.failures, context.now);
        instance.change = instance.was_stopped_for_update(spec).then_some(Change::Update);
        if instance.state().is_live() {
            // The previous supervisor may have sent the start request.
            instance.is_start_sent = true;
            instance.mark_unknown(context, "another supervisor took over the job");
        } else if instance.record.failures > 0 || instance.record.has_succeeded(spec) {
            instance.back_off(spec.restart.backoff(instance.record.failures), context);
        }
        instance
    }

    pub(crate) fn state(&self) -> InstanceState {
        self.record.state
    }

    pub(crate) fn node(&self) -> Option<&NodeId> {
        self.record.place.as_ref().map(|place| &place.node)
    }

    pub(crate) fn last_worker(&self) -> Option<&NodeId> {
        self.record.last_run()?.node.as_ref()
    }

    /// Returns whether the previous supervisor may have started an attempt whose record has not arrived yet.
    pub(crate) fn may_have_inherited_start(&self, now: Instant) -> bool {
        self.is_inherited && now < self.since + INHERITED_GRACE
    }

    /// Postpones the decision that a start request was lost, because the job's previous supervisor may still
    /// be sending that request. Returns whether the decision was postponed.
    pub(crate) fn await_inherited_start(&mut self, now: Instant) -> bool {
        let is_resent = self.resend == Some(Resend::InFlight);
        let is_awaited = is_resent || self.start_sent_at.is_none() && self.may_have_inherited_start(now);
        if is_awaited {
            let until = if is_resent { now } else { self.since } + INHERITED_GRACE;
            (self.unresolved_since_listing, self.wait_until) = (None, Some(until));
            self.resend.get_or_insert(Resend::Due);
        }
        is_awaited
    }

    /// Postpones the decision that a start request was lost until a listing that is requested after the
    /// worker has stopped accepting that request. Returns whether the decision was postponed.
    pub(crate) fn await_late_start(&mut self, now: Instant) -> bool {
        let until = self.lease_revoked_at.unwrap_or(now) + LATE_START_MAX;
        let is_awaited = self.listing_requested_at.is_none_or(|at| at < until);
        if is_awaited {
            (self.unresolved_since_listing, self.wait_until) = (None, Some(until));
        }
        is_awaited
    }

    /// Returns whether the worker has ever confirmed that it runs this attempt.
    pub(crate) fn has_task(&self) -> bool {
        self.record.place.as_ref().is_some_and(|place| place.task.is_some())
    }

    /// Increments the revision after a change to the record.
    pub(crate) fn touch(&mut self) {
        self.record.revision = self.record.revision.saturating_add(1);
    }

    /// Moves the attempt to state `to` and emits an event. Returns `false`, and changes nothing, if the
    /// transition is illegal.
    pub(crate) fn transition(&mut self, to: InstanceState, reason: &str, context: &mut Context<'_>) -> bool {
        let from = self.state();
        if !from.may_become(to) {
            return false;
        }
        (self.record.state, self.lease_revoked_at) = (to, None);
        self.touch();
        (self.running_since, self.health) =
            ((to == InstanceState::Running).then_some(context.now), CheckHistory::default());
        (self.stop_at, self.stops) = ((to == InstanceState::Stopping).then_some(context.now), 0);
        if matches!(to, InstanceState::Running) {
            (self.refusals, self.avoided, self.unresolved_since_listing, self.is_behind) =
                (0, None, None, false);
            (self.record.replaces_lost, self.wait_until) = (false, None);
            self.has_tried_last_worker = false;
        }
        self.is_verified &= !to.is_terminal() || to == InstanceState::Succeeded;
        let (tag, node) = (self.record.tag(), self.node().cloned());
        context.events.push(JobEvent::InstanceChanged { tag, from, to, node, reason: reason.to_owned() });
        true
    }

    /// Marks the attempt as `Unknown`. The caller must request a task listing to resolve that.
    pub(crate) fn mark_unknown(&mut self, context: &mut Context<'_>, reason: &str) {
        // An attempt that was stopping gets a new stop request once it is found.
        self.transition(InstanceState::Unknown, reason, context);
        self.change.take_if(|change| *change == Change::Move);
    }

    /// Records that the supervisor stopped the attempt, or withdrew it before it started.
    pub(crate) fn end_as_requested(&mut self, state: InstanceState, reason: &str, context: &mut Context<'_>) {
        self.close(state, End { reason: reason.to_owned(), ..End::new(EndKind::Killed) }, true, context);
    }

    /// Records that the worker refused to start the task. A refusal does not count as a failure under the
    /// restart policy, but the backoff grows with each one.
    pub(crate) fn refuse(&mut self, reason: &str, spec: &JobSpec, context: &mut Context<'_>) {
        (self.refusals, self.avoided) = (self.refusals.saturating_add(1), self.node().cloned());
        if self.capacity_retry_from.is_some() {
            // A full worker has not seen the attempt, so the same attempt can wait for another worker.
            self.unplace();
        } else {
            let end = End { reason: reason.to_owned(), ..End::new(EndKind::Failed) };
            self.close(InstanceState::Failed, end, false, context);
        }
        self.back_off(spec.restart.backoff(self.refusals), context);
    }

    /// Records that the worker has already seen this attempt or a later one, although the supervisor has no
    /// record of that. The worker's next task list will show whether that task is still running.
    pub(crate) fn mark_superseded(&mut self, reason: &str, context: &mut Context<'_>) {
        self.is_behind = true;
        self.mark_unknown(context, reason);
    }

    /// Ends an attempt that the worker refused because it had already seen that attempt number or a higher
    /// one. Called once a listing has shown that the worker's earlier task is no longer running.
    ///
    /// The next start skips attempt numbers, to get past all earlier ones quickly. The number is raised only
    /// after a short backoff. Another supervisor may have just started a later attempt, and its record must
    /// win when it arrives.
    pub(crate) fn end_superseded(&mut self, spec: &JobSpec, context: &mut Context<'_>) {
        self.avoided = self.node().cloned();
        let reason = "its worker has already seen this attempt or a later one".to_owned();
        let end = End { reason, ..End::new(EndKind::Failed) };
        self.close(InstanceState::Failed, end, false, context);
        self.back_off(spec.restart.backoff(1), context);
    }

    /// Records that the start request never reached the worker. Because the task has not run, another attempt
    /// follows regardless of the restart policy.
    pub(crate) fn miss_start(&mut self, spec: &JobSpec, context: &mut Context<'_>) {
        let end =
            End { reason: "the start did not reach the worker".to_owned(), ..End::new(EndKind::Killed) };
        self.close(InstanceState::Killed, end, false, context);
        self.back_off(spec.restart.backoff(1), context);
    }

    /// Marks the attempt as lost with its worker. `may_run` is whether the task may still be running there.
    pub(crate) fn lose(&mut self, may_run: bool, reason: &str, context: &mut Context<'_>) {
        let end = End { reason: reason.to_owned(), ..End::new(EndKind::Lost) };
        self.close(InstanceState::Lost, end, false, context);
        if let Some(ended) = self.record.ended.last_mut() {
            ended.may_run = may_run;
        }
    }

    /// Begins the instance's next attempt while the current attempt keeps running. Returns the number and
    /// location of the attempt that is left running.
    pub(crate) fn set_aside(&mut self, reason: &str, context: &mut Context<'_>) -> Option<(Attempt, Place)> {
        let place = self.record.place.clone()?;
        if !self.transition(InstanceState::Stopping, reason, context) {
            return None;
        }
        let aside = (self.record.attempt, place);
        self.avoided = self.node().cloned();
        self.record_end(
            InstanceState::Killed,
            End { reason: reason.to_owned(), ..End::new(EndKind::Killed) },
            true,
        );
        if let Some(ended) = self.record.ended.last_mut() {
            ended.may_run = true;
        }
        self.advance();
        Some(aside)
    }

    pub(crate) fn back_off(&mut self, backoff: Duration, context: &Context<'_>) {
        self.wait_until = Some(context.now + jittered(backoff, context.seed, &self.record.tag()));
    }

    pub(crate) fn close(
        &mut self,
        state: InstanceState,
        end: End,
        was_requested: bool,
        context: &mut Context<'_>,
    ) {
        let end = End { reason: text::reason(end.reason), ..end };
        if self.transition(state, &end.reason, context) {
            self.record_end(state, end, was_requested);
        }
    }

    fn record_end(&mut self, state: InstanceState, end: End, was_requested: bool) {
        self.unresolved_since_listing = None;
        let ended = EndedAttempt {
            attempt: self.record.attempt,
            task_version: self.record.task_version,
            node: self.node().cloned(),
            state,
            was_asked: was_requested,
            counts: false,
            may_run: false,
            reason: end.reason,
            last_lines: text::last_lines(end.last_lines),
        };
        self.record.push(ended);
    }

    /// Makes the next attempt the current one.
    pub(crate) fn advance(&mut self) {
        self.record.attempt = self.record.attempt.next();
        self.unplace();
    }

    fn unplace(&mut self) {
        (self.record.state, self.record.place) = (InstanceState::Pending, None);
        (self.is_start_sent, self.start_sent_at, self.unresolved_since_listing) = (false, None, None);
        self.resend = None;
        self.touch();
    }

    /// If the worker refused the last start because it had already seen that attempt number or a higher one,
    /// raises the attempt number to get past those that the worker has seen. Called just before a pending
    /// attempt starts.
    pub(crate) fn catch_up(&mut self) {
        if std::mem::take(&mut self.is_behind) {
            self.record.attempt = self.record.attempt.doubled().max(self.record.attempt.next());
        }
    }

    /// Returns whether no attempt of the instance can still be running, so that its record can be deleted.
    pub(crate) fn is_over(&self) -> bool {
        !self.state().is_live() && !self.record.ended.iter().any(|ended| ended.may_run)
    }

    /// Records that the ended attempts on `node` are definitely no longer running, by clearing their
    /// `may_run` flag. Skips attempts for which `runs` returns `true`. Returns whether the instance's record
    /// changed.
    pub(crate) fn confirm_ended(&mut self, node: &NodeId, runs: impl Fn(Attempt) -> bool) -> bool {
        let mut is_changed = false;
        for ended in &mut self.record.ended {
            if ended.may_run && ended.node.as_ref() == Some(node) && !runs(ended.attempt) {
                (ended.may_run, is_changed) = (false, true);
            }
        }
        if is_changed {
            self.touch();
        }
        is_changed
    }
}

// Resolves conflicts between the local record of an instance and one that another supervisor wrote.
impl Instance {
    /// Returns whether `record` describes the same attempt, on the same worker and generation, as the local
    /// record.
    pub(crate) fn is_same_run(&self, record: &InstanceRecord) -> bool {
        let is_same =
            |(own, other): (&Place, &Place)| (&own.node, own.generation) == (&other.node, other.generation);
        let is_same_place = self.record.place.as_ref().zip(record.place.as_ref()).is_some_and(is_same);
        self.record.attempt == record.attempt && is_same_place
    }

    /// Decides whether to keep this instance's local state although `record` is a newer record of the same
    /// run. The local state is kept if `record` only marks the attempt as `Unknown`, or has the same state.
    /// Returns whether it was kept.
    ///
    /// Such records appear when another supervisor briefly supervised the job at the same time.
    pub(crate) fn keep_local_state(&mut self, record: &InstanceRecord) -> bool {
        let state = self.state();
        let is_known = state.is_live() && state != InstanceState::Unknown && self.is_same_run(record);
        if is_known && record.state == InstanceState::Unknown {
            // Keep the other supervisor's history of earlier attempts.
            let (place, replaces_lost) = (self.record.place.take(), self.record.replaces_lost);
            self.record = InstanceRecord { state, place, replaces_lost, ..record.clone().truncated() };
            self.touch();
            return true;
        }
        let is_equal = is_known && record.state == state && record.place == self.record.place;
        if is_equal {
            self.record = record.clone().truncated();
            (self.sent, self.durable) = (record.revision, record.revision);
        }
        is_equal
    }

    /// Persists the local record again if another supervisor has overwritten it in storage with `record`,
    /// although the local record wins the conflict. Without this, other nodes would read stale state until
    /// the next change.
    pub(crate) fn rewrite_if_overwritten(&mut self, record: &InstanceRecord) {
        // This supervisor's own earlier records are not conflicts.
        let is_conflict = record.revision == self.record.revision || record.state == InstanceState::Unknown;
        if self.durable >= self.record.revision && is_conflict && record.state != self.state() {
            self.touch();
        }
    }
}
