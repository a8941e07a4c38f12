//! Access to this node's proxies, for local callers and other control nodes.

use std::sync::{Arc, OnceLock};

use futures_util::future::join_all;
use phalanx_base::release::Release;
use phalanx_base::{Generation, NodeId, TraceParent};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};

use super::reply::Reply;
use super::shard::HostedLink;
use super::{pages, shard};
use crate::control::{MissedWorker, ProxyCall};
use crate::extensions::Extensions;
use crate::outcome::{Outcome, Reason};
use crate::wire::{
    CallId, ChangeCursor, Changes, HostedWorker, Hosting, List, ListReply, ListRequest, Listed, WorkerDetails,
};

/// Returns the release that a run of a linked node has announced.
pub(super) type ReleaseLookup = Box<dyn Fn(&NodeId, Generation) -> Option<Release> + Send + Sync>;

/// The inboxes of the shards among which this node's worker proxies are divided.
#[derive(Clone)]
pub(super) struct LocalShards {
    pub(super) shards: Arc<[mpsc::Sender<shard::Input>]>,
    /// The generation of this node. Log versions start again in each process, so a cursor must name its generation.
    pub(super) generation: Generation,
    pub(super) releases: Arc<OnceLock<ReleaseLookup>>,
}

impl LocalShards {
    /// Returns the inbox of the shard that `worker` belongs to.
    pub(super) fn shard(&self, worker: &NodeId) -> &mpsc::Sender<shard::Input> {
        // FNV-1a: this runs for every call and the names come from authenticated peers, so a stronger hash
        // would only be slower.
        let hash = worker.as_str().bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        });
        let at = (hash >> 32) % self.shards.len() as u64;
        &self.shards[usize::try_from(at).expect("an index below a slice length fits in usize")]
    }

    pub(super) fn shards(&self) -> impl Iterator<Item = &mpsc::Sender<shard::Input>> {
        self.shards.iter()
    }

    async fn query<T>(
        &self,
        worker: &NodeId,
        input: impl FnOnce(oneshot::Sender<T>) -> shard::Input,
    ) -> Option<T> {
        let (reply, response) = oneshot::channel();
        self.shard(worker).send(input(reply)).await.ok()?;
        response.await.ok()
    }

    /// Passes a call to the worker's proxy. The proxy always replies, at the latest shortly after the call's
    /// deadline. If the shard's inbox is full, returns the call in `Err`.
    pub(super) fn begin_call(
        &self,
        worker: &NodeId,
        call: ProxyCall,
        extensions: Extensions,
        reply: Reply,
    ) -> Result<(), Box<(ProxyCall, Extensions)>> {
        match self.shard(worker).try_send(shard::Input::Call(worker.clone(), call, extensions, reply)) {
            Err(TrySendError::Full(shard::Input::Call(_, call, extensions, _))) => {
                Err(Box::new((call, extensions)))
            }
            // A stopped shard drops the reply, which notifies the caller.
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Passes a call to the worker's proxy, waiting for inbox capacity, and returns its outcome. Dropping the
    /// future does not cancel the call.
    pub(super) async fn call(
        &self,
        worker: &NodeId,
        call: ProxyCall,
        extensions: Extensions,
        trace: Option<TraceParent>,
    ) -> Outcome {
        let reply = |reply| Reply::Caller(reply).in_trace(trace);
        let input = |caller| shard::Input::Call(worker.clone(), call, extensions, reply(caller));
        let outcome = self.query(worker, input).await;
        outcome.unwrap_or(Outcome::Unknown(Reason::ShuttingDown))
    }

    /// Sends a message to a worker's shard, or drops it if the inbox is full.
    pub(super) fn try_send(&self, worker: &NodeId, input: shard::Input) {
        let _ = self.shard(worker).try_send(input);
    }

    /// Cancels a call whose caller has stopped waiting. If the inbox is full, the call ends at its deadline
    /// instead.
    pub(super) fn cancel(&self, worker: NodeId, id: CallId) {
        let shard = self.shard(&worker);
        let _ = shard.try_send(shard::Input::Cancel(worker, id));
    }

    pub(super) async fn hosting(&self, worker: &NodeId) -> Hosting {
        let hosting = self.query(worker, |reply| shard::Input::Hosting(worker.clone(), reply)).await;
        hosting.unwrap_or(Hosting::Unknown)
    }

    pub(super) async fn hosted(&self, worker: &NodeId) -> Option<HostedWorker> {
        self.query(worker, |reply| shard::Input::Hosted(worker.clone(), reply)).await.flatten()
    }

    pub(super) async fn missed(&self, worker: &NodeId) -> Option<MissedWorker> {
        self.query(worker, |reply| shard::Input::Missed(worker.clone(), reply)).await.flatten()
    }

    pub(super) async fn serving(&self, worker: &NodeId) -> Option<HostedLink> {
        self.query(worker, |reply| shard::Input::Serving(worker.clone(), reply)).await.flatten()
    }

    /// Returns the workers that have changed since the request's cursor if possible, and otherwise a page.
    pub(super) async fn list(&self, request: ListRequest) -> ListReply {
        let ListRequest(List { question, after }, since) = request;
        let mut changes = None;
        if let Some(since) = since
            && let Some(shards) = self.changes(&since).await
        {
            let versions = shards.iter().map(|shard| shard.version).collect();
            let cursor = ChangeCursor { generation: Some(self.generation), versions };
            if let Some((workers, gone)) = pages::join_changes(shards) {
                let changes = Changes { cursor, gone: Some(gone) };
                return self.list_reply(Listed { question, workers, more: false }, Some(changes));
            }
            changes = Some(Changes { cursor, gone: None });
        }
        let (workers, more) = self.page(after).await;
        self.list_reply(Listed { question, workers, more }, changes)
    }

    fn list_reply(&self, page: Listed, changes: Option<Changes>) -> ListReply {
        ListReply { details: page.workers.iter().map(|worker| self.details(worker)).collect(), page, changes }
    }

    pub(super) fn details(&self, hosted: &HostedWorker) -> WorkerDetails {
        WorkerDetails {
            release: self.releases.get().and_then(|lookup| lookup(&hosted.worker, hosted.generation)),
        }
    }

    /// Reads the change log of each shard. Returns `None` if a shard has stopped.
    async fn changes(&self, since: &ChangeCursor) -> Option<Vec<pages::ShardChanges>> {
        let versions = if since.generation == Some(self.generation) { &since.versions[..] } else { &[] };
        let requests = self.shards().enumerate().map(|(number, shard)| {
            let since = versions.get(number).copied();
            async move {
                let (reply, response) = oneshot::channel();
                shard.send(shard::Input::Changes(since, reply)).await.ok()?;
                response.await.ok()
            }
        });
        join_all(requests).await.into_iter().collect()
    }

    /// Merges one page of workers from each shard, and returns the merged page and whether more workers
    /// follow. If some shards have more workers, the merged page is cut off where the first of those shards'
    /// pages ends in name order.
    async fn page(&self, after: Option<NodeId>) -> (Vec<HostedWorker>, bool) {
        let requests = join_all(self.shards().map(|shard| {
            let after = after.clone();
            async move {
                let (reply, response) = oneshot::channel();
                shard.send(shard::Input::Page(after, reply)).await.ok()?;
                response.await.ok()
            }
        }));
        pages::join_pages(requests.await.into_iter().flatten().collect())
    }
}
