//! The stored record of a schedule, and the decisions about it. Nothing here does I/O or reads a clock.
//!
//! Times are in Unix seconds, unless their names end in `_ms`.

use bytes::Bytes;
use phalanx_jobs::items::BatchId;
use serde::{Deserialize, Serialize};

use super::cursor::{Cursor, Span};
use crate::compat::OVERLAP;
use crate::model::backend::Identity;
use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::schedule::{
    MissedPolicy, OverlapPolicy, RunOutcome, Schedule, ScheduleRun, ScheduleTotals,
};
use crate::model::timetable::{Tick, Timetable, milliseconds, seconds};

/// The first byte of a record.
const FORMAT: u8 = 1;

/// The length of the history, apart from older runs whose batches still exist.
pub(super) const HISTORY_MAX: usize = 32;

/// The limit on the unfinished runs of a schedule.
const RUNNING_MAX: usize = 16;

/// How many seconds a tick may be late before it counts as missed or overdue. This outlasts a failover.
pub(super) const GRACE: i64 = 300;

/// The number of replaced runs in a row that counts as a failure.
const REPLACED_MAX: usize = 3;

const REASON_BYTES_MAX: usize = 256;

/// The operator with whose permissions a schedule runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Owner {
    /// The login, whose revocation pauses the schedule. The runs belong to its user.
    pub(super) name: String,
    pub(super) identity: Identity,
    /// The classes for which the template needs permission.
    pub(super) classes: Vec<String>,
}

/// The ticks that were missed recently.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Missed {
    pub(super) last_tick: i64,
    pub(super) recorded: i64,
    /// Whether a run has succeeded since.
    pub(super) is_followed: bool,
}

/// The current state of a run's batch.
pub(super) enum Observed {
    Exists { outcome: RunOutcome, reason: Option<String>, changed_ms: u64 },
    Gone,
    Unreadable,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) schedule: Schedule,
    pub(super) template: BatchId,
    pub(super) owner: Owner,
    pub(super) is_paused: bool,
    /// Why the owner may no longer run the schedule. It is stored, because certificate records expire.
    pub(super) revoked: Option<String>,
    pub(super) cursor: Cursor,
    /// The entries from the oldest on, each with the ID of its batch.
    pub(super) history: Vec<(ScheduleRun, Option<BatchId>)>,
    pub(super) totals: ScheduleTotals,
    /// The latest failure, until a later run succeeds or an operator acknowledges it.
    pub(super) failure: Option<String>,
    pub(super) missed: Option<Missed>,
}

impl Record {
    pub(super) fn new(schedule: Schedule, template: BatchId, owner: Owner, start: Tick) -> Self {
        Self {
            schedule,
            template,
            owner,
            is_paused: false,
            revoked: None,
            cursor: Cursor::new(start),
            history: Vec::new(),
            totals: ScheduleTotals::default(),
            failure: None,
            missed: None,
        }
    }

    pub(super) fn encode(&self) -> Bytes {
        postcard::serialize_with_flavor(self, vec![FORMAT]).expect("numbers and strings always encode").into()
    }

    pub(super) fn decode(name: &str, bytes: &[u8]) -> Result<Self, BatchError> {
        bytes.strip_prefix(&[FORMAT]).and_then(|rest| postcard::from_bytes(rest).ok()).ok_or_else(|| {
            let message = format!(
                "schedule {name} is damaged, or a later version wrote it; upgrade this node, or run \
                 `phalanx schedule rm {name}` as an admin"
            );
            BatchError::new(BatchErrorKind::Storage, message)
        })
    }

    pub(super) fn timetable(&self) -> Result<Timetable, BatchError> {
        Timetable::new(&self.schedule.every, &self.schedule.time_zone)
    }

    pub(super) fn is_active(&self) -> bool {
        !self.is_paused && self.revoked.is_none()
    }

    /// Returns the unfinished runs, oldest first.
    pub(super) fn running(&self) -> impl Iterator<Item = (&ScheduleRun, BatchId)> {
        let running = self.history.iter().filter(|(run, _)| run.outcome == RunOutcome::Running);
        running.filter_map(|(run, id)| Some((run, (*id)?)))
    }

