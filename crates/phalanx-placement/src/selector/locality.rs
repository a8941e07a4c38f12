//! The requirement to run next to a data object, encoded as a selector clause:
//! `phalanx.near=photos/2026/cat.jpg`.
//!
//! The encoding lets the requirement be sent and stored wherever selectors are. A control node without
//! replicated storage finds no matching worker.

use phalanx_base::{ItemError, ItemPart, Labels};

use super::expression::{Expression, Term};
use super::{Clause, LabelPath, Selector, SelectorError};
use crate::Requirements;

impl Requirements {
    /// Requires a worker that has a complete replica of this object, given as `SET/NAME`. The task finds the
    /// object's path in `TaskContext::data`, and a program finds it in `$PHALANX_DATA`.
    ///
    /// # Errors
    /// [`SelectorError`] if `object` is longer than 256 bytes, or the selector becomes too long.
    pub fn near(mut self, object: &str) -> Result<Self, SelectorError> {
        self.selector = self.selector.near(object)?;
        Ok(self)
    }

    /// Returns the object that was required with [`near`](Self::near), if any.
    #[must_use]
    pub fn object(&self) -> Option<&str> {
        self.selector.object()
    }
}

impl Selector {
    fn near(mut self, object: &str) -> Result<Self, SelectorError> {
        let part = ItemPart::Value;
        if object.len() > part.length_max() {
            let reason = ItemError::TooLong { part, length: object.len() };
            return Err(SelectorError::Label { at: 0, reason });
        }
        self.clauses.retain(|clause| clause.object().is_none());
        let path = LabelPath { item: None, key: Labels::NEAR.to_owned() };
        let term = Term { path, values: vec![object.to_owned()], is_negated: false };
        self.clauses.push(Clause(Expression::Term(term)));
        match self.print().len() {
            length if length > Self::LENGTH_MAX => Err(SelectorError::TooLong { length }),
            _ => Ok(self),
        }
    }

    /// Returns the data object that the selector requires a worker to have, if any.
    #[must_use]
    pub fn object(&self) -> Option<&str> {
        self.clauses.iter().find_map(Clause::object)
    }
}

impl Clause {
    /// Returns the data object that this clause requires, if any.
    #[must_use]
    pub fn object(&self) -> Option<&str> {
        match &self.0 {
            Expression::Term(Term { path: LabelPath { item: None, key }, values, is_negated: false })
                if key == Labels::NEAR =>
            {
                let [value] = values.as_slice() else { return None };
                Some(value)
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use phalanx_base::{NodeId, NodeStatus};

    use super::*;
    use crate::{Preferences, WorkerView, choose};

    #[test]
    fn object_clause_round_trips_in_a_selector() {
        for text in ["", "gpu", "gpu || cpu", "gpu && !spot"] {
            let selector: Selector = text.parse().unwrap();
            let near = selector.near("photos/2026/a cat (1).jpg").unwrap();
            assert_eq!(near.object(), Some("photos/2026/a cat (1).jpg"));
            assert_eq!(near.to_string().parse::<Selector>().as_ref(), Ok(&near), "{near}");
            assert_eq!(
                near.near("photos/x").unwrap().object(),
                Some("photos/x"),
                "a second object should replace the first"
            );
        }
        assert!(Selector::default().near(&"n".repeat(257)).is_err());
    }

    #[test]
    fn worker_without_the_object_is_refused_with_a_reason() {
        let id = NodeId::new("w").unwrap();
        let labels = Labels::default();
        let with = labels.clone().near(["photos/x", "photos/y"]);
        let requirements = Requirements::default().near("photos/y").unwrap();
        let chosen = |labels| {
            let worker = WorkerView::new(&id, labels, NodeStatus::Ready);
            choose(&requirements, &Preferences::default(), [worker], 1).map(drop)
        };
        assert_eq!(chosen(&with), Ok(()));
        let refused = chosen(&labels).unwrap_err().to_string();
        assert_eq!(
            refused,
            "of 1 node, 1 lacks the object photos/y; write it with `phalanx data put`, or check where \
             it is stored with `phalanx data show photos`"
        );
    }
}
