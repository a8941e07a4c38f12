//! Issues routes on a control node, and arranges the workers of a batch in chains that pass its uploads on.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt, join_all};
use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::CallOptions;
use phalanx_jobs::items::BatchId;
use tokio::time::{Instant, sleep, timeout};

use super::lock;
use super::memo::Memo;
use super::protocol::{
    Access, Call, Listing, Peer, PeersClass, Purpose, RETRY_INTERVAL, Route, TICKET_LIFETIME,
};
use crate::model::Spec;
use crate::model::entry::Entry;
use crate::store::Files;
use crate::store::streams::Pass;
use crate::store::transfer::encode;

const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// How long the storage workers' listings are reused for one holder.
const LISTING_LIFETIME: Duration = Duration::from_secs(5);

/// The size from which uploads are passed on.
const CHAIN_BYTES_MIN: u64 = 1 << 20;

/// The limit on the workers of a chain. Each adds latency, and a slow one delays those after it.
const CHAIN_LENGTH_MAX: usize = 16;

type Listings = Arc<Vec<(NodeId, Listing)>>;

#[derive(Default)]
pub(in crate::store) struct Issuer {
    /// The storage workers that have responded, for each holder and for reading or writing.
    listings: Memo<(BatchId, bool), Listings>,
    /// The chains of each batch, after their last use.
    chains: Mutex<SortedMap<BatchId, (Instant, Chains)>>,
}

/// In a chain, each worker receives and sends the uploads once, so all links run at their full rate.
#[derive(Default)]
pub(super) struct Chains {
    upstream: SortedMap<NodeId, Option<NodeId>>,
    /// The last worker and the length of each chain that can grow.
    tails: VecDeque<(NodeId, usize)>,
}

impl Chains {
    /// Returns the worker before this one. A new worker starts a chain while fewer than `count` can grow.
    pub(super) fn join(&mut self, worker: &NodeId, listens: bool, count: usize) -> Option<NodeId> {
        let append = || {
            let (upstream, length) =
                (self.tails.len() >= count).then(|| self.tails.pop_front()).flatten().unzip();
            let length = length.unwrap_or(0) + 1;
            self.tails.extend((listens && length < CHAIN_LENGTH_MAX).then(|| (worker.clone(), length)));
            upstream
        };
        self.upstream.entry(worker.clone()).or_insert_with(append).clone()
    }
}

pub(super) fn route(listings: &[(NodeId, Listing)], peer: &Peer, access: &[Access]) -> Route {
    let tickets = |listing: &Listing| access.iter().map(|access| listing.issue(peer, *access)).collect();
    Route {
        storage: listings.iter().map(|(node, listing)| (node.clone(), tickets(listing))).collect(),
        ..Route::default()
    }
}

impl Files {
    /// Returns an empty route if the cluster has storage workers.
    pub(crate) fn empty_route(&self) -> Option<Bytes> {
        (!self.storage_workers().is_empty()).then(|| encode(&Route::default()))
    }

    /// Returns the route for an operator whom the caller has authorized, if the batch uses storage workers.
    pub(crate) async fn client_route(
        &self,
        operator: &str,
        id: BatchId,
        spec: &Spec,
        writes: bool,
    ) -> Option<Bytes> {
        let holder = self.direct_holder(id, spec)?;
        let access = if writes { Access::Write(holder, self.raft_group()) } else { Access::Read(holder) };
        Some(encode(&route(
            &self.listings(holder, writes).await,
            &Peer::Operator(operator.to_owned()),
            &[access],
        )))
    }

    /// Returns the target of an input for an operator whom the caller has authorized, if the worker accepts peers.
    pub(crate) async fn input_route(
        &self,
        operator: &str,
        worker: &NodeId,
        id: BatchId,
        token: u128,
    ) -> Option<Bytes> {
        let listing = self.describe_peer(worker).await?;
        Some(encode(&listing.issue(&Peer::Operator(operator.to_owned()), Access::Input(id, token))))
    }

