//! Derives a schedule's state and problems from its record and the time, so that every node reports the same ones.

use super::cursor::SKEW;
use super::record::{GRACE, Record};
use crate::model::error::BatchError;
use crate::model::schedule::{
    RunOutcome, ScheduleProblem, ScheduleProblemKind as Kind, ScheduleRun, ScheduleState, ScheduleStatus,
};
use crate::model::timetable::{Timetable, milliseconds, seconds};

const HOUR: i64 = 3_600;

/// The number of ticks that a run must have blocked, in at least an hour, before that raises an alert.
const BLOCKED_TICKS: u64 = 3;

impl Record {
    pub(super) fn state(&self) -> ScheduleState {
        match (&self.revoked, self.is_paused) {
            (Some(_), _) => ScheduleState::Revoked,
            (None, true) => ScheduleState::Paused,
            (None, false) => ScheduleState::Active,
        }
    }

    /// Returns the status with the latest `runs` entries of the history.
    pub(super) fn status(mut self, now: i64, runs: usize, is_stale: bool) -> ScheduleStatus {
        let (timetable, mut next_ms) = (self.timetable(), Vec::new());
        if let Ok(timetable) = &timetable {
            self.rewind(timetable, now);
            if !self.is_active() {
                self.skip_due(timetable, now);
            }
            next_ms.extend(self.cursor.upcoming(timetable).take(5).map(milliseconds));
        }
        ScheduleStatus {
            state: self.state(),
            problems: self.problems(timetable.as_ref(), now, false),
            schedule: self.schedule,
            owner: self.owner.name,
            template: self.template,
            next_ms,
            runs: self.history.into_iter().rev().take(runs).map(|(run, _)| run).collect(),
            totals: self.totals,
            is_stale,
        }
    }

    /// Returns the problems, the most serious first. A schedule that an operator has paused has none.
    /// `for_alerts` omits a run that has blocked ticks only briefly, which is routine for some schedules.
    pub(super) fn problems(
        &self,
        timetable: Result<&Timetable, &BatchError>,
        now: i64,
        for_alerts: bool,
    ) -> Vec<ScheduleProblem> {
        let (name, mut problems) = (&self.schedule.name, Vec::new());
        let mut add = |kind, message, advice| problems.push(ScheduleProblem { kind, message, advice });
        if self.is_paused {
            return Vec::new();
        }
        if let Some(reason) = &self.revoked {
            let advice = format!(
                "To take it over, apply it again as an admin. If its owner has the permission again, the owner \
                 can run `phalanx schedule resume {name}`."
            );
            add(Kind::Revoked, format!("it is paused, because {reason}"), advice);
        } else if let Some((message, advice)) = self.stall(timetable, now, for_alerts) {
            add(Kind::Stalled, message, advice);
        }

        let advice = |command: String| {
            format!(
                "See `phalanx schedule describe {name}`. Run that tick with `phalanx {command}`, or acknowledge this with \
                 `phalanx schedule resume {name}`."
            )
        };
        let run_tick = |tick_ms: Option<u64>| match tick_ms.zip(timetable.ok()) {
            Some((tick_ms, timetable)) => format!("schedule run {name} --tick {}", timetable.format(tick_ms)),
            None => format!("schedule run {name}"),
        };

        if let Some(failure) = &self.failure {
            let new_run = run_tick(self.failed_run().map(|run| run.last_tick_ms));
            let advice = match self.failed_run() {
                Some(ScheduleRun { batch: Some(batch), is_kept: true, .. }) => format!(
                    "{} If you have corrected the schedule since, use `phalanx {new_run}` instead.",
                    advice(format!("batch retry {batch}"))
                ),
                _ => advice(new_run),
            };
            add(Kind::Failed, failure.clone(), advice);
        }
        if let (Some(missed), Ok(timetable)) = (self.missed, timetable)
            && (!missed.is_followed || (now - missed.recorded).abs() < HOUR)
        {
            let last_ms = milliseconds(missed.last_tick);
            let message = format!("it has missed ticks, most recently {}", timetable.format(last_ms));
            add(Kind::Missed, message, advice(run_tick(Some(last_ms))));
        }
        problems
    }

    /// Returns the latest conclusive run, if that has failed.
    fn failed_run(&self) -> Option<&ScheduleRun> {
        let is_conclusive = |outcome| matches!(outcome, RunOutcome::Succeeded | RunOutcome::Failed);
        let (run, _) = self.history.iter().rfind(|(run, _)| is_conclusive(run.outcome))?;
        (run.outcome == RunOutcome::Failed).then_some(run)
    }

    /// Returns why an active schedule starts no runs, and what to do.
    fn stall(
        &self,
        timetable: Result<&Timetable, &BatchError>,
        now: i64,
        for_alerts: bool,
    ) -> Option<(String, String)> {
        let name = &self.schedule.name;
        let timetable = match timetable {
            Ok(timetable) => timetable,
            Err(error) => return Some((error.to_string(), "Upgrade all control nodes.".to_owned())),
        };
        let format = |at| timetable.format(milliseconds(at));
        let deadline = self.deadline(timetable)?;
        if deadline < now - GRACE {
            let advice = "Check the quorum, the quota and the clocks with `phalanx doctor`.".to_owned();
            return Some((format!("the tick {} is overdue", format(deadline)), advice));
        }
        let next = self.cursor.upcoming(timetable).next()?;
        if timetable.after(timetable.position(now + SKEW)).is_some_and(|tick| tick.at < next) {
            let message = format!(
                "its ticks before {} are already used, because a clock was or is wrong",
                format(next)
            );
            let advice = format!(
                "Check the clocks of the control nodes. To run those ticks again, run `phalanx schedule rm \
                 {name}`, and apply the schedule again."
            );
            return Some((message, advice));
        }
        let (last, blocker) = (&self.history.last()?.0, self.running().next()?.0.batch.as_ref()?);
        let is_long = last.ticks >= BLOCKED_TICKS && now - seconds(last.tick_ms) >= HOUR;
        ((is_long || !for_alerts) && last.reason.as_deref().is_some_and(crate::compat::is_overlap)).then(
            || {
                let ticks = if last.ticks == 1 { "tick was" } else { "ticks were" };
                let message = format!("run {blocker} has not finished, so {} {ticks} skipped", last.ticks);
                (
                    message,
                    format!("See `phalanx batch describe {blocker}`. Cancel that run, or set a timeout."),
                )
            },
        )
    }
}
