//! Cluster-wide listing of workers and tasks, which queries each control node for the workers that it hosts.

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use phalanx_base::release::Release;
use phalanx_base::sorted::SharedSort;
use phalanx_base::{Fence, Generation, Labels, NodeId, NodeStatus, Usage};
use tokio::sync::oneshot;
use tokio::time::{Duration, timeout};

use super::control::ControlService;
use super::peers;
use crate::compat::release::infer_release;
use crate::control::MissedWorker;
use crate::operations::TaskInfo;
use crate::wire::{
    ChangeCursor, Changes, ClassId, HostedWorker, Hosting, List, ListReply, ListRequest, WorkerDetails,
};

/// How long another control node may take to return one page.
const PAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// The number of workers queried for their tasks concurrently.
const CONCURRENT_QUERIES_MAX: usize = 32;

/// A summary of one worker, as reported by its owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeSummary {
    /// The worker's name. Control nodes are listed as workers too.
    pub node: NodeId,
    /// The generation of the worker's current process, which increases with each restart.
    pub generation: Generation,
    /// The control node that hosts the worker's proxy.
    pub owner: NodeId,
    /// The fencing token under which the owner hosts the worker.
    pub fence: Fence,
    /// The worker's status.
    pub status: NodeStatus,
    /// The number of running tasks in the worker's last report, at most one heartbeat old, plus those started
    /// since.
    pub tasks: u32,
    /// The worker's labels.
    pub labels: Labels,
    /// The job classes that the worker supports.
    pub classes: Vec<ClassId>,
    /// The worker's most recently reported resource utilization.
    pub usage: Usage,
}

/// The workers of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Nodes {
    /// The workers that some control node hosts, sorted by name.
    pub nodes: Vec<NodeSummary>,
    /// The control nodes that did not respond. Their workers are missing from the list.
    pub silent: Vec<NodeId>,
}

/// A worker with its release, for which the released [`NodeSummary`] has no field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedNode {
    /// The worker.
    pub summary: NodeSummary,
    /// The worker's release. This is a lower bound if the worker is disconnected, or if it or its owner is older than 0.1.15.
    pub release: Release,
}

impl ListedNode {
    fn new(hosted: HostedWorker, details: WorkerDetails, owner: NodeId) -> Self {
        let HostedWorker { worker, generation, fence, status, tasks, labels, classes, usage } = hosted;
        let release =
            details.release.unwrap_or_else(|| infer_release(classes.iter().map(|class| &*class.name)));
        let summary =
            NodeSummary { node: worker, generation, owner, fence, status, tasks, labels, classes, usage };
        Self { summary, release }
    }
}

impl std::ops::Deref for ListedNode {
    type Target = NodeSummary;

    fn deref(&self) -> &NodeSummary {
        &self.summary
    }
}

/// Like [`Nodes`], with the release of each worker.
#[derive(Debug, Default)]
pub struct NodeList {
    /// The workers that some control node hosts, sorted by name.
    pub nodes: Vec<ListedNode>,
    /// The control nodes that did not respond.
    pub silent: Vec<NodeId>,
}

/// The tasks of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Tasks {
    /// Each running task with its worker, sorted by worker name and task ID.
    pub tasks: Vec<(NodeId, TaskInfo)>,
    /// The control nodes and workers that did not respond. Their tasks are missing from the list.
    pub silent: Vec<NodeId>,
}

impl ControlService {
    /// Lists the workers hosted by all control nodes. The nodes are queried concurrently and page by page, so
    /// a worker that moves meanwhile may be missing. If two nodes list the same worker, the entry with the
    /// higher generation wins, and the higher fencing token breaks a tie.
    pub async fn nodes(&self) -> Nodes {
        let NodeList { nodes, silent } = self.node_list().await;
        Nodes { nodes: nodes.into_iter().map(|node| node.summary).collect(), silent }
    }

    /// Sets the source of the releases that the hosted workers have announced. Only the first call has an effect.
    #[doc(hidden)]
    pub fn set_release_lookup(
        &self,
        lookup: impl Fn(&NodeId, Generation) -> Option<Release> + Send + Sync + 'static,
    ) {
        self.0.local.releases.get_or_init(|| Box::new(lookup));
    }

    /// Like [`nodes`](Self::nodes), with the release of each worker.
    #[doc(hidden)]
    pub async fn node_list(&self) -> NodeList {
        let requests = self.owners().controls().into_iter().map(|control| async move {
            let hosted = self.hosted_by(&control, None).await;
            (control, hosted)
        });

        let mut list = NodeList::default();
        for (control, hosted) in join_all(requests).await {
            match hosted {
                Some((hosted, _)) => list.nodes.extend(hosted),
                None => list.silent.push(control),
            }
        }
        keep_newest(&mut list.nodes);
        list
    }

    /// Returns a worker's summary if this node hosts it.
    pub async fn hosted(&self, worker: &NodeId) -> Option<NodeSummary> {
        Some(self.hosted_node(worker).await?.summary)
    }

