//! The job supervisor's calls to workers: starting tasks, waiting for them to end, checking their health, and
//! listing them.

use phalanx_base::sorted::SortedSet;
use phalanx_base::{Generation, NodeStatus, Resources, planted};
use phalanx_jobs::internal::{Extensions, FencingToken, TaskUser};
use phalanx_jobs::wire::{ClassId, Instance, OnDisconnect, TaskId};
use phalanx_jobs::{
    CallError, ENDED_TASKS_MAX, EndSummary, EndedTask, JobClass, NodeInfo, OperationError, Reason,
    TaskDetails, TaskEnding, TaskError, TaskQuestions, TaskState, WorkerHandle,
};
use phalanx_node_core::internal::Records;
use phalanx_placement::Class;
use phalanx_supervision::{
    Attempt, End, EndKind, Found, JobName, Listing, StartFailure, StartFailureKind, Tag, TaskName,
};
use phalanx_vault::internal::Vault;
use tokio::time::{Duration, Instant, sleep, timeout};

use super::leases;
use super::records::{instance_name, instance_of};
use crate::compat::WORKER_STOPPED;
use crate::locality::ObjectLocation;

/// The delay before a failed call about a task is retried.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// How long to wait for the details of a task that did not succeed. Its worker may have to find another control node first.
const DETAILS_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for querying a task's health.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout for listing all tasks of one worker.
const LISTING_TIMEOUT: Duration = Duration::from_secs(60);

/// A job's `stop-grace`, and its `shutdown-delay` if it is a service.
pub(crate) type StopTiming = (Duration, Option<Duration>);

/// The parameters for starting one attempt of an instance on a worker.
pub(crate) struct Start {
    pub(crate) tag: Tag,
    pub(crate) generation: Generation,
    pub(crate) class: Class,
    pub(crate) body: bytes::Bytes,
    pub(crate) stop_after: Option<Duration>,
    /// A revision at which the attempt's record was committed, or `None` if the claim on the job is lost.
    pub(crate) fencing_token: Option<u64>,
    /// The job's needs and `tasks-max`.
    pub(crate) limits: (Resources, Option<u32>),
    /// The object that the task must run next to, if any.
    pub(crate) near: Option<ObjectLocation>,
}

pub(crate) fn name_of(task: &TaskId) -> TaskName {
    TaskName(super::records::encode(task))
}

/// Decodes a task's ID from its stored name. Returns `None` if another version of Phalanx stored it in a
/// different format.
pub(crate) fn task_of(name: &TaskName) -> Option<TaskId> {
    postcard::from_bytes(&name.0).ok()
}

fn tag_of(instance: &Instance) -> Option<Tag> {
    let (job, name) = (JobName::new(instance.job()).ok()?, instance_name(instance.name())?);
    Some(Tag { job, instance: name, attempt: Attempt(instance.attempt()) })
}

/// A failure to start a task.
pub(crate) struct NotStarted {
    pub(crate) failure: StartFailure,
    /// The worker's reason, if it certainly did not start the task.
    pub(crate) refusal: Option<Reason>,
}

impl NotStarted {
    /// Returns the failure of a start that was not sent.
    pub(crate) fn refused(reason: String) -> Self {
        Self { failure: StartFailure { kind: StartFailureKind::Refused, reason }, refusal: None }
    }
}

