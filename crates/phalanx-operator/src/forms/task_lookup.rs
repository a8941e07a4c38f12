//! Listing the tasks of a cluster, and resolving a task name.

use std::cmp::Reverse;
use std::time::Duration;

use futures_util::future::{BoxFuture, join};
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, StreamExt, stream};
use phalanx::{CallOptions, NodeId, OperationError, TaskId, TaskNote, WorkerHandle};
use phalanx_base::sorted::{SharedSort, SortedMap};

use super::error::{ApiError, Code};
use super::task_name::{Fit, TaskName, shown};
use super::task_row::Row;
use crate::api::Context;
use crate::{Calls, Nodes};

/// The maximum number of workers that are queried concurrently. It covers thousands of workers in a few
/// seconds without loading the nodes.
pub const ASKED_AT_ONCE_MAX: usize = 32;

/// The timeout for querying one worker. A worker that misses it is reported as unreachable.
const WORKER_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of exit statuses to fetch from a worker of an old version, which needs one request per
/// task. This is about one screen of tasks.
const EXIT_QUERIES_MAX: usize = 32;

/// The maximum number of matches that the error for an ambiguous task name lists.
const NAMED_MAX: usize = 5;

/// A worker, and its tasks or the reason why it did not list them.
pub type WorkerTasks = (NodeId, Result<Vec<Row>, OperationError>);

/// Returns a query for the tasks of each worker. With `all`, the finished tasks that are on record are included.
pub fn query_workers(
    calls: Calls,
    workers: Vec<NodeId>,
    all: bool,
) -> BoxStream<'static, BoxFuture<'static, WorkerTasks>> {
    let queries = workers.into_iter().map(move |node| {
        let worker = asked(&calls, &node);
        async move { (node, rows_of(&worker, all).await) }.boxed()
    });
    stream::iter(queries).boxed()
}

async fn rows_of(worker: &WorkerHandle, all: bool) -> Result<Vec<Row>, OperationError> {
    let mut rows: Vec<Row> = worker.tasks().await?.into_iter().map(Row::from).collect();
    let running: Vec<TaskId> = rows.iter().map(|row| row.task.clone()).collect();
    let (notes, usage) = join(worker.task_notes(false), worker.task_usage(&running)).await;
    // The list is useful without usage, which a gateway older than 0.1.13 reveals only to administrators.
    let (mut notes, mut usage) = (notes?, usage.unwrap_or_default());
    rows.iter_mut().for_each(|row| row.usage = usage.remove(&row.task));
    if all {
        let ended = worker.ended_tasks().await?.into_iter().map(Row::from);
        // A task that ended between the two requests is in both replies.
        let ended: Vec<Row> = ended.collect();
        rows.retain(|row| ended.iter().all(|other| other.task != row.task));
        rows.extend(ended);
        if let Some(notes) = &mut notes {
            notes.extend(worker.task_notes(true).await?.unwrap_or_default());
        }
    }
    if notes.is_none() {
        query_exits(worker, &mut rows).await;
    }
    let notes = notes.into_iter().flatten().map(|note| (note.task.clone(), note));
    // A task that ended in between has two notes. The later, more complete one wins.
    let mut notes: SortedMap<TaskId, TaskNote> = notes.collect();
    let tasks: Vec<TaskId> = rows.iter().map(|row| row.task.clone()).collect();
    let (users, names) = join(worker.task_users(&tasks), worker.task_names(&tasks)).await;
    let mut users = users?;
    let mut names = names?;
    for row in &mut rows {
        row.owner = users.remove(&row.task);
        row.name = names.remove(&row.task);
        if let Some(note) = notes.remove(&row.task) {
            row.note(note);
        }
    }
    Ok(rows)
}

