//! A worker's resource utilization, from its usage reports.
//!
//! Scheduling needs one number from 0 to 1. This module deals with missing and invalid values in reports.

use std::fmt;
use std::time::Duration;

use phalanx_base::Usage;
use serde::{Deserialize, Serialize};

/// A measure of a worker's utilization. The choices are those of Akka's adaptive load balancing (heap, cpu,
/// load, mix), plus disk usage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub enum Metric {
    /// Memory usage, or heap usage in a runtime that manages its own heap.
    Memory,
    /// CPU usage.
    Cpu,
    /// The load average (run queue length) per processor, capped at 1.
    Load,
    /// Disk space usage.
    Disk,
    /// The mean of all the metrics above that the worker reports.
    #[default]
    Mix,
}

impl fmt::Display for Metric {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Memory => "memory",
            Self::Cpu => "cpu",
            Self::Load => "load",
            Self::Disk => "disk",
            Self::Mix => "mix",
        })
    }
}

/// A worker's resource utilization. Each value is a share from 0 (idle) to 1 (full), or `None` if it is
/// unknown.
///
/// When values are read, they are clamped to the range 0 to 1, and NaN counts as unknown.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Metrics {
    /// The used share of the memory.
    pub memory: Option<f64>,
    /// The used share of the processor time.
    pub cpu: Option<f64>,
    /// The load average divided by the number of processors.
    pub load: Option<f64>,
    /// The used share of the disk.
    pub disk: Option<f64>,
}

impl Metrics {
    /// The half-life of the smoothing in [`follow`](Self::follow). At the default report interval of 5 s,
    /// each report has a weight of 0.25: a short spike has little effect, and 97 % of a sustained change
    /// shows after a minute.
    pub const HALF_LIFE: Duration = Duration::from_secs(12);

    /// Returns the used share of a metric, from 0 to 1, or `None` if it is unknown.
    #[must_use]
    pub fn used(&self, metric: Metric) -> Option<f64> {
        match metric {
            Metric::Memory => sanitize(self.memory),
            Metric::Cpu => sanitize(self.cpu),
            Metric::Load => sanitize(self.load),
            Metric::Disk => sanitize(self.disk),
            Metric::Mix => {
                let known = [self.memory, self.cpu, self.load, self.disk].into_iter().filter_map(sanitize);
                let (sum, count) = known.fold((0.0, 0.0), |(sum, count), used| (sum + used, count + 1.0));
                (count > 0.0).then(|| sum / count)
            }
        }
    }

    /// Returns the free share of a metric: 1 minus the used share.
    #[must_use]
    pub fn free(&self, metric: Metric) -> Option<f64> {
        self.used(metric).map(|used| 1.0 - used)
    }

    /// Updates the smoothed values with a report that arrived `elapsed` after the previous one.
    ///
    /// Uses exponentially weighted moving averages (Roberts, 1959): each value moves towards the reported one
    /// by the factor `1 - 2^(-elapsed ÷ HALF_LIFE)`, so the report interval does not matter. The first report
    /// of a value is taken as is, and a value that the report lacks is unchanged.
    pub fn follow(&mut self, report: &Self, elapsed: Duration) {
        let factor = 1.0 - (-elapsed.as_secs_f64() / Self::HALF_LIFE.as_secs_f64()).exp2();
        let followed = |own: Option<f64>, reported: Option<f64>| match (sanitize(own), sanitize(reported)) {
            (Some(own), Some(reported)) => Some((own + factor * (reported - own)).clamp(0.0, 1.0)),
            (own, reported) => reported.or(own),
        };
        *self = Self {
            memory: followed(self.memory, report.memory),
            cpu: followed(self.cpu, report.cpu),
            load: followed(self.load, report.load),
            disk: followed(self.disk, report.disk),
        };
    }
}

/// Converts the percentages in a worker's usage report to shares.
impl From<&Usage> for Metrics {
    fn from(usage: &Usage) -> Self {
        let share = |percent: Option<u8>| percent.map(|percent| f64::from(percent) / 100.0);
        Self {
            memory: share(usage.memory_percent),
            cpu: share(usage.cpu_percent),
            load: share(usage.load_percent),
            disk: share(usage.disk_percent),
        }
    }
}

