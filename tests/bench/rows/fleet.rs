//! A cluster of 10,000 workers: the time to connect, the idle cost, and the effect of killing or adding a
//! control node.

use std::thread::sleep;
use std::time::Duration;

use tokio::time::Instant;

use crate::Failure;
use crate::arguments::Arguments;
use crate::order::{Measurement, Order};
use crate::peers::Fleet;
use crate::report::{Bar, Row, Unit};

const CONTROLS: usize = 4;
const WORKERS: usize = 10_000;
const REATTACHING: usize = 1_000;

/// The number of workers that are called continuously while a control node is killed or joins.
const BUSY: usize = 100;

/// How long to wait for startup activity to end. Rebalancing starts after the cluster has been stable for 10
/// s.
const SETTLE: Duration = Duration::from_secs(30);

/// How long to measure the idle cluster: four heartbeats per worker.
const IDLE: Duration = Duration::from_secs(20);

/// How long the benchmark calls the workers while the cluster is undisturbed. `CHANGED_MS` is the same
/// duration for the phases in which a control node is killed or joins.
const QUIET_MS: u64 = 10_000;
const CHANGED_MS: u64 = 30_000;

/// Measures the time until all workers are ready, their idle memory and CPU cost, and the time to reconnect.
pub(super) fn workers_10k(_: &Arguments) -> Vec<Row> {
    let kinds = [
        ("workers_10k/ready", Unit::Milliseconds, Bar::ValueMax(40_000.0)),
        ("workers_10k/memory", Unit::KilobytesPerWorker, Bar::ValueMax(64.0)),
        ("workers_10k/rest", Unit::PercentOfACore, Bar::ValueMax(10.0)),
        ("workers_10k/reattach_1000", Unit::Milliseconds, Bar::ValueMax(3_000.0)),
    ];
    match measure() {
        Ok(values) => std::iter::zip(kinds, values)
            .map(|((name, unit, bar), value)| Row::absolute(name, unit, bar, &[value]))
            .collect(),
        Err(error) => kinds
            .iter()
            .map(|(name, unit, bar)| Row::missing(name, "", *unit, *bar, &error.to_string()))
            .collect(),
    }
}

fn measure() -> Result<[f64; 4], Failure> {
    let mut fleet = Fleet::start(CONTROLS)?;
    let memory_before = fleet.memory_bytes();
    let ready_ms = fleet.attach(WORKERS)? * 1e3;
    sleep(SETTLE);
    let memory_kb = (fleet.memory_bytes() - memory_before) / WORKERS as f64 / 1e3;
    let (begin, cpu_before) = (Instant::now(), fleet.cpu_us());
    sleep(IDLE);
    let rest_percent = (fleet.cpu_us() - cpu_before) / begin.elapsed().as_secs_f64() / 1e4;
    let reattach_ms = fleet.reattach(REATTACHING)?.seconds * 1e3;
    Ok([ready_ms, memory_kb, rest_percent, reattach_ms])
}

/// Measures failover after one of four control nodes is killed.
pub(super) fn kill_control(arguments: &Arguments) -> Vec<Row> {
    // All control nodes are present from the start, so there is no rebalancing to wait for.
    let disturbed = disturb(CONTROLS, arguments.workers, Duration::ZERO, |fleet| fleet.kill(CONTROLS - 1));
    let slowest = |name, found: fn(&Disturbed) -> Measurement, ms_max| {
        let (unit, bar) = (Unit::Milliseconds, Bar::ValueMax(ms_max));
        match disturbed.as_ref().map(found) {
            Ok(Measurement { failed, calls, .. }) if failed > 0.0 => {
                Row::missing(name, "", unit, bar, &format!("{failed} of {} calls failed", calls + failed))
            }
            Ok(found) => Row::absolute(name, unit, bar, &[found.max_us / 1e3])
                .with_note(format!("0 of {} calls failed", found.calls)),
            Err(error) => Row::missing(name, "", unit, bar, &error.to_string()),
        }
    };
    let any = slowest("kill_control/any_worker", |disturbed| disturbed.during, 7_000.0);
    let busy = slowest("kill_control/busy_worker", |disturbed| disturbed.busy, 3_000.0);
    let served = ("kill_control/served", Bar::ValueMax(30_000.0));
    let mut rows = rows(served, ("kill_control/quiet_p99", Bar::Reported), disturbed);
    rows.extend([any, busy]);
    rows
}

/// Measures rebalancing after a fourth control node joins.
pub(super) fn join_control(arguments: &Arguments) -> Vec<Row> {
    let (share, p99) = ("join_control/share", "join_control/quiet_p99");
    rows(
        (share, Bar::Reported),
        (p99, Bar::Reported),
        disturb(CONTROLS - 1, arguments.workers, SETTLE, Fleet::join),
    )
}

/// Builds the rows for the duration of a membership change and for the callers' p99 latency during it.
fn rows(
    (change, change_bar): (&str, Bar),
    (p99, p99_bar): (&str, Bar),
    measured: Result<Disturbed, Failure>,
) -> Vec<Row> {
    let (change_unit, p99_unit) = (Unit::Milliseconds, Unit::Microseconds);
    match measured {
        Ok(Disturbed { change_ms, quiet, during, .. }) => {
            let (calls, slowest_ms) = (during.calls + during.failed, during.max_us / 1e3);
            let note =
                format!("{} of {calls} calls failed; the slowest took {slowest_ms:.0} ms", during.failed);
            vec![
                Row::absolute(change, change_unit, change_bar, &[change_ms]),
                Row::compared(p99, "quiet", p99_unit, p99_bar, &[(during.p99_us, quiet.p99_us)])
                    .with_note(note),
            ]
        }
        Err(error) => vec![
            Row::missing(change, "", change_unit, change_bar, &error.to_string()),
            Row::missing(p99, "quiet", p99_unit, p99_bar, &error.to_string()),
        ],
    }
}

struct Disturbed {
    change_ms: f64,
    /// The measurement of calls to each worker in turn, taken before the membership change. `during` measures
    /// the same calls while the membership changes, starting one second earlier.
    quiet: Measurement,
    during: Measurement,
    /// The measurement of calls that are sent to [`BUSY`] workers in turn, so that each worker gets a call
    /// every 100 ms.
    busy: Measurement,
}

fn disturb(
    controls: usize,
    workers: usize,
    settle: Duration,
    change: impl FnOnce(&mut Fleet) -> Result<f64, Failure>,
) -> Result<Disturbed, Failure> {
    let mut fleet = Fleet::start(controls)?;
    fleet.attach(workers)?;
    sleep(settle);
    let sweep = |duration_ms| Order::Sweep { workers, duration_ms };
    fleet.controls[1].send(&Order::Sweep { workers: BUSY, duration_ms: 2 * QUIET_MS + CHANGED_MS })?;
    fleet.controls[0].execute(&sweep(QUIET_MS))?;
    let quiet = fleet.controls[0].execute(&sweep(QUIET_MS))?;
    fleet.controls[0].send(&sweep(CHANGED_MS))?;
    sleep(Duration::from_secs(1));
    let change_ms = change(&mut fleet)? * 1e3;
    let (during, busy) = (fleet.controls[0].result()?, fleet.controls[1].result()?);
    Ok(Disturbed { change_ms, quiet, during, busy })
}
