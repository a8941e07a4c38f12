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
use crate::answer::{Rows, form, page};
use crate::asked::Asked;
use crate::query::Query;
use crate::route::{Parameter, Route, needed, optional};

/// The maximum number of workers that are all queried. Beyond it, a list of running tasks skips the workers
/// that last reported none.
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
        |asked| Box::pin(list(asked)),
    ),
    Route::get(
        "task",
        "Get a task's state, command line, exit status and last output",
        &[needed("task", "The task's full name, a prefix of it, or the number after its #")],
        r#"{"task": "worker-1/control-1@1a2b#7", "node": "worker-1", "class": "process/1", "state": "running", "log": []}"#,
        |asked| Box::pin(describe(asked)),
    ),
];

async fn list(asked: Asked) -> Result<Response, Trouble> {
    let rows = rows(&asked, AGE_MAX).await?;
    Ok(page(&asked.query, &body(&rows), &rows))
}

pub(super) fn body(rows: &Rows) -> Value {
    let tasks: Vec<&Value> = rows.rows.iter().map(|(_, row)| row).collect();
    json!({"tasks": tasks, "silent": rows.silent})
}

/// The filter and cursor of a task list request.
struct Wanted {
    selector: Option<Selector>,
    node: Option<NodeId>,
    class: Option<String>,
    status: Option<String>,
    which: Which,
    after: Option<(NodeId, TaskId)>,
}

impl Wanted {
    fn read(query: &Query) -> Result<Self, Trouble> {
        let after: Option<TaskName> = query.one("after")?;
        let whole = |name: TaskName| {
            name.whole().ok_or_else(|| Trouble::usage("after: give the full name of a task"))
        };
        Ok(Self {
            selector: query.one("where")?,
            node: query.one("node")?,
            class: query.one("class")?,
            status: query.one("status")?,
            which: if query.one("all")?.unwrap_or(false) { Which::All } else { Which::Running },
            after: after.map(whole).transpose()?,
        })
    }

    fn may_have(&self, node: &Node) -> bool {
        node.status.runs_requests()
            && self.node.as_ref().is_none_or(|only| *only == node.node)
            && self.selector.as_ref().is_none_or(|selector| selector.matches(&node.labels))
    }

    fn has(&self, worker: &NodeId, row: &Row) -> bool {
        let of_class = |wanted: &String| *wanted == row.class.name || *wanted == class(&row.class);
        self.class.as_ref().is_none_or(of_class)
            && self.status.as_ref().is_none_or(|status| status == row.state)
            && self.after.as_ref().is_none_or(|(node, task)| (worker, &row.task) > (node, task))
    }

    /// Returns whether the task counts that workers report add up to this filter's total.
    fn is_counted(&self) -> bool {
        self.class.is_none() && self.status.is_none() && self.which == Which::Running
    }
}

/// Returns the page of the task list that the request's query selects. Stops querying workers once the page
/// is full.
pub(super) async fn rows(asked: &Asked, age_max: Duration) -> Result<Rows, Trouble> {
    let (wanted, limit) = (Wanted::read(&asked.query)?, limit(&asked.query)?);
    let seen = asked.shared.lookout.look(&asked.shared.way, age_max).await?;
    let (_, calls) = asked.both().await?;
    let mut workers: Vec<&Node> = seen.nodes.nodes.iter().filter(|node| wanted.may_have(node)).collect();
    if workers.len() > WORKERS_ALL_MAX && wanted.which == Which::Running {
        workers.retain(|node| node.tasks > 0);
    }
    let counted = workers.iter().map(|node| node.tasks as usize).sum();
    workers.retain(|node| wanted.after.as_ref().is_none_or(|(first, _)| node.node >= *first));
    let which = wanted.which;
    let names: Vec<NodeId> = workers.into_iter().map(|node| node.node.clone()).collect();
    let asking = stream::iter(names).map(move |node| {
        let worker = patient(&calls, &node);
        async move { (node, rows_of(&worker, which).await) }
    });
    let mut answers = asking.buffered(ASKED_AT_ONCE_MAX);
    let mut page =
        Rows { silent: seen.nodes.silent.iter().map(ToString::to_string).collect(), ..Rows::default() };
    while page.rows.len() <= limit
        && let Some((worker, answer)) = answers.next().await
    {
        match answer {
            Ok(mut tasks) => {
                tasks.retain(|task| wanted.has(&worker, task));
                tasks.sort_by(|one, other| one.task.cmp(&other.task));
                page.rows
                    .extend(tasks.iter().map(|task| (shown(&worker, &task.task), task_row(&worker, task))));
            }
            Err(error) if wanted.node.is_some() => return Err(error.into()),
            Err(_) => page.silent.push(worker.to_string()),
        }
    }
    page.more = page.rows.len() > limit;
    // If the page has the whole list, count its rows, because workers report their counts a few seconds late.
    page.total = match (page.more, &wanted.after) {
        (false, None) => Some(page.rows.len()),
        _ if wanted.is_counted() => Some(counted),
        _ => None,
    };
    page.rows.truncate(limit);
    Ok(page)
}

async fn describe(asked: Asked) -> Result<Response, Trouble> {
    let name = asked.query.must::<TaskName>("task")?;
    let (mut client, calls) = asked.both().await?;
    let (node, task) = find(&mut client, &calls, &name).await?;
    let worker = calls.worker(&node);
    let details = worker.task_details(&task).await?;
    let details = details
        .ok_or_else(|| Trouble::new(Code::NotFound, format!("{node} has no record of the task {name}")))?;
    let (program, ending) = more(&worker, &details).await;
    Ok(form(&described(&node, &details, &program, ending.as_ref())))
}
