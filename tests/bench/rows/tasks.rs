//! Task and event throughput. Each task is started, emits events to its control node and is stopped.

use crate::Failure;
use crate::arguments::Arguments;
use crate::order::{Measurement, Order};
use crate::peers::{Pair, Peer};
use crate::report::{Bar, Row, Unit, median};

/// The duration of one round.
const ROUND_MS: u64 = 2_000;
const WARM_UP_MS: u64 = 700;

/// The number of concurrent tasks.
const CONCURRENCY: usize = 64;

/// The number of events that each task emits in the `events` benchmark. It is small enough that the events of
/// all tasks together fit in the worker's outbox.
const EVENTS: u32 = 1_000;

/// Measures task cycles per second between one control node and one worker.
pub(super) fn tasks(arguments: &Arguments) -> Vec<Row> {
    let (unit, bar) = (Unit::CyclesPerSecond, Bar::ValueMin(5_000.0));
    vec![row("tasks", unit, bar, 1, arguments.rounds)]
}

/// Measures events per second from one worker to its control node. Each is acknowledged after its handler
/// returns.
pub(super) fn events(arguments: &Arguments) -> Vec<Row> {
    vec![row("events", Unit::EventsPerSecond, Bar::Reported, EVENTS, arguments.rounds)]
}

/// Measures task cycles (start, emit, stop) in which each task emits `events` events. Returns the event rate
/// as a row of the benchmark report.
fn row(name: &str, unit: Unit, bar: Bar, events: u32, rounds: usize) -> Row {
    match measure(events, rounds) {
        Ok(found) => {
            let each = f64::from(events);
            let rates: Vec<f64> = found.iter().map(|figures| figures.rate() * each).collect();
            let cpu_us =
                median(found.iter().map(|figures| figures.cpu_us_per_call() / each)).unwrap_or_default();
            Row::absolute(name, unit, bar, &rates)
                .with_note(format!("{cpu_us:.0} µs of CPU each, for both ends"))
        }
        Err(error) => Row::missing(name, "", unit, bar, &error.to_string()),
    }
}

fn measure(events: u32, rounds: usize) -> Result<Vec<Measurement>, Failure> {
    let mut pair = Pair::start(Peer::Ours)?;
    let order = |duration_ms| Order::Cycles { concurrency: CONCURRENCY, events: events.into(), duration_ms };
    pair.measure(&order(WARM_UP_MS))?;
    (0..rounds).map(|_| pair.measure(&order(ROUND_MS))).collect()
}
