//! Request latencies and failures, per second and in total.

use std::collections::VecDeque;
use std::time::Duration;

use serde::Serialize;

/// The number of most recent seconds to keep. The plot can show one hour.
const SECONDS_MAX: usize = 3_600;

/// The maximum number of raw latencies to keep for the current second. Far above the demo's request rate.
const OPEN_MAX: usize = 100_000;

/// The histogram's resolution. Each value below `SUB_BUCKETS` has its own bucket. Above that, each power of
/// two is split into this many buckets, which keeps the error below 1 %.
const SUB_BUCKETS: u64 = 128;

/// The request statistics of one second.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Second {
    /// The number of this second, counted from the start of the demo.
    pub(crate) at_s: u64,
    pub(crate) answered: usize,
    pub(crate) failed: u64,
    pub(crate) p50_us: u64,
    pub(crate) p99_us: u64,
}

/// The collected request statistics: one entry per second, and a histogram of all latencies.
#[derive(Debug, Default)]
pub(crate) struct Samples {
    /// The statistics of the completed seconds, oldest first.
    pub(crate) seconds: VecDeque<Second>,
    pub(crate) all: Latencies,
    open_at_s: u64,
    open: Vec<u64>,
    open_failed: u64,
}

impl Samples {
    /// Records the latencies of answered requests and the number of failed ones. `at` is the time since the
    /// demo started.
    pub(crate) fn add(&mut self, at: Duration, latencies_us: &[u64], failed: u64) {
        self.tick(at);
        let capacity = OPEN_MAX - self.open.len();
        self.open.extend(latencies_us.iter().take(capacity));
        self.open_failed += failed;
        latencies_us.iter().for_each(|latency| self.all.add(*latency));
    }

    /// Computes the statistics of every second that ended before `at`.
    pub(crate) fn tick(&mut self, at: Duration) {
        while self.open_at_s < at.as_secs() {
            self.open.sort_unstable();
            if self.seconds.len() == SECONDS_MAX {
                self.seconds.pop_front();
            }
            self.seconds.push_back(Second {
                at_s: self.open_at_s,
                answered: self.open.len(),
                failed: std::mem::take(&mut self.open_failed),
                p50_us: percentile(&self.open, 50),
                p99_us: percentile(&self.open, 99),
            });
            self.open.clear();
            self.open_at_s += 1;
        }
    }
}

/// Returns the given percentile of `sorted`, or 0 if it is empty.
fn percentile(sorted: &[u64], percent: usize) -> u64 {
    let at = (sorted.len() * percent).div_ceil(100).saturating_sub(1);
    sorted.get(at).copied().unwrap_or(0)
}

/// A latency histogram of bounded size. Buckets get wider as values grow, as in HdrHistogram.
#[derive(Debug, Default)]
pub(crate) struct Latencies {
    counts: Vec<u64>,
    pub(crate) count: usize,
}

impl Latencies {
    fn add(&mut self, value: u64) {
        let bucket = bucket_of(value);
        if self.counts.len() <= bucket {
            self.counts.resize(bucket + 1, 0);
        }
        self.counts[bucket] += 1;
        self.count += 1;
    }

    /// Returns the given percentile, at most 1 % too high, or 0 if the histogram is empty.
    pub(crate) fn percentile(&self, percent: u64) -> u64 {
        let rank = (self.count as u64 * percent).div_ceil(100).max(1);
        let mut below = 0;
        for (bucket, count) in self.counts.iter().enumerate() {
            below += count;
            if below >= rank {
                return largest_of(bucket);
            }
        }
        0
    }
}

fn bucket_of(value: u64) -> usize {
    if value < SUB_BUCKETS {
        return value as usize;
    }
    let shift = value.ilog2() - SUB_BUCKETS.ilog2();
    (SUB_BUCKETS * u64::from(shift) + (value >> shift)) as usize
}

fn largest_of(bucket: usize) -> u64 {
    let bucket = bucket as u64;
    if bucket < SUB_BUCKETS {
        return bucket;
    }
    let shift = bucket / SUB_BUCKETS - 1;
    let start = (bucket - SUB_BUCKETS * shift) << shift;
    start + ((1 << shift) - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_recorded_values() {
        assert_eq!(percentile(&[], 99), 0);
        assert_eq!(percentile(&[7], 50), 7);
        let hundred: Vec<u64> = (1..=100).collect();
        let of = |percent| percentile(&hundred, percent);
        assert_eq!((of(50), of(99), of(100)), (50, 99, 100));
    }

    #[test]
    fn buckets_are_accurate_to_one_percent() {
        for value in (0..20_000_u64).chain([1 << 20, (1 << 40) + 12_345]) {
            let estimate = largest_of(bucket_of(value));
            assert!(estimate >= value && (estimate - value) * 100 <= value, "{value}: {estimate}");
        }
        let mut latencies = Latencies::default();
        assert_eq!(latencies.percentile(99), 0);
        (1..=100).for_each(|value| latencies.add(value));
        assert_eq!((latencies.percentile(50), latencies.percentile(99)), (50, 99));
    }

    #[test]
    fn idle_seconds_are_recorded_and_old_ones_are_dropped() {
        let mut samples = Samples::default();
        samples.add(Duration::from_millis(100), &[10, 20, 30], 1);
        samples.add(Duration::from_millis(2_500), &[5], 0);
        let first = Second { at_s: 0, answered: 3, failed: 1, p50_us: 20, p99_us: 30 };
        assert_eq!(samples.seconds, [first, Second { at_s: 1, ..Second::default() }]);
        samples.tick(Duration::from_secs(SECONDS_MAX as u64 + 100));
        assert_eq!(samples.seconds.len(), SECONDS_MAX);
        assert_eq!(samples.all.count, 4);
    }
}
