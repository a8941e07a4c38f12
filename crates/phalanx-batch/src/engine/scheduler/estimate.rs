//! Estimates the time that a batch of long items has left.
//!
//! Long items end in waves, between which the rate of results decays. So the estimate instead lets each running item
//! reach the mean run time, and gives the waiting items to the slots in the order in which these become free.

use phalanx_base::sorted::SharedSort;
use tokio::time::Instant;

use super::pool::Pool;
use super::workers::Workers;
use crate::engine::protocol::RUNNING_MAX;
use crate::model::Totals;
use crate::model::options::SecondsLeft;

/// The mean run time in seconds below which the rate of results predicts better, because it includes the overhead.
const LONG_ITEM: f64 = 2.0;

/// The run time of the ended attempts, and the number of items that they have finished.
#[derive(Default)]
pub(super) struct RunTimes {
    seconds: f64,
    items: f64,
}

impl RunTimes {
    pub(super) fn new(totals: &Totals, round: u32) -> Self {
        match round {
            0 => Self {
                seconds: totals.busy_us as f64 / 1e6,
                items: (totals.computed() + totals.failed) as f64,
            },
            // The totals have the run time of the failures of earlier rounds, but not their number.
            _ => Self::default(),
        }
    }

    pub(super) fn add(&mut self, duration_us: u64, is_final: bool) {
        self.seconds += duration_us as f64 / 1e6;
        self.items += f64::from(is_final);
    }

    /// `ages` has the seconds that the item in each slot has run. Returns `None` if the rate predicts better.
    fn seconds_left(&self, ages: &[f64], waiting: u64) -> Option<SecondsLeft> {
        let slots = ages.len() as u64;
        let elapsed: f64 = ages.iter().sum();

        // The shortest items end first, so the running ones may already prove the mean to be higher.
        let mean = (self.seconds / self.items).max((self.seconds + elapsed) / (self.items + slots as f64));
        let is_overdue = waiting == 0 && ages.iter().all(|age| *age > mean.max(LONG_ITEM));
        if self.items == 0.0 || is_overdue {
            return Some(SecondsLeft(None));
        } else if mean < LONG_ITEM {
            return None;
        }

        let mut free_in: Vec<f64> = ages.iter().map(|age| (mean - age).max(0.0)).collect();
        free_in.shared_sort_by(f64::total_cmp);
        let seconds = slots.checked_sub(1).map(|last| {
            let last = last.saturating_add(waiting);
            (free_in[(last % slots) as usize] + (last / slots) as f64 * mean).ceil() as u64
        });
        Some(SecondsLeft(seconds.filter(|seconds| *seconds > 0)))
    }

    pub(super) fn estimate(&self, now: Instant, workers: &Workers, pool: &Pool) -> Option<SecondsLeft> {
        // Workers hardly prefetch long items, so a held item that does not run yet has a slot too.
        let mut ages = Vec::new();
        for worker in workers.all().filter(|worker| !worker.is_unreachable) {
            let age =
                |index| worker.reported.running_since.get(&index).map_or(0.0, |at| (now - *at).as_secs_f64());
            ages.extend(worker.held.iter().flatten().take(RUNNING_MAX).map(age));
        }

        let waiting = (pool.len() + pool.held_count()).saturating_sub(ages.len() as u64);
        self.seconds_left(&ages, waiting)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs items of the given seconds. Returns the estimated and the true time left for each second that has an estimate.
    fn timeline(slots: usize, durations: impl Iterator<Item = u64>) -> Vec<(u64, u64)> {
        let (mut free_at, mut runs) = (vec![0; slots], Vec::new());
        for duration in durations {
            let slot = free_at.iter_mut().min().unwrap();
            runs.push(*slot..*slot + duration);
            *slot += duration;
        }
        let end = free_at.into_iter().max().unwrap();
        let estimate = |now| {
            let mut times = RunTimes::default();
            runs.iter()
                .filter(|run| run.end <= now)
                .for_each(|run| times.add((run.end - run.start) * 1_000_000, true));
            let ages: Vec<_> =
                runs.iter().filter(|run| run.contains(&now)).map(|run| (now - run.start) as f64).collect();
            let waiting = runs.iter().filter(|run| run.start > now).count();
            Some((times.seconds_left(&ages, waiting as u64)?.0?, end - now))
        };
        (0..end).filter_map(estimate).collect()
    }

    #[test]
    fn estimate_counts_down_between_waves() {
        for (slots, items, after_first_wave) in [(4, 16, 360), (4, 13, 360), (1, 3, 240)] {
            let exact: Vec<_> = (1..=after_first_wave).rev().map(|left| (left, left)).collect();
            assert_eq!(timeline(slots, std::iter::repeat_n(120, items)), exact);
        }
    }

    #[test]
    fn estimate_is_close_for_uneven_items() {
        for (estimate, left) in &timeline(8, (0..100).map(|index| 60 + index * 47 % 121))[240..] {
            assert!(estimate.abs_diff(*left) <= 60 + left / 10, "{estimate} instead of {left}");
        }
    }

    #[test]
    fn short_items_use_the_rate_and_overdue_or_idle_batches_have_no_estimate() {
        assert_eq!(timeline(2, std::iter::repeat_n(1, 20)), []);
        let times = RunTimes { seconds: 1_200.0, items: 10.0 };
        assert_eq!(times.seconds_left(&[900.0], 0).unwrap().0, None);
        assert_eq!(RunTimes { seconds: 4.0, items: 40.0 }.seconds_left(&[10.0], 0).unwrap().0, None);
        assert_eq!(RunTimes::default().seconds_left(&[1.0], 9).unwrap().0, None);
        assert_eq!(times.seconds_left(&[], 5).unwrap().0, None);
    }
}
