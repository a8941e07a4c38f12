//! The task list.

use futures_util::StreamExt;
use phalanx::{Labels, NodeId, Selector, TaskId};
use phalanx_base::sorted::SharedSort;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::TaskView;
use crate::Node;
use crate::api::{ApiOperation, Context, Notice, Snapshot, Spec, Text};
use crate::doctor::name_list;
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
    /// Only tasks that this user has started, or whose job this user owns.
    pub owner: Option<String>,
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
    /// The nodes that did not respond, and the disconnected workers that may still run tasks. Their tasks are not
    /// listed.
    pub silent: Vec<String>,
    /// The name and error of each node that did not respond, for the CLI. A disconnected worker has a warning
    /// instead, because it stays listed for a day.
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
        let Scope { mut workers, reported, mut failed, disconnected } = self.scope(cx).await?;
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
                Err(error) => failed.push((worker, error.to_string())),
            }
        }
        rows.shared_sort_by(|one, other| (&one.0, &one.1.task).cmp(&(&other.0, &other.1.task)));
        failed.shared_sort();
        let has_more = rows.len() > limit;
        // If the page has the whole list, count its rows, because workers report their counts a few seconds late.
        let total = match has_more || after.is_some() {
            false => Some(rows.len()),
            true => (self.class.is_none() && self.status.is_none() && self.owner.is_none() && !self.all)
                .then_some(reported),
        };
        let tasks: Vec<_> =
            rows.into_iter().take(limit).map(|(worker, row)| TaskView::new(&worker, row)).collect();
        cx.notify(Notice::Page {
            total,
            next: tasks.last().filter(|_| has_more).map(|last| last.task.clone()),
        });
        if !disconnected.is_empty() {
            cx.warn(format!(
                "the list omits any tasks that still run on these unreachable workers: {}; use `phalanx node \
                 forget` for a worker that will not return",
                name_list(&disconnected)
            ));
        }
        let errors = failed.iter().map(|(node, error)| format!("{node}: {error}")).collect();
        let mut silent: Vec<_> =
            failed.iter().map(|(node, _)| node.to_string()).chain(disconnected).collect();
        silent.shared_sort();
        silent.dedup();
        Ok(TaskList { tasks, silent, errors })
    }
}

/// The nodes that a task list covers.
#[derive(Default)]
struct Scope {
    /// The workers to query.
    workers: Vec<NodeId>,
    /// The number of running tasks that they last reported.
    reported: usize,
    /// The control nodes that did not list their workers, each with its error.
    failed: Vec<(NodeId, String)>,
    /// The workers that cannot be queried, and may run tasks.
    disconnected: Vec<String>,
}

impl ListTasks {
    async fn scope(&self, cx: &Context) -> Result<Scope, ApiError> {
        // For the CLI, an unknown or disconnected worker is an error. For a page, it is a filter.
        if let (Some(only), None, None) = (&self.node, &self.r#where, self.limit) {
            return Ok(Scope { workers: vec![only.0.clone()], ..Scope::default() });
        }
        let snapshot = cx.snapshot().await?;
        let matches =
            |node: &&Node| node.status.runs_requests() && self.selects(&node.node, Some(&node.labels));
        let mut workers: Vec<&Node> = snapshot.nodes.nodes.iter().filter(matches).collect();
        if self.limit.is_some() && !self.all && workers.len() > WORKERS_ALL_MAX {
            workers.retain(|node| node.tasks > 0);
        }
        Ok(Scope {
            workers: workers.iter().map(|node| node.node.clone()).collect(),
            reported: workers.iter().map(|node| node.tasks as usize).sum(),
            failed: unlisted(&snapshot.nodes),
            disconnected: self.disconnected(&snapshot),
        })
    }

    /// Returns the selected workers that cannot be queried. One that was last known to be idle counts only if it is
    /// selected by name.
    fn disconnected(&self, snapshot: &Snapshot) -> Vec<String> {
        let records = snapshot.records().into_iter();
        let names = records.filter_map(|(name, records)| {
            let (is_idle, labels) = match (records.worker, records.missing) {
                (Some(node), _) if !node.status.runs_requests() => (node.tasks == 0, Some(&node.labels)),
                // A record without a task count has no labels either.
                (None, Some(node)) => {
                    (node.tasks == Some(0) && node.running.is_empty(), node.tasks.map(|_| &node.labels))
                }
                _ => return None,
            };
            (self.selects(name, labels) && (!is_idle || self.node.is_some())).then(|| name.to_string())
        });
        names.collect()
    }

    /// Returns whether a worker passes the filters. Unknown labels may match any selector.
    fn selects(&self, worker: &NodeId, labels: Option<&Labels>) -> bool {
        self.node.as_deref().is_none_or(|only| only == worker)
            && self.r#where.as_ref().zip(labels).is_none_or(|(selector, labels)| selector.matches(labels))
    }

    fn matches(&self, worker: &NodeId, row: &Row, after: Option<&(NodeId, TaskId)>) -> bool {
        self.class.as_ref().is_none_or(|name| *name == row.class.name || *name == class(&row.class))
            && self.status.as_ref().is_none_or(|status| status == row.state)
            && (self.owner.is_none() || self.owner == row.owner)
            && after.is_none_or(|(node, task)| (worker, &row.task) > (node, task))
    }
}
