//! Selects a worker for a task or a key, based on a current list of the cluster's workers.

use std::time::Duration;

use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_base::{Generation, NodeId, Resources};
use phalanx_jobs::wire::ClassId;
use phalanx_jobs::{CallError, JobClass, NodeSummary, Nodes, Reason, TaskHandle, Tasks, WorkerHandle};
use phalanx_placement::{
    Assignees, Choice, Class, Explanation, Metrics, NeverPlaceable, Preferences, Requirements, WorkerView,
    choose, explain,
};
use tokio::time::sleep;

use crate::control::Control;
use crate::locality::ObjectLocation;
use crate::log;
use crate::worker_list::{Listing, WorkerList};

/// The maximum number of retries for listing the workers. The listing is retried if it has no eligible worker
/// and some control node did not respond.
const RELIST_TRIES: u32 = 8;
const RELIST_DELAY: Duration = Duration::from_secs(1);

/// A snapshot of the cluster's workers to choose from. Choosing a worker reserves nothing. A caller that
/// submits many tasks in a short time should therefore choose at random, or count its own tasks as
/// [`Control::map`] does.
#[derive(Debug, Clone)]
pub struct Workforce {
    workers: Vec<Worker>,
    unreachable: Vec<NodeId>,
    /// The workers whose numbers of tasks a caller has changed.
    counted: SortedSet<NodeId>,
    seed: u64,
}

#[derive(Debug, Clone)]
pub(crate) struct Worker {
    summary: NodeSummary,
    classes: Vec<Class>,
    /// The number of tasks of the requested class that the worker runs, or 0 if they were not counted.
    tasks_of_class: u32,
}

impl Worker {
    fn new(summary: NodeSummary) -> Self {
        let classes = summary.classes.iter().map(class).collect();
        Self { summary, classes, tasks_of_class: 0 }
    }

    pub(crate) fn summary(&self) -> &NodeSummary {
        &self.summary
    }

    pub(crate) fn view(&self) -> WorkerView<'_> {
        let Self { summary, classes, tasks_of_class } = self;
        WorkerView {
            classes,
            tasks: summary.tasks,
            tasks_of_job: *tasks_of_class,
            metrics: Metrics::from(&summary.usage),
            ..WorkerView::new(&summary.node, &summary.labels, summary.status)
        }
    }
}

/// An error from [`Control::submit`].
#[derive(Debug, thiserror::Error)]
pub enum SubmitError<E> {
    /// No currently hosted worker meets the requirements, so the task was not started. If a control node has
    /// just failed, its workers are missing for a few seconds, so a retry may succeed.
    #[error("no worker can take the task: {0}")]
    NeverPlaceable(#[source] NeverPlaceable),
    /// The call to start the task failed at the last worker that was tried. The task may have started there
    /// unless the error is [`CallError::NotExecuted`].
    #[error("{worker} did not take the task: {error}")]
    Call {
        /// The last worker that was tried.
        worker: NodeId,
        /// The error of the call to that worker.
        error: CallError<E>,
    },
}

impl Workforce {
    pub(crate) fn new(nodes: Nodes, seed: u64) -> Self {
        let workers = nodes.nodes.into_iter().map(Worker::new).collect();
        Self { workers, unreachable: nodes.silent, counted: SortedSet::new(), seed }
    }

    /// Adds, replaces or removes a worker, and returns its earlier entry.
    pub(crate) fn set(&mut self, name: &NodeId, summary: Option<NodeSummary>) -> Option<Worker> {
        match (self.position(name), summary.map(Worker::new)) {
            (Ok(at), Some(worker)) => Some(std::mem::replace(&mut self.workers[at], worker)),
            (Ok(at), None) => Some(self.workers.remove(at)),
            (Err(at), Some(worker)) => {
                self.workers.insert(at, worker);
                None
            }
            (Err(_), None) => None,
        }
    }

    pub(crate) fn set_silent(&mut self, controls: Vec<NodeId>) {
        self.unreachable = controls;
    }

    /// Returns the workers whose tasks have been counted since the last call.
    pub(crate) fn take_counted(&mut self) -> SortedSet<NodeId> {
        std::mem::take(&mut self.counted)
    }

    /// Adds a label to the workers that hold the stored object `near`, so that a task that needs the object
    /// can be placed on one of them.
    pub(crate) fn note_object_location(&mut self, near: &ObjectLocation) {
        near.label(self.workers.iter_mut().map(|worker| &mut worker.summary));
    }

    /// Counts each worker's tasks of `class`, for spread preferences.
    pub(crate) fn count(&mut self, tasks: &Tasks, class: &ClassId) {
        let mut counts: SortedMap<&NodeId, u32> = SortedMap::new();
        for (node, _) in tasks.tasks.iter().filter(|(_, task)| task.class == *class) {
            *counts.entry(node).or_default() += 1;
        }
        for worker in &mut self.workers {
            worker.tasks_of_class = counts.get(&worker.summary.node).copied().unwrap_or_default();
        }
    }

