//! The JSON views of schedules and their runs.

use phalanx::{ScheduleProblem, ScheduleRun, ScheduleStatus};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::batches::BatchView;
use crate::forms::time;

/// A schedule, its next ticks and its recent runs.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ScheduleView {
    pub name: String,
    /// The operator who last applied the schedule, and with whose permissions it runs.
    pub owner: String,
    /// One of active, paused, and revoked if the owner has lost a permission.
    pub state: String,
    /// Whether the node has no quorum, so that this view may be out of date.
    pub stale: bool,
    /// The cron expression or the interval.
    pub every: String,
    pub time_zone: String,
    /// The policy for ticks that pass while the cluster is down.
    pub missed: String,
    /// The policy for a tick during an earlier run.
    pub overlap: String,
    /// How many successful runs keep their batch. The same number of unsuccessful runs keep theirs too.
    pub keep: u32,
    /// The next five ticks. Only an active schedule runs at them.
    pub next: Vec<String>,
    /// The recent runs, newest first. A list of schedules has only the latest ones.
    pub runs: Vec<ScheduleRunView>,
    pub totals: ScheduleTotalsView,
    /// The conditions that need attention.
    pub problems: Vec<ScheduleProblemView>,
    /// The batch or pipeline that each run copies. Only the description of one schedule has it.
    pub template: Option<BatchView>,
}

/// A run, or consecutive ticks that started none for the same reason.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ScheduleRunView {
    /// The nominal time of the first tick, or the time of a manual run.
    pub tick: String,
    pub last_tick: String,
    /// The number of ticks, which is 0 for a manual run.
    pub ticks: u64,
    /// One of running, succeeded, failed, cancelled, skipped, missed, and unknown if the batch was removed too early.
    pub outcome: String,
    /// Why the ticks started no run, or what failed.
    pub reason: Option<String>,
    /// The name of the run's batch, if one was created.
    pub batch: Option<String>,
    /// Whether that batch still exists.
    pub kept: bool,
    pub started: Option<String>,
    pub finished: Option<String>,
}

/// The counts of runs and ticks since the schedule was created.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, JsonSchema)]
pub struct ScheduleTotalsView {
    pub started: u64,
    pub succeeded: u64,
    pub failed: u64,
    pub skipped: u64,
    pub missed: u64,
}

/// A condition of a schedule that needs attention.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ScheduleProblemView {
    /// One of failed, missed, revoked and stalled.
    pub kind: String,
    pub text: String,
    pub remedy: String,
}

impl From<&ScheduleStatus> for ScheduleView {
    fn from(status: &ScheduleStatus) -> Self {
        let ScheduleStatus { schedule, totals, .. } = status;
        let problem = |problem: &ScheduleProblem| ScheduleProblemView {
            kind: problem.kind.as_str().to_owned(),
            text: problem.message.clone(),
            remedy: problem.advice.clone(),
        };
        Self {
            name: schedule.name.clone(),
            owner: status.owner.clone(),
            state: status.state.as_str().to_owned(),
            stale: status.is_stale,
            every: schedule.every.clone(),
            time_zone: schedule.time_zone.clone(),
            missed: schedule.missed.as_str().to_owned(),
            overlap: schedule.overlap.as_str().to_owned(),
            keep: schedule.keep,
            next: status.next_ms.iter().copied().map(time).collect(),
            runs: status.runs.iter().map(ScheduleRunView::from).collect(),
            totals: ScheduleTotalsView {
                started: totals.started,
                succeeded: totals.succeeded,
                failed: totals.failed,
                skipped: totals.skipped,
                missed: totals.missed,
            },
            problems: status.problems.iter().map(problem).collect(),
            template: None,
        }
    }
}

impl From<&ScheduleRun> for ScheduleRunView {
    fn from(run: &ScheduleRun) -> Self {
        Self {
            tick: time(run.tick_ms),
            last_tick: time(run.last_tick_ms),
            ticks: run.ticks,
            outcome: run.outcome.as_str().to_owned(),
            reason: run.reason.clone(),
            batch: run.batch.clone(),
            kept: run.is_kept,
            started: run.started_ms.map(time),
            finished: run.finished_ms.map(time),
        }
    }
}
