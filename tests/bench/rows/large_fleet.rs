//! Checks that a worker costs the control nodes no more in a cluster of 50,000 than in one of 10,000.

use std::thread::sleep;
use std::time::Duration;

use tokio::time::Instant;

use crate::Failure;
use crate::arguments::Arguments;
use crate::peers::Fleet;
use crate::report::{Bar, Row, Unit};

const CONTROLS: usize = 4;
const FEW: usize = 10_000;
const MANY: usize = 50_000;

/// How long to wait for startup activity to end.
const SETTLE: Duration = Duration::from_secs(40);

/// How long to measure the idle cluster: two heartbeats per worker.
const IDLE: Duration = Duration::from_secs(50);

/// The cost of one idle worker, summed over all control nodes.
struct Cost {
    memory_kb: f64,
    cpu_us_per_second: f64,
}

pub(super) fn workers_50k(_: &Arguments) -> Vec<Row> {
    let (bar, peer) = (Bar::RatioMax(1.1), "10k");
    let kinds = [
        ("workers_50k/memory", Unit::KilobytesPerWorker),
        ("workers_50k/rest", Unit::CpuMicrosecondsPerSecond),
    ];
    match measure() {
        Ok((ready_s, few, many)) => {
            let pairs = [(many.memory_kb, few.memory_kb), (many.cpu_us_per_second, few.cpu_us_per_second)];
            let note = format!("{} more workers were ready after {ready_s:.0} s", MANY - FEW);
            let rows = std::iter::zip(kinds, pairs);
            rows.map(|((name, unit), pair)| Row::compared(name, peer, unit, bar, &[pair]).with_note(&note))
                .collect()
        }
        Err(error) => kinds
            .iter()
            .map(|(name, unit)| Row::missing(name, peer, *unit, bar, &error.to_string()))
            .collect(),
    }
}

fn measure() -> Result<(f64, Cost, Cost), Failure> {
    let mut fleet = Fleet::start_large(CONTROLS)?;
    let memory_before = fleet.memory_bytes();
    fleet.attach(FEW)?;
    let few = cost(&fleet, memory_before, FEW);
    let ready_s = fleet.attach(MANY - FEW)?;
    Ok((ready_s, few, cost(&fleet, memory_before, MANY)))
}

fn cost(fleet: &Fleet, memory_before: f64, workers: usize) -> Cost {
    sleep(SETTLE);
    let workers = workers as f64;
    let memory_kb = (fleet.memory_bytes() - memory_before) / workers / 1e3;
    let (begin, cpu_before) = (Instant::now(), fleet.cpu_us());
    sleep(IDLE);
    let cpu_us = fleet.cpu_us() - cpu_before;
    Cost { memory_kb, cpu_us_per_second: cpu_us / begin.elapsed().as_secs_f64() / workers }
}
