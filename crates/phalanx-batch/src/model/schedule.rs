//! The settings and the status of a schedule, and the requests about schedules.

use std::str::FromStr;

use phalanx_jobs::items::BatchId;
use serde::{Deserialize, Serialize};

use crate::model::error::BatchError;
use crate::model::is_name_character;
use crate::model::timetable::Timetable;

const NAME_BYTES_MAX: usize = 48;
const KEEP_MAX: u32 = 30;

/// Defines an enum of plain variants, with the names that users read and write.
macro_rules! named {
    ($(#[$meta:meta])* $type:ident { $($(#[$doc:meta])* $variant:ident = $name:literal,)* }) => {
        $(#[$meta])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
        #[non_exhaustive]
        pub enum $type { $($(#[$doc])* $variant,)* }

        impl $type {
            /// Returns the name that the CLI, the HTTP API and metrics use.
            #[must_use]
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }
        }

        impl FromStr for $type {
            type Err = BatchError;

            fn from_str(text: &str) -> Result<Self, BatchError> {
                match text {
                    $($name => Ok(Self::$variant),)*
                    _ => Err(BatchError::invalid(
                        format!("unknown value \"{text:.32}\"; use one of {}", [$($name),*].join(", ")),
                    )),
                }
            }
        }
    };
}

named! {
    /// The policy for ticks that passed while the cluster was down or had no quorum.
    MissedPolicy {
        /// Runs the latest tick, no matter how late it is. The earlier ticks are recorded as missed.
        Once = "once",
        /// Runs the latest tick only if it is at most five minutes late.
        Skip = "skip",
    }
}

named! {
    /// The policy for a tick that arrives while an earlier run has not finished.
    OverlapPolicy {
        /// Skips the tick.
        Skip = "skip",
        /// Starts the run when the earlier one has finished. If another tick arrives meanwhile, the waiting tick is skipped,
        /// and the new tick waits in its place.
        Wait = "wait",
        /// Cancels the earlier run, and starts the new one.
        Replace = "replace",
        /// Starts the run, unless the schedule already has 16 unfinished runs.
        Allow = "allow",
    }
}

named! {
    /// Whether a schedule starts runs.
    ScheduleState {
        /// Each tick starts a run.
        Active = "active",
        /// An operator has paused the schedule.
        Paused = "paused",
        /// The schedule is paused because its owner was revoked or has lost a permission.
        Revoked = "revoked",
    }
}

named! {
    /// The outcome of a tick.
    RunOutcome {
        /// The batch has not finished.
        Running = "running",
        /// Every item has succeeded.
        Succeeded = "succeeded",
        /// Items have failed, or the batch could not be created.
        Failed = "failed",
        /// The batch was cancelled.
        Cancelled = "cancelled",
        /// The batch was removed before its outcome was recorded.
        Unknown = "unknown",
        /// The schedule was paused, or an earlier run had not finished.
        Skipped = "skipped",
        /// The cluster could not start the run in time.
        Missed = "missed",
    }
}

named! {
    /// The category of a [`ScheduleProblem`].
    ScheduleProblemKind {
        /// The latest run has failed, counting only runs that have either succeeded or failed. Also reported when three
        /// consecutive runs were cancelled by the `replace` overlap policy.
        Failed = "failed",
        /// Ticks were missed. The problem ends when those ticks have been run. It also ends once an hour has passed and a
        /// later run has succeeded.
        Missed = "missed",
        /// The owner was revoked, or has lost a permission.
        Revoked = "revoked",
        /// A tick is overdue, an unfinished run blocks later ones, or the clock was set back to before ticks that have
        /// already fired.
        Stalled = "stalled",
    }
}

/// The settings of a schedule, which runs a batch at each tick of a cron expression or an interval.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Schedule {
    /// The name, which is unique among schedules: up to 48 ASCII letters, digits, `.`, `_` and `-`.
    pub name: String,
    /// A cron expression such as `30 2 * * mon-fri` or `@daily`, or an interval such as `15m`.
    pub every: String,
    /// The IANA time zone of the expression. The default is `UTC`.
    pub time_zone: String,
    /// The policy for missed ticks. The default is [`MissedPolicy::Once`].
    pub missed: MissedPolicy,
    /// The policy for overlapping runs. The default is [`OverlapPolicy::Skip`].
    pub overlap: OverlapPolicy,
    /// How many successful runs keep their batch, from 1 to 30. The same number of unsuccessful runs keep theirs too. The
    /// default is 3.
    pub keep: u32,
}

impl Schedule {
    /// Returns a schedule with the default time zone and policies.
    pub fn new(name: impl Into<String>, every: impl Into<String>) -> Self {
        let (name, every, time_zone) = (name.into(), every.into(), "UTC".to_owned());
        Self { name, every, time_zone, missed: MissedPolicy::Once, overlap: OverlapPolicy::Skip, keep: 3 }
    }

    /// Sets the time zone, such as `Europe/Berlin`.
    #[must_use]
    pub fn time_zone(self, name: impl Into<String>) -> Self {
        Self { time_zone: name.into(), ..self }
    }

    /// Sets the policy for missed ticks.
    #[must_use]
    pub fn missed(self, missed: MissedPolicy) -> Self {
        Self { missed, ..self }
    }

    /// Sets the policy for overlapping runs.
    #[must_use]
    pub fn overlap(self, overlap: OverlapPolicy) -> Self {
        Self { overlap, ..self }
    }

    /// Sets how many successful runs keep their batch. The same number of unsuccessful runs keep theirs too.
    #[must_use]
    pub fn keep(self, keep: u32) -> Self {
        Self { keep, ..self }
    }

    /// Validates all settings without a cluster, and returns the timetable.
    #[doc(hidden)]
    pub fn check(&self) -> Result<Timetable, BatchError> {
        let name = &self.name;
        if name.len() > NAME_BYTES_MAX
            || !name.chars().all(is_name_character)
            || name.chars().all(|it| it == '.')
        {
            return Err(BatchError::invalid(format!(
                "\"{name:.64}\" is not a valid schedule name; use up to {NAME_BYTES_MAX} ASCII letters, digits, \
                 '.', '_' and '-'"
            )));
        }
        if !(1..=KEEP_MAX).contains(&self.keep) {
            return Err(BatchError::invalid(format!("keep must be 1 to {KEEP_MAX}")));
        }
        Timetable::new(&self.every, &self.time_zone)
    }
}

/// An entry in a schedule's history. It describes either one run, or consecutive ticks that all started no run for the same
/// reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ScheduleRun {
    /// The nominal time of the first tick, or the time of a manual run, in Unix milliseconds.
    pub tick_ms: u64,
    /// The nominal time of the last tick.
    pub last_tick_ms: u64,
    /// The number of ticks, which is 0 for a manual run.
    pub ticks: u64,
    /// The outcome.
    pub outcome: RunOutcome,
    /// Why the ticks started no run, what failed, or how many items have warnings.
    pub reason: Option<String>,
    /// The name of the run's batch, if one was created.
    pub batch: Option<String>,
    /// Whether that batch still exists.
    pub is_kept: bool,
    /// When the batch was created, in Unix milliseconds.
    pub started_ms: Option<u64>,
    /// When the batch finished, in Unix milliseconds.
    pub finished_ms: Option<u64>,
}

/// A persistent condition of a schedule that needs an operator's attention.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ScheduleProblem {
    /// The category.
    pub kind: ScheduleProblemKind,
    /// A description of the problem, which does not include the schedule's name.
    pub message: String,
    /// The steps that resolve the problem.
    pub advice: String,
}

/// The numbers of runs and ticks of a schedule since it was created.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ScheduleTotals {
    /// The number of batches that were created.
    pub started: u64,
    /// The number of runs that have succeeded.
    pub succeeded: u64,
    /// The number of runs that have failed or could not be created.
    pub failed: u64,
    /// The number of skipped ticks.
    pub skipped: u64,
    /// The number of missed ticks.
    pub missed: u64,
}

