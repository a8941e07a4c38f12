//! One batch of long items on 10,000 workers, against the same batch on 100.

use std::iter::zip;
use std::thread::sleep;
use std::time::Duration;

use tokio::time::Instant;

use crate::Failure;
use crate::arguments::Arguments;
use crate::helper::Helper;
use crate::order::Order;
use crate::peers::Fleet;
use crate::report::{Bar, Row, Unit};

const CONTROLS: usize = 3;
const FEW: usize = 100;
const ITEMS_PER_WORKER: usize = 4;
const ITEM_MS: u64 = 30_000;

/// How long to wait for startup activity to end, and how long to measure the idle cluster after that.
const SETTLE: Duration = Duration::from_secs(15);
const IDLE: Duration = Duration::from_secs(15);

struct Run {
    busy_percent: f64,
    /// The CPU time per item beyond the idle use, of the control node with the most, which is the scheduler's.
    cpu_us: f64,
    timing: String,
    cost: String,
}

pub(super) fn items_10k(arguments: &Arguments) -> Vec<Row> {
    let busy = ("items_10k/busy", Unit::PercentOfSlots, Bar::ValueMin(95.0));
    let cpu = ("items_10k/cpu", Unit::CpuMicrosecondsPerItem, Bar::RatioMax(2.0));
    let baseline = format!("{FEW} workers");
    let row = |(name, unit, bar), values| Row::compared(name, &baseline, unit, bar, &[values]);
    match measure(arguments.workers).and_then(|many| Ok((many, measure(FEW)?))) {
        Ok((many, few)) => vec![
            row(busy, (many.busy_percent, few.busy_percent)).with_note(many.timing),
            row(cpu, (many.cpu_us, few.cpu_us)).with_note(many.cost).with_note(few.cost),
        ],
        Err(error) => [busy, cpu]
            .map(|(name, unit, bar)| Row::missing(name, &baseline, unit, bar, &error.to_string()))
            .into(),
    }
}

fn measure(workers: usize) -> Result<Run, Failure> {
    let directory = tempfile::tempdir()?;
    let mut fleet = Fleet::start_with_stores(CONTROLS, directory.path())?;
    fleet.attach(workers)?;
    sleep(SETTLE);
    let cpu_us = |fleet: &Fleet| Vec::from_iter(fleet.controls.iter().map(Helper::cpu_us));
    let settled = cpu_us(&fleet);
    sleep(IDLE);
    let (begin, before, count) = (Instant::now(), cpu_us(&fleet), ITEMS_PER_WORKER * workers);
    let batch = fleet.controls[0].execute(&Order::Items { count, slots: workers, duration_ms: ITEM_MS })?;
    let idle_periods = begin.elapsed().div_duration_f64(IDLE);
    let idle = zip(&before, settled).map(|(end, start)| (end - start) * idle_periods / batch.calls);
    let gross = Vec::from_iter(zip(cpu_us(&fleet), &before).map(|(end, start)| (end - start) / batch.calls));
    let net = Vec::from_iter(zip(&gross, idle).map(|(gross, idle)| gross - idle));
    let (ramp_s, net_us, gross_us) = (batch.max_us / 1e6, net.iter().sum::<f64>(), gross.iter().sum::<f64>());
    let run = Run {
        busy_percent: 100.0 * batch.busy_slots / workers as f64,
        cpu_us: net.into_iter().fold(0.0, f64::max),
        timing: format!("filling the slots took {ramp_s:.1} s, and the batch {:.1} s", batch.seconds),
        cost: format!(
            "all control nodes of {workers} workers: {net_us:.0} µs, or {gross_us:.0} with their idle use"
        ),
    };
    eprintln!("bench: {:.1} % busy; {}; {}", run.busy_percent, run.timing, run.cost);
    Ok(run)
}
