//! The result of one run, as a value and as text.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::faults::{Class, Episode};
use crate::history::Violation;
use crate::properties::Counts;

/// The environment variable that selects a single seed to replay.
pub const SEED: &str = "PHALANX_SIM_SEED";

/// The environment variable that restricts a run to some of its scheduled faults, given as comma-separated
/// numbers.
pub const ONLY: &str = "PHALANX_SIM_ONLY";

/// The advice in every failure report of a build in which tokio cannot be seeded.
const UNSEEDED: &str = "this build does not replay exactly: set RUSTFLAGS=\"--cfg tokio_unstable\", or put \
                        `rustflags = [\"--cfg\", \"tokio_unstable\"]` under `[build]` in .cargo/config.toml, and run the \
                        test again";

/// The result of running one seed.
#[derive(Debug, Clone)]
pub struct Report {
    /// The seed of the run.
    pub seed: u64,
    /// The hash of the run's trace. With `--cfg tokio_unstable`, the same seed gives the same hash on any machine.
    pub hash: String,
    /// The simulated duration of the run.
    pub simulated: Duration,
    /// The simulation's options, formatted as text.
    pub options: String,
    /// The injected faults in order of their start, each with its number in the schedule.
    pub episodes: Vec<(usize, Episode)>,
    /// The property violations that were detected.
    pub violations: Vec<Violation>,
    /// Counts of the calls, tasks, events, grants and transfers in the run.
    pub counts: Counts,
    /// The number of datagrams that were sent.
    pub datagrams: u64,
    /// The panic message, if the scenario panicked.
    pub failed: Option<String>,
}

impl Report {
    /// Returns whether the run passed: no property was violated and the scenario did not panic.
    #[must_use]
    pub fn is_good(&self) -> bool {
        self.violations.is_empty() && self.failed.is_none()
    }

    /// Returns the number of injected faults of each class.
    #[must_use]
    pub fn classes(&self) -> BTreeMap<Class, usize> {
        let mut classes = BTreeMap::new();
        for (_, episode) in &self.episodes {
            *classes.entry(episode.fault.class()).or_default() += 1;
        }
        classes
    }
}

fn first_failure(report: &Report) -> String {
    let violation = report.violations.first().map(ToString::to_string);
    violation.or_else(|| report.failed.clone()).unwrap_or_default()
}

/// Formats a failed run for a reader: the violations, the fault schedule, and how to replay the run.
#[must_use]
pub fn explain(report: &Report) -> String {
    use std::fmt::Write as _;
    let mut text = String::new();
    // Writing to a `String` cannot fail.
    let _ = writeln!(text, "seed {}: {}", report.seed, first_failure(report));
    let _ = writeln!(text, "options: {}", report.options);
    let _ = writeln!(text, "faults ({}):", report.episodes.len());
    for (number, episode) in &report.episodes {
        let _ = writeln!(text, "  {number:3}  {episode}");
    }
    for violation in report.violations.iter().skip(1).take(9) {
        let _ = writeln!(text, "also {violation}");
    }
    let only: Vec<String> = report.episodes.iter().map(|(number, _)| number.to_string()).collect();
    let _ = writeln!(text, "replay with {SEED}={} {ONLY}={}", report.seed, only.join(","));
    if !cfg!(tokio_unstable) {
        let _ = writeln!(text, "{UNSEEDED}");
    }
    text
}
