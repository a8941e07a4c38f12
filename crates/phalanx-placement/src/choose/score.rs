//! A worker's score and its components.

use std::cmp::Ordering;
use std::fmt;

use super::preferences::{Affinity, Preferences, Ranking, Spread};
use super::refusal::Tasks;
use super::worker::WorkerView;
use crate::Metric;

/// The fraction of a resource that is assumed to be free on a worker that does not report its usage. This
/// value neither favours nor penalizes the worker.
const HALF: f64 = 0.5;

/// One count for each of a job's spreads, which distribute its tasks over the values of a label. Each is the
/// number of the job's tasks on workers that have the same label value as the worker being scored.
pub(super) type SpreadCounts = [u32; Preferences::SPREADS_MAX];

/// The score of an eligible worker. Its `Display` output includes the score's components.
///
/// Workers are ordered first by the spread preferences, for which fewer tasks of the same job are better.
/// Ties are broken by the total score, and then by the worker's number of tasks.
#[derive(Debug, Clone, Copy)]
pub struct Score<'r> {
    preferences: &'r Preferences,
    spread_counts: SpreadCounts,
    ranking: f64,
    /// The number of tasks that the worker runs.
    tasks: u32,
    /// A bit mask of the matching affinities; the lowest bit is the first affinity.
    matched: u16,
    total: f64,
}

impl<'r> Score<'r> {
    /// Scores a worker. `random` is the pseudo-random number that was drawn for this worker in the current
    /// scheduling decision.
    pub(super) fn new(
        preferences: &'r Preferences,
        worker: &WorkerView<'_>,
        spread_counts: SpreadCounts,
        random: u64,
    ) -> Self {
        let ranking = ranking_of(preferences.ranking(), worker, random);
        let mut matched = 0;
        let mut weight_percent = 0;
        for (index, affinity) in preferences.affinities().iter().enumerate() {
            if affinity.selector.matches(worker.labels) {
                matched |= 1 << index;
                weight_percent += i32::from(affinity.weight_percent);
            }
        }
        let tasks = worker.tasks;
        Self {
            preferences,
            spread_counts,
            ranking,
            tasks,
            matched,
            total: ranking + f64::from(weight_percent) / 100.0,
        }
    }

    /// Returns the ranking score plus the weights of the matching affinities. Higher is better.
    #[must_use]
    pub fn total(&self) -> f64 {
        self.total
    }

    /// Returns the score from the [`Ranking`] alone, from 0 to 1.
    #[must_use]
    pub fn ranking(&self) -> f64 {
        self.ranking
    }

    /// Returns the affinities that the worker matches.
    pub fn affinities(&self) -> impl Iterator<Item = &'r Affinity> {
        let matched = self.matched;
        let numbered = self.preferences.affinities().iter().enumerate();
        numbered.filter(move |(index, _)| matched >> index & 1 == 1).map(|(_, affinity)| affinity)
    }

    /// Returns each of the job's spreads, which distribute its tasks over the values of a label. Each comes
    /// with the number of the job's tasks on workers that have the same label value as this worker.
    pub fn crowds(&self) -> impl Iterator<Item = (&'r Spread, u32)> {
        self.preferences.spreads().iter().zip(self.spread_counts)
    }

    /// Compares two scores; the greater one is better.
    pub(super) fn compare(&self, other: &Self) -> Ordering {
        let total = self.total.total_cmp(&other.total);
        other.spread_counts.cmp(&self.spread_counts).then(total).then(other.tasks.cmp(&self.tasks))
    }
}

/// The scale of the penalty for running tasks. With this many tasks, a worker's share of free resources
/// counts a third less in its score.
const TASK_PENALTY_SCALE: f64 = 64.0;

/// Returns the factor by which a worker's free capacity is discounted for its running tasks. The factor is 1
/// without tasks, and falls towards one half.
///
/// The discount is needed because a task shows in the load reports only seconds after it starts. Among
/// workers with similar load, the one with fewer tasks wins. If the loads differ widely, the less loaded one
/// wins, however many small tasks it has.
fn task_factor(tasks: u32) -> f64 {
    let tasks = f64::from(tasks);
    (TASK_PENALTY_SCALE + tasks) / (TASK_PENALTY_SCALE + 2.0 * tasks)
}

fn ranking_of(ranking: Ranking, worker: &WorkerView<'_>, random: u64) -> f64 {
    let free = |metric: Metric| worker.metrics.free(metric).unwrap_or(HALF) * task_factor(worker.tasks);
    // Use the upper 52 bits plus half a step, which a float holds exactly, so the result is never 0 or 1.
    let random = ((random >> 12) as f64 + 0.5) / (1_u64 << 52) as f64;
    match ranking {
        Ranking::LeastLoaded(metric) => free(metric),
        Ranking::Pack(metric) => 1.0 - free(metric),
        // This score decreases as `-ln(u) ÷ free` grows, and is 0 rather than NaN when that quotient is
        // infinite.
        Ranking::Weighted(metric) => 1.0 / (1.0 - random.ln() / free(metric)),
        Ranking::Random => random,
    }
}

impl fmt::Display for Score<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.3}: {} {:.3}", self.total, self.preferences.ranking(), self.ranking)?;
        if self.tasks > 0 && self.preferences.ranking() != Ranking::Random {
            write!(f, " with {}", Tasks(self.tasks))?;
        }
        for Affinity { selector, weight_percent } in self.affinities() {
            write!(f, ", {:+.2} for {selector}", f64::from(*weight_percent) / 100.0)?;
        }
        for (spread, tasks) in self.crowds() {
            write!(f, ", {} of the job in its {}", Tasks(tasks), spread.label)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Metrics;
    use phalanx_base::{Labels, NodeId, NodeStatus};

    #[test]
    fn random_rankings_stay_between_0_and_1() {
        let node = NodeId::new("w").unwrap();
        let labels = Labels::default();
        for (used, draw) in
            [0.0, 0.5, 1.0].into_iter().flat_map(|used| [0, 1, u64::MAX].map(|draw| (used, draw)))
        {
            let metrics = Metrics { cpu: Some(used), ..Metrics::default() };
            let worker = WorkerView { metrics, ..WorkerView::new(&node, &labels, NodeStatus::Ready) };
            let random = ranking_of(Ranking::Random, &worker, draw);
            assert!(0.0 < random && random < 1.0, "{draw}");
            let weighted = ranking_of(Ranking::Weighted(Metric::Cpu), &worker, draw);
            assert!((0.0..=1.0).contains(&weighted), "{used} {draw}: {weighted}");
            assert_eq!(weighted == 0.0, used == 1.0);
        }
    }
}
