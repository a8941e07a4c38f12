//! Draining and stopping a worker, with progress reports and a final summary of its tasks.

mod clearance;
mod progress;
mod remaining_tasks;
mod replicas;
mod summary;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use phalanx::{
    Boot, CallOptions, EndedTask, Instance, JobName, JobSpec, NodeId, NodeStatus, OperationError, Reason,
    StopProgress, TaskId, TaskInfo, WorkerHandle,
};
use phalanx_base::sorted::SortedMap;
use phalanx_batch::internal::WorkerChange;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use clearance::{Clearance, Obstacle};
pub use phalanx::provision::{is_per_node, stores_replicas};
pub use phalanx_jobs::DrainKind;
pub use progress::{BlockingTask, DrainProgress, blocking, words};
pub use remaining_tasks::explain;
use replicas::Replicas;
pub use summary::Account;

use super::{ApiError, Ending};
use crate::Calls;
use crate::api::nodes::storage;
use crate::api::{Context, Notice};

/// The interval between polls of a worker's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long to wait beyond the tasks' grace period for the worker to report that they have ended.
const MARGIN: Duration = Duration::from_secs(10);

/// How often the worker's replicas are counted. Each count takes one request per data set.
const DATA_INTERVAL: Duration = Duration::from_secs(1);

/// How long a request is retried while links change or the worker moves to another control node.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// A controller that drains or stops one worker, and reports the progress as notices of its context.
pub struct Leaving {
    cx: Context,
    calls: Calls,
    worker: WorkerHandle,
    kind: DrainKind,
    /// Every task seen on the worker, with the job instance that it belongs to.
    seen: SortedMap<TaskId, Option<Instance>>,
    /// Whether the worker was seen with batch items and without tasks.
    had_only_items: bool,
}

phalanx_base::opaque_debug!(Leaving);

/// The state that a drain keeps between its checks.
struct DrainState {
    /// The run of the worker that was last put on standby.
    boot: Boot,
    /// The last report about the worker's replicas.
    reported: Option<String>,
    waits_for_data: bool,
    /// Whether the drain has begun to retire a storage worker.
    is_retiring: bool,
}

/// Returns whether a worker of this version keeps its drain label when it is relabelled.
fn keeps_drain_label(version: &str) -> bool {
    version.strip_prefix("0.1.").and_then(|patch| patch.parse::<u32>().ok()).is_none_or(|patch| patch >= 13)
}

impl Leaving {
    /// Starts tracking a worker's tasks.
    ///
    /// # Errors
    /// Fails if the worker does not respond.
    pub async fn new(cx: Context, node: &NodeId) -> Result<Self, ApiError> {
        let options = CallOptions { idempotent: true, patience: RETRY_TIMEOUT, ..CallOptions::default() };
        let calls = cx.calls().await?;
        let worker = calls.worker(node).with(options);
        let (kind, seen) = (DrainKind::UntilRestart, SortedMap::new());
        let mut watch = Self { cx, calls, worker, kind, seen, had_only_items: false };
        watch.record_tasks().await?;
        Ok(watch)
    }

    /// Adds the worker's running tasks to `seen`.
    async fn record_tasks(&mut self) -> Result<(), ApiError> {
        let tasks = self.worker.tasks().await?;
        self.seen.extend(tasks.into_iter().map(|task| (task.task, task.instance)));
        Ok(())
    }

    /// Sets the kind of [`drain`](Self::drain). By default, a drain ends when the worker restarts.
    #[must_use]
    pub fn with_kind(self, kind: DrainKind) -> Self {
        Self { kind, ..self }
    }

