//! Combines concurrent additions to the same batch into one commit. An *addition* is a request to append items to a
//! batch.
//!
//! Each commit is conditional on the batch's current number of items. If several control nodes added to one queue, their
//! transactions would keep conflicting. So each node forwards its additions to the node that runs the queue's scheduler,
//! and commits them itself only if that node does not answer. An addition may then be attempted by both nodes, which is
//! safe because of its idempotency key.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use phalanx_base::sorted::SortedMap;
use phalanx_base::{NodeId, Spawn, fields};
use phalanx_jobs::items::BatchId;
use phalanx_jobs::{CallOptions, ControlService};
use phalanx_node::internal::ControlContext;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::protocol::encode;
use super::{Call, SchedulerClass};
use crate::catalog::{Added, Catalog, NewItems};
use crate::model::error::BatchError;
use crate::model::{PAGE_BYTES_MAX, encoded_len};

/// The maximum number of items in a commit that combines several additions.
const GROUP_ITEMS_MAX: u64 = 2_048;

/// The number of additions in one commit that indicates a burst. After such a commit, the next commit task waits for
/// `GATHER_TIME` before it starts, so that more additions can arrive. Otherwise the first addition of the next burst
/// would be committed alone, and the others would have to wait for that commit.
const CROWD_MIN: usize = 4;
const GATHER_TIME: Duration = Duration::from_micros(500);

/// How long a node waits for the scheduler's node to commit its additions.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) type Outcome = Result<Added, BatchError>;

struct Waiting {
    addition: NewItems,
    /// Whether another node has forwarded the addition to this one. If so, it must not be forwarded again.
    is_forwarded: bool,
    reply: oneshot::Sender<Outcome>,
}

/// A handle for appending items to batches. It queues the requests on this control node until they are committed. Cheap
/// to clone.
#[derive(Clone)]
pub(crate) struct Intake(Arc<Inner>);

struct Inner {
    me: NodeId,
    catalog: Catalog,
    service: ControlService,
    spawn: Arc<dyn Spawn>,
    /// Whether the last commit had at least `CROWD_MIN` additions.
    was_crowded: AtomicBool,
    /// The additions that wait to be committed, by batch. A batch has an entry exactly while a task is committing its
    /// additions. The queues need no limit of their own, because each addition has a caller that waits for it.
    queues: Mutex<SortedMap<BatchId, VecDeque<Waiting>>>,
}

impl Intake {
    pub(super) fn new(cx: &ControlContext, catalog: Catalog) -> Self {
        Self(Arc::new(Inner {
            me: cx.node.boot.node.clone(),
            catalog,
            service: cx.control.service.clone(),
            spawn: cx.node.spawn.clone(),
            was_crowded: AtomicBool::new(false),
            queues: Mutex::default(),
        }))
    }

    /// Appends items, and returns once they are durable.
    pub(crate) async fn add(&self, id: BatchId, addition: NewItems) -> Outcome {
        self.enqueue(id, addition, false).await
    }

    /// Commits the additions that another control node has forwarded to this one.
    pub(super) async fn add_forwarded(&self, id: BatchId, additions: Vec<NewItems>) -> Vec<Outcome> {
        // This node's replica may be behind the sender's. For example, it may lack a retry that has reopened the queue.
        // So catch up before refusing the additions.
        if !self.0.catalog.get(id).is_ok_and(|stored| stored.entry.check_accepts_items().is_ok())
            && let Err(error) = self.0.catalog.catch_up().await
        {
            return vec![Err(error); additions.len()];
        }
        join_all(additions.into_iter().map(|addition| self.enqueue(id, addition, true))).await
    }

    fn queues(&self) -> MutexGuard<'_, SortedMap<BatchId, VecDeque<Waiting>>> {
        self.0.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn enqueue(&self, id: BatchId, addition: NewItems, is_forwarded: bool) -> Outcome {
        let (reply, outcome) = oneshot::channel();
        let has_task = {
            let mut queues = self.queues();
            let has_task = queues.contains_key(&id);
            queues.entry(id).or_default().push_back(Waiting { addition, is_forwarded, reply });
            has_task
        };

        if !has_task {
            self.0.spawn.spawn(Box::pin(self.clone().commit_all(id)));
        }
        outcome.await.unwrap_or_else(|_| Err(BatchError::unavailable("the control node has stopped")))
    }

    /// Removes and returns the batch's oldest additions, as many as fit into one page and at least one. If there is none,
    /// removes the batch's queue and returns `None`.
    fn next_group(&self, id: BatchId) -> Option<Vec<Waiting>> {
        let mut queues = self.queues();
        let queue = queues.get_mut(&id)?;
        queue.retain(|waiting| !waiting.reply.is_closed());
        if queue.is_empty() {
            queues.remove(&id);
            return None;
        }

        let mut bytes = 0;
        let mut items = 0;
        let fitting = queue.iter().take_while(|Waiting { addition, .. }| {
            bytes += encoded_len(addition);
            items += addition.items.count().min(GROUP_ITEMS_MAX);
            addition.can_share_page() && bytes <= PAGE_BYTES_MAX && items <= GROUP_ITEMS_MAX
        });
        let count = fitting.count().max(1);
        Some(queue.drain(..count).collect())
    }

    async fn commit_all(self, id: BatchId) {
        if self.0.was_crowded.load(Ordering::Relaxed) {
            sleep(GATHER_TIME).await;
        }

        while let Some(group) = self.next_group(id) {
            self.0.was_crowded.store(group.len() >= CROWD_MIN, Ordering::Relaxed);
            let may_forward = group.iter().all(|waiting| !waiting.is_forwarded);
            let (additions, replies): (Vec<_>, Vec<_>) =
                group.into_iter().map(|it| (it.addition, it.reply)).unzip();

            let forwarded = if may_forward { self.forward(id, &additions).await } else { None };
            let outcomes = match forwarded {
                Some(outcomes) => outcomes,
                None => self
                    .0
                    .catalog
                    .add(id, &additions)
                    .await
                    .unwrap_or_else(|error| vec![Err(error); replies.len()]),
            };
            for (reply, outcome) in replies.into_iter().zip(outcomes) {
                // Sending fails only if the caller has stopped waiting. Such a caller repeats its request.
                let _ = reply.send(outcome);
            }
        }
    }

    /// Forwards additions to the node that runs the batch's scheduler, and returns their outcomes. Returns `None` if this
    /// node must commit them itself.
    async fn forward(&self, id: BatchId, additions: &[NewItems]) -> Option<Vec<Outcome>> {
        let stored = self.0.catalog.get(id).ok()?;
        let (_, scheduler) = stored.entry.claim.clone()?;
        // A batch with a lease needs no forwarding, because it has a single client, whose additions conflict with no
        // others.
        if scheduler == self.0.me
            || stored.entry.header.spec.lease.is_some()
            || !additions[0].can_share_page()
        {
            return None;
        }

        let options = CallOptions { deadline: FORWARD_TIMEOUT, patience: Duration::ZERO, idempotent: true };
        let request = encode(&(id, Call::Add(additions.to_vec())));
        let reply =
            self.0.service.worker(scheduler).with(options).request::<SchedulerClass>(request).await.ok()?;
        fields::decode::<Vec<Outcome>>(&reply).ok().filter(|outcomes| outcomes.len() == additions.len())
    }
}