    /// Returns whether the overlap policy forbids another run now.
    pub(super) fn is_blocked(&self) -> bool {
        match self.schedule.overlap {
            OverlapPolicy::Skip | OverlapPolicy::Wait => self.running().next().is_some(),
            OverlapPolicy::Allow | OverlapPolicy::Replace => self.running().count() >= RUNNING_MAX,
        }
    }

    fn is_waiting(&self) -> bool {
        self.schedule.overlap == OverlapPolicy::Wait && self.is_blocked()
    }

    /// Returns the time at which [`take_due`](Self::take_due) next has work.
    pub(super) fn deadline(&self, timetable: &Timetable) -> Option<i64> {
        self.cursor.upcoming(timetable).nth(self.is_waiting().into()).filter(|_| self.is_active())
    }

    /// Records the ticks up to `now` that do not run, and returns one that does. The caller must then
    /// [`start`](Self::start) it or [`fail`](Self::fail) it.
    pub(super) fn take_due(&mut self, timetable: &Timetable, now: i64) -> Option<Tick> {
        if !self.is_active() {
            return None;
        }
        let due = self.cursor.due(timetable, now)?;
        // Only the latest tick of the timetable may run. If this is not the one, the next call goes on.
        if timetable.after(due.last).is_some_and(|next| next.at <= now) {
            self.miss(due, now);
            return None;
        }
        let finished = self.history.iter().filter_map(|(run, _)| run.finished_ms).max().map_or(0, seconds);
        let has_waited = |tick: Tick| {
            self.schedule.overlap == OverlapPolicy::Wait && (self.is_blocked() || finished >= tick.at)
        };
        let is_superseded = due.count == 2 && has_waited(due.first);
        let ready = if has_waited(due.last) { finished } else { due.last.at };
        match self.cursor.due(timetable, due.last.at - 1) {
            Some(earlier) if is_superseded => self.skip(earlier, OVERLAP),
            Some(earlier) => self.miss(earlier, now),
            None => {}
        }
        if self.is_waiting() {
            return None;
        } else if self.schedule.missed == MissedPolicy::Skip && now - ready > GRACE {
            self.miss(Span::of(due.last), now);
        } else if self.is_blocked() {
            self.skip(Span::of(due.last), OVERLAP);
        } else {
            return Some(due.last);
        }
        None
    }

    /// Records all ticks up to `now` as skipped. A paused schedule writes nothing until it is changed.
    pub(super) fn skip_due(&mut self, timetable: &Timetable, now: i64) {
        let reason = match (&self.revoked, self.is_paused) {
            (Some(_), _) => "the owner had no permission",
            (None, true) => "the schedule was paused",
            (None, false) => "the schedule was changed",
        };
        while let Some(due) = self.cursor.due(timetable, now) {
            self.skip(due, reason);
        }
    }

    fn skip(&mut self, span: Span, reason: &str) {
        self.cursor.pass(span.last);
        self.totals.skipped += span.count;
        self.append(entry(span, RunOutcome::Skipped, Some(reason)), None);
    }

    fn miss(&mut self, span: Span, now: i64) {
        self.cursor.miss(span.last);
        self.totals.missed += span.count;
        self.missed = Some(Missed { last_tick: span.last.at, recorded: now, is_followed: false });
        let reason = "the cluster was down or had no quorum, or its clock jumped";
        self.append(entry(span, RunOutcome::Missed, Some(reason)), None);
    }

    /// Records the batch of a tick.
    pub(super) fn start(&mut self, tick: Tick, id: BatchId, name: String, now_ms: u64) -> ScheduleRun {
        self.cursor.pass(tick);
        self.append_run(Span::of(tick), id, name, now_ms)
    }

    /// Records the batch of a manual run, which uses no tick even if it stands for one.
    pub(super) fn start_manual(
        &mut self,
        tick_ms: u64,
        id: BatchId,
        name: String,
        now_ms: u64,
    ) -> ScheduleRun {
        let span = Span { count: 0, ..Span::of(Tick { at: seconds(tick_ms), local: 0 }) };
        self.append_run(span, id, name, now_ms)
    }

