//! Describes the workers that a provisioner can start.
//!
//! The batch service uses this information to admit a batch that no connected worker can run, and to explain in a batch's
//! status why the batch is waiting.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use phalanx_base::sorted::{SharedSort, SortedMap};
use phalanx_base::{Item, Labels, NodeId, Resources};
use phalanx_placement::Selector;
use tokio::sync::watch;

use super::scheduler::selector;
use crate::model::{Activity, Spec, WaitReason};

/// The labels that a worker derives from its machine, and that are therefore unknown until it has started.
const DETECTED_LABELS: [&str; 2] = ["python", "isolation"];

/// The known properties of one kind of workers that have not started yet.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct FutureWorkers {
    /// The prefix of the workers' names, without the hyphen that follows it.
    pub prefix: String,
    /// The resources of each worker. The amount of a resource that is not listed is unknown.
    pub size: Resources,
    /// The labels of each worker.
    pub labels: Labels,
    /// Whether `labels` and `size` list all of the workers' labels, GPUs and custom resources. This is assumed if the
    /// provisioner has several kinds of workers.
    pub is_declared: bool,
    /// Whether the provider has yet to report the workers' size. This is set only if there are several kinds. No worker of
    /// this kind is started until the size is known, because the worker might have GPUs.
    pub is_size_pending: bool,
    /// Whether the workers are temporary, and so hold no data.
    pub is_temporary: bool,
    /// Whether no additional worker can be expected soon: the kind has reached its maximum, its workers fail to start, or
    /// they wait in a long queue.
    pub is_exhausted: bool,
    /// The waiting batches, by name and revision, that did not use a newly started worker of this kind. Such a batch needs
    /// something that the kind does not declare, such as more memory.
    pub unused_by_batches: BTreeSet<String>,
    /// Whether instances of jobs kept waiting although a worker of this kind was idle.
    pub is_unused_by_jobs: bool,
    /// The number of workers that are idle, or that are expected soon.
    pub spare: usize,
    /// How long each worker can run items, if that time is limited.
    pub time_limit: Option<Duration>,
    /// The reason why the workers have not started yet.
    pub delay: Option<WaitReason>,
    /// Whether the workers are Slurm jobs, which share the control node's file system.
    pub is_slurm: bool,
    /// The workers that were requested with different Slurm options than the current ones. Their resources and labels may
    /// differ from those of future workers.
    pub outdated: BTreeSet<NodeId>,
}

impl FutureWorkers {
    /// Returns whether `worker` is of this kind, judging by the prefix of its name.
    #[must_use]
    pub fn includes(&self, worker: &NodeId) -> bool {
        worker.as_str().strip_prefix(&self.prefix).is_some_and(|rest| rest.starts_with('-'))
    }

    /// Returns the maximum number of a batch's items that one worker can run concurrently, if that is known.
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

    /// Returns the reason why these workers cannot run a batch, or `None` if they may be able to run it.
    #[must_use]
    pub fn misfit(&self, spec: &Spec) -> Option<String> {
        if let Some(selector) = self.unmatched_selector(spec) {
            let advice = if self.is_slurm {
                "; choose their nodes with the sbatch options, or declare their labels"
            } else {
                ""
            };
            return Some(format!("provisioned workers do not match the selector {selector}{advice}"));
        }

        let is_absent = |(name, need): (&str, u64)| {
            let is_known = match name {
                "cores" | "memory" => false,
                "gpu" => self.is_declared && !self.is_size_pending,
                _ => self.is_declared || self.is_slurm,
            };
            is_known && need > 0 && self.size.get(name).is_none()
        };
        if self.slots(spec) == Some(0) || spec.needs.thousandths().any(is_absent) {
            return Some(format!("an item needs {}, but a provisioned worker has {}", spec.needs, self.size));
        }

        let (timeout, limit) =
            spec.timeout.zip(self.time_limit).filter(|(timeout, limit)| timeout > limit)?;
        Some(format!(
            "the timeout of {timeout:?} exceeds the {limit:?} that a provisioned worker has for items; lower it, or \
             raise the workers' time limit"
        ))
    }

