//! Requirements: the conditions that a worker must meet to be eligible.

use std::collections::{BTreeMap, BTreeSet};

use phalanx_base::{NodeId, NodeStatus};
use serde::{Deserialize, Serialize};

use crate::{Class, Metric, Selector};

/// The kind of work that a worker is chosen for. It determines which worker statuses are acceptable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub enum Purpose {
    /// A new task, which only a ready worker accepts.
    #[default]
    Task,
    /// The worker is needed to answer a request. A draining worker also qualifies, because it still answers
    /// requests.
    Request,
}

impl Purpose {
    /// Returns whether a worker with this status accepts this kind of work.
    #[must_use]
    pub fn allows(self, status: NodeStatus) -> bool {
        match self {
            Self::Task => status.takes_tasks(),
            Self::Request => status.runs_requests(),
        }
    }
}

/// The conditions that a worker must meet to be chosen. The default requires only that the worker is ready.
///
/// A usage limit does not apply to a worker that does not report the metric.
///
/// # Examples
///
/// ```
/// use phalanx_placement::{Metric, Requirements};
///
/// // A worker with a GPU, fewer than four tasks, and at most 80% of its memory in use.
/// let requirements = Requirements {
///     selector: "gpu".parse()?,
///     tasks_max: Some(4),
///     used_max_percent: [(Metric::Memory, 80)].into(),
///     ..Requirements::default()
/// };
/// assert!(requirements.selector.matches(&"host;gpu".parse()?));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Requirements {
    /// The kind of work that the worker is needed for.
    pub purpose: Purpose,
    /// The job class that the worker must have.
    pub class: Option<Class>,
    /// The selector that the worker's labels must match.
    pub selector: Selector,
    /// Workers that must not be chosen, such as those that have failed at the same work.
    pub excluded: BTreeSet<NodeId>,
    /// The maximum number of tasks that a worker may run, including the new one.
    pub tasks_max: Option<u32>,
    /// The highest usage of each metric, in percent, that a worker may have before it is given the work. A
    /// value of 100 or more means no limit.
    pub used_max_percent: BTreeMap<Metric, u8>,
}
