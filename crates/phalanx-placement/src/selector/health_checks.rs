//! The requirement of health check support, encoded as the selector clause `!phalanx.unchecked`.
//!
//! The encoding lets the requirement be stored wherever selectors are. No worker has the label
//! `phalanx.unchecked`, so a control node without health check support finds that every worker matches, and
//! keeps running the job. A control node with that support also checks the worker's job classes.

use phalanx_base::Labels;

use super::expression::{Expression, Term};
use super::{Clause, LabelPath, Selector, SelectorError};
use crate::{Class, Requirements, WorkerView};

/// The name of a job class that a worker offers if it supports health checks.
const HEALTH_CLASS: &str = "phalanx.health";

impl Requirements {
    /// Requires a worker that supports health checks. The job supervisor then considers an instance healthy
    /// only after its task has reported so with `TaskContext::note_health`.
    ///
    /// # Errors
    /// [`SelectorError`] if the selector becomes too long.
    pub fn checked(mut self) -> Result<Self, SelectorError> {
        self.selector = self.selector.checked()?;
        Ok(self)
    }

    /// Returns whether health check support is required.
    #[must_use]
    pub fn is_checked(&self) -> bool {
        self.selector.clauses.iter().any(Clause::is_check)
    }

    /// Returns `true` if a worker with these job classes supports health checks, or if health checks are not
    /// required.
    #[must_use]
    pub fn knows_checks(&self, classes: &[Class]) -> bool {
        !self.is_checked() || supports_health_checks(classes)
    }
}

fn supports_health_checks(classes: &[Class]) -> bool {
    classes.iter().any(|class| class.name == HEALTH_CLASS)
}

impl Selector {
    fn checked(mut self) -> Result<Self, SelectorError> {
        if !self.clauses.iter().any(Clause::is_check) {
            let path = LabelPath { item: None, key: Labels::UNCHECKED.to_owned() };
            let term = Term { path, values: Vec::new(), is_negated: true };
            self.clauses.push(Clause(Expression::Term(term)));
        }
        match self.print().len() {
            length if length > Self::LENGTH_MAX => Err(SelectorError::TooLong { length }),
            _ => Ok(self),
        }
    }

    /// Returns the selector as the user wrote it, without the clauses that encode other settings.
    #[must_use]
    pub fn of_labels(&self) -> Self {
        let is_written = |clause: &&Clause| {
            let is_mark = clause.is_check() || clause.is_auto_revert() || clause.shutdown_delay().is_some();
            !is_mark && clause.need().is_none()
        };
        Self { clauses: self.clauses.iter().filter(is_written).cloned().collect() }
    }
}

impl Clause {
    /// Returns whether this is the selector clause `!phalanx.unchecked`, which requires a worker that
    /// supports health checks.
    #[must_use]
    pub fn is_check(&self) -> bool {
        match &self.0 {
            Expression::Term(Term { path: LabelPath { item: None, key }, values, is_negated: true }) => {
                key == Labels::UNCHECKED && values.is_empty()
            }
            _ => false,
        }
    }

    /// Returns whether the worker's labels match this clause. If the clause requires health checks or
    /// resources, the worker's class list must also show that it has them.
    pub(crate) fn is_met_by(&self, worker: &WorkerView<'_>) -> bool {
        self.matches(worker.labels)
            && (!self.is_check() || supports_health_checks(worker.classes))
            && self.is_covered_by(worker.classes)
    }
}

#[cfg(test)]
mod tests {
    use phalanx_base::{NodeId, NodeStatus};

    use super::*;
    use crate::{Preferences, choose};

    #[test]
    fn health_check_clause_round_trips_in_a_selector() {
        for text in ["", "gpu", "gpu || cpu", "gpu && !spot"] {
            let plain = Requirements { selector: text.parse().unwrap(), ..Requirements::default() };
            let checked = plain.clone().checked().unwrap();
            assert!(checked.is_checked() && !plain.is_checked());
            let printed = checked.selector.to_string();
            assert_eq!(printed.parse().as_ref(), Ok(&checked.selector), "{printed}");
            assert_eq!(checked.selector.of_labels(), plain.selector);
            assert_eq!(
                checked.clone().checked().as_ref(),
                Ok(&checked),
                "the clause should be added only once"
            );
            let near = plain.near("photos/x").unwrap().checked().unwrap();
            assert!(near.is_checked() && near.object() == Some("photos/x"));
        }
    }

    #[test]
    fn worker_without_health_checks_is_refused_with_a_reason() {
        let id = NodeId::new("w").unwrap();
        let labels = Labels::default();
        let requirements = Requirements::default().checked().unwrap();
        let chosen = |classes: &[Class]| {
            let worker = WorkerView { classes, ..WorkerView::new(&id, &labels, NodeStatus::Ready) };
            choose(&requirements, &Preferences::default(), [worker], 1).map(drop)
        };
        assert_eq!(chosen(&[Class { name: HEALTH_CLASS.to_owned(), version: 1 }]), Ok(()));
        let refused = chosen(&[]).unwrap_err();
        assert_eq!(refused.to_string(), "of 1 node, 1 supports no health checks (added in version 0.1.7)");
        assert!(!refused.may_pass());
        // A control node of an earlier version checks only the labels, and must find that they match.
        assert!(requirements.selector.matches(&labels));
    }
}