    /// Makes the worker refuse new tasks, waits until its tasks and replicas have left, and stops the tasks
    /// of per-node jobs last. If `force` is set, the tasks that still run at the deadline are stopped, with
    /// `force` as their grace period.
    ///
    /// # Errors
    /// Returns an [`ApiError`] unless the worker is safe to remove. A worker that still holds replicas is not,
    /// even with `force`.
    pub async fn drain(&mut self, deadline: Duration, force: Option<Duration>) -> Result<(), ApiError> {
        let until = Instant::now() + deadline;
        let mut clearance = self.wait_for_clearance(until).await?;
        if let Some(grace) = force.filter(|_| clearance.has_work()) {
            self.record_tasks().await?;
            if clearance.per_node.is_empty() {
                self.stop_and_wait(grace).await?;
                clearance = self.clearance().await?;
            }
            // Stop the tasks one by one. Unlike `stop_tasks`, this spares per-node jobs, and also stops the
            // tasks that would outlive the agent.
            self.stop_each(clearance.work.iter().map(|task| (task.task.clone(), grace)).collect()).await?;
            clearance = self.clearance().await?;
        }
        if clearance.obstacle.is_none() || force.is_some() {
            let grace_max = force.map_or(Duration::MAX, |grace| (until - Instant::now()) + grace);
            self.stop_per_node(&clearance.per_node, grace_max).await?;
            self.stop_and_wait(Duration::ZERO).await?;
            self.wait_until_finished(until, force.is_some()).await?;
            // Batch items cannot be stopped one by one, so beside per-node jobs they last until here.
            if clearance.has_work() {
                clearance = self.clearance().await?;
            }
            self.report_summary().await?;
        }
        let (node, time) = (self.worker.id().clone(), humantime::format_duration(deadline));
        let message = match clearance.obstacle {
            None => return Ok(()),
            Some(Obstacle::Tasks(_)) => {
                let progress = self.worker.stop_progress().await?;
                self.report_remaining(&progress).await?;
                let left = blocking(&node, &progress);
                format!(
                    "{node} accepts no new tasks, but after {time}, {left}; wait longer, or drain it \
                     with --force"
                )
            }
            Some(left @ (Obstacle::Replicas(_) | Obstacle::Files)) => format!(
                "{node} still holds replicas after {time}: {left}; leave it running until other workers \
                 have capacity for them"
            ),
            Some(unknown @ Obstacle::Unknown(_)) => {
                format!(
                    "{node} must keep running: after {time}, the drain still {unknown}; drain it again later"
                )
            }
        };
        Err(ApiError::failed(message))
    }

    /// Stops all tasks, and reports how each ended. Replicas stay on the worker, and the listener gets a
    /// warning about them.
    ///
    /// # Errors
    /// Returns an [`ApiError`] if a request fails or tasks keep running.
    pub async fn stop(&mut self, grace: Duration) -> Result<(), ApiError> {
        self.stop_and_wait(grace).await?;
        self.report_stop().await
    }

    /// Like [`stop`](Self::stop), but a task of a job gets the job's `stop-grace`, and only other tasks get `default_grace`.
    ///
    /// # Errors
    /// Returns an [`ApiError`] if a request fails or tasks keep running.
    pub async fn stop_gracefully(&mut self, default_grace: Duration) -> Result<(), ApiError> {
        self.record_tasks().await?;
        let longest = self.worker.stop_tasks_gracefully(default_grace).await?;
        self.wait_until_stopped(longest).await?;
        self.report_stop().await
    }

    async fn report_stop(&mut self) -> Result<(), ApiError> {
        let (info, node) = (self.worker.info().await?, self.worker.id());
        if let Some(obstacle) = Obstacle::from_replicas(&self.cx, &self.calls, &self.worker, &info).await {
            let warning = format!("{node}: {obstacle}: drain it before you remove its machine");
            self.report(obstacle.to_json(), vec![warning], true);
        }
        self.report_summary().await
    }

    /// Checks that the worker is still drained and is safe to remove.
    ///
    /// # Errors
    /// Returns an [`ApiError`] that explains why the worker must keep running.
    pub async fn confirm_drained(&mut self) -> Result<(), ApiError> {
        let Clearance { info, obstacle, .. } = self.clearance().await?;
        let node = self.worker.id();
        match obstacle {
            Some(obstacle) => Err(ApiError::failed(format!("{node} must keep running: {obstacle}"))),
            None if info.status == NodeStatus::Stopped => Ok(()),
            None => Err(ApiError::failed(format!("{node} is no longer drained: it is {}", info.status))),
        }
    }

    async fn clearance(&mut self) -> Result<Clearance, ApiError> {
        Clearance::query(&self.cx, &self.calls, &self.worker).await
    }

    /// Makes the worker refuse new tasks, and returns the run that it had just before.
    pub(crate) async fn begin_drain(&mut self) -> Result<Boot, ApiError> {
        let boot = self.worker.info().await?.boot;
        self.worker.drain_as(self.kind).await?;
        Ok(boot)
    }

    /// Drains the worker until it is safe to remove or the deadline has passed, and reports the progress.
    async fn wait_for_clearance(&mut self, deadline: Instant) -> Result<Clearance, ApiError> {
        let mut state = DrainState {
            boot: self.begin_drain().await?,
            reported: None,
            waits_for_data: false,
            is_retiring: false,
        };
        let mut seen_at = Instant::now();
        loop {
            match self.poll_drain(&mut state).await {
                Ok(clearance) if clearance.obstacle.is_none() || Instant::now() >= deadline => {
                    return Ok(clearance);
                }
                Ok(_) => seen_at = Instant::now(),
                // Calls to a worker that has shut down gracefully fail at once, but it may be restarting.
                Err(error) if error.code.is_transient() && seen_at.elapsed() < RETRY_TIMEOUT => {
                    sleep(POLL_INTERVAL).await;
                    continue;
                }
                Err(error) => return Err(error),
            }
            let interval = if state.waits_for_data { DATA_INTERVAL } else { POLL_INTERVAL };
            sleep(interval.min(deadline - Instant::now())).await;
        }
    }

