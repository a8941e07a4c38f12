//! The error for work that no worker is eligible for, which is reported immediately instead of at a deadline.

use std::fmt;

use phalanx_base::sorted::{SharedSort, SortedMap};

use super::refusal::{Condition, Refusal};

/// No worker currently meets the requirements. It displays like "of 12 nodes, 7 lack gpu, 5 are not ready".
/// The text says *nodes* because control nodes are candidates too.
///
/// Each worker is counted once, under the first condition that it fails. Permanent conditions are checked
/// before temporary ones.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NeverPlaceable {
    workers: usize,
    causes: Vec<Cause>,
}

/// One reason why work cannot be placed: a condition, and the number of workers that fail it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cause {
    /// The number of workers that were ruled out by this condition. A worker that fails several conditions is
    /// counted only for the first.
    pub workers: usize,
    /// The condition that these workers fail.
    pub condition: Condition,
}

impl NeverPlaceable {
    /// Returns the number of workers that were considered.
    #[must_use]
    pub fn workers(&self) -> usize {
        self.workers
    }

    /// Returns the failed conditions, the most common first.
    #[must_use]
    pub fn causes(&self) -> &[Cause] {
        &self.causes
    }

    /// Returns whether a retry could succeed without a new worker, label or job class. This is the case if
    /// some worker is ineligible only for temporary reasons.
    #[must_use]
    pub fn may_pass(&self) -> bool {
        // Permanent conditions are checked first, so a worker that is counted under a temporary one meets all
        // of them.
        self.causes.iter().any(|cause| !cause.condition.is_lasting())
    }

    /// Returns the name of the data object that the work requires, if some workers were ineligible because
    /// they lack it. Returns `None` if waiting could make a worker eligible.
    fn missing_object(&self) -> Option<&str> {
        let missing = self.causes.iter().find_map(|cause| match &cause.condition {
            Condition::Clause(clause) => clause.object(),
            _ => None,
        });
        if self.may_pass() { None } else { missing }
    }
}

impl fmt::Display for NeverPlaceable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.workers {
            0 => return f.write_str("there is no worker"),
            1 => f.write_str("of 1 node, ")?,
            workers => write!(f, "of {workers} nodes, ")?,
        }

        for (index, Cause { workers, condition }) in self.causes.iter().enumerate() {
            let separator = if index > 0 { ", " } else { "" };
            write!(f, "{separator}{workers} {}", condition.failure(*workers))?;
        }

        let Some(object) = self.missing_object() else { return Ok(()) };
        let set = object.split_once('/').map_or(object, |(set, _)| set);
        write!(
            f,
            "; write it with `phalanx data put`, or check where it is stored with `phalanx data show {set}`"
        )
    }
}

impl std::error::Error for NeverPlaceable {}

/// Counts the ineligible workers, grouped by the first condition that each one fails.
#[derive(Default)]
pub(super) struct Tally<'r> {
    counts: SortedMap<usize, (usize, Refusal<'r>)>,
}

impl<'r> Tally<'r> {
    /// Counts one more worker as failing the placement condition with the index `number`.
    pub(super) fn count(&mut self, number: usize, refusal: Refusal<'r>) {
        self.counts.entry(number).or_insert((0, refusal)).0 += 1;
    }

    pub(super) fn never_placeable(self) -> NeverPlaceable {
        let cause =
            |(workers, refusal): (usize, Refusal<'_>)| Cause { workers, condition: refusal.condition() };
        let mut causes: Vec<Cause> = self.counts.into_values().map(cause).collect();
        causes.shared_sort_by_key(|cause| std::cmp::Reverse(cause.workers));
        NeverPlaceable { workers: causes.iter().map(|cause| cause.workers).sum(), causes }
    }
}