    /// Sends a pass to a worker that holds a grant, and a route if the batch has one. Renews both while `relay` runs.
    pub(in crate::store) fn with_route(
        &self,
        worker: NodeId,
        batch: BatchId,
        entry: &Entry,
        relay: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, ()> {
        let (spec, template) = (&entry.header.spec, entry.template);
        let has_chains =
            spec.uploads().is_some_and(|it| it.totals.1.max(it.shared_totals.1) >= CHAIN_BYTES_MIN);
        let holder = self.direct_holder(batch, spec);
        let pass = Pass::issue(batch, &entry.header.key, &worker);
        let files = self.clone();

        Box::pin(async move {
            let send_route = || async {
                if holder.is_none() && !has_chains {
                    return;
                }
                let mut route = files.worker_route(&worker, holder, template).await.unwrap_or_default();
                // The reads of storage workers are already spread over as many sources as there are readers.
                if has_chains && !route.storage.contains_key(&worker) {
                    files.add_upstream(&worker, batch, &mut route).await;
                }
                files.call_peer(&worker, Call::Route(Purpose::Items(batch), route)).await;
            };
            let renew = async {
                loop {
                    files.call_peer(&worker, Call::Pass(batch, pass)).await;
                    sleep(RETRY_INTERVAL).await;
                    send_route().await;
                }
            };

            // The route comes first, so that no chunk is relayed that could bypass the control nodes.
            send_route().await;
            tokio::select! {
                biased;
                () = relay => {}
                () = renew => {}
            }
        })
    }

    fn direct_holder(&self, batch: BatchId, spec: &Spec) -> Option<BatchId> {
        let is_direct = spec.data_set.is_none() && spec.lease.is_none() && !self.storage_workers().is_empty();
        is_direct.then(|| spec.group_id(batch))
    }

    async fn worker_route(
        &self,
        worker: &NodeId,
        holder: Option<BatchId>,
        template: Option<BatchId>,
    ) -> Option<Route> {
        let holder = holder?;
        let reads = template.into_iter().chain([holder]).map(Access::Read);
        let access: Vec<_> = reads.chain([Access::Write(holder, self.raft_group())]).collect();
        Some(route(&self.listings(holder, true).await, &Peer::Worker(worker.clone()), &access))
    }

    async fn add_upstream(&self, worker: &NodeId, batch: BatchId, route: &mut Route) {
        route.passes_on = self.describe_peer(worker).await.is_some();
        let upstream = {
            let (mut all, now) = (lock(&self.issuer.chains), Instant::now());
            all.retain(|_, (used, _)| now - *used < TICKET_LIFETIME);
            let (used, chains) = all.entry(batch).or_insert_with(|| (now, Chains::default()));
            *used = now;
            chains.join(worker, route.passes_on, route.storage.len())
        };
        if let Some(upstream) = upstream {
            let issue =
                |listing: Listing| listing.issue(&Peer::Worker(worker.clone()), Access::Uploads(batch));
            route.upstream = self.describe_peer(&upstream).await.map(issue);
        }
    }

    async fn listings(&self, holder: BatchId, writes: bool) -> Listings {
        let request = || self.clone().prepare_storage(holder, writes).boxed();
        self.issuer.listings.get((holder, writes), LISTING_LIFETIME, &*self.replicas.spawn, request).await
    }

    /// Returns the storage workers that respond. For writing, they first get tickets for each other.
    async fn prepare_storage(self, holder: BatchId, writes: bool) -> Listings {
        let nodes = self.storage_workers();
        let listings = join_all(nodes.iter().map(|node| self.describe_peer(node))).await;
        let listings: Vec<_> =
            nodes.into_iter().zip(listings).filter_map(|(node, it)| Some((node, it?))).collect();
        if writes {
            let access = [Access::Write(holder, self.raft_group())];
            let mut calls = Vec::new();
            for (node, _) in &listings {
                let route = route(&listings, &Peer::Worker(node.clone()), &access);
                calls.push(self.call_peer(node, Call::Route(Purpose::Replication(holder), route)));
            }
            join_all(calls).await;
        }
        Arc::new(listings)
    }

    async fn describe_peer(&self, worker: &NodeId) -> Option<Listing> {
        postcard::from_bytes(&self.call_peer(worker, Call::Describe).await?).ok()?
    }

    /// Returns `None` if the worker is unreachable, or too old for direct transfers.
    async fn call_peer(&self, worker: &NodeId, call: Call) -> Option<Bytes> {
        let options = CallOptions { deadline: CALL_TIMEOUT, patience: Duration::ZERO, idempotent: true };
        let worker = self.service.worker(worker.clone()).with(options);
        timeout(CALL_TIMEOUT, worker.request::<PeersClass>(encode(&call))).await.ok()?.ok()
    }
}
