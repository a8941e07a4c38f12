//! One instance: its record, and what only the present supervisor knows of it.
//!
//! Every change of a state passes [`Instance::go`], which refuses what the table of states does not allow. So a terminal
//! attempt stays as it is, whatever comes late.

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

/// How long the last records of a former supervisor may take, and the answer to a start.
const INHERITED_GRACE: Duration = Duration::from_secs(20);

/// Why an instance is on its way from one attempt to the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    /// To a new version of the task. Cleared when that version starts.
    Update,
    /// To another worker, since its own drains or does not match any more.
    Move,
}

#[derive(Debug)]
pub(crate) struct Instance {
    pub(crate) record: InstanceRecord,
    /// Which revision was given to the driver, and which is durable.
    pub(crate) sent: u64,
    pub(crate) durable: u64,
    /// Since when it is supervised here.
    pub(crate) since: Instant,
    /// Whether another supervisor had it before.
    is_inherited: bool,
    /// Whether the start of a `Starting` attempt went out.
    pub(crate) is_start_sent: bool,
    /// When this supervisor sent that start; `None` if another one did.
    pub(crate) start_sent_at: Option<Instant>,
    pub(crate) running_since: Option<Instant>,
    pub(crate) health: CheckHistory,
    /// Whether the instance has been healthy in its task version for long enough, and has not been down since.
    pub(crate) is_proven: bool,
    /// A pending attempt does not start before this time, and an unknown one is not looked for again.
    pub(crate) wait_until: Option<Instant>,
    /// How often in a row a worker did not take it, and which did so last.
    pub(crate) refusals: u32,
    pub(crate) avoided: Option<NodeId>,
    /// Where the last one was full: from when on the pause ends as soon as there is room.
    pub(crate) room_from: Option<Instant>,
    pub(crate) failures: Failures,
    /// Whether its worker has had this attempt before, or later ones.
    pub(crate) is_behind: bool,
    /// A listing with a greater number resolves whether it runs.
    pub(crate) doubt: Option<u64>,
    /// When it is next told to stop, and how often it was.
    pub(crate) stop_at: Option<Instant>,
    pub(crate) stops: u32,
    pub(crate) change: Option<Change>,
}

/// What a change of an instance needs to know.
pub(crate) struct Moment<'a> {
    pub(crate) now: Instant,
    pub(crate) seed: u64,
    pub(crate) events: &'a mut Events,
}

impl Instance {
    /// A new instance, whose revisions come after the given one.
    pub(crate) fn new(job: JobName, name: InstanceName, last_revision: u64, now: Instant) -> Self {
        let revision = last_revision.saturating_add(1);
        Self::with(InstanceRecord { revision, ..InstanceRecord::new(job, name) }, now)
    }

    fn with(record: InstanceRecord, now: Instant) -> Self {
        Self {
            record,
            sent: 0,
            durable: 0,
            since: now,
            is_inherited: false,
            is_start_sent: false,
            start_sent_at: None,
            running_since: None,
            health: CheckHistory::default(),
            is_proven: false,
            wait_until: None,
            refusals: 0,
            avoided: None,
            room_from: None,
            failures: Failures::default(),
            is_behind: false,
            doubt: None,
            stop_at: None,
            stops: 0,
            change: None,
        }
    }

    /// An instance as another supervisor left it. Whether a live attempt runs is in doubt; a pause before a restart begins anew.
    pub(crate) fn adopted(record: InstanceRecord, spec: &JobSpec, moment: &mut Moment<'_>) -> Self {
        let revision = record.revision;
        let mut instance = Self::with(record.clipped(), moment.now);
        (instance.sent, instance.durable, instance.is_inherited) = (revision, revision, true);
        instance.failures = Failures::inherited(instance.record.failures, moment.now);
        instance.change = instance.was_stopped_for_update(spec).then_some(Change::Update);
        if instance.state().is_live() {
            // Its start may have gone out.
            instance.is_start_sent = true;
            instance.doubt(moment, "its supervisor is another one now");
        } else if instance.record.failures > 0 || instance.record.has_succeeded(spec) {
            instance.wait_for(spec.restart.pause(instance.record.failures), moment);
        }
        instance
    }