    /// Returns the selector of a batch, if these workers certainly do not match it.
    fn unmatched_selector(&self, spec: &Spec) -> Option<Selector> {
        let are_labels_known = self.is_slurm || self.is_declared;
        if !are_labels_known || DETECTED_LABELS.iter().any(|name| spec.selector.contains(name)) {
            return None;
        }

        let mut labels = self.labels.clone();
        if self.is_temporary {
            labels.update(Item::new("temporary").ok()?).ok()?;
        }
        selector(spec).ok()?.filter(|selector| !selector.matches(&labels))
    }

    /// Returns the indexes in `kinds` of the kinds that may be started for a batch, from the smallest to the largest. Kinds
    /// with GPUs are included only if the batch needs a GPU, or no other kind fits.
    #[must_use]
    pub fn candidates(kinds: &[Self], spec: &Spec) -> Vec<usize> {
        let amount = |at: usize, name| kinds[at].size.thousandths().find(|it| it.0 == name).map(|it| it.1);
        let gpus = |at: usize| amount(at, "gpu").unwrap_or(0);

        let mut fitting = Vec::from_iter((0..kinds.len()).filter(|at| kinds[*at].misfit(spec).is_none()));
        let needs_gpu = spec.needs.get("gpu").is_some_and(|amount| amount > 0.0);
        if !needs_gpu && fitting.iter().any(|at| gpus(*at) == 0) {
            fitting.retain(|at| gpus(*at) == 0);
        }
        fitting.shared_sort_by_key(|at| {
            (gpus(*at), ["cores", "memory"].map(|it| amount(*at, it).unwrap_or(u64::MAX)))
        });
        fitting
    }

    /// Returns the reason why none of the `kinds` can run a batch. Returns `None` if `kinds` is empty, or one of them may
    /// fit.
    pub(super) fn common_misfit(kinds: &[Self], spec: &Spec) -> Option<String> {
        if let [only] = kinds {
            return only.misfit(spec);
        }

        let describe = |kind: &Self| Some(format!("{}: {}", kind.prefix, kind.misfit(spec)?));
        let misfits = kinds.iter().map(describe).collect::<Option<Vec<_>>>()?;
        (!misfits.is_empty()).then(|| format!("no kind of worker fits ({})", misfits.join("; ")))
    }
}

/// A batch that needs more workers, or whose workers wait for disk space.
#[derive(Debug, Clone)]
pub struct Demand {
    /// The definition of the batch.
    pub spec: Spec,
    /// The number of items that wait for resources, or `None` if the batch's scheduler has not responded.
    pub items: Option<u64>,
    /// The number of the batch's items on each worker. This is set only while the batch's results wait for disk space.
    pub held: Option<BTreeMap<NodeId, u32>>,
}

/// The state that a control node's batch service shares with its provisioner. Cheap to clone.
#[derive(Clone, Default)]
pub struct Supply {
    kinds: watch::Sender<Vec<FutureWorkers>>,
    wanted: watch::Sender<()>,
    /// The workers that are about to be forgotten only because their connection has ended. See `note_interrupted`.
    interrupted: watch::Sender<BTreeSet<NodeId>>,
    /// For each waiting batch, by name and revision, the reason why it was stalled while it still had workers.
    obstacles: watch::Sender<SortedMap<(String, u32), String>>,
}

phalanx_base::opaque_debug!(Supply);

impl Supply {
    /// Registers a kind of workers that the provisioner can start. Replaces the kind with the same prefix, if there is one.
    pub fn set(&self, workers: FutureWorkers) {
        self.kinds.send_modify(|kinds| match kinds.iter_mut().find(|it| it.prefix == workers.prefix) {
            Some(known) => *known = workers,
            None => kinds.push(workers),
        });
    }

    /// Removes the kind of workers with this prefix.
    pub fn remove(&self, prefix: &str) {
        self.kinds.send_modify(|kinds| kinds.retain(|it| it.prefix != prefix));
    }

    /// Returns the kinds of workers that can be started.
    #[must_use]
    pub fn kinds(&self) -> Vec<FutureWorkers> {
        self.kinds.borrow().clone()
    }

    /// Returns a receiver that is notified when this node admits a batch that no connected worker can run.
    #[must_use]
    pub fn wanted(&self) -> watch::Receiver<()> {
        self.wanted.subscribe()
    }