    /// Returns the number of workers.
    pub(crate) fn len(&self) -> usize {
        self.workers.len()
    }

    /// Sets the random seed for the next choice.
    pub(crate) fn set_seed(&mut self, seed: u64) {
        self.seed = seed;
    }

    /// Counts one more task on `worker`. Returns the worker's generation, or `None` if it is not in the
    /// snapshot.
    pub(crate) fn note_start(&mut self, worker: &NodeId) -> Option<Generation> {
        self.counted.insert(worker.clone());
        let worker = self.find(worker)?;
        worker.summary.tasks += 1;
        worker.tasks_of_class += 1;
        Some(worker.summary.generation)
    }

    /// Counts one task fewer on `worker`.
    pub(crate) fn note_end(&mut self, worker: &NodeId) {
        self.counted.insert(worker.clone());
        if let Some(worker) = self.find(worker) {
            worker.summary.tasks = worker.summary.tasks.saturating_sub(1);
            worker.tasks_of_class = worker.tasks_of_class.saturating_sub(1);
        }
    }

    /// Returns how many tasks with these needs fit on `worker` while it runs nothing else.
    pub(crate) fn slots(&mut self, worker: &NodeId, needs: &Resources) -> u64 {
        let classes = self.find(worker).into_iter().flat_map(|worker| &worker.classes);
        Resources::from_class_names(classes.map(|class| class.name.as_str())).fits(needs)
    }

    /// Finds a worker by binary search. The list is sorted by name.
    fn position(&self, worker: &NodeId) -> Result<usize, usize> {
        self.workers.binary_search_by(|known| known.summary.node.cmp(worker))
    }

    fn find(&mut self, worker: &NodeId) -> Option<&mut Worker> {
        let at = self.position(worker).ok()?;
        self.workers.get_mut(at)
    }

    /// Returns the workers that meet the requirements, and the reasons why the others do not (`None` if all
    /// do).
    pub(crate) fn eligible(&self, requirements: &Requirements) -> (Vec<NodeId>, Option<NeverPlaceable>) {
        let preferences = Preferences::default();
        let is_eligible =
            |view: &WorkerView<'_>| choose(requirements, &preferences, [*view], self.seed).is_ok();
        let eligible: SortedSet<&NodeId> = self.views().filter(is_eligible).map(|view| view.node).collect();
        let others = self.views().filter(|view| !eligible.contains(view.node));
        let why = choose(requirements, &preferences, others, self.seed).err();
        (eligible.into_iter().cloned().collect(), why.filter(|why| why.workers() > 0))
    }

    pub(crate) fn views(&self) -> impl Iterator<Item = WorkerView<'_>> + Clone {
        self.workers.iter().map(Worker::view)
    }

    /// Ranks the workers that meet `requirements` by `preferences`, and returns the best.
    ///
    /// # Errors
    /// Returns [`NeverPlaceable`] if no worker is eligible. It counts the workers that failed each
    /// requirement.
    pub fn choose<'r>(
        &self,
        requirements: &'r Requirements,
        preferences: &'r Preferences,
    ) -> Result<Choice<'r>, NeverPlaceable> {
        choose(requirements, preferences, self.views(), self.seed)
    }

    /// Explains the result of [`choose`](Self::choose): for each worker, why it is not eligible, or how its
    /// score was computed.
    #[must_use]
    pub fn explain<'r>(
        &self,
        requirements: &'r Requirements,
        preferences: &'r Preferences,
    ) -> Explanation<'r> {
        explain(requirements, preferences, self.views(), self.seed)
    }

    /// Maps a key, such as a device or call ID, to a worker of this snapshot. Returns `None` if no worker meets the
    /// requirements. A snapshot lacks the workers that are between two owners, so prefer [`Control::assign`].
    #[must_use]
    pub fn assign(&self, requirements: &Requirements, key: &[u8]) -> Option<NodeId> {
        Assignees::new(requirements, self.views()).assign(key).cloned()
    }

    /// Returns the control nodes that did not respond. The workers that they host are missing from this
    /// snapshot.
    #[must_use]
    pub fn silent(&self) -> &[NodeId] {
        &self.unreachable
    }
}

impl Control {
    /// Queries every control node for the workers that it hosts. Returns a snapshot of these workers, from
    /// which the caller can choose one for a task or a key.
    pub async fn workforce(&self) -> Workforce {
        Workforce::new(self.nodes().await, self.node.environment.entropy.bits64())
    }

    /// Lists the workers for a task. If none is eligible, waits for those of a control node that has just failed.
    async fn list_for(
        &self,
        class: &ClassId,
        requirements: &Requirements,
        preferences: &Preferences,
    ) -> Listing {
        let list = self.node.service::<WorkerList>();
        for _ in 0..RELIST_TRIES {
            let listing = list.list(class, requirements, preferences).await;
            if listing.is_complete || listing.workforce.lock().choose(requirements, preferences).is_ok() {
                return listing;
            }
            sleep(RELIST_DELAY).await;
        }
        list.list(class, requirements, preferences).await
    }

