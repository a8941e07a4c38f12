//! Named tasks against unnamed ones, and `Control::run` against `Control::map` in a large cluster.

use crate::Failure;
use crate::arguments::Arguments;
use crate::peers::Sessions;
use crate::report::{Bar, Row, Unit};

/// Enough workers for [`NAMES`] tasks.
const WORKERS: usize = 64;

const NAMES: usize = 100_032;

/// Two operations whose rates are compared.
struct Comparison {
    row: &'static str,
    ours: &'static str,
    baseline: &'static str,
    workers: usize,
    /// The number of operations in one round.
    count: usize,
    ratio_min: f64,
}

const COMPARISONS: [Comparison; 3] = [
    Comparison {
        row: "sessions_start",
        ours: "start-named",
        baseline: "start",
        workers: WORKERS,
        count: 6_400,
        ratio_min: 0.5,
    },
    Comparison {
        row: "sessions_command",
        ours: "command-named",
        baseline: "command",
        workers: WORKERS,
        count: 32_000,
        ratio_min: 0.9,
    },
    Comparison {
        row: "sessions_run",
        ours: "run",
        baseline: "map",
        workers: 1_000,
        count: 6_400,
        ratio_min: 0.6,
    },
];

pub(super) fn sessions(arguments: &Arguments) -> Vec<Row> {
    let mut rows = Vec::new();
    for comparison in COMPARISONS.iter().filter(|comparison| arguments.wants(comparison.row)) {
        let Comparison { row, baseline, .. } = comparison;
        let bar = Bar::RatioMin(comparison.ratio_min);
        rows.push(match comparison.rates(arguments.rounds) {
            Ok(rates) => Row::compared(row, baseline, Unit::CallsPerSecond, bar, &rates),
            Err(error) => Row::missing(row, baseline, Unit::CallsPerSecond, bar, &error.to_string()),
        });
    }

    let row = "sessions_run_1";
    if arguments.wants(row) {
        let bar = Bar::RatioMax(2.5);
        rows.push(match lone_run_times(arguments.rounds) {
            Ok(times) => Row::compared(row, "1 worker", Unit::Microseconds, bar, &times),
            Err(error) => Row::missing(row, "1 worker", Unit::Microseconds, bar, &error.to_string()),
        });
    }

    let row = "sessions_memory";
    if arguments.wants(row) {
        let bar = Bar::ValueMax(1.0);
        rows.push(match kilobytes_per_name() {
            Ok(kilobytes) => Row::absolute(row, Unit::KilobytesPerClient, bar, &[kilobytes]),
            Err(error) => Row::missing(row, "", Unit::KilobytesPerClient, bar, &error.to_string()),
        });
    }
    rows
}

impl Comparison {
    fn rates(&self, rounds: usize) -> Result<Vec<(f64, f64)>, Failure> {
        let mut sessions = Sessions::start(self.workers)?;
        let mut round = || {
            let ours = sessions.measure(self.ours, self.count)?;
            let baseline = sessions.measure(self.baseline, self.count)?;
            Ok((ours.rate(), baseline.rate()))
        };

        // The first round warms the cluster up.
        round()?;
        (0..rounds).map(|_| round()).collect()
    }
}

/// Returns the mean microseconds of one caller's tasks with 1,000 workers, and with one.
fn lone_run_times(rounds: usize) -> Result<Vec<(f64, f64)>, Failure> {
    let mut large = Sessions::start(1_000)?;
    let mut small = Sessions::start(1)?;
    let time = |sessions: &mut Sessions| Ok::<_, Failure>(1e6 / sessions.measure("run-alone", 2_000)?.rate());
    let mut round = || Ok((time(&mut large)?, time(&mut small)?));

    // The first round warms the clusters up.
    round()?;
    (0..rounds).map(|_| round()).collect()
}

/// Returns how much more the largest control node grows for a named task than for an unnamed one.
fn kilobytes_per_name() -> Result<f64, Failure> {
    let growth = |operation| {
        let mut sessions = Sessions::start(WORKERS)?;
        sessions.measure("start-named", 6_400)?;
        let before = sessions.memory_bytes();
        sessions.measure(operation, NAMES)?;
        let growths = std::iter::zip(before, sessions.memory_bytes()).map(|(before, after)| after - before);
        Ok::<_, Failure>(growths.fold(0.0, f64::max))
    };
    Ok((growth("start-named")? - growth("start")?) / NAMES as f64 / 1e3)
}
