//! The CPU cost of a roster change before any worker moves: computing the placement, the plan and the owner
//! of every worker.

use phalanx::{Address, NodeId};
use phalanx_base::{AddressList, Generation, RosterEntry, RosterState, RosterView};
use phalanx_placement::{Placement, Plan};

use crate::Failure;
use crate::arguments::Arguments;
use crate::report::{Bar, Row, Unit};

const CONTROLS: usize = 128;
const WORKERS: usize = 100_000;

/// Measures the time to recompute worker placement after one of 128 control nodes leaves.
pub(super) fn plan_100k(arguments: &Arguments) -> Vec<Row> {
    let (unit, bar) = (Unit::Milliseconds, Bar::ValueMax(200.0));
    vec![match measure(arguments.rounds) {
        Ok(times) => Row::absolute("plan_100k", unit, bar, &times)
            .with_note("thread CPU time, which other processes do not affect"),
        Err(error) => Row::missing("plan_100k", "", unit, bar, &error.to_string()),
    }]
}

fn measure(rounds: usize) -> Result<Vec<f64>, Failure> {
    let workers: Result<Vec<NodeId>, _> =
        (0..WORKERS).map(|number| format!("worker-{number}").parse()).collect();
    let workers = workers?;
    let entries: Result<Vec<RosterEntry>, Failure> = (0..CONTROLS).map(entry).collect();
    let mut entries = entries?;
    let before = Placement::compute(&RosterView::new(entries.clone()));
    entries.remove(CONTROLS / 2);
    let after = RosterView::new(entries);
    (0..rounds).map(|_| change(&before, &after, &workers)).collect()
}

fn change(before: &Placement, after: &RosterView, workers: &[NodeId]) -> Result<f64, Failure> {
    let begin_ms = cpu_ms();
    let after = Placement::compute(after);
    let plan = Plan::between(before, &after);
    let moved = workers.iter().filter(|worker| before.owner_of(worker) != after.owner_of(worker)).count();
    let elapsed_ms = cpu_ms() - begin_ms;
    // Sanity check: when one of 128 nodes leaves, some workers must move, but not all.
    if plan.is_empty() || moved == 0 || moved == workers.len() {
        return Err(format!("implausible plan: {moved} workers moved").into());
    }
    Ok(elapsed_ms)
}

/// Returns this thread's CPU time in milliseconds. The computation never blocks, so this equals its elapsed
/// time on an otherwise idle machine.
#[cfg(unix)]
fn cpu_ms() -> f64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    time.tv_sec as f64 * 1e3 + time.tv_nsec as f64 / 1e6
}

/// Returns wall-clock time in milliseconds, on platforms without a thread CPU clock.
#[cfg(not(unix))]
fn cpu_ms() -> f64 {
    static BEGIN: std::sync::LazyLock<tokio::time::Instant> =
        std::sync::LazyLock::new(tokio::time::Instant::now);
    BEGIN.elapsed().as_secs_f64() * 1e3
}

fn entry(number: usize) -> Result<RosterEntry, Failure> {
    let address: Address = format!("10.0.0.{number}:7000").parse()?;
    Ok(RosterEntry {
        node: format!("control-{number}").parse()?,
        generation: Generation::from_u64(1),
        state: RosterState::Active,
        weight: 1,
        zone: format!("zone-{}", number % 3),
        addresses: AddressList::new([address])?,
        version: 1,
    })
}
