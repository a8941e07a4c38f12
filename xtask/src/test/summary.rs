//! The outcomes of steps, and the summary at the end of a run.

use std::fmt;
use std::time::{Duration, Instant};

use super::tally::Tally;

/// The result of a step, or of one executable in it.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Passed(Tally),
    Failed(Tally, String),
    Skipped {
        count: usize,
        reason: String,
    },
    /// The step was not run, because an earlier one failed.
    NotRun,
}

/// A line of the summary.
#[derive(Debug)]
pub(super) struct Record {
    pub(super) name: String,
    pub(super) outcome: Outcome,
    pub(super) time: Duration,
    /// The CPU seconds of the command, if one has run.
    pub(super) cpu: Option<f64>,
}

impl Outcome {
    /// Returns the outcome of a step that has failed outside of any test.
    pub(super) fn failed(reason: String) -> Self {
        Self::Failed(Tally { failed: 1, ..Tally::default() }, reason)
    }

    /// Returns the outcome of a step that runs no tests.
    pub(super) fn of(result: Result<(), String>) -> Self {
        result.map_or_else(Self::failed, |()| Self::Passed(Tally::ONE_PASSED))
    }

    fn tally(&self) -> Tally {
        match self {
            Self::Passed(tally) | Self::Failed(tally, _) => *tally,
            Self::Skipped { count, .. } => Tally { skipped: *count, ..Tally::default() },
            Self::NotRun => Tally { skipped: 1, ..Tally::default() },
        }
    }
}

impl Record {
    /// Creates the record of something that took no time.
    pub(super) fn new(name: String, outcome: Outcome) -> Self {
        Self { name, outcome, time: Duration::ZERO, cpu: None }
    }

    pub(super) fn has_failed(&self) -> bool {
        matches!(self.outcome, Outcome::Failed(..))
    }
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.name;
        let cpu = self.cpu.map_or(String::new(), |seconds| format!("{seconds:.1} s CPU"));
        let time = format!("{:>6.1} s {cpu:>13}", self.time.as_secs_f64());

        match &self.outcome {
            Outcome::Passed(Tally::ONE_PASSED) => write!(f, "passed   {time}  {name}"),
            Outcome::Passed(tally) => write!(f, "passed   {time}  {name}  {tally}"),
            Outcome::Failed(tally, reason) => write!(f, "FAILED   {time}  {name}  {tally}: {reason}"),
            Outcome::Skipped { reason, .. } => write!(f, "SKIPPED  {name}: {reason}"),
            Outcome::NotRun => write!(f, "not run  {name}"),
        }
    }
}

/// Returns the summary: one line per record with the failures last, and then the totals.
pub(super) fn summary(records: &[Record], time: Duration) -> String {
    let mut sorted: Vec<&Record> = records.iter().collect();
    sorted.sort_by_key(|record| (record.has_failed(), !matches!(record.outcome, Outcome::Passed(_))));
    let lines: String = sorted.iter().map(|record| format!("{record}\n")).collect();

    let sum = records.iter().map(|record| record.outcome.tally()).fold(Tally::default(), Tally::plus);
    let cpu = records.iter().filter_map(|record| record.cpu).fold(0.0, |sum, seconds| sum + seconds);
    format!("Summary, after {:.1} s and {cpu:.1} s of CPU time\n{lines}{sum}\n", time.as_secs_f64())
}

/// Runs `work`, and returns its result and duration.
#[expect(
    clippy::disallowed_methods,
    reason = "measures the real duration of a step, which no simulation replays"
)]
pub(super) fn timed<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let start = Instant::now();
    (work(), start.elapsed())
}