/// Queries the exit statuses of the most recently finished tasks' programs. A worker of version 0.1.1 reports
/// only one per request.
async fn query_exits(worker: &WorkerHandle, rows: &mut [Row]) {
    let mut unknown: Vec<&mut Row> = rows.iter_mut().filter(|row| row.is_unjudged()).collect();
    unknown.shared_sort_by_key(|row| row.ended_ms_ago());
    for row in unknown.into_iter().take(EXIT_QUERIES_MAX) {
        // A worker of version 0.1.0 does not report exits.
        let Ok(Some(exit)) = worker.task_exit(&row.task).await else { return };
        row.judge(exit);
    }
}

/// Returns a handle to a worker for short, idempotent queries, with a five-second deadline.
pub fn asked(calls: &Calls, worker: &NodeId) -> WorkerHandle {
    let options = CallOptions { deadline: WORKER_TIMEOUT, idempotent: true, ..CallOptions::default() };
    calls.worker(worker).with(options)
}

/// Returns the control nodes whose workers are absent from `nodes`, each with an error message.
pub fn unlisted(nodes: &Nodes) -> Vec<(NodeId, String)> {
    nodes
        .silent
        .iter()
        .map(|node| (node.clone(), "the control node did not list its workers".into()))
        .collect()
}

/// Resolves a task name to a single task and its worker.
pub async fn find(cx: &Context, calls: &Calls, name: &TaskName) -> Result<(NodeId, TaskId), ApiError> {
    if let Some(resolved) = name.whole() {
        return Ok(resolved);
    }

    match search(cx, calls, name).await {
        // The name of a named task may contain a slash.
        Err(error) if name.worker.is_some() => search(cx, calls, &name.to_named()).await.or(Err(error)),
        result => result,
    }
}

async fn search(cx: &Context, calls: &Calls, name: &TaskName) -> Result<(NodeId, TaskId), ApiError> {
    let (workers, mut unreachable) = match &name.worker {
        Some(worker) => (vec![worker.clone()], Vec::new()),
        None => {
            let nodes = cx.nodes().await?;
            let workers = nodes.nodes.iter().filter(|node| node.status.runs_requests());
            (workers.map(|node| node.node.clone()).collect(), unlisted(&nodes))
        }
    };
    let mut responses = query_workers(calls.clone(), workers, true).buffer_unordered(ASKED_AT_ONCE_MAX);
    let mut best = Vec::new();
    while let Some((worker, response)) = responses.next().await {
        match response {
            Ok(rows) => best.extend(rows.into_iter().map(|row| (worker.clone(), row))),
            Err(error) if name.worker.is_some() => return Err(error.into()),
            Err(error) => unreachable.push((worker, error.to_string())),
        }
        // Keep only as many matches as an error needs, because this may run in a node.
        best.shared_sort_by_cached_key(|(worker, row)| {
            (Reverse(name.fits_row(worker, row)), worker.clone(), row.task.clone())
        });
        best.truncate(NAMED_MAX + 1);
    }
    unreachable.shared_sort();
    unique_match(name, best, &unreachable)
}

/// Returns the task that best matches `name`. Fails if none matches, or if the best match is ambiguous.
fn unique_match(
    name: &TaskName,
    tasks: Vec<(NodeId, Row)>,
    unreachable: &[(NodeId, String)],
) -> Result<(NodeId, TaskId), ApiError> {
    let fit = |(worker, row): &(NodeId, Row)| name.fits_row(worker, row);
    let best = tasks.iter().map(fit).max().unwrap_or(Fit::Not);

    // The name of an ended task selects nothing, so that a repeated command does not take it for an abbreviation.
    let selects = !matches!(best, Fit::Not | Fit::Formerly);
    let found = tasks.into_iter().filter(|task| selects && fit(task) == best);
    let mut found: Vec<_> = found.map(|(worker, row)| (worker, row.task)).collect();

    match (found.pop(), found.is_empty()) {
        (Some(only), true) => Ok(only),
        (None, _) if !name.is_id() && unreachable.is_empty() => Err(ApiError::usage(format!(
            "invalid task name: no running task is named {:?}; see `phalanx task ls`",
            name.to_string()
        ))),
        (None, _) => {
            let missing = match unreachable {
                [] => String::new(),
                [(first, why), rest @ ..] => {
                    format!(
                        "; {first} did not respond ({why}); other nodes that did not respond: {}",
                        rest.len()
                    )
                }
            };
            let message = format!("no task {name}: list all tasks with `phalanx task ls --all`{missing}");
            Err(ApiError::new(Code::NotFound, message))
        }
        (Some(last), false) => {
            found.push(last);
            let names =
                found.iter().take(NAMED_MAX).map(|(worker, task)| shown(worker, task)).collect::<Vec<_>>();
            let more = if found.len() > NAMED_MAX { " and others" } else { "" };
            Err(ApiError::usage(format!(
                "{name} is ambiguous: it matches {}{more}; give more of the name",
                names.join(" or ")
            )))
        }
    }
}