    fn append_run(&mut self, span: Span, id: BatchId, name: String, now_ms: u64) -> ScheduleRun {
        let run = entry(span, RunOutcome::Running, None);
        let run = ScheduleRun { batch: Some(name), is_kept: true, started_ms: Some(now_ms), ..run };
        self.totals.started += 1;
        self.append(run.clone(), Some(id));
        run
    }

    /// Checks that a time has passed, and that it is a tick of the timetable or of the history.
    pub(super) fn check_past_tick(
        &self,
        timetable: &Timetable,
        tick_ms: u64,
        now_ms: u64,
    ) -> Result<(), BatchError> {
        let is_recorded =
            self.history.iter().any(|(run, _)| [run.tick_ms, run.last_tick_ms].contains(&tick_ms));
        let next_ms = timetable.ticks_after(tick_ms.saturating_sub(1_000)).next().unwrap_or_default();
        let problem = if tick_ms > now_ms {
            "is in the future".to_owned()
        } else if !is_recorded && next_ms != tick_ms {
            format!("is not a tick of the schedule; the next one after it is {}", timetable.format(next_ms))
        } else {
            return Ok(());
        };
        Err(BatchError::invalid(format!("{} {problem}", timetable.format(tick_ms))))
    }

    /// Ends the problem of the latest missed tick if a manual run has made up for it. The problem then concerns the
    /// missed tick before it, if there is one.
    pub(super) fn settle_missed(&mut self) {
        while let Some(missed) = self.missed {
            let tick_ms = milliseconds(missed.last_tick);
            let mut runs = self.history.iter().map(|(run, _)| run);
            if !runs.clone().any(|run| run.outcome == RunOutcome::Succeeded && run.tick_ms == tick_ms) {
                return;
            }

            let has_earlier = |run: &&ScheduleRun| {
                run.outcome == RunOutcome::Missed && run.tick_ms < tick_ms && tick_ms <= run.last_tick_ms
            };
            self.missed = runs.find(has_earlier).zip(self.timetable().ok()).map(|(span, timetable)| {
                let (_, previous) =
                    timetable.advance(timetable.position(seconds(span.tick_ms)), missed.last_tick - 1);
                Missed { last_tick: previous.at, ..missed }
            });
        }
    }

    /// Records a tick whose batch cannot be created.
    pub(super) fn fail(&mut self, tick: Tick, error: &BatchError) {
        let mut reason = format!("the run cannot be created: {error}");
        reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
        self.cursor.pass(tick);
        self.totals.failed += 1;
        self.append(entry(Span::of(tick), RunOutcome::Failed, Some(&reason)), None);
        self.failure = Some(reason);
    }

    fn append(&mut self, run: ScheduleRun, id: Option<BatchId>) {
        match self.history.last_mut() {
            Some((last, None))
                if id.is_none()
                    && (last.outcome, &last.reason) == (run.outcome, &run.reason)
                    && last.last_tick_ms < run.tick_ms =>
            {
                (last.ticks, last.last_tick_ms) = (last.ticks + run.ticks, run.last_tick_ms);
            }
            _ => self.history.push((run, id)),
        }
        let mut excess = self.history.len().saturating_sub(HISTORY_MAX);
        self.history.retain(|(run, _)| {
            let is_kept = excess == 0 || run.is_kept;
            excess = excess.saturating_sub(1);
            is_kept
        });
    }

    /// Reopens the ticks that a clock that was ahead has recorded as missed. Returns whether there were any.
    pub(super) fn rewind(&mut self, timetable: &Timetable, now: i64) -> bool {
        if !self.cursor.rewind(timetable, now) {
            return false;
        }
        let is_future = |run: &ScheduleRun, ms| run.outcome == RunOutcome::Missed && seconds(ms) > now;
        self.history.retain(|(run, _)| !is_future(run, run.tick_ms));
        for (run, _) in self.history.iter_mut().filter(|(run, _)| is_future(run, run.last_tick_ms)) {
            let (count, last) = timetable.advance(timetable.position(seconds(run.tick_ms)), now);
            (run.ticks, run.last_tick_ms) = (count + 1, milliseconds(last.at));
        }
        let last = self.history.iter().rfind(|(run, _)| run.outcome == RunOutcome::Missed);
        self.missed = self.missed.zip(last).map(|(missed, (run, _))| Missed {
            last_tick: seconds(run.last_tick_ms),
            recorded: now.min(missed.recorded),
            ..missed
        });
        true
    }

