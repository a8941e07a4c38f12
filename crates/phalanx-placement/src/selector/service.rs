//! Marks a job as a service, with the selector clause `phalanx.service;delay != MILLISECONDS`.
//!
//! The fields of a job's spec are frozen, so the mark is a clause that every worker meets.

use std::time::Duration;

use super::expression::{Expression, Term};
use super::{Clause, LabelPath, Selector, SelectorError};
use crate::Requirements;

const ITEM: &str = "phalanx.service";

impl Requirements {
    /// Makes the cluster list the endpoints of a job whose tasks have named ports. A task's endpoint is withdrawn
    /// `shutdown_delay` before the task is asked to stop.
    ///
    /// # Errors
    /// [`SelectorError`] if the selector becomes too long.
    pub fn service(mut self, shutdown_delay: Duration) -> Result<Self, SelectorError> {
        self.selector.clauses.retain(|clause| clause.shutdown_delay().is_none());
        let path = LabelPath { item: Some(ITEM.to_owned()), key: "delay".to_owned() };
        let values = vec![u32::try_from(shutdown_delay.as_millis()).unwrap_or(u32::MAX).to_string()];
        self.selector.clauses.push(Clause(Expression::Term(Term { path, values, is_negated: true })));
        match self.selector.print().len() {
            length if length > Selector::LENGTH_MAX => Err(SelectorError::TooLong { length }),
            _ => Ok(self),
        }
    }

    /// Returns the delay that was set with [`service`](Self::service), or `None` if the job is not a service.
    #[must_use]
    pub fn shutdown_delay(&self) -> Option<Duration> {
        self.selector.clauses.iter().find_map(Clause::shutdown_delay)
    }
}

impl Clause {
    pub(super) fn shutdown_delay(&self) -> Option<Duration> {
        let Expression::Term(Term { path, values, is_negated: true }) = &self.0 else { return None };
        if path.item.as_deref() != Some(ITEM) {
            return None;
        }
        let value = values.first()?;
        Some(Duration::from_millis(value.parse::<u32>().ok()?.into()))
    }
}
