//! Handlers that list, describe, join, label and remove nodes.

use std::time::Duration;

use futures_util::future::join_all;
use phalanx::{Address, CallOptions, ClassId, Control, Forgotten, Labels, NodeId, NodeStatus, RemoveFailed};
use phalanx_batch::internal::{CopyProgress, Handover};
use phalanx_membership::RemoveError;
use tokio::sync::watch;

use crate::convert::class;
use crate::error::{ApiError, Code};
use crate::handler::status::members;
use crate::permissions::ADMIN;
use crate::quorum::RecordAccess;
use crate::service::Service;
use crate::{Joined, MissingNode, Node, NodeDetails, Nodes, Task};

/// The maximum number of addresses in a join request.
const ADDRESSES_MAX: usize = 16;

/// The maximum number of tasks in a node's details: a few screens, not a complete list.
const TASKS_MAX: usize = 256;

/// The timeout for querying a worker's info and tasks.
const WORKER_TIMEOUT: Duration = Duration::from_secs(5);

impl Service {
    /// Lists all workers of the cluster.
    pub(crate) async fn nodes(&self) -> Result<Nodes, ApiError> {
        let phalanx::Nodes { nodes, silent } = self.read("nodes").await?.control()?.nodes().await;
        let mut classes = ClassNameCache::default();
        Ok(Nodes { nodes: nodes.into_iter().map(|summary| node(summary, &mut classes)).collect(), silent })
    }

    /// Lists the workers that disconnected without leaving gracefully.
    pub(crate) async fn missing(&self) -> Result<Vec<MissingNode>, ApiError> {
        Ok(self.read("missing").await?.control()?.missing().iter().map(|it| it.as_ref().into()).collect())
    }

    pub(crate) async fn node(&self, name: NodeId) -> Result<NodeDetails, ApiError> {
        let control = self.read("node").await?.control()?;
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
                return Err(ApiError::new(Code::Unreachable, message));
            }
            let message = format!("the cluster has no node {name}: list the nodes with `phalanx node ls`");
            return Err(ApiError::new(Code::NotFound, message));
        }
        let mut details =
            NodeDetails { node: name, worker, member, lost, tasks: Vec::new(), error: None, version: None };
        if details.worker.is_some() {
            query_worker(control, &mut details).await;
        }
        Ok(details)
    }

    pub(crate) async fn join(&self, addresses: Vec<Address>) -> Result<Vec<Joined>, ApiError> {
        let object = addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
        let work = async {
            let (control, count) = (self.control()?, addresses.len());
            if !(1..=ADDRESSES_MAX).contains(&count) {
                let message = format!("cannot join {count} addresses: give 1 to {ADDRESSES_MAX}");
                return Err(ApiError::failed(message));
            }
            let joined = addresses.into_iter().map(|address| async move {
                let outcome = control.connect(&address.to_string()).await.map_err(|error| error.to_string());
                Joined { address, outcome }
            });
            Ok(join_all(joined).await)
        };
        self.change("join", object, &ADMIN, RecordAccess::None, work).await
    }

    pub(crate) async fn forget(&self, node: NodeId) -> Result<(), ApiError> {
        let work = async {
            match self.control()?.forget(&node).await {
                Forgotten::Dropped => Ok(()),
                Forgotten::Unknown => Err(ApiError::new(
                    Code::NotFound,
                    format!("no reachable control node knows a worker named {node}"),
                )),
                Forgotten::Connected => Err(ApiError::failed(format!(
                    "cannot forget {node} while it is connected: stop it first"
                ))),
            }
        };
        self.change("forget", &node, &ADMIN, RecordAccess::None, work).await
    }

    pub(crate) async fn set_labels(&self, node: NodeId, labels: Option<Labels>) -> Result<(), ApiError> {
        let work = async {
            match labels {
                Some(labels) => Ok(self.control()?.set_labels(&node, labels).await?),
                None => Ok(self.control()?.clear_labels(&node).await?),
            }
        };
        self.change("set_labels", &node, &ADMIN, RecordAccess::Write, work).await
    }

    /// Removes another control node from the cluster.
    pub(crate) async fn remove(
        &self,
        node: &NodeId,
        progress: &watch::Sender<CopyProgress>,
    ) -> Result<Handover, ApiError> {
        let refused = |error| match error {
            RemoveFailed::Refused(RemoveError::Minority) => ApiError::failed(format!(
                "{error}, or run `phalanx recover` if most voters are lost for good"
            )),
            RemoveFailed::Refused(RemoveError::Own) => ApiError::failed(format!(
                "a node cannot remove itself; run `phalanx remove {node}` on another control node, or select \
                 one with --address"
            )),
            RemoveFailed::Refused(RemoveError::Unknown { .. }) => {
                ApiError::new(Code::NotFound, format!("{error}, or use `phalanx node forget` for a worker"))
            }
            _ => ApiError::failed(error),
        };
        let not_copied = |error| {
            ApiError::failed(format!(
                "{node} was not removed, because its files are not safe on other nodes: {error}\n\
                 to remove it at the risk of losing files, repeat the command while it is stopped"
            ))
        };
        let work =
            async { self.control()?.try_remove(node, progress).await.map_err(refused)?.map_err(not_copied) };
        self.change("remove", node, &ADMIN, RecordAccess::None, work).await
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