/// A schedule, its next ticks and its recent runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ScheduleStatus {
    /// The settings.
    pub schedule: Schedule,
    /// The operator who last applied the schedule, and with whose permissions it runs.
    pub owner: String,
    /// The ID of the template that each run copies.
    #[doc(hidden)]
    pub template: BatchId,
    /// The state.
    pub state: ScheduleState,
    /// The next five ticks, in Unix milliseconds. The first may be due already. A paused schedule skips them.
    pub next_ms: Vec<u64>,
    /// The history, newest first. In a list of schedules, the history is limited to five entries.
    pub runs: Vec<ScheduleRun>,
    /// The counts since the schedule was created.
    pub totals: ScheduleTotals,
    /// The conditions that need attention.
    pub problems: Vec<ScheduleProblem>,
    /// Whether the node has no quorum, so that this status may be out of date.
    pub is_stale: bool,
}

/// A request about schedules. Repeating one has no further effect.
///
/// Any operator may read schedules. To change one, the caller must be its owner or an admin, and must have permission to run
/// the classes of its template.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScheduleRequest {
    /// Creates or updates a schedule, and makes the caller its owner. An update keeps the history, and a schedule that an
    /// operator has paused stays paused. Returns the `Schedule`.
    Apply {
        /// The settings.
        schedule: Box<Schedule>,
        /// The ID of a template that the caller has finished submitting. It replaces the schedule's previous template.
        template: BatchId,
    },
    /// Returns the next page of `Schedules`, sorted by name and starting after this name. An empty page marks the end.
    List(String),
    /// Returns the `Schedule` with this name.
    Find(String),
    /// Starts a run now, even if an operator has paused the schedule. Returns the `ScheduleRun`, or a
    /// `Conflict` if the overlap policy forbids it.
    Run {
        /// The schedule.
        name: String,
        /// The ID of the run's batch, which the client generates at random.
        id: BatchId,
    },
    /// Skips all ticks until the schedule is resumed. Unfinished runs continue. Returns the `Schedule`.
    Pause(String),
    /// Ends a pause, and acknowledges failed and missed runs. Returns the `Schedule`.
    Resume(String),
    /// Deletes a schedule and its template, if the schedule exists. The batches of its runs are kept. Returns `Done`.
    Remove(String),
    /// Like `Run`, for a past tick instead of the current time. Since 0.1.15.
    RunTick {
        /// The schedule.
        name: String,
        /// The ID of the run's batch, which the client generates at random.
        id: BatchId,
        /// The tick, in Unix milliseconds.
        tick_ms: u64,
    },
}