    /// Like [`hosted`](Self::hosted), with the worker's release.
    #[doc(hidden)]
    pub async fn hosted_node(&self, worker: &NodeId) -> Option<ListedNode> {
        let hosted = self.0.local.hosted(worker).await?;
        let details = self.0.local.details(&hosted);
        Some(ListedNode::new(hosted, details, self.0.boot.node.clone()))
    }

    /// Returns the details of a worker that this node hosted and that disconnected without leaving
    /// gracefully. Returns `None` once the worker reconnects here or its proxy expires.
    pub async fn missed(&self, worker: &NodeId) -> Option<MissedWorker> {
        self.0.local.missed(worker).await
    }

    /// Returns whether this node has a link to `worker`, either to host it or to redirect it.
    pub async fn is_linked(&self, worker: &NodeId) -> bool {
        matches!(self.0.local.hosting(worker).await, Hosting::Hosted { .. } | Hosting::Between)
    }

    /// Lists the running tasks of all hosted workers in the cluster.
    pub async fn tasks(&self) -> Tasks {
        let Nodes { nodes, silent: mut unreachable } = self.nodes().await;
        let requests = nodes.into_iter().map(|node| async move {
            let tasks = self.worker(node.node.clone()).tasks().await;
            (node.node, tasks)
        });
        let mut responses: Vec<_> = stream::iter(requests).buffered(CONCURRENT_QUERIES_MAX).collect().await;
        let mut tasks = Vec::new();
        for (node, response) in responses.drain(..) {
            match response {
                Ok(running) => tasks.extend(running.into_iter().map(|task| (node.clone(), task))),
                Err(_) => unreachable.push(node),
            }
        }
        Tasks { tasks, silent: unreachable }
    }

    /// Returns all workers that `control` hosts, or only those that have changed since a cursor if the [`Changes`]
    /// say so. Returns `None` if the node does not respond.
    pub(super) async fn hosted_by(
        &self,
        control: &NodeId,
        since: Option<ChangeCursor>,
    ) -> Option<(Vec<ListedNode>, Option<Changes>)> {
        let mut reply = self.request_page(control, None, since).await?;
        let changes = reply.changes.take();
        let mut all = Vec::new();
        loop {
            let ListReply { page, details, .. } = reply;
            let is_last = !page.more || page.workers.is_empty();
            for (hosted, details) in page.workers.into_iter().zip(details) {
                all.push(ListedNode::new(hosted, details, control.clone()));
            }
            if is_last {
                return Some((all, changes));
            }

            let after = all.last().map(|last| last.node.clone());
            reply = self.request_page(control, after, None).await?;
        }
    }

    async fn request_page(
        &self,
        control: &NodeId,
        after: Option<NodeId>,
        since: Option<ChangeCursor>,
    ) -> Option<ListReply> {
        if *control == self.0.boot.node {
            return Some(self.0.local.list(ListRequest(List { question: 0, after }, since)).await);
        }
        let (reply, response) = oneshot::channel();
        let request = ListRequest(List { question: self.new_id().sequence, after }, since);
        let exchange = async {
            self.0.peers.send(peers::Input::List(control.clone(), request, reply)).await.ok()?;
            response.await.ok()
        };
        timeout(PAGE_TIMEOUT, exchange).await.ok()?
    }
}

/// Sorts the workers by name and keeps only the newest entry for each.
fn keep_newest(nodes: &mut Vec<ListedNode>) {
    // Each control node's list is already sorted, so the stable sort merely merges them.
    nodes.shared_sort_by(|one, other| {
        let newest_first = || (other.generation, other.fence).cmp(&(one.generation, one.fence));
        one.node.cmp(&other.node).then_with(newest_first)
    });
    nodes.dedup_by(|later, kept| later.node == kept.node);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_claims_resolve_to_newer_boot_then_higher_fence() {
        let entry = |name: &str, generation, fence, owner: &str| ListedNode {
            summary: NodeSummary {
                node: NodeId::new(name).unwrap(),
                generation: Generation::from_u64(generation),
                owner: NodeId::new(owner).unwrap(),
                fence: Fence(fence),
                status: NodeStatus::Ready,
                tasks: 0,
                labels: Labels::default(),
                classes: Vec::new(),
                usage: Usage::default(),
            },
            release: Release::CURRENT,
        };
        let mut nodes = vec![
            entry("a", 1, 9, "x"),
            entry("b", 1, 2, "x"),
            entry("c", 1, 1, "x"),
            entry("a", 2, 1, "y"),
            entry("b", 1, 1, "y"),
            entry("c", 1, 2, "z"),
        ];
        keep_newest(&mut nodes);
        let found = nodes.iter().map(|node| (node.node.as_str(), node.owner.as_str()));
        assert_eq!(found.collect::<Vec<_>>(), [("a", "y"), ("b", "x"), ("c", "z")]);
    }
}