    /// Starts a task on the best eligible worker. If that worker reports that it did not start the task, the
    /// next-ranked one is tried. The task starts at most once. Unlike [`run`](Self::run), this does not wait
    /// until a worker has the task's [needs](Requirements::needs) free.
    ///
    /// The job class is added to the requirements automatically. If they name an
    /// [object](Requirements::near), the task can read it through
    /// [`TaskContext::data`](crate::TaskContext::data). Spread preferences are expensive, because they query
    /// every worker for its tasks. If the future is dropped, the task may or may not have started.
    ///
    /// # Errors
    /// Returns a [`SubmitError`], which shows whether the task may have started.
    pub async fn submit<C: JobClass>(
        &self,
        task: C::Task,
        requirements: &Requirements,
        preferences: &Preferences,
    ) -> Result<TaskHandle<C>, SubmitError<C::Error>>
    where
        C::Task: Clone,
    {
        let (class, requirements) = requiring::<C>(requirements.clone());

        // Only a worker knows what it has free, so be ready to try many.
        let widened = preferences.clone().ranked(Preferences::RANKED_MAX);
        let preferences = if requirements.needed().is_empty() { preferences } else { &widened };
        let ranked =
            self.rank(&class, &requirements, preferences).await.map_err(SubmitError::NeverPlaceable)?;

        let mut worker = &ranked.workers[0];
        let mut others = ranked.workers[1..].iter();
        loop {
            let started = match ranked.prepare(self.worker(worker), &requirements).await {
                Ok(handle) => handle.start::<C>(task.clone()).await,
                Err(reason) => Err(CallError::NotExecuted(reason)),
            };
            let error = match started {
                Ok(handle) => return Ok(handle),
                Err(error) => error,
            };
            match (&error, others.next()) {
                (CallError::NotExecuted(reason), Some(next)) => {
                    log::debug!(%worker, %reason, %next, "a worker did not start the task; trying the next one");
                    worker = next;
                }
                _ => return Err(SubmitError::Call { worker: worker.clone(), error }),
            }
        }
    }

    /// Ranks the workers for one task, and counts the task on the best of them.
    pub(crate) async fn rank(
        &self,
        class: &ClassId,
        requirements: &Requirements,
        preferences: &Preferences,
    ) -> Result<RankedWorkers, NeverPlaceable> {
        let Listing { workforce, near, .. } = self.list_for(class, requirements, preferences).await;
        let mut workforce = workforce.lock();
        workforce.set_seed(self.node.environment.entropy.bits64());

        let choice = workforce.choose(requirements, preferences)?;
        workforce.note_start(choice.best());
        Ok(RankedWorkers {
            workers: choice.ranked().iter().map(|ranked| ranked.node.clone()).collect(),
            near,
        })
    }

    /// Maps a key, such as a device or call ID, to a worker, and returns a handle to it. Returns `None` if no worker meets
    /// the requirements.
    ///
    /// A key moves only when its worker has left, is [missing](Self::missing) or no longer meets the requirements, or when a new worker
    /// takes its share. It stays through a handover, and through the failover from a control node that has died.
    ///
    /// The call sends no message, unless it is the first or finds no worker. It uses this node's list of the workers,
    /// which follows such changes within about a second.
    pub async fn assign(&self, requirements: &Requirements, key: &[u8]) -> Option<WorkerHandle> {
        let assigning = self.node.service::<WorkerList>().assign(requirements, key);
        let worker = tokio::select! {
            biased;
            () = self.node.spawn.stopped() => return None,
            worker = assigning => worker?,
        };
        Some(self.worker(worker))
    }
}

/// The workers to try for one task.
pub(crate) struct RankedWorkers {
    /// At least one worker, the best first.
    pub(crate) workers: Vec<NodeId>,
    near: Option<ObjectLocation>,
}

impl RankedWorkers {
    /// Returns a handle whose start pins the task's object, and is subject to its limits.
    pub(crate) async fn prepare(
        &self,
        mut worker: WorkerHandle,
        requirements: &Requirements,
    ) -> Result<WorkerHandle, Reason> {
        if let Some(near) = &self.near {
            worker = near.pin(worker).await?;
        }
        limited(worker, requirements)
    }
}

/// Returns a handle whose worker enforces the needs and the task limit of `requirements`.
pub(crate) fn limited(worker: WorkerHandle, requirements: &Requirements) -> Result<WorkerHandle, Reason> {
    worker.with_limits(requirements.needed(), requirements.tasks_max)
}

/// Returns the ID of the job class `C`, and `requirements` extended to require that class.
pub(crate) fn requiring<C: JobClass>(requirements: Requirements) -> (ClassId, Requirements) {
    let name = ClassId { name: C::NAME.into(), version: C::VERSION };
    let class = Some(class(&name));
    (name, Requirements { class, ..requirements })
}

fn class(name: &ClassId) -> Class {
    Class { name: name.name.to_string(), version: name.version }
}