    /// Copies the state of each run's batch into the history. A retry of the batch changes its outcome again.
    pub(super) fn observe(&mut self, observe: impl Fn(BatchId) -> Observed) {
        let mut changed = Vec::new();
        for (index, (run, id)) in self.history.iter_mut().enumerate() {
            let Some(id) = id.filter(|_| run.is_kept) else { continue };
            match observe(id) {
                Observed::Exists { outcome, reason, changed_ms } if outcome != run.outcome => {
                    (run.outcome, run.reason) = (outcome, reason);
                    run.finished_ms = (outcome != RunOutcome::Running).then_some(changed_ms);
                    self.totals.failed += u64::from(outcome == RunOutcome::Failed);
                    self.totals.succeeded += u64::from(outcome == RunOutcome::Succeeded);
                    changed.push(index);
                }
                Observed::Exists { .. } | Observed::Unreadable => {}
                Observed::Gone if run.outcome == RunOutcome::Running => {
                    (run.outcome, run.is_kept) = (RunOutcome::Unknown, false);
                }
                Observed::Gone => run.is_kept = false,
            }
        }
        if self.has_outgrown_its_interval(&changed) {
            self.failure = Some(format!(
                "at least {REPLACED_MAX} runs in a row were replaced before they finished; lengthen the \
                 interval, or change `overlap`"
            ));
            return;
        }
        let is_conclusive = |outcome| matches!(outcome, RunOutcome::Succeeded | RunOutcome::Failed);
        let latest = self.history.iter().rposition(|(run, _)| is_conclusive(run.outcome));
        let Some(index) = latest.filter(|index| changed.contains(index)) else { return };
        let ScheduleRun { outcome, batch, reason, tick_ms, .. } = &self.history[index].0;
        self.failure = (*outcome == RunOutcome::Failed).then(|| {
            format!("run {} has failed: {}", batch.as_deref().unwrap_or(""), reason.as_deref().unwrap_or(""))
        });
        if let Some(missed) = &mut self.missed {
            missed.is_followed |= *outcome == RunOutcome::Succeeded && seconds(*tick_ms) > missed.last_tick;
        }
    }

    /// Returns whether too many runs in a row were replaced, and the latest is among the `changed` entries.
    fn has_outgrown_its_interval(&self, changed: &[usize]) -> bool {
        let runs = self.history.iter().enumerate().rev();
        let replaced: Vec<usize> = runs
            .filter(|(_, (run, id))| id.is_some() && run.outcome != RunOutcome::Running)
            .take_while(|(_, (run, _))| run.outcome == RunOutcome::Cancelled)
            .map(|(index, _)| index)
            .collect();
        self.schedule.overlap == OverlapPolicy::Replace
            && replaced.len() >= REPLACED_MAX
            && changed.contains(&replaced[0])
    }

    /// Returns the finished runs whose batches are no longer to be kept.
    pub(super) fn surplus(&self) -> Vec<BatchId> {
        let mut counts = [0, 0];
        let finished =
            self.history.iter().rev().filter(|(run, _)| run.is_kept && run.outcome != RunOutcome::Running);
        let surplus = finished.filter(|(run, _)| {
            let count = &mut counts[usize::from(run.outcome == RunOutcome::Succeeded)];
            *count += 1;
            *count > self.schedule.keep
        });
        surplus.filter_map(|(_, id)| *id).collect()
    }
}

fn entry(span: Span, outcome: RunOutcome, reason: Option<&str>) -> ScheduleRun {
    ScheduleRun {
        tick_ms: milliseconds(span.first.at),
        last_tick_ms: milliseconds(span.last.at),
        ticks: span.count,
        outcome,
        reason: reason.map(str::to_owned),
        batch: None,
        is_kept: false,
        started_ms: None,
        finished_ms: None,
    }
}
