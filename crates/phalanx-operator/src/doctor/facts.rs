//! What is known of a cluster when it is examined.

use std::collections::BTreeMap;

use phalanx::{MetricFamily, MetricValue, NodeId};

use crate::{ControlStatus, JobLine, MissingNode, NodeNotice, Part, Status};

/// What is known of a cluster when it is examined. What is not known counts as well.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Facts {
    /// How the node is that was asked, and how it sees the cluster.
    pub status: Option<Status>,
    /// What that node wants its people to know.
    pub notices: Vec<NodeNotice>,
    /// The metrics of each node that has told them.
    pub metrics: BTreeMap<NodeId, Vec<MetricFamily>>,
    /// The control nodes that count as alive and did not answer.
    pub silent: Vec<NodeId>,
    /// The workers that went without a word.
    pub missing: Vec<MissingNode>,
    /// All jobs.
    pub jobs: Vec<JobFacts>,
    /// The data sets that workers hold but the control nodes have no record of.
    pub orphaned_sets: Vec<phalanx::SetName>,
}

/// The value of a counter or a gauge.
pub(super) fn number(value: &MetricValue) -> f64 {
    match value {
        MetricValue::Number(number) => *number,
        _ => 0.0,
    }
}

/// What is known of a job.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct JobFacts {
    /// As it is listed.
    pub job: JobLine,
    /// What its instances wait for, where that is known.
    pub waits: Option<String>,
}

impl JobFacts {
    /// A job, and what it waits for.
    #[must_use]
    pub fn new(job: JobLine, waits: Option<String>) -> Self {
        Self { job, waits }
    }
}

impl Facts {
    /// What the node knows as a control node, if it is one.
    pub(super) fn control(&self) -> Option<&ControlStatus> {
        match &self.status.as_ref()?.part {
            Part::Control(control) => Some(control),
            Part::Worker(_) => None,
        }
    }

    /// The sum of the series with these values of labels, for each node that tells any.
    pub(super) fn sums(&self, name: &str, labels: &[&str]) -> BTreeMap<&NodeId, f64> {
        let sum = |families: &Vec<MetricFamily>| {
            let family = families.iter().find(|family| family.name == name)?;
            let has_all =
                |values: &[String]| labels.iter().all(|label| values.iter().any(|value| value == label));
            let numbers = family.series.iter().filter(|series| has_all(&series.labels));
            Some(numbers.map(|series| number(&series.value)).sum())
        };
        self.metrics.iter().filter_map(|(node, families)| Some((node, sum(families)?))).collect()
    }

    /// The names of the nodes for whose sum this holds.
    pub(super) fn nodes_where(
        &self,
        name: &str,
        labels: &[&str],
        holds: impl Fn(f64) -> bool,
    ) -> Vec<String> {
        let sums = self.sums(name, labels).into_iter().filter(|(_, sum)| holds(*sum));
        sums.map(|(node, _)| node.to_string()).collect()
    }
}
