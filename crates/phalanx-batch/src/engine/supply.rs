//! The workers that a provisioner can start. Admission counts on them, and a batch's status explains the wait for them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use phalanx_base::sorted::SortedMap;
use phalanx_base::{NodeId, Resources};
use tokio::sync::{Notify, watch};

use super::scheduler::selector;
use crate::model::{Activity, Spec, WaitReason};

/// The known properties of the workers that have not started yet.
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
    /// Whether they are Slurm jobs, which share the control node's file system.
    pub is_slurm: bool,
    /// The workers that were requested with other options, and may differ from the future ones.
    pub outdated: BTreeSet<NodeId>,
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

    /// Returns whether a batch needs labels or resources that these workers may lack.
    #[must_use]
    pub fn may_lack(&self, spec: &Spec) -> bool {
        !spec.selector.is_empty() || self.size.fits(&spec.needs) == 0
    }

    /// Explains why these workers cannot run a batch, if that is certain.
    #[must_use]
    pub fn misfit(&self, spec: &Spec) -> Option<String> {
        let is_custom = |(name, need): (&str, u64)| need > 0 && !["cores", "memory", "gpu"].contains(&name);
        // Only the version of Python is unknown among the labels of a Slurm job.
        if self.is_slurm
            && !spec.selector.contains("python")
            && let (Ok(Some(selector)), Ok(labels)) = (selector(spec), "temporary".parse())
            && !selector.matches(&labels)
        {
            return Some(format!(
                "workers from Slurm do not match the selector {selector}; choose their nodes with the sbatch options"
            ));
        }
        if self.slots(spec) == Some(0) || (self.is_slurm && spec.needs.thousandths().any(is_custom)) {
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
    /// Why each waiting batch was stalled while it had workers, by its name and revision.
    obstacles: watch::Sender<SortedMap<(String, u32), String>>,
}

phalanx_base::opaque_debug!(Supply);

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

    pub(crate) fn is_slurm(&self) -> bool {
        self.workers.borrow().as_ref().is_some_and(|it| it.is_slurm)
    }

    /// Remembers why a batch is stalled, because the reason disappears with the workers that gave it.
    pub(crate) fn note_obstacle(&self, spec: &Spec, activity: &Activity) {
        let key = (spec.name.clone(), spec.revision());
        let reason = activity.waiting.iter().find(|it| it.is_stalled && **it != no_worker(spec));
        self.obstacles.send_modify(|all| match reason {
            _ if !activity.running.is_empty() => drop(all.remove(&key)),
            Some(reason) => drop(all.entry(key).or_insert_with(|| reason.text.clone())),
            None => {}
        });
    }

    pub(crate) fn retain_obstacles(&self, is_waiting: impl Fn(&str) -> bool) {
        self.obstacles.send_modify(|all| all.retain(|(batch, _), _| is_waiting(batch)));
    }

    /// Adds the provisioner's reason to a batch whose items wait for resources.
    pub(crate) fn explain(&self, spec: &Spec, mut activity: Activity) -> Activity {
        let workers = self.get().filter(|it| activity.unplaced > 0 && it.misfit(spec).is_none());
        let Some(workers) = workers else { return activity };
        if let Some(reason) = activity.waiting.iter_mut().find(|it| **it == no_worker(spec)) {
            if let Some(obstacle) = self.obstacles.borrow().get(&(spec.name.clone(), spec.revision())) {
                reason.text = format!("No worker is left. Earlier: {obstacle}");
            } else if workers.is_slurm
                && workers.delay.is_none()
                && spec.selector.is_empty()
                && &*spec.class.name == "process"
            {
                reason.text = "The batch waits for the next Slurm job.".to_owned();
            }
        }
        if let Some(delay) = workers.delay {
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
    let options = if spec.fields.has_critical() { " and supports the batch's options" } else { "" };
    // Users do not choose the version of a driver's class.
    let version =
        if spec.template.is_empty() { format!("version {} of ", spec.class.version) } else { String::new() };
    WaitReason {
        text: format!("No connected worker has {version}the class {}{selector}{options}.", spec.class.name),
        is_stalled: true,
    }
}
