//! The resources that a task needs, encoded as one selector clause each: `phalanx.needs;cores != 0.5`.
//!
//! The encoding lets needs be sent and stored wherever selectors are. No worker has the label `phalanx.needs`,
//! so a control node without resources finds that every worker matches, and keeps running the job. A newer one
//! compares the amount with the total that the worker's class list advertises.

use phalanx_base::{Resources, ResourcesError};

use super::expression::{Expression, Term};
use super::{Clause, LabelPath, Selector};
use crate::{Class, Requirements};

const ITEM: &str = "phalanx.needs";

impl Requirements {
    /// Sets the resources that each task reserves on its worker. Only workers that have that much in total
    /// are eligible, and a worker refuses a task while too little is free. Assigning a new
    /// [`selector`](Self::selector) afterwards removes the needs.
    ///
    /// ```
    /// # use phalanx_placement::Requirements;
    /// let requirements = Requirements::default().needs(&"cores=2,gpu=0.5".parse()?)?;
    /// assert_eq!(requirements.needed().get("gpu"), Some(0.5));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Fails if the needs are invalid, or the selector becomes too long.
    pub fn needs(mut self, needs: &Resources) -> Result<Self, ResourcesError> {
        needs.check()?;
        self.selector.clauses.retain(|clause| clause.need().is_none());
        for (name, _) in needs.thousandths().filter(|(_, amount)| *amount > 0) {
            let path = LabelPath { item: Some(ITEM.to_owned()), key: name.to_owned() };
            let term = Term { path, values: vec![needs.amount_text(name)], is_negated: true };
            self.selector.clauses.push(Clause(Expression::Term(term)));
        }
        self.selector.print().parse::<Selector>().map_err(|_| ResourcesError::TooMany)?;
        Ok(self)
    }

    /// Returns the resources that were set with [`needs`](Self::needs).
    #[must_use]
    pub fn needed(&self) -> Resources {
        let needs = self.selector.clauses.iter().filter_map(Clause::need);
        needs.fold(Resources::new(), |all, need| all.with_all(&need))
    }

    /// Returns whether a worker with this class list has the needed resources in total.
    #[doc(hidden)]
    #[must_use]
    pub fn has_resources(&self, classes: &[Class]) -> bool {
        self.selector.clauses.iter().all(|clause| clause.is_covered_by(classes))
    }
}

impl Clause {
    /// Returns the amount of one resource that this clause needs, if it is such a clause.
    #[doc(hidden)]
    #[must_use]
    pub fn need(&self) -> Option<Resources> {
        match &self.0 {
            Expression::Term(Term {
                path: LabelPath { item: Some(item), key },
                values,
                is_negated: true,
            }) if item == ITEM => format!("{key}={}", values.first()?).parse().ok(),
            _ => None,
        }
    }

    pub(super) fn is_covered_by(&self, classes: &[Class]) -> bool {
        let total = || Resources::from_class_names(classes.iter().map(|class| class.name.as_str()));
        self.need().is_none_or(|need| total().fits(&need) > 0)
    }
}

#[cfg(test)]
mod tests {
    use phalanx_base::{Labels, NodeId, NodeStatus};

    use super::*;
    use crate::{Preferences, WorkerView, choose};

    #[test]
    fn needs_round_trip_in_a_selector() {
        let needs: Resources = "cores=0.5,memory=2GiB".parse().unwrap();
        for text in ["", "gpu || cpu", "gpu && !spot"] {
            let plain = Requirements { selector: text.parse().unwrap(), ..Requirements::default() };
            let needing = plain.clone().needs(&"gpu=1".parse().unwrap()).unwrap().needs(&needs).unwrap();
            assert_eq!(needing.selector.to_string().parse().as_ref(), Ok(&needing.selector));
            assert_eq!((needing.needed(), needing.selector.of_labels()), (needs.clone(), plain.selector));
        }
        assert!(Requirements::default().needs(&Resources::new().cores(-1.0)).is_err());
    }

    #[test]
    fn a_worker_that_is_too_small_is_refused_for_good() {
        let id = NodeId::new("w").unwrap();
        let labels = Labels::default();
        let classes: Vec<Class> =
            Resources::new().cores(2.0).class_names().map(|name| Class { name, version: 1 }).collect();
        let chosen = |needs: &str| {
            let requirements = Requirements::default().needs(&needs.parse().unwrap()).unwrap();
            assert!(requirements.selector.matches(&labels), "an older control node checks only labels");
            let worker = WorkerView { classes: &classes, ..WorkerView::new(&id, &labels, NodeStatus::Ready) };
            choose(&requirements, &Preferences::default(), [worker], 1).map(drop)
        };
        assert_eq!(chosen("cores=2,gpu=0"), Ok(()));
        assert_eq!(chosen("cores=48").unwrap_err().to_string(), "of 1 node, 1 has less than cores=48");
        assert!(!chosen("gpu=0.1").unwrap_err().may_pass());
    }
}