    pub(super) fn request(&self) {
        self.wanted.send_replace(());
    }

    /// Records that a worker has not failed, and only its connection has ended. When the worker is then forgotten, its
    /// running items count as interrupted instead of lost.
    pub fn note_interrupted(&self, worker: NodeId) {
        self.interrupted.send_modify(|all| _ = all.insert(worker));
    }

    pub(super) fn take_interrupted(&self, worker: &NodeId) -> bool {
        self.interrupted.send_if_modified(|all| all.remove(worker))
    }

    pub(crate) fn is_slurm(&self) -> bool {
        self.kinds.borrow().iter().any(|it| it.is_slurm)
    }

    /// Remembers why a batch is stalled. Workers report that reason, so it would otherwise disappear when they stop.
    pub(crate) fn note_obstacle(&self, spec: &Spec, activity: &Activity) {
        let key = (spec.name.clone(), spec.revision());
        let reason = activity.waiting.iter().find(|it| it.is_stalled && **it != no_worker(spec));
        self.obstacles.send_modify(|all| match reason {
            _ if !activity.running.is_empty() && !activity.is_held() => drop(all.remove(&key)),
            Some(reason) => drop(all.entry(key).or_insert_with(|| reason.text.clone())),
            None => {}
        });
    }

    pub(crate) fn retain_obstacles(&self, is_waiting: impl Fn(&str) -> bool) {
        self.obstacles.send_modify(|all| all.retain(|(batch, _), _| is_waiting(batch)));
    }

    /// If items of a batch wait for resources, adds to `activity` why the provisioner has not supplied workers yet.
    pub(crate) fn explain(&self, spec: &Spec, mut activity: Activity) -> Activity {
        let kinds = self.kinds();
        let candidates = FutureWorkers::candidates(&kinds, spec);
        let chosen = candidates.iter().find(|at| !kinds[**at].is_exhausted).or(candidates.first());
        let (Some(chosen), 1..) = (chosen, activity.unplaced) else { return activity };

        let workers = kinds[*chosen].clone();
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

/// Returns the wait reason for a batch that no connected worker can run.
pub(super) fn no_worker(spec: &Spec) -> WaitReason {
    let selector =
        if spec.selector.is_empty() { String::new() } else { format!(" and matches {}", spec.selector) };
    let options = if spec.fields.has_critical() { " and supports the batch's options" } else { "" };
    // Omit the version for a built-in class, because users do not choose it.
    let version =
        if spec.template.is_empty() { format!("version {} of ", spec.class.version) } else { String::new() };
    WaitReason {
        text: format!("No connected worker has {version}the class {}{selector}{options}.", spec.class.name),
        is_stalled: true,
    }
}

#[cfg(test)]
mod tests {
    use phalanx_jobs::wire::ClassId;

    use super::*;

    #[test]
    fn batch_gets_the_smallest_kind_that_fits_and_gpus_only_if_it_must() {
        let kind = |size: &str, labels: &str| FutureWorkers {
            size: size.parse().unwrap(),
            labels: labels.parse().unwrap(),
            is_declared: true,
            ..FutureWorkers::default()
        };
        let kinds = [kind("cores=64", ""), kind("cores=8,gpu=1", "a100"), kind("cores=4", "")];
        let spec = |needs: &str, selector: &str| Spec {
            needs: needs.parse().unwrap(),
            selector: selector.to_owned(),
            ..Spec::new(String::new(), ClassId { name: "process".into(), version: 1 })
        };

        for (needs, selector, expected) in [
            ("cores=1", "", &[2, 0][..]),
            ("cores=8", "", &[0]),
            ("cores=1,gpu=1", "", &[1]),
            ("cores=1", "a100", &[1]),
            ("cores=16,gpu=1", "", &[]),
            ("licence=1", "", &[]),
        ] {
            let spec = spec(needs, selector);
            assert_eq!(FutureWorkers::candidates(&kinds, &spec), expected, "{needs} {selector}");
            assert_eq!(FutureWorkers::common_misfit(&kinds, &spec).is_some(), expected.is_empty());
        }
        assert_eq!(FutureWorkers::candidates(&kinds[1..2], &spec("cores=1", "")), [0]);
    }
}
