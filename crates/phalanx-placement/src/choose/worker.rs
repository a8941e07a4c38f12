//! The view of a worker that scheduling uses.
//!
//! A view borrows from the caller's own table, so evaluating 100,000 workers copies none of them.

use std::fmt;

use phalanx_base::{Labels, NodeId, NodeStatus};
use serde::{Deserialize, Serialize};

use crate::Metrics;

/// A job class that a worker offers or that work requires. Both the name and the version must match.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Class {
    /// The name of the class.
    pub name: String,
    /// The version of the class's message types.
    pub version: u32,
}

impl fmt::Display for Class {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "class {} version {}", self.name, self.version)
    }
}

/// A borrowed view of a worker's state, as input to scheduling.
#[derive(Debug, Clone, Copy)]
pub struct WorkerView<'w> {
    /// The worker's name.
    pub node: &'w NodeId,
    /// The worker's labels, including its zone and rack.
    pub labels: &'w Labels,
    /// The worker's status.
    pub status: NodeStatus,
    /// The job classes that the worker offers.
    pub classes: &'w [Class],
    /// The worker's resource utilization, [smoothed](Metrics::follow).
    pub metrics: Metrics,
    /// The number of tasks that the worker runs.
    pub tasks: u32,
    /// The number of the worker's tasks that belong to the job being scheduled. Only a
    /// [`Spread`](crate::Spread) uses it.
    pub tasks_of_job: u32,
}

impl<'w> WorkerView<'w> {
    /// Creates a view of a worker without job classes, metrics or tasks.
    #[must_use]
    pub fn new(node: &'w NodeId, labels: &'w Labels, status: NodeStatus) -> Self {
        Self { node, labels, status, classes: &[], metrics: Metrics::default(), tasks: 0, tasks_of_job: 0 }
    }
}