/// Converts shares to whole percentages for a usage report.
impl From<&Metrics> for Usage {
    fn from(metrics: &Metrics) -> Self {
        let percent = |share: Option<f64>| sanitize(share).map(|share| (share * 100.0).round() as u8);
        Self {
            memory_percent: percent(metrics.memory),
            cpu_percent: percent(metrics.cpu),
            load_percent: percent(metrics.load),
            disk_percent: percent(metrics.disk),
        }
    }
}

fn sanitize(value: Option<f64>) -> Option<f64> {
    value.filter(|value| !value.is_nan()).map(|value| value.clamp(0.0, 1.0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const METRICS: [Metric; 5] = [Metric::Memory, Metric::Cpu, Metric::Load, Metric::Disk, Metric::Mix];

    fn any_metrics() -> impl Strategy<Value = Metrics> {
        let value = || prop::option::of(prop_oneof![any::<f64>(), 0.0..=1.0, Just(f64::NAN)]);
        (value(), value(), value(), value()).prop_map(|(memory, cpu, load, disk)| Metrics {
            memory,
            cpu,
            load,
            disk,
        })
    }

    #[test]
    fn mix_is_the_mean_of_the_known_metrics() {
        let metrics = Metrics { memory: Some(0.2), cpu: Some(7.0), load: Some(f64::NAN), disk: None };
        assert_eq!(metrics.used(Metric::Mix), Some(0.6));
        assert_eq!((metrics.used(Metric::Cpu), metrics.free(Metric::Memory)), (Some(1.0), Some(0.8)));
        assert_eq!((metrics.used(Metric::Load), metrics.used(Metric::Disk)), (None, None));
        assert_eq!(Metrics::default().free(Metric::Mix), None);
    }

    #[test]
    fn shares_round_trip_through_percentages() {
        let metrics = Metrics { cpu: Some(0.934), memory: Some(7.0), load: Some(f64::NAN), disk: None };
        let usage = Usage::from(&metrics);
        let expected = Usage { cpu_percent: Some(93), memory_percent: Some(100), ..Usage::default() };
        assert_eq!(usage, expected);
        assert_eq!(
            Metrics::from(&usage),
            Metrics { cpu: Some(0.93), memory: Some(1.0), ..Metrics::default() }
        );
    }

    #[test]
    fn half_of_a_change_shows_after_one_half_life() {
        let mut metrics = Metrics { cpu: Some(0.0), ..Metrics::default() };
        metrics.follow(&Metrics { cpu: Some(1.0), memory: Some(0.3), ..metrics }, Metrics::HALF_LIFE);
        assert_eq!((metrics.cpu, metrics.memory), (Some(0.5), Some(0.3)));
    }

    proptest! {
        #[test]
        fn values_stay_in_bounds_and_between_the_old_and_the_new(
            own in any_metrics(), report in any_metrics(), elapsed_ms in 0..10_000_000_u64
        ) {
            let mut after = own;
            after.follow(&report, Duration::from_millis(elapsed_ms));
            for metric in METRICS {
                if let Some(used) = after.used(metric) {
                    prop_assert!((0.0..=1.0).contains(&used));
                }
                if metric == Metric::Mix {
                    continue;
                }
                match (own.used(metric), report.used(metric)) {
                    (Some(old), Some(new)) => {
                        let used = after.used(metric).unwrap();
                        prop_assert!(old.min(new) - 1e-12 <= used && used <= old.max(new) + 1e-12);
                    }
                    (old, new) => prop_assert_eq!(after.used(metric), new.or(old)),
                }
            }
        }

        #[test]
        fn smoothed_value_converges_to_a_constant_report(own in any_metrics(), cpu in 0.0..=1.0, reports in 25_u32..40) {
            let mut metrics = own;
            for _ in 0..reports {
                metrics.follow(&Metrics { cpu: Some(cpu), ..Metrics::default() }, Duration::from_secs(5));
            }
            prop_assert!((metrics.cpu.unwrap() - cpu).abs() < 1e-3);
        }

        #[test]
        fn report_interval_does_not_matter(own in 0.0..=1.0, cpu in 0.0..=1.0, a in 1..60_u64, b in 1..60_u64) {
            let report = Metrics { cpu: Some(cpu), ..Metrics::default() };
            let mut once = Metrics { cpu: Some(own), ..Metrics::default() };
            let mut twice = once;
            once.follow(&report, Duration::from_secs(a + b));
            twice.follow(&report, Duration::from_secs(a));
            twice.follow(&report, Duration::from_secs(b));
            prop_assert!((once.cpu.unwrap() - twice.cpu.unwrap()).abs() < 1e-9);
        }
    }
}