    pub(crate) fn state(&self) -> InstanceState {
        self.record.state
    }

    pub(crate) fn node(&self) -> Option<&NodeId> {
        self.record.place.as_ref().map(|place| &place.node)
    }

    /// Whether its former supervisor may have started an attempt of which no record has come here yet.
    pub(crate) fn may_have_begun(&self, now: Instant) -> bool {
        self.is_inherited && now < self.since + INHERITED_GRACE
    }

    /// Postpones the verdict on an unanswered start that the former supervisor may still be sending. Returns whether it did.
    pub(crate) fn await_inherited_start(&mut self, now: Instant) -> bool {
        let is_awaited = self.start_sent_at.is_none() && self.may_have_begun(now);
        if is_awaited {
            (self.doubt, self.wait_until) = (None, Some(self.since + INHERITED_GRACE));
        }
        is_awaited
    }

    /// Whether its worker has ever said that it runs.
    pub(crate) fn has_task(&self) -> bool {
        self.record.place.as_ref().is_some_and(|place| place.task.is_some())
    }

    /// The record has changed.
    pub(crate) fn touch(&mut self) {
        self.record.revision = self.record.revision.saturating_add(1);
    }

    /// The attempt goes to another state, if that is legal.
    pub(crate) fn go(&mut self, to: InstanceState, reason: &str, moment: &mut Moment<'_>) -> bool {
        let from = self.state();
        if !from.may_become(to) {
            return false;
        }
        self.record.state = to;
        self.touch();
        (self.running_since, self.health) =
            ((to == InstanceState::Running).then_some(moment.now), CheckHistory::default());
        (self.stop_at, self.stops) = ((to == InstanceState::Stopping).then_some(moment.now), 0);
        if matches!(to, InstanceState::Running) {
            (self.refusals, self.avoided, self.doubt, self.is_behind) = (0, None, None, false);
            (self.record.replaces_lost, self.wait_until) = (false, None);
        }
        self.is_proven &= !to.is_terminal() || to == InstanceState::Succeeded;
        let (tag, node) = (self.record.tag(), self.node().cloned());
        moment.events.push(JobEvent::InstanceChanged { tag, from, to, node, reason: reason.to_owned() });
        true
    }

    /// This supervisor does not know whether the attempt runs. A listing has to be asked for.
    pub(crate) fn doubt(&mut self, moment: &mut Moment<'_>, reason: &str) {
        // An attempt that was to stop is told so anew once it is found.
        self.go(InstanceState::Unknown, reason, moment);
        self.change.take_if(|change| *change == Change::Move);
    }

    /// The attempt was ended by supervision, or withdrawn before it began.
    pub(crate) fn end_as_asked(&mut self, state: InstanceState, reason: &str, moment: &mut Moment<'_>) {
        self.close(state, End { reason: reason.to_owned(), ..End::new(EndKind::Killed) }, true, moment);
    }

    /// Records that the worker refused the start. The restart policy does not count it, but the backoff grows with each refusal.
    pub(crate) fn refuse(&mut self, reason: &str, spec: &JobSpec, moment: &mut Moment<'_>) {
        (self.refusals, self.avoided) = (self.refusals.saturating_add(1), self.node().cloned());
        if self.room_from.is_some() {
            // A full worker has not seen the attempt, so the same one waits for another worker.
            self.unplace();
        } else {
            let end = End { reason: reason.to_owned(), ..End::new(EndKind::Failed) };
            self.close(InstanceState::Failed, end, false, moment);
        }
        self.wait_for(spec.restart.pause(self.refusals), moment);
    }

