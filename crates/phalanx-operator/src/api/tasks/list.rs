//! The task list.

use futures_util::StreamExt;
use phalanx::{NodeId, Selector, TaskId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::TaskView;
use crate::Node;
use crate::api::{ApiOperation, Context, Notice, Spec, Text};
use crate::forms::{ASKED_AT_ONCE_MAX, ApiError, Row, TaskName, class, query_workers, unlisted};

/// The maximum number of workers for which a page queries every worker. In a larger cluster, a page of running
/// tasks skips the workers that last reported no tasks, and so can miss a task that has just started.
const WORKERS_ALL_MAX: usize = 256;

/// List the tasks of the cluster, sorted by worker.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListTasks {
    /// Only tasks on workers whose labels match this selector.
    pub r#where: Option<Text<Selector>>,
    /// Only tasks on this worker.
    pub node: Option<Text<NodeId>>,
    /// Only tasks of this job class, such as process/1, or process for all its versions.
    pub class: Option<String>,
    /// Only tasks in this state, such as running.
    pub status: Option<String>,
    /// Include finished tasks that their workers still have a record of.
    #[serde(default)]
    pub all: bool,
    /// The pagination cursor: only tasks that sort after this full task name.
    pub after: Option<Text<TaskName>>,
    /// The number of rows per page. Defaults to 100, and is at most 1000.
    pub limit: Option<usize>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct TaskList {
    pub tasks: Vec<TaskView>,
    /// The workers and control nodes that did not respond, so that the list is incomplete.
    pub silent: Vec<String>,
    /// The error of each node in `silent`, for the CLI.
    #[serde(skip)]
    pub errors: Vec<String>,
}

impl ApiOperation for ListTasks {
    // The CLI's list has no limit, so a node must not collect it.
    const SPEC: Spec = Spec::get("list_tasks", "tasks").in_caller();
    type Response = TaskList;

    async fn run(self, cx: &Context) -> Result<TaskList, ApiError> {
        let abbreviated = || ApiError::usage("after: give the full name of a task");
        let after = self.after.as_ref().map(|name| name.whole().ok_or_else(abbreviated)).transpose()?;
        let calls = cx.calls().await?;
        let (mut workers, reported, mut silent) = self.workers(cx).await?;
        workers.retain(|worker| after.as_ref().is_none_or(|(first, _)| worker >= first));
        let queries = query_workers(calls, workers, self.all);
        // A page needs the workers in order, so that it can stop once it is full. A complete list does not let
        // an unreachable worker delay the queries after it.
        let mut responses = match self.limit {
            Some(_) => queries.buffered(ASKED_AT_ONCE_MAX).left_stream(),
            None => queries.buffer_unordered(ASKED_AT_ONCE_MAX).right_stream(),
        };
        let (limit, mut rows) = (self.limit.unwrap_or(usize::MAX), Vec::new());
        while rows.len() <= limit
            && let Some((worker, response)) = responses.next().await
        {
            match response {
                Ok(mut tasks) => {
                    tasks.retain(|row| self.matches(&worker, row, after.as_ref()));
                    rows.extend(tasks.into_iter().map(|row| (worker.clone(), row)));
                }
                Err(error) if self.node.is_some() => return Err(error.into()),
                Err(error) => silent.push((worker, error.to_string())),
            }
        }
        rows.sort_by(|one, other| (&one.0, &one.1.task).cmp(&(&other.0, &other.1.task)));
        silent.sort();
        let has_more = rows.len() > limit;
        // If the page has the whole list, count its rows, because workers report their counts a few seconds late.
        let total = match has_more || after.is_some() {
            false => Some(rows.len()),
            true => (self.class.is_none() && self.status.is_none() && !self.all).then_some(reported),
        };
        let tasks: Vec<_> =
            rows.into_iter().take(limit).map(|(worker, row)| TaskView::new(&worker, row)).collect();
        cx.notify(Notice::Page {
            total,
            next: tasks.last().filter(|_| has_more).map(|last| last.task.clone()),
        });
        let (silent, errors) = silent.into_iter().map(|(node, error)| (node.to_string(), error)).unzip();
        Ok(TaskList { tasks, silent, errors })
    }
}

impl ListTasks {
    /// Returns the workers to query, the number of running tasks that they last reported, and the control nodes
    /// that did not list their workers.
    async fn workers(&self, cx: &Context) -> Result<(Vec<NodeId>, usize, Vec<(NodeId, String)>), ApiError> {
        // For the CLI, an unknown or disconnected worker is an error. For a page, it is a filter without matches.
        if let (Some(only), None, None) = (&self.node, &self.r#where, self.limit) {
            return Ok((vec![only.0.clone()], 0, Vec::new()));
        }
        let snapshot = cx.snapshot().await?;
        let matches = |node: &&Node| {
            node.status.runs_requests()
                && self.node.as_deref().is_none_or(|only| *only == node.node)
                && self.r#where.as_ref().is_none_or(|selector| selector.matches(&node.labels))
        };
        let mut workers: Vec<&Node> = snapshot.nodes.nodes.iter().filter(matches).collect();
        if self.limit.is_some() && !self.all && workers.len() > WORKERS_ALL_MAX {
            workers.retain(|node| node.tasks > 0);
        }
        let reported = workers.iter().map(|node| node.tasks as usize).sum();
        Ok((workers.iter().map(|node| node.node.clone()).collect(), reported, unlisted(&snapshot.nodes)))
    }

    fn matches(&self, worker: &NodeId, row: &Row, after: Option<&(NodeId, TaskId)>) -> bool {
        self.class.as_ref().is_none_or(|name| *name == row.class.name || *name == class(&row.class))
            && self.status.as_ref().is_none_or(|status| status == row.state)
            && after.is_none_or(|(node, task)| (worker, &row.task) > (node, task))
    }
}
