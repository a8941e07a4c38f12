//! The workers that a provisioner can start. Admission counts on them, and a batch's status explains the wait for them.

use std::sync::Arc;
use std::time::Duration;

use phalanx_base::{NodeId, Resources};
use tokio::sync::{Notify, watch};

use crate::model::{Activity, Spec, WaitReason};

/// What is known about the workers that have not started yet.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct FutureWorkers {
    /// The part of their names before the hyphen.
    pub prefix: String,
    /// The resources of each. An amount that is not listed is unknown.
    pub size: Resources,
    /// How long each runs items.
    pub time_limit: Option<Duration>,
    /// A sentence that says why they have not started.
    pub delay: Option<WaitReason>,
}

impl FutureWorkers {
    /// Returns whether the provisioner has started a worker.
    #[must_use]
    pub fn includes(&self, worker: &NodeId) -> bool {
        worker.as_str().strip_prefix(&self.prefix).is_some_and(|rest| rest.starts_with('-'))
    }

    /// Returns the most items of a batch that one worker runs at a time, if that is known.
    #[must_use]
    pub fn slots(&self, spec: &Spec) -> Option<u64> {
        let slots = |(name, need)| self.size.thousandths().find(|it| it.0 == name)?.1.checked_div(need);
        spec.needs.thousandths().filter_map(slots).min()
    }

    /// Explains why these workers cannot run a batch, if that is certain.
    #[must_use]
    pub fn misfit(&self, spec: &Spec) -> Option<String> {
        if self.slots(spec) == Some(0) {
            return Some(format!("an item needs {}, but a provisioned worker has {}", spec.needs, self.size));
        }
        let (timeout, limit) =
            spec.timeout.zip(self.time_limit).filter(|(timeout, limit)| timeout > limit)?;
        Some(format!(
            "the timeout of {timeout:?} exceeds the {limit:?} that a provisioned worker has for items; lower it, or \
             raise the workers' time limit"
        ))
    }
}

/// The link between a control node's batch service and its provisioner. Cheap to clone.
#[derive(Clone, Default)]
pub struct Supply {
    workers: watch::Sender<Option<FutureWorkers>>,
    wanted: Arc<Notify>,
}

impl Supply {
    /// Describes the workers that the provisioner can start.
    pub fn set(&self, workers: FutureWorkers) {
        self.workers.send_replace(Some(workers));
    }

    /// Waits until this node admits a batch that no connected worker can run. Cancellation safe.
    pub async fn wanted(&self) {
        self.wanted.notified().await;
    }

    pub(super) fn get(&self) -> Option<FutureWorkers> {
        self.workers.borrow().clone()
    }

    pub(super) fn request(&self) {
        self.wanted.notify_one();
    }

    /// Adds the provisioner's reason to a batch whose items wait for resources.
    pub(crate) fn explain(&self, spec: &Spec, mut activity: Activity) -> Activity {
        let workers = self.get().filter(|it| activity.unplaced > 0 && it.misfit(spec).is_none());
        if let Some(delay) = workers.and_then(|it| it.delay) {
            activity.waiting.retain(|reason| delay.is_stalled || *reason != no_worker(spec));
            activity.waiting.push(delay);
        }
        activity
    }
}

/// Returns the reason of a batch that has no worker.
pub(super) fn no_worker(spec: &Spec) -> WaitReason {
    let selector =
        if spec.selector.is_empty() { String::new() } else { format!(" and matches {}", spec.selector) };
    let kind = if spec.fields.has_critical() { "upgraded" } else { "connected" };
    WaitReason {
        text: format!("No {kind} worker has the class {}{selector}.", spec.class.name),
        is_stalled: true,
    }
}