    /// Checks a draining worker once, and reports the progress. Drains the worker again if it has restarted.
    async fn poll_drain(&mut self, state: &mut DrainState) -> Result<Clearance, ApiError> {
        let node = self.worker.id().clone();
        let mut clearance = self.clearance().await?;
        while clearance.info.boot != state.boot {
            // The worker may have taken new work.
            self.begin_drain().await?;
            state.boot = clearance.info.boot;
            clearance = self.clearance().await?;
        }
        let (info, is_marked) = (&clearance.info, DrainKind::of(&clearance.info.labels).is_some());
        // Only `ready` removes the label, even if the worker is on standby again by now. The exception is a
        // worker of an earlier release, which also loses the label when a control node relabels it.
        if info.status == NodeStatus::Ready || !is_marked && keeps_drain_label(&info.version) {
            return Err(ApiError::failed(format!("the drain was cancelled: {node} was made ready")));
        }
        if !is_marked {
            self.begin_drain().await?;
        }
        if !state.is_retiring && storage::is_listed(&self.cx, &node) {
            storage::change(&self.cx, &node, WorkerChange::Retire).await?;
            state.is_retiring = true;
        }
        if !state.waits_for_data {
            let progress = self.worker.stop_progress().await?;
            self.report_progress(&progress);
        }
        state.waits_for_data = !clearance.has_work();
        match &clearance.obstacle {
            None if state.reported.is_some() => {
                let none = Replicas::default();
                self.report(none.to_json(), vec![format!("{node}: {none}")], true);
            }
            None | Some(Obstacle::Tasks(_)) => {}
            Some(obstacle) => {
                let line = format!("{node}: {obstacle}");
                if state.reported.replace(line.clone()).as_ref() != Some(&line) {
                    self.report(obstacle.to_json(), vec![line], false);
                }
            }
        }
        Ok(clearance)
    }

    /// Stops the tasks of jobs that run one instance on every node. Each task gets its job's grace period,
    /// capped at `grace_max`.
    async fn stop_per_node(&mut self, tasks: &[TaskInfo], grace_max: Duration) -> Result<(), ApiError> {
        if tasks.is_empty() {
            return Ok(());
        }
        let instances = tasks.iter().filter_map(|task| task.instance.as_ref());
        let jobs = remaining_tasks::jobs_of(&self.cx, instances).await?;
        let grace = |task: &TaskInfo| {
            let name: JobName = task.instance.as_ref()?.job().parse().ok()?;
            Some(jobs.get(&name)?.spec.stop_grace)
        };
        let graces = tasks
            .iter()
            .map(|task| (task.task.clone(), grace(task).unwrap_or(JobSpec::STOP_GRACE).min(grace_max)));
        self.stop_each(graces.collect()).await
    }