/// Starts a task on `worker`, after pinning its input object if it has one. The start carries a
/// fencing token, the job's secrets, and a lease if the task has `stop-after`.
pub(crate) async fn start(
    records: &Records,
    vault: &Vault,
    worker: WorkerHandle,
    start: Start,
) -> Result<TaskId, NotStarted> {
    let refused = NotStarted::refused;
    let instance = instance_of(&start.tag).map_err(refused)?;
    let on_disconnect = match start.stop_after {
        Some(after) => {
            OnDisconnect::StopAfter { milliseconds: u64::try_from(after.as_millis()).unwrap_or(u64::MAX) }
        }
        None => OnDisconnect::Keep,
    };
    let class = ClassId { name: start.class.name.into(), version: start.class.version };
    let mut worker = worker.for_instance(instance).on_disconnect(on_disconnect);
    if let Some(near) = start.near {
        worker = near.pin(worker).await.map_err(|reason| refused(reason.to_string()))?;
    }
    let secrets = vault.resolve_job(&start.body).map_err(refused)?;
    if let Some(token) = start.fencing_token {
        let mut list = Extensions::default().with(&FencingToken(token));
        if let Some(owner) = super::records::find(records, &start.tag.job).and_then(|job| job.spec().owner())
        {
            list = list.and_then(|list| list.with(&TaskUser(owner)));
        }
        if !secrets.0.is_empty() {
            list = list.and_then(|list| list.with(&secrets));
        }
        if start.stop_after.is_some()
            && let Some(lease) = leases::for_start(records, &worker, &start.tag).await.map_err(refused)?
        {
            list = list.and_then(|list| list.with(&lease));
        }
        worker = worker.with_extensions(list.map_err(|error| refused(error.to_string()))?);
    }
    // Called last, because it adds to the extension list.
    let (needs, tasks_max) = start.limits;
    let worker = worker.with_limits(needs, tasks_max).map_err(|reason| refused(reason.to_string()))?;
    worker.start_encoded(class, start.body, start.generation).await.map_err(|error| {
        let kind = match &error {
            CallError::NotExecuted(Reason::Superseded) => StartFailureKind::Superseded,
            CallError::NotExecuted(_) => StartFailureKind::Refused,
            _ => StartFailureKind::InDoubt,
        };
        let refusal = error.reason().filter(|_| kind == StartFailureKind::Refused).cloned();
        NotStarted { failure: StartFailure { kind, reason: error.to_string() }, refusal }
    })
}

