//! Handlers that list, describe, join, label and remove nodes.

use std::time::Duration;

use futures_util::future::join_all;
use phalanx::{Address, CallOptions, ClassId, Control, Forgotten, Labels, NodeId, NodeStatus, RemoveFailed};
use phalanx_membership::RemoveError;

use crate::convert::class;
use crate::handler::status::members;
use crate::page::{Page, next_page};
use crate::{FailureKind, Joined, Node, NodeDetails, Nodes, Reply, Task};

/// The maximum number of addresses in a join request.
const ADDRESSES_MAX: usize = 16;

/// The maximum number of tasks in a node's details: a few screens, not a complete list.
const TASKS_MAX: usize = 256;

/// The timeout for querying a worker's info and tasks.
const WORKER_TIMEOUT: Duration = Duration::from_secs(5);

/// Lists all workers of the cluster.
pub(crate) async fn all(control: &Control) -> Nodes {
    let phalanx::Nodes { nodes, silent: unreachable } = control.nodes().await;
    let mut classes = ClassNameCache::default();
    Nodes {
        nodes: nodes.into_iter().map(|summary| node(summary, &mut classes)).collect(),
        silent: unreachable,
    }
}

/// Lists all workers, one reply per page.
pub(super) async fn list(control: &Control) -> Vec<Reply> {
    let Nodes { nodes, silent: mut unreachable } = all(control).await;
    let (mut nodes, mut pages) = (nodes.into_iter().peekable(), Vec::new());
    loop {
        let Page { items: nodes, more } = next_page(&mut nodes);
        let unreachable = if more { Vec::new() } else { std::mem::take(&mut unreachable) };
        pages.push(Reply::Nodes { nodes, silent: unreachable, more });
        if !more {
            return pages;
        }
    }
}

/// A cache of the job class names that were formatted for the previous worker in a list. Most workers have
/// the same classes as the one before them.
#[derive(Default)]
struct ClassNameCache {
    last: Vec<ClassId>,
    names: Vec<String>,
}

impl ClassNameCache {
    fn names(&mut self, classes: Vec<ClassId>) -> Vec<String> {
        if self.last != classes {
            self.names = classes.iter().map(class).collect();
            self.last = classes;
        }
        self.names.clone()
    }
}

fn node(summary: phalanx::NodeSummary, cache: &mut ClassNameCache) -> Node {
    let phalanx::NodeSummary { node, generation, owner, fence, status, tasks, labels, classes, usage } =
        summary;
    let classes = cache.names(classes);
    Node { node, generation, owner, fence, status, tasks, labels, classes, usage }
}

pub(super) async fn describe(control: &Control, name: NodeId) -> Reply {
    let phalanx::Nodes { nodes: listed, silent } = control.nodes().await;
    let worker = listed.into_iter().find(|listed| listed.node == name);
    let worker = worker.map(|worker| node(worker, &mut ClassNameCache::default()));
    let member = members(control).into_iter().find(|member| member.node.node == name);
    let known = control.workers().await.into_iter().find(|known| known.worker == name);
    let missing = control.missing_worker(&name).map(|_| NodeStatus::NotConnected);
    let lost = known.map(|known| known.status).or(missing).filter(|_| worker.is_none());
    if worker.is_none() && member.is_none() && lost.is_none() {
        let view = control.cluster().borrow().clone();
        // The workers of a control node that the majority has declared down move, or are listed as missing.
        if let Some(host) = silent.iter().find(|host| !view.majority || view.is_alive(host)) {
            let message = format!(
                "cannot tell whether the cluster has a node {name}, because the control node {host} did not \
                 respond: retry, or ask another control node"
            );
            return Reply::failed(FailureKind::Busy, message);
        }
        let message = format!("the cluster has no node {name}: list the nodes with `phalanx node ls`");
        return Reply::failed(FailureKind::NotFound, message);
    }
    let mut details =
        NodeDetails { node: name, worker, member, lost, tasks: Vec::new(), error: None, version: None };
    if details.worker.is_some() {
        query_worker(control, &mut details).await;
    }
    Reply::Node(Box::new(details))
}

/// Queries the worker for its version and tasks, and adds them, or the error, to `details`.
async fn query_worker(control: &Control, details: &mut NodeDetails) {
    let options = CallOptions { deadline: WORKER_TIMEOUT, ..CallOptions::default() };
    let worker = control.worker(&details.node).with(options);
    match tokio::join!(worker.info(), worker.tasks()) {
        (Ok(info), Ok(tasks)) => {
            details.version = Some(info.version);
            let tasks = tasks.into_iter().take(TASKS_MAX);
            details.tasks =
                tasks.map(|task| Task { task: task.task.to_string(), class: class(&task.class) }).collect();
        }
        (Err(error), _) | (_, Err(error)) => details.error = Some(error.to_string()),
    }
}

pub(super) async fn join(control: &Control, addresses: Vec<Address>) -> Reply {
    if addresses.is_empty() || addresses.len() > ADDRESSES_MAX {
        let message = format!("cannot join {} addresses: give 1 to {ADDRESSES_MAX}", addresses.len());
        return Reply::failed(FailureKind::Refused, message);
    }
    let joined = addresses.into_iter().map(|address| async move {
        let outcome = control.connect(&address.to_string()).await.map_err(|error| error.to_string());
        Joined { address, outcome }
    });
    Reply::Joined(join_all(joined).await)
}

pub(super) async fn forget(control: &Control, node: NodeId) -> Reply {
    match control.forget(&node).await {
        Forgotten::Dropped => Reply::Done,
        Forgotten::Unknown => Reply::failed(
            FailureKind::NotFound,
            format!("no reachable control node knows a worker named {node}"),
        ),
        Forgotten::Connected => Reply::failed(
            FailureKind::Refused,
            format!("cannot forget {node} while it is connected: stop it first"),
        ),
    }
}

pub(super) async fn set_labels(control: &Control, node: &NodeId, labels: Option<Labels>) -> Reply {
    let changed = match labels {
        Some(labels) => control.set_labels(node, labels).await,
        None => control.clear_labels(node).await,
    };
    match changed {
        Ok(()) => Reply::Done,
        Err(error) => Reply::failed(FailureKind::Refused, error.to_string()),
    }
}

/// Removes another control node from the cluster.
pub(super) async fn remove(control: &Control, node: NodeId) -> Reply {
    match control.remove(&node).await {
        Ok(()) => Reply::Done,
        Err(error @ RemoveFailed::Refused(RemoveError::Minority)) => Reply::failed(
            FailureKind::Refused,
            format!("{error}, or run `phalanx recover` if most voters are lost for good"),
        ),
        Err(error) => Reply::failed(kind_of(&error), error.to_string()),
    }
}

fn kind_of(error: &RemoveFailed) -> FailureKind {
    match error {
        RemoveFailed::Refused(RemoveError::Unknown { .. }) => FailureKind::NotFound,
        _ => FailureKind::Refused,
    }
}