    /// The worker has had this attempt before, or a later one, of which no record tells any more. It may run there: a listing says so.
    pub(crate) fn may_be_behind(&mut self, reason: &str, moment: &mut Moment<'_>) {
        self.is_behind = true;
        self.doubt(moment, reason);
    }

    /// What the worker has had before does not run any more. The next attempt that starts is far enough ahead to pass all earlier ones
    /// soon. It waits a moment, and has its own number so long: perhaps another supervisor has made a later one just now, and its
    /// record, which is on its way, counts for more.
    pub(crate) fn fall_behind(&mut self, spec: &JobSpec, moment: &mut Moment<'_>) {
        self.avoided = self.node().cloned();
        let reason = "its worker has had this attempt before, or a later one".to_owned();
        let end = End { reason, ..End::new(EndKind::Failed) };
        self.close(InstanceState::Failed, end, false, moment);
        self.wait_for(spec.restart.pause(1), moment);
    }

    /// Records that the start never reached the worker. The task has not run, so another attempt follows under every policy.
    pub(crate) fn miss_start(&mut self, spec: &JobSpec, moment: &mut Moment<'_>) {
        let end =
            End { reason: "the start did not reach the worker".to_owned(), ..End::new(EndKind::Killed) };
        self.close(InstanceState::Killed, end, false, moment);
        self.wait_for(spec.restart.pause(1), moment);
    }

    /// It is given up with its worker, where it may run (`may_run`) or surely does not.
    pub(crate) fn lose(&mut self, may_run: bool, reason: &str, moment: &mut Moment<'_>) {
        let end = End { reason: reason.to_owned(), ..End::new(EndKind::Lost) };
        self.close(InstanceState::Lost, end, false, moment);
        if let Some(ended) = self.record.ended.last_mut() {
            ended.may_run = may_run;
        }
    }

    /// The next attempt begins while the present one goes on where it is. Gives the task that goes on.
    pub(crate) fn set_aside(&mut self, reason: &str, moment: &mut Moment<'_>) -> Option<(Attempt, Place)> {
        let place = self.record.place.clone()?;
        if !self.go(InstanceState::Stopping, reason, moment) {
            return None;
        }
        let aside = (self.record.attempt, place);
        self.avoided = self.node().cloned();
        self.note_end(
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

    pub(crate) fn wait_for(&mut self, pause: Duration, moment: &Moment<'_>) {
        self.wait_until = Some(moment.now + jittered(pause, moment.seed, &self.record.tag()));
    }

    pub(crate) fn close(&mut self, state: InstanceState, end: End, was_asked: bool, moment: &mut Moment<'_>) {
        let end = End { reason: text::reason(end.reason), ..end };
        if self.go(state, &end.reason, moment) {
            self.note_end(state, end, was_asked);
        }
    }

    fn note_end(&mut self, state: InstanceState, end: End, was_asked: bool) {
        self.doubt = None;
        let ended = EndedAttempt {
            attempt: self.record.attempt,
            task_version: self.record.task_version,
            node: self.node().cloned(),
            state,
            was_asked,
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
        (self.is_start_sent, self.start_sent_at, self.doubt) = (false, None, None);
        self.touch();
    }

    /// A pending attempt is about to start: now its number counts.
    pub(crate) fn catch_up(&mut self) {
        if std::mem::take(&mut self.is_behind) {
            self.record.attempt = self.record.attempt.doubled().max(self.record.attempt.next());
        }
    }

    /// Whether nothing of it can run any more, so that its record may go.
    pub(crate) fn is_over(&self) -> bool {
        !self.state().is_live() && !self.record.ended.iter().any(|ended| ended.may_run)
    }

    /// What was given up at a worker surely does not run there any more, but for the attempts that do. Whether that is news.
    pub(crate) fn settle(&mut self, node: &NodeId, runs: impl Fn(Attempt) -> bool) -> bool {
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