/// Waits for a task to end, and returns its exit status.
pub(crate) async fn follow(worker: WorkerHandle, task: TaskId, generation: Generation) -> End {
    let outcome = loop {
        match worker.task_outcome(&task, generation).await {
            Ok(outcome) => break outcome,
            Err(TaskError::Lost) => return ended(EndKind::Lost, "its worker restarted"),
            // Only the supervisor decides that a worker is lost. Keep retrying until it returns or this
            // future is aborted.
            Err(_) => sleep(RETRY_DELAY).await,
        }
    };
    let details = async {
        loop {
            match fetch_end(&worker, &task).await {
                Ok(end) => return end,
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    };
    let details = match outcome {
        // Only the details distinguish a success from a task that returned because it was stopped.
        EndSummary::Done if !planted!("success-guessed") => details.await,
        _ => timeout(DETAILS_TIMEOUT, details).await.ok().flatten(),
    };
    details.unwrap_or_else(|| end_from_outcome(&outcome))
}

/// Tells a worker how long a task gets to stop before it is killed. The worker needs this grace period for
/// its own shutdown. Also sends a service's shutdown delay. Retries until the worker confirms.
pub(crate) async fn send_stop_grace(worker: WorkerHandle, task: TaskId, (grace, delay): StopTiming) {
    while worker.set_stop_grace(&task, grace).await.is_err() {
        sleep(RETRY_DELAY).await;
    }
    while let Some(delay) = delay
        && worker.set_shutdown_delay(&task, delay).await.is_err()
    {
        sleep(RETRY_DELAY).await;
    }
}

/// Announces whether and when a successor follows `ended`. The retries are limited, because the worker frees
/// the retained resources by itself.
pub(crate) async fn send_successor(worker: WorkerHandle, ended: Tag, backoff: Option<Duration>) {
    let Ok(ended) = instance_of(&ended) else { return };
    for _ in 0..10 {
        if worker.set_successor(ended.clone(), backoff).await.is_ok() {
            return;
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Returns the result of a task's last health check, or `None` if there is none or the worker does not
/// respond.
pub(crate) async fn health(worker: WorkerHandle, task: &TaskName) -> Option<bool> {
    let task = task_of(task)?;
    timeout(HEALTH_TIMEOUT, worker.task_health(&task)).await.ok()?.ok().flatten()
}

fn ended(kind: EndKind, reason: &str) -> End {
    End { reason: reason.to_owned(), ..End::new(kind) }
}

/// Fetches the details of how a task ended. A worker that is shutting down waits a limited time for these
/// details to be fetched for each of its tasks that belongs to a job.
async fn fetch_end(worker: &WorkerHandle, task: &TaskId) -> Result<Option<End>, OperationError> {
    let info = worker.info().await?;
    let exit_status = fetch_exit_status(worker, task).await?;
    Ok(worker.task_details(task).await?.and_then(|details| end_of(&info, details, exit_status)))
}

/// Fetches a task's exit status. Returns `None` if the worker's version does not report one.
async fn fetch_exit_status(
    worker: &WorkerHandle,
    task: &TaskId,
) -> Result<Option<TaskEnding>, OperationError> {
    Ok(worker.task_note(task).await?.and_then(|note| note.ending))
}

/// Derives how a task ended from the summary of its outcome alone. Used when the worker cannot provide the
/// details.
fn end_from_outcome(outcome: &EndSummary) -> End {
    match outcome {
        EndSummary::Done => {
            ended(EndKind::Lost, "it returned, but its worker no longer knows whether it had been stopped")
        }
        outcome => ended(kind_of(outcome.state()), &outcome.to_string()),
    }
}

/// Derives how a task ended from its details. Returns `None` if it is still running.
fn end_of(worker: &NodeInfo, details: TaskDetails, exit_status: Option<TaskEnding>) -> Option<End> {
    let summary = details.end?;
    let is_stopping = matches!(worker.status, NodeStatus::Stopping | NodeStatus::Stopped);
    let (kind, reason) = match summary {
        EndSummary::Stopped if is_stopping => (EndKind::Killed, WORKER_STOPPED.to_owned()),
        EndSummary::Done | EndSummary::Failed if is_stopping && !reports_stopped_tasks(worker) => {
            (EndKind::Killed, WORKER_STOPPED.to_owned())
        }
        // Use the task's state, not its program's exit code: the caller decides which exits count as
        // failures.
        summary => {
            let message = exit_status.map_or_else(|| summary.to_string(), |exit_status| exit_status.words);
            (kind_of(details.state), message)
        }
    };
    Some(End { kind, reason, last_lines: details.log })
}

/// Whether a worker reports stopped tasks as stopped. Workers of 0.1.0, which lack the
/// `TaskQuestions` class, report them as succeeded or failed. So every task that ends while such a worker is
/// stopping counts as stopped, although a few may have ended on their own.
fn reports_stopped_tasks(worker: &NodeInfo) -> bool {
    worker.classes.iter().any(|class| class.name == TaskQuestions::NAME)
}

fn kind_of(state: TaskState) -> EndKind {
    match state {
        TaskState::Succeeded => EndKind::Succeeded,
        TaskState::Killed => EndKind::Killed,
        TaskState::Lost => EndKind::Lost,
        _ => EndKind::Failed,
    }
}

/// Lists a worker's running tasks. Also reports the exit status of each ended task in `known` (tasks whose
/// names are known) or `unanswered` (attempts whose start request got no response). Returns `None` if the
/// worker could not be queried.
pub(crate) async fn list(
    worker: WorkerHandle,
    mut known: Vec<(Tag, TaskName)>,
    mut unanswered: Vec<(Tag, Option<std::time::Instant>)>,
) -> Option<Listing> {
    let listing = async {
        let generation = worker.info().await?.boot.generation;
        let mut tasks = Vec::new();
        for info in worker.tasks().await? {
            if let Some(tag) = info.instance.as_ref().and_then(tag_of) {
                tasks.push(Found { tag, task: name_of(&info.task), end: None });
            }
        }
        unanswered.retain(|(tag, _)| tasks.iter().all(|found| found.tag != *tag));
        if !unanswered.is_empty() && !planted!("unanswered-is-undelivered") {
            let history = worker.ended_tasks().await?;
            for (tag, sent_at) in unanswered {
                let since_start = sent_at.map(|at| Instant::from_std(at).elapsed());
                match find_attempt(&history, &tag, since_start) {
                    AttemptHistory::Ended(task) => known.push((tag, name_of(task))),
                    AttemptHistory::Forgotten => tasks.push(forgotten(tag)),
                    AttemptHistory::NeverStarted => {}
                }
            }
        }
        // The worker may have restarted between the requests.
        let info = worker.info().await?;
        if info.boot.generation != generation {
            return Ok(None);
        }
        // Fetch the details of ended tasks last, because a worker that is shutting down waits only for these
        // requests.
        let mut listed: SortedSet<TaskName> = tasks.iter().map(|found| found.task.clone()).collect();
        for (tag, name) in known.into_iter().filter(|(_, name)| listed.insert(name.clone())) {
            let Some(task) = task_of(&name) else { continue };
            let exit_status = fetch_exit_status(&worker, &task).await?;
            match worker.task_details(&task).await? {
                // The task survived a restart of the worker, and is still running.
                Some(details) if details.end.is_none() => return Ok(None),
                Some(details) => {
                    tasks.push(Found { tag, task: name, end: end_of(&info, details, exit_status) })
                }
                None => {}
            }
        }
        Ok::<_, OperationError>(Some(Listing { generation, tasks }))
    };
    // A worker that returns its pages slowly would hold a listing slot that other workers wait for.
    timeout(LISTING_TIMEOUT, listing).await.ok()?.ok().flatten()
}

/// The result of searching a worker's ended tasks for an attempt that is not running there.
#[derive(Debug, PartialEq, Eq)]
enum AttemptHistory<'t> {
    Ended(&'t TaskId),
    /// The attempt may or may not have run. The worker has discarded some records of ended tasks since the
    /// start request was sent.
    Forgotten,
    NeverStarted,
}

/// Looks for the attempt `tag` in a worker's history of ended tasks. `since_start` is how long ago the
/// request to start it was sent, if known. Tasks that ended before that are ignored.
fn find_attempt<'t>(
    history: &'t [EndedTask],
    tag: &Tag,
    since_start: Option<Duration>,
) -> AttemptHistory<'t> {
    // The margin allows for clocks that run at different rates.
    let is_recent =
        |ago_ms| since_start.is_none_or(|since| Duration::from_millis(ago_ms) <= since + since / 100);
    // An older task with the same tag belongs to a removed job of the same name.
    let is_attempt = |ended: &&EndedTask| {
        ended.instance.as_ref().and_then(tag_of).as_ref() == Some(tag) && is_recent(ended.ended_ms_ago)
    };
    match history.iter().find(is_attempt) {
        Some(ended) => AttemptHistory::Ended(&ended.task),
        None if history.len() >= ENDED_TASKS_MAX
            && history.iter().all(|ended| is_recent(ended.ended_ms_ago)) =>
        {
            AttemptHistory::Forgotten
        }
        None => AttemptHistory::NeverStarted,
    }
}

fn forgotten(tag: Tag) -> Found {
    let end =
        ended(EndKind::Lost, "its start was not answered, and its worker no longer knows whether it ran");
    Found { tag, task: TaskName(bytes::Bytes::new()), end: Some(end) }
}

#[cfg(test)]
mod tests {
    use phalanx_base::{Boot, Labels, NodeId};
    use phalanx_jobs::wire::CallId;

    use super::*;

    #[test]
    fn an_unanswered_start_is_found_among_the_tasks_that_ended_after_it() {
        let caller = Boot { node: NodeId::new("c").unwrap(), generation: Generation::from_u64(1) };
        let ended = |attempt| EndedTask {
            task: TaskId(CallId { caller: caller.clone(), sequence: attempt }),
            class: ClassId { name: "c".into(), version: 1 },
            instance: Instance::new("web", "#0", attempt).ok(),
            ran_ms: 1,
            ended_ms_ago: 5_000,
            end: EndSummary::Done,
        };
        let tag = ended(1).instance.as_ref().and_then(tag_of).unwrap();
        let ago = |seconds| Some(Duration::from_secs(seconds));
        let (history, full) = ([ended(2), ended(1)], vec![ended(2); ENDED_TASKS_MAX]);
        assert_eq!(find_attempt(&history, &tag, ago(6)), AttemptHistory::Ended(&history[1].task));
        assert_eq!(find_attempt(&history, &tag, None), AttemptHistory::Ended(&history[1].task));
        assert_eq!(find_attempt(&history, &tag, ago(4)), AttemptHistory::NeverStarted);
        assert_eq!(find_attempt(&full, &tag, ago(4)), AttemptHistory::NeverStarted);
        assert_eq!(find_attempt(&full, &tag, ago(6)), AttemptHistory::Forgotten);
    }

    #[test]
    fn stopped_task_counts_as_killed_even_on_an_old_worker() {
        let boot = Boot { node: NodeId::new("w").unwrap(), generation: Generation::from_u64(1) };
        let worker = |status, class: &'static str| NodeInfo {
            boot: boot.clone(),
            status,
            tasks: 0,
            labels: Labels::default(),
            classes: vec![ClassId { name: class.into(), version: 1 }],
            version: "0.1.0".to_owned(),
        };
        let details = |end: &EndSummary| TaskDetails {
            task: TaskId(CallId { caller: boot.clone(), sequence: 1 }),
            class: ClassId { name: "c".into(), version: 1 },
            instance: None,
            state: end.state(),
            running_ms: 1,
            ended_ms_ago: Some(1),
            end: Some(end.clone()),
            log: vec!["last words".to_owned()],
        };
        let (later, earlier) = (TaskQuestions::NAME, "phalanx.node");
        let panicked = EndSummary::Aborted(Reason::Panicked("over".to_owned()));
        for (status, class, end, kind, reason) in [
            (NodeStatus::Ready, later, EndSummary::Stopped, EndKind::Killed, "it was told to stop"),
            (NodeStatus::Ready, later, EndSummary::Killed, EndKind::Killed, "it was killed"),
            (NodeStatus::Stopping, later, EndSummary::Stopped, EndKind::Killed, WORKER_STOPPED),
            (NodeStatus::Stopped, earlier, EndSummary::Done, EndKind::Killed, WORKER_STOPPED),
            (NodeStatus::Stopping, earlier, EndSummary::Failed, EndKind::Killed, WORKER_STOPPED),
            // The task ended on its own just before the worker stopped.
            (
                NodeStatus::Stopped,
                later,
                EndSummary::Done,
                EndKind::Succeeded,
                "it has ended with its output",
            ),
            (
                NodeStatus::Ready,
                earlier,
                EndSummary::Done,
                EndKind::Succeeded,
                "it has ended with its output",
            ),
            (NodeStatus::Stopping, earlier, panicked, EndKind::Failed, "the handler panicked: over"),
        ] {
            let last_lines = vec!["last words".to_owned()];
            let expected = End { kind, reason: reason.to_owned(), last_lines };
            assert_eq!(
                end_of(&worker(status, class), details(&end), None),
                Some(expected),
                "{status} {class}"
            );
        }
        let without_details = [&EndSummary::Done, &EndSummary::Failed, &EndSummary::Stopped]
            .map(|end| end_from_outcome(end).kind);
        assert_eq!(without_details, [EndKind::Lost, EndKind::Failed, EndKind::Killed]);
    }
}
