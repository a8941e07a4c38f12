//! A histogram of durations.

use std::time::Duration;

const SECOND: u64 = 1_000_000_000;

/// The bucket bounds for calls in nanoseconds, from the latency of a local call to the default deadline.
const CALL_BUCKETS: &[u64] = &[
    100_000,
    250_000,
    500_000,
    1_000_000,
    2_500_000,
    5_000_000,
    10_000_000,
    25_000_000,
    50_000_000,
    100_000_000,
    250_000_000,
    500_000_000,
    SECOND,
    5 * SECOND / 2,
    5 * SECOND,
    10 * SECOND,
    30 * SECOND,
];

/// The bucket bounds for tasks in nanoseconds, from 100 ms to one day.
const TASK_BUCKETS: &[u64] = &[
    SECOND / 10,
    SECOND,
    10 * SECOND,
    60 * SECOND,
    600 * SECOND,
    3_600 * SECOND,
    14_400 * SECOND,
    43_200 * SECOND,
    86_400 * SECOND,
];

/// A histogram of durations with fixed buckets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Durations {
    /// The upper bounds of the buckets, in nanoseconds.
    buckets: &'static [u64],
    /// The non-cumulative count of each bucket, followed by the count of durations above the highest bound.
    counts: [u64; CALL_BUCKETS.len() + 1],
    /// The sum of all durations, in nanoseconds.
    sum: u128,
}

impl Default for Durations {
    fn default() -> Self {
        Self::of_calls()
    }
}

impl Durations {
    /// Creates an empty histogram with buckets from 100 µs to 30 s.
    #[must_use]
    pub fn of_calls() -> Self {
        Self { buckets: CALL_BUCKETS, counts: [0; CALL_BUCKETS.len() + 1], sum: 0 }
    }

    /// Creates an empty histogram with buckets from 100 ms to one day.
    #[must_use]
    pub fn of_tasks() -> Self {
        Self { buckets: TASK_BUCKETS, ..Self::of_calls() }
    }

    /// Records one duration.
    pub fn note(&mut self, took: Duration) {
        // This runs for every call, so use 64-bit arithmetic, which covers 584 years.
        let nanoseconds = took.as_secs().saturating_mul(SECOND).saturating_add(took.subsec_nanos().into());
        // A linear search is fast because most durations are short.
        let within = self.buckets.iter().position(|step| nanoseconds <= *step);
        self.counts[within.unwrap_or(self.buckets.len())] += 1;
        self.sum += u128::from(nanoseconds);
    }

    /// Adds the counts of another histogram, which must have the same buckets.
    pub fn add(&mut self, other: &Self) {
        debug_assert_eq!(self.buckets, other.buckets, "the histograms have different buckets");
        for (count, more) in self.counts.iter_mut().zip(other.counts) {
            *count += more;
        }
        self.sum += other.sum;
    }

    /// Iterates over the buckets, yielding each upper bound with its cumulative count.
    pub fn steps(&self) -> impl Iterator<Item = (Duration, u64)> {
        let mut sum = 0;
        self.buckets.iter().zip(self.counts).map(move |(step, count)| {
            sum += count;
            (Duration::from_nanos(*step), sum)
        })
    }

    /// Returns the number of recorded durations.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Returns the sum of all recorded durations.
    #[must_use]
    pub fn sum(&self) -> Duration {
        let second = u128::from(SECOND);
        let seconds = u64::try_from(self.sum / second).unwrap_or(u64::MAX);
        Duration::new(seconds, (self.sum % second) as u32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_counts_are_cumulative() {
        let mut calls = Durations::of_calls();
        for milliseconds in [0, 1, 2, 40_000] {
            calls.note(Duration::from_millis(milliseconds));
        }
        let at = |steps: &Durations, milliseconds| {
            let step = Duration::from_millis(milliseconds);
            steps.steps().find_map(|(at, count)| (at == step).then_some(count))
        };
        assert_eq!([at(&calls, 1), at(&calls, 5), at(&calls, 30_000)], [Some(2), Some(3), Some(3)]);
        assert_eq!((calls.count(), calls.sum()), (4, Duration::from_millis(40_003)));
        calls.add(&calls.clone());
        assert_eq!((calls.count(), at(&calls, 1)), (8, Some(4)));

        let mut tasks = Durations::of_tasks();
        tasks.note(Duration::from_secs(3_600));
        tasks.note(Duration::from_secs(90_000));
        assert_eq!((tasks.steps().last(), tasks.count()), (Some((Duration::from_secs(86_400), 1)), 2));
    }
}
