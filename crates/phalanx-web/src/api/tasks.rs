//! Routes that list tasks and describe one task.

use std::time::Duration;

use axum::response::Response;
use futures_util::{StreamExt, stream};
use phalanx::{NodeId, Selector, TaskId};
use phalanx_operator::Node;
use phalanx_operator::forms::{
    ASKED_AT_ONCE_MAX, Code, Row, TaskName, Trouble, Which, asked as patient, class, find, more, rows_of,
    shown, task as described, task_row,
};
use serde_json::{Value, json};

use super::watch::{LIMIT, limit};
use crate::query::Query;
use crate::request::ApiRequest;
use crate::response::{Rows, json_response, page};
use crate::route::{Parameter, Route, optional, required};

/// The maximum number of workers for which a task list queries every worker. In a larger cluster, a list of
/// running tasks skips the workers that last reported no tasks.
const WORKERS_ALL_MAX: usize = 256;

/// The maximum age of the cached worker list.
const AGE_MAX: Duration = Duration::from_secs(1);

pub(super) const FILTER: [Parameter; 7] = [
    optional("where", "Only tasks on workers whose labels match this selector"),
    optional("node", "Only tasks on this worker"),
    optional("class", "Only tasks of this job class, such as process/1, or process for all its versions"),
    optional("status", "Only tasks in this state, such as running"),
    optional("all", "Set to true to include finished tasks that their workers still have a record of"),
    optional("after", "The pagination cursor: only tasks that sort after this full task name"),
    LIMIT,
];

pub(super) const ROUTES: &[Route] = &[
    Route::get(
        "tasks",
        "List the tasks of the cluster, sorted by worker",
        &FILTER,
        r#"{"tasks": [{"task": "worker-1/control-1@1a2b#7", "node": "worker-1", "class": "process/1", "state": "running"}], "silent": []}"#,
        |request| Box::pin(list(request)),
    ),
    Route::get(
        "task",
        "Get a task's state, command line, exit status and last output",
        &[required("task", "The task's full name, a prefix of it, or the number after its #")],
        r#"{"task": "worker-1/control-1@1a2b#7", "node": "worker-1", "class": "process/1", "state": "running", "log": []}"#,
        |request| Box::pin(describe(request)),
    ),
];

async fn list(request: ApiRequest) -> Result<Response, Trouble> {
    let rows = rows(&request, AGE_MAX).await?;
    Ok(page(&request.query, &body(&rows), &rows))
}

pub(super) fn body(rows: &Rows) -> Value {
    let tasks: Vec<&Value> = rows.rows.iter().map(|(_, row)| row).collect();
    json!({"tasks": tasks, "silent": rows.unreachable})
}

/// The filter and cursor of a task list request.
struct TaskFilter {
    selector: Option<Selector>,
    node: Option<NodeId>,
    class: Option<String>,
    status: Option<String>,
    which: Which,
    after: Option<(NodeId, TaskId)>,
}

impl TaskFilter {
    fn parse(query: &Query) -> Result<Self, Trouble> {
        let after: Option<TaskName> = query.one("after")?;
        let resolve = |name: TaskName| {
            name.whole().ok_or_else(|| Trouble::usage("after: give the full name of a task"))
        };
        Ok(Self {
            selector: query.one("where")?,
            node: query.one("node")?,
            class: query.one("class")?,
            status: query.one("status")?,
            which: if query.one("all")?.unwrap_or(false) { Which::All } else { Which::Running },
            after: after.map(resolve).transpose()?,
        })
    }

    fn matches_worker(&self, node: &Node) -> bool {
        node.status.runs_requests()
            && self.node.as_ref().is_none_or(|only| *only == node.node)
            && self.selector.as_ref().is_none_or(|selector| selector.matches(&node.labels))
    }

    fn matches_task(&self, worker: &NodeId, row: &Row) -> bool {
        let is_of_class =
            |class_name: &String| *class_name == row.class.name || *class_name == class(&row.class);
        self.class.as_ref().is_none_or(is_of_class)
            && self.status.as_ref().is_none_or(|status| status == row.state)
            && self.after.as_ref().is_none_or(|(node, task)| (worker, &row.task) > (node, task))
    }

    /// Returns whether the tasks that match this filter can be counted without listing them, by adding up the
    /// task counts that the workers report.
    fn is_counted(&self) -> bool {
        self.class.is_none() && self.status.is_none() && self.which == Which::Running
    }
}

/// Returns the page of the task list that the request's query selects. Stops querying workers once the page
/// is full.
pub(super) async fn rows(request: &ApiRequest, age_max: Duration) -> Result<Rows, Trouble> {
    let (filter, limit) = (TaskFilter::parse(&request.query)?, limit(&request.query)?);
    let snapshot = request.shared.node_cache.get(&request.shared.connector, age_max).await?;
    let (_, calls) = request.client_and_calls().await?;
    let mut workers: Vec<&Node> =
        snapshot.nodes.nodes.iter().filter(|node| filter.matches_worker(node)).collect();
    if workers.len() > WORKERS_ALL_MAX && filter.which == Which::Running {
        workers.retain(|node| node.tasks > 0);
    }
    let counted = workers.iter().map(|node| node.tasks as usize).sum();
    workers.retain(|node| filter.after.as_ref().is_none_or(|(first, _)| node.node >= *first));
    let which = filter.which;
    let names: Vec<NodeId> = workers.into_iter().map(|node| node.node.clone()).collect();
    let queries = stream::iter(names).map(move |node| {
        let worker = patient(&calls, &node);
        async move { (node, rows_of(&worker, which).await) }
    });
    let mut responses = queries.buffered(ASKED_AT_ONCE_MAX);
    let mut page = Rows {
        unreachable: snapshot.nodes.silent.iter().map(ToString::to_string).collect(),
        ..Rows::default()
    };
    while page.rows.len() <= limit
        && let Some((worker, response)) = responses.next().await
    {
        match response {
            Ok(mut tasks) => {
                tasks.retain(|task| filter.matches_task(&worker, task));
                tasks.sort_by(|one, other| one.task.cmp(&other.task));
                page.rows
                    .extend(tasks.iter().map(|task| (shown(&worker, &task.task), task_row(&worker, task))));
            }
            Err(error) if filter.node.is_some() => return Err(error.into()),
            Err(_) => page.unreachable.push(worker.to_string()),
        }
    }
    page.more = page.rows.len() > limit;
    // If the page has the whole list, count its rows, because workers report their counts a few seconds late.
    page.total = match (page.more, &filter.after) {
        (false, None) => Some(page.rows.len()),
        _ if filter.is_counted() => Some(counted),
        _ => None,
    };
    page.rows.truncate(limit);
    Ok(page)
}

async fn describe(request: ApiRequest) -> Result<Response, Trouble> {
    let name = request.query.required::<TaskName>("task")?;
    let (mut client, calls) = request.client_and_calls().await?;
    let (node, task) = find(&mut client, &calls, &name).await?;
    let worker = calls.worker(&node);
    let details = worker.task_details(&task).await?;
    let details = details
        .ok_or_else(|| Trouble::new(Code::NotFound, format!("{node} has no record of the task {name}")))?;
    let (program, exit_status) = more(&worker, &details).await;
    Ok(json_response(&described(&node, &details, &program, exit_status.as_ref())))
}