    /// Stops these tasks, each with its grace period, and waits until they have ended.
    async fn stop_each(&mut self, tasks: SortedMap<TaskId, Duration>) -> Result<(), ApiError> {
        for (task, grace) in &tasks {
            match self.worker.stop_task(task, *grace).await {
                Err(error) if error.reason() != Some(&Reason::NoSuchTask) => return Err(error.into()),
                _ => {}
            }
        }
        let deadline = Instant::now() + tasks.values().max().copied().unwrap_or_default() + MARGIN;
        loop {
            let progress = self.worker.stop_progress().await?;
            self.report_progress(&progress);
            if progress.status == NodeStatus::Ready {
                return Err(self.ready_again());
            }
            if !self.worker.tasks().await?.iter().any(|task| tasks.contains_key(&task.task)) {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(ApiError::failed(words(self.worker.id(), &progress)));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn stop_and_wait(&mut self, grace: Duration) -> Result<(), ApiError> {
        // Include tasks that have started since the last poll.
        self.record_tasks().await?;
        self.worker.stop_tasks(grace).await?;
        self.wait_until_stopped(grace).await
    }

    async fn wait_until_stopped(&mut self, grace: Duration) -> Result<(), ApiError> {
        let deadline = Instant::now() + grace + MARGIN;
        loop {
            let progress = self.worker.stop_progress().await?;
            self.report_progress(&progress);
            match progress.status {
                NodeStatus::Stopped => return Ok(()),
                // A drain has begun in the meantime.
                NodeStatus::Standby if progress.tasks == 0 => return Ok(()),
                NodeStatus::Ready => return Err(self.ready_again()),
                _ => {}
            }
            if Instant::now() >= deadline {
                return Err(ApiError::failed(words(self.worker.id(), &progress)));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until a stopped worker has finished its requests, and has delivered the last events of its tasks.
    async fn wait_until_finished(&self, deadline: Instant, is_forced: bool) -> Result<(), ApiError> {
        let deadline = deadline.max(Instant::now() + MARGIN);
        loop {
            let unfinished = self.worker.unfinished().await?;
            if unfinished == 0 || (is_forced && Instant::now() >= deadline) {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(ApiError::failed(format!(
                    "{} has stopped, but {unfinished} of its requests and events are unfinished; wait longer, or drain it \
                     with --force",
                    self.worker.id()
                )));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn ready_again(&self) -> ApiError {
        ApiError::failed(format!(
            "{} accepts tasks again: it was made ready, or has restarted",
            self.worker.id()
        ))
    }

    fn report_progress(&mut self, progress: &StopProgress) {
        self.had_only_items |= progress.tasks > 0 && progress.named.is_empty();
        let node = self.worker.id();
        let view = json!(DrainProgress::new(node, progress));
        self.report(view, vec![words(node, progress)], progress.tasks == 0);
    }

    fn report(&self, json: Value, lines: Vec<String>, is_last: bool) {
        self.cx.notify(Notice::Progress { json, lines, is_last });
    }

    /// Reports each remaining task, with the reason why it has not moved.
    async fn report_remaining(&mut self, progress: &StopProgress) -> Result<(), ApiError> {
        let tasks = self.worker.tasks().await?;
        let remaining = remaining_tasks::explain(&self.cx, tasks).await?;
        let node = self.worker.id();
        let mut view = json!(DrainProgress::new(node, progress));
        view["staying"] = remaining.iter().map(|task| task.to_json(node)).collect();
        let lines: Vec<String> = remaining.iter().map(|task| task.describe(node)).collect();
        self.report(view, lines, true);
        Ok(())
    }

    /// Reports the outcome of every task that was observed on the worker while it was stopping.
    async fn report_summary(&mut self) -> Result<(), ApiError> {
        let left: BTreeSet<TaskId> = self.worker.tasks().await?.into_iter().map(|task| task.task).collect();
        let ended = exit_statuses(&self.worker).await?;
        let seen = std::mem::take(&mut self.seen);
        let moved = moved(&self.cx, self.worker.id(), &seen).await;
        let had_only_items = self.had_only_items && seen.is_empty();
        let summary = Account::new(seen.into_keys().collect(), &left, &ended).with_moved(moved);
        let node = self.worker.id();
        let line = match had_only_items {
            true => format!("{node} has stopped: it had only batch items, and unfinished ones run again"),
            false => format!("{node} has stopped: {}", summary.words()),
        };
        self.report(summary.form(node), vec![line], true);
        Ok(())
    }
}

/// Returns the exit statuses of a worker's finished tasks.
async fn exit_statuses(worker: &WorkerHandle) -> Result<BTreeMap<TaskId, Ending>, OperationError> {
    let tasks = worker.ended_tasks().await?.into_iter();
    let to_status = |task: EndedTask| {
        (task.task, Ending::told(&task.class.name, task.end.state(), &task.end.to_string()))
    };
    let mut exit_statuses: BTreeMap<TaskId, Ending> = tasks.map(to_status).collect();
    let notes = worker.task_notes(true).await?.unwrap_or_default();
    exit_statuses.extend(notes.into_iter().filter_map(|note| Some((note.task, note.ending?.into()))));
    Ok(exit_statuses)
}

/// Returns the new worker of each job task that has moved off `node`. This is best effort: if the jobs cannot
/// be queried, the result is empty.
async fn moved(
    cx: &Context,
    node: &NodeId,
    seen: &SortedMap<TaskId, Option<Instance>>,
) -> BTreeMap<TaskId, NodeId> {
    let jobs = remaining_tasks::jobs_of(cx, seen.values().flatten()).await.unwrap_or_default();
    let moved = seen.iter().filter_map(|(task, instance)| {
        let instance = instance.as_ref()?;
        let (_, details) = jobs.iter().find(|(name, _)| name.as_str() == instance.job())?;
        let next = remaining_tasks::next_attempt(details, instance)?;
        let to = next.place.as_ref().filter(|place| next.state.is_live() && place.node != *node)?;
        Some((task.clone(), to.node.clone()))
    });
    moved.collect()
}
