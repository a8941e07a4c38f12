//! Evaluates one worker. This is the only place where requirements and preferences are applied.

use std::iter::once_with;

use phalanx_base::sorted::SortedMap;

use super::preferences::{Preferences, Spread};
use super::refusal::Refusal;
use super::requirements::Requirements;
use super::score::{Score, SpreadCounts};
use super::worker::WorkerView;
use crate::hash::draw;

/// The number of the job's tasks at each value of one label. Workers without a value count under `None`.
type TaskCounts<'w> = SortedMap<Option<&'w str>, u32>;

/// Evaluates workers against the requirements and preferences of one scheduling decision.
pub(super) struct Evaluator<'r, 'w> {
    requirements: &'r Requirements,
    preferences: &'r Preferences,
    /// For each label that the job is spread over, the number of the job's tasks per value of that label.
    spread_counts: Vec<TaskCounts<'w>>,
    seed: u64,
}

impl<'r, 'w> Evaluator<'r, 'w> {
    /// Creates an evaluator. Iterates over the workers only if a spread needs their task counts.
    pub(super) fn new(
        requirements: &'r Requirements,
        preferences: &'r Preferences,
        workers: impl Iterator<Item = WorkerView<'w>>,
        seed: u64,
    ) -> Self {
        let mut spread_counts = vec![TaskCounts::new(); preferences.spreads().len()];
        if !spread_counts.is_empty() {
            for worker in workers.filter(|worker| worker.tasks_of_job > 0) {
                for (counts, spread) in spread_counts.iter_mut().zip(preferences.spreads()) {
                    let tasks = counts.entry(spread_value(spread, &worker)).or_default();
                    *tasks = tasks.saturating_add(worker.tasks_of_job);
                }
            }
        }
        Self { requirements, preferences, spread_counts, seed }
    }

    /// Returns the reasons why a worker is ineligible, each with the index of the failed condition.
    /// Conditions are evaluated lazily, the permanent ones first.
    pub(super) fn refusals(&self, worker: WorkerView<'w>) -> impl Iterator<Item = (usize, Refusal<'r>)> {
        let limits = self.requirements.used_max_percent.iter();
        let used = limits.map(move |(metric, max_percent)| {
            let used = worker.metrics.used(*metric)?;
            let is_over = used > f64::from(*max_percent) / 100.0;
            is_over.then_some(Refusal::Used { metric: *metric, used, max_percent: *max_percent })
        });

        let spreads = self.preferences.spreads().iter().zip(&self.spread_counts);
        let spread = spreads.map(move |(spread, counts)| {
            let max = spread.tasks_max?;
            let running = tasks_at(counts, spread, &worker);
            (running >= max).then_some(Refusal::Spread { label: &spread.label, running, max })
        });

        let tasks = once_with(move || {
            let running = worker.tasks;
            let max = self.requirements.tasks_max?;
            (running >= max).then_some(Refusal::Tasks { running, max })
        });

        static_refusals(self.requirements, worker)
            .chain(tasks)
            .chain(used)
            .chain(spread)
            .enumerate()
            .filter_map(|(number, refusal)| Some((number, refusal?)))
    }

    /// Returns an eligible worker's score and its pseudo-random tiebreaker.
    pub(super) fn score(&self, worker: &WorkerView<'w>) -> (Score<'r>, u64) {
        let mut spread_counts = SpreadCounts::default();
        for ((tasks, counts), spread) in
            spread_counts.iter_mut().zip(&self.spread_counts).zip(self.preferences.spreads())
        {
            *tasks = tasks_at(counts, spread, worker);
        }
        let tiebreak = draw(self.seed, worker.node);
        (Score::new(self.preferences, worker, spread_counts, tiebreak), tiebreak)
    }
}

/// Checks the conditions that do not depend on a worker's load: class, selector, exclusion and status. Yields
/// one item per condition, `Some` if it fails.
pub(crate) fn static_refusals<'r>(
    requirements: &'r Requirements,
    worker: WorkerView<'_>,
) -> impl Iterator<Item = Option<Refusal<'r>>> {
    let class = move || {
        let needed = requirements.class.as_ref()?;
        let same_name = || worker.classes.iter().filter(|class| class.name == needed.name);
        let has_version = same_name().any(|class| class.version == needed.version);
        (!has_version)
            .then(|| Refusal::Class { needed, found: same_name().map(|class| class.version).next() })
    };
    let clauses = requirements.selector.clauses().iter();
    let clauses = clauses.map(move |clause| (!clause.is_met_by(&worker)).then_some(Refusal::Clause(clause)));
    let excluded = move || requirements.excluded.contains(worker.node).then_some(Refusal::Excluded);
    let status = move || {
        let purpose = requirements.purpose;
        let found = worker.status;
        (!purpose.allows(found)).then_some(Refusal::Status { purpose, found })
    };
    once_with(class).chain(clauses).chain(once_with(excluded)).chain(once_with(status))
}

/// Returns the worker's value for the label across which `spread` distributes tasks. If the label has several
/// values, returns the first.
fn spread_value<'w>(spread: &Spread, worker: &WorkerView<'w>) -> Option<&'w str> {
    spread.label.values(worker.labels).next()
}

fn tasks_at(counts: &TaskCounts<'_>, spread: &Spread, worker: &WorkerView<'_>) -> u32 {
    counts.get(&spread_value(spread, worker)).copied().unwrap_or(0)
}