#[cfg(test)]
mod tests {
    use phalanx::{ClassId, EndSummary, TaskInfo, TaskState};

    use super::super::exit_status::Ending;
    use super::super::samples::{id, task_id};
    use super::*;

    fn row(number: u64) -> Row {
        let class = ClassId { name: "room".into(), version: 1 };
        TaskInfo { task: task_id(number), class, instance: None, state: TaskState::Running }.into()
    }

    #[test]
    fn name_of_a_named_task_matches_only_the_live_one() {
        let named = |number, name: &str, ended_ms_ago: Option<u64>| {
            let ended = ended_ms_ago.map(|ago| (Ending::told("room", EndSummary::Done.state(), "done"), ago));
            (id("worker-1"), Row { name: Some(name.to_owned()), ended, ..row(number) })
        };
        let tasks = || {
            let [old, live] = [named(1, "7", Some(5)), named(2, "7", None)];
            let ended = [named(3, "ended", Some(9)), named(5, "4", Some(9))];
            [old, live, named(4, "a b", None), named(7, "other", None)].into_iter().chain(ended).collect()
        };
        let find = |text: &str| unique_match(&text.parse().unwrap(), tasks(), &[]).map(|(_, task)| task);

        assert_eq!(find("7").unwrap(), task_id(2));
        assert_eq!(find("a b").unwrap(), task_id(4));
        assert_eq!(find("ended").unwrap_err().code, Code::NotFound);
        assert_eq!(find("4").unwrap_err().code, Code::NotFound, "that was a name, and not the task #4");
        assert_eq!(find("worker-1/other").unwrap_err().code, Code::NotFound, "that is another name");
        assert_eq!(find("oth").unwrap_err().code, Code::NotFound, "a name has no abbreviation");
        assert_eq!(find("a c").unwrap_err().code, ApiError::usage("").code);
    }

    #[test]
    fn name_must_match_exactly_one_task() {
        let tasks = || vec![(id("worker-1"), row(7)), (id("worker-1"), row(71)), (id("worker-2"), row(8))];
        let find = |text: &str| unique_match(&text.parse().unwrap(), tasks(), &[]);
        assert_eq!(find("8").unwrap(), (id("worker-2"), task_id(8)));
        assert_eq!(find("worker-2").unwrap(), (id("worker-2"), task_id(8)));
        assert_eq!(find("control-1@1a2b#7").unwrap(), (id("worker-1"), task_id(7)), "an exact match wins");
        assert_eq!(find("7").unwrap(), (id("worker-1"), task_id(7)), "a number is not a prefix");
        let several = find("worker-1/").unwrap_err().to_string();
        assert!(several.contains("worker-1/control-1@1a2b#7 or worker-1/control-1@1a2b#71"), "{several}");
        let unreachable = [(id("worker-3"), "the deadline passed".to_owned())];
        let none = unique_match(&"9".parse().unwrap(), tasks(), &unreachable).unwrap_err().to_string();
        assert!(none.contains("no task 9") && none.contains("worker-3"), "{none}");
    }
}
