//! The dashboard with 10,000 workers: the page load time, and the CPU cost of one viewer.

use std::thread::sleep;
use std::time::Duration;

use crate::Failure;
use crate::arguments::Arguments;
use crate::order::Order;
use crate::peers::Fleet;
use crate::report::{Bar, Row, Unit};

const CONTROLS: usize = 4;
const WORKERS: usize = 10_000;

/// How long to wait for startup activity to end.
const SETTLE: Duration = Duration::from_secs(30);

/// How long to measure page loads.
const LOAD_MS: u64 = 20_000;

/// The duration of each CPU measurement, which covers six heartbeats per worker. The control nodes are
/// measured before, while and after a viewer watches.
const WATCH_MS: u64 = 30_000;

pub(super) fn page_10k(_: &Arguments) -> Vec<Row> {
    let kinds = [
        ("page_10k/load", Unit::Milliseconds, Bar::ValueMax(100.0)),
        ("page_10k/viewer", Unit::PercentOfACore, Bar::ValueMax(2.0)),
    ];
    match measure() {
        Ok((values, note)) => std::iter::zip(kinds, values)
            .map(|((name, unit, bar), value)| Row::absolute(name, unit, bar, &[value]).with_note(&note))
            .collect(),
        Err(error) => kinds
            .iter()
            .map(|(name, unit, bar)| Row::missing(name, "", *unit, *bar, &error.to_string()))
            .collect(),
    }
}

fn measure() -> Result<([f64; 2], String), Failure> {
    let mut fleet = Fleet::start(CONTROLS)?;
    fleet.attach(WORKERS)?;
    sleep(SETTLE);
    let pages = fleet.controls[0].execute(&Order::Pages { duration_ms: LOAD_MS })?;
    let idle_before = idle_cpu_percent(&fleet);
    let cpu_us = fleet.cpu_us();
    let watched = fleet.controls[0].execute(&Order::Watch { duration_ms: WATCH_MS })?;
    let with_viewer = (fleet.cpu_us() - cpu_us) / watched.seconds / 1e4;
    let viewer = with_viewer - f64::midpoint(idle_before, idle_cpu_percent(&fleet));
    let note = format!(
        "page size {:.0} kB, slowest load {:.0} ms; the viewer received {:.0} kB in {:.0} s",
        pages.bytes / 1e3,
        pages.max_us / 1e3,
        watched.bytes / 1e3,
        watched.seconds
    );
    Ok(([pages.p50_us / 1e3, viewer], note))
}

/// Measures the control nodes' CPU use without a viewer, as a percentage of one core.
fn idle_cpu_percent(fleet: &Fleet) -> f64 {
    let before = fleet.cpu_us();
    sleep(Duration::from_millis(WATCH_MS));
    (fleet.cpu_us() - before) / WATCH_MS as f64 / 10.0
}
