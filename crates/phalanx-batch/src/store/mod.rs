//! The storage of the batches' chunks, and their transfer to and from workers.
//!
//! A *holder* is the unit to which chunks belong: a batch, a pipeline, a schedule's template, an artifact, or one
//! user's cached results of one week. Every kind of holder is identified by a `BatchId`.
//!
//! A batch's chunks are on three control nodes, which rendezvous hashing chooses, durable nodes first. A put is
//! acknowledged once two durable nodes have synced it. One is enough if the cluster has only one, or if a pair has lost
//! one. A batch with a data set stores its chunks there instead. The steps of a pipeline share their chunks, which are
//! stored under the pipeline's ID. With three storage workers, those get the chunks of files, each by its own hash.
//!
//! | failure | outcome |
//! |---|---|
//! | a replica is down, or its disk is full or failing | the next control node stores the chunk; repair restores three copies |
//! | one replica is slow | puts return without it, and reads also ask the next one |
//! | a sync fails | the put fails, and its chunks are removed from the pack |
//! | too few control nodes are reachable | items wait, and clients retry |
//! | too few disks work | a client's put fails; items wait, and fail after ten minutes |
//! | too few disks have space within the user's share | a client's put fails; items free their resources, and wait |
//! | all replicas crash before they have synced the input of an item under a lease | the chunk is lost, and the item fails |
//! | a chunk is corrupt, or its sector unreadable | the read uses another replica, the node verifies the whole holder, and repair replaces the copies |
//! | a database is damaged or deleted | it is kept until the batch is removed; its intact chunks move to a new one, which repair completes |
//! | that new database is damaged too | it is rebuilt from the pack |
//! | a chunk may be on a node that is down, has left or cannot read its disk | items wait, until the node answers or is removed |
//! | fewer than two storage workers accept a chunk | the control nodes store it |
//! | every node answers that it lacks a chunk | the get fails as lost, and so does its item |
//! | chunks are lost or have too few copies | the [`audit`] reports that to the metrics and to `phalanx doctor` |
//! | a control node stops gracefully | it first copies its chunks until two other nodes have them, for up to 45 s; it skips what the audit has counted |
//! | a running control node is removed | the removal waits until the remaining nodes have its chunks |
//! | the scheduler dies | the worker hands its unanswered requests to the next one |
//! | a data set has no quorum | items wait |
//! | a batch is removed | each node deletes the chunks after it has confirmed that with the leader |
//! | a node has chunks of a batch that it has never seen | it keeps them for two minutes, in case the batch is being created |
//! | a batch is missing after a change of the Raft group | its chunks are kept for seven days |

mod artifacts;
mod audit;
mod backup;
mod cache_holders;
mod cache_store;
mod cache_table;
mod census;
mod control_nodes;
mod coordination;
mod courier;
mod deferred;
mod direct;
mod director;
mod disk;
mod evacuation;
mod holder;
mod holds;
mod input_requests;
mod lane;
mod links;
mod maintenance;
mod objects;
mod pack;
pub(crate) mod pipe;
mod placement;
mod policy;
mod release;
mod repair;
mod replicas;
mod salvage;
mod server;
mod shares;
mod stragglers;
mod streams;
mod sweep;
#[cfg(test)]
mod tests;
mod transfer;
mod workers;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt, TryFutureExt, ready, select};
use futures_util::stream::{self, StreamExt};
use phalanx_base::fields::{Codec, recode};
use phalanx_base::sorted::{SharedSort, SortedMap, SortedSet};
use phalanx_base::{NodeId, Spawn};
use phalanx_consensus::internal::Consensus;
use phalanx_jobs::items::{BatchId, ChunkHash, ChunkStore, ContentError};
use phalanx_jobs::{CallOptions, ControlService, JobClass, Nothing};
use phalanx_node::internal::{
    ControlContext, Definition, Families, Node, Records, Releases, Service, StopPhase, metric_definitions,
};
use phalanx_node::{Store, WallClock};
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::{Instant, timeout};

use self::audit::Auditor;
use self::cache_holders::{CacheHolders, storage_ids};
use self::control_nodes::ControlNodes;
pub(crate) use self::courier::Courier;
use self::courier::{CourierClass, Relay};
use self::direct::Issuer;
pub(crate) use self::direct::Peers;
pub use self::direct::{send_input, with_direct_transfers};
use self::director::Director;
use self::disk::{Concern, Disk};
use self::holder::Record;
pub(crate) use self::input_requests::InputRequests;
use self::input_requests::not_an_item;
use self::replicas::Replicas;
use self::server::Server;
use self::shares::{Shares, Summary};
use self::streams::{Pipes, StreamServer};
pub(crate) use self::sweep::Verdict;
use self::transfer::{Transfer, TransferStore, check_size};
pub use self::workers::is_storage_worker;
pub(crate) use self::workers::{FileServer, start_store};
use crate::compat;
use crate::model::WaitReason;
use crate::model::backup::{Audit, AuditCursor};
use crate::model::entry::Entry;
use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::feature;
use crate::model::storage::{FileFindings, StorageState, StoredFiles};
use crate::reuse::ResultStore;

/// The messages about files, for fuzzing.
pub(crate) const CODECS: [&[Codec]; 5] = [
    &[recode::<coordination::Call>, recode::<coordination::Findings>],
    courier::CODECS,
    direct::CODECS,
    server::CODECS,
    streams::CODECS,
];

/// The number of chunks that a node transfers at once for workers.
const WORKER_TRANSFERS_MAX: usize = 256;

/// The number of objects of data sets that a node transfers at once.
const OBJECT_TRANSFERS_MAX: usize = 96;

/// The last resort for a transfer, which normally fails as soon as it makes no progress.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3_600);

/// The time limit of a client's query, and of each step of a worker's transfer.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(10);
const WORKER_TIMEOUT: Duration = Duration::from_secs(30);

/// The share of the shutdown phase that the copying of chunks may take.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(45);

/// The minimum interval between warnings that items wait for the storage.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// The number of a user's newest batches in which a chunk is searched.
const SOURCES_MAX: usize = 1_024;

/// How long the metrics wait for the disk, before they report its previous measurement.
const MEASURE_TIMEOUT: Duration = Duration::from_millis(500);

metric_definitions! {
    BYTES "phalanx_batch_files_bytes" Gauge Control ["user"]
        "The disk space of each user's files on this control node. All but the ten largest users count as `(other)`."
    CAPACITY "phalanx_batch_files_capacity_bytes" Gauge Control []
        "The disk space that the files of batches take or may still take on this control node."
    SHORT "phalanx_batch_files_short" Gauge Control []
        "Batches whose files have too few copies. Only the control node that coordinates the audit counts them."
    DAMAGED "phalanx_batch_files_damaged" Gauge Control []
        "Batches whose stored files were found damaged on this control node."
    LOST "phalanx_batch_files_lost" Gauge Control []
        "Batches that refer to a file of which no node has an intact copy."
    SCRUBBED "phalanx_batch_files_scrub_timestamp_seconds" Gauge Control []
        "The Unix time at which the audit last finished reading all files, or 0."
    WORKERS "phalanx_batch_storage_workers" Gauge Control ["state"]
        "Storage workers in each state. Only the control node that directs them counts them."
}

/// The batches that exist, whose chunks the store must keep. The catalog, which is built on the store, implements this.
pub(crate) trait BatchIndex: Send + Sync {
    /// Returns a watch on all batches in this node's replica, which may be stale.
    fn entries(&self) -> watch::Receiver<SortedMap<BatchId, Entry>>;

    /// Catches up with the cluster. Returns whether a batch that has no entry afterwards is certainly removed.
    fn confirm_complete(&self) -> BoxFuture<'_, bool>;

    /// Checks that the next few chunks to which a holder refers exist.
    fn check_references(
        &self,
        holder: BatchId,
        cursor: AuditCursor,
    ) -> BoxFuture<'_, Result<Audit, BatchError>>;

    fn has_group(&self, holder: BatchId) -> bool;

    fn has_expired_files(&self, holder: BatchId) -> bool;

    /// Returns the chunks to which a holder with expired files still refers. Returns `None` if any chunk may be needed.
    fn unexpired_chunks(&self, holder: BatchId) -> BoxFuture<'_, Option<SortedSet<ChunkHash>>>;
}

/// A control node's handle to the chunks of all batches. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Files {
    pub(crate) input_requests: InputRequests,
    releases: Releases,
    replicas: Arc<Replicas>,
    pipes: Arc<Pipes>,
    service: ControlService,
    data: Arc<dyn phalanx_data::Cluster>,
    worker_permits: Arc<Semaphore>,
    object_permits: Arc<Semaphore>,
    cache_holders: CacheHolders,
    /// The store that replaces the cluster's own result cache.
    result_store: Arc<std::sync::OnceLock<Arc<dyn ResultStore>>>,
    director: Director,
    auditor: Arc<Auditor>,
    issuer: Arc<Issuer>,
    state: Consensus,
    /// The reference is weak, so that the handle of a batch does not keep a stopped node's store locked.
    node_store: std::sync::Weak<dyn Store>,
    summary: watch::Sender<Summary>,
    measuring: Arc<Semaphore>,
    /// The unreachable chunk that each batch's items have last requested, and when.
    awaited: watch::Sender<SortedMap<BatchId, (ChunkHash, Instant)>>,
    warned: watch::Sender<Option<Instant>>,
}

impl Files {
    /// Starts the node's share of the storage.
    pub(crate) fn start(cx: &mut ControlContext, data: Arc<dyn phalanx_data::Cluster>) -> Self {
        cx.record_table(placement::TABLE);
        cx.record_table(holds::TABLE);
        let (service, records) = (cx.control.service.clone(), cx.control.records.clone());
        let releases = cx.control.releases.clone();
        let may_upgrade = move || releases.is_in_use(&feature::CHUNKS_2);
        let server = Server::start(&mut cx.node, None, Box::new(may_upgrade));
        let (view, state) = (cx.control.membership.view(), cx.control.state.clone());
        let pipes = Arc::new(Pipes::new(cx.node.spawn.clone()));
        let network = Arc::new(ControlNodes {
            view,
            state,
            records: records.clone(),
            service: service.clone(),
            pipes: pipes.clone(),
        });
        let replicas =
            Arc::new(Replicas::new(cx.node.boot.node.clone(), server, network, cx.node.spawn.clone()));
        let peers = coordination::Peers { replicas: replicas.clone(), service: service.clone() };
        let director =
            Director { replicas: replicas.clone(), records, survey: watch::Sender::default(), peers };
        let files = Self {
            cache_holders: CacheHolders::start(cx, replicas.shortages.subscribe()),
            result_store: Arc::default(),
            releases: cx.control.releases.clone(),
            input_requests: InputRequests::default(),
            auditor: Auditor::new(cx, director.clone()),
            director,
            state: cx.control.state.clone(),
            replicas,
            pipes,
            service,
            data,
            worker_permits: Arc::new(Semaphore::new(WORKER_TRANSFERS_MAX)),
            object_permits: Arc::new(Semaphore::new(OBJECT_TRANSFERS_MAX)),
            issuer: Arc::default(),
            node_store: Arc::downgrade(&cx.node.environment.store),
            summary: watch::Sender::default(),
            measuring: Arc::new(Semaphore::new(1)),
            awaited: watch::Sender::default(),
            warned: watch::Sender::new(None),
        };
        cx.add(files.clone());
        StreamServer::start(cx, files.clone());
        files
    }

    /// Starts the audit, and the deletion of the chunks of batches that no longer exist.
    pub(crate) fn maintain(&self, cx: &ControlContext, catalog: Box<dyn BatchIndex>) {
        let entries = catalog.entries();
        let all = entries.clone();
        self.replicas.local.signals.entries.get_or_init(|| entries.clone());
        self.replicas.siblings.get_or_init(|| Box::new(move |holder| siblings(&all.borrow(), holder)));
        let changes =
            stream::unfold(entries, |mut it| async move { it.changed().await.ok().map(|()| ((), it)) });
        let records = cx.control.records.clone();
        let changes = stream::select(changes, artifact_changes(records.clone()));
        let (data, clock) = (self.data.clone(), cx.node.environment.wall_clock.clone());
        let context = Arc::new(NodeState { catalog, records, data, clock });
        cx.spawn(holds::expire(cx.control.records.clone(), self.replicas.local.signals.entries.clone()));
        cx.spawn(self.auditor.clone().run(context.clone()));
        cx.spawn(self.director.peers.clone().forward_concerns());
        cx.spawn(self.replicas.clone().watch_space());
        cx.spawn(self.director.clone().run(context.clone()));
        cx.spawn(maintenance::collect(self.replicas.clone(), context, changes.boxed()));
    }

    /// Returns a watch that changes when too few nodes have space for a put, or soon will.
    pub(crate) fn shortages(&self) -> watch::Receiver<()> {
        self.replicas.shortages.subscribe()
    }

    /// Makes chunks of `sources`, which the caller must be allowed to read, durable in `holder`. Returns the missing ones.
    pub(crate) async fn link(
        &self,
        holder: BatchId,
        sources: Vec<BatchId>,
        hashes: Vec<ChunkHash>,
    ) -> Vec<ChunkHash> {
        self.replicas.link(holder, sources, hashes).await
    }

    /// Returns whether an ID is known to name the chunks of an artifact, or of a current or removed batch.
    pub(crate) async fn was_used(&self, holder: BatchId) -> bool {
        storage_ids(&self.director.records).contains(&Some(holder)) || self.replicas.was_used(holder).await
    }

    /// Returns the size of each holder's replicas with and without linked chunks, and the nodes that have not answered.
    pub(crate) async fn sizes(&self, holders: &[BatchId]) -> (Vec<[u64; 2]>, BTreeSet<NodeId>) {
        self.replicas.sizes(holders).await
    }

    /// Returns each ID under which the result cache stores chunks, and the user who owns those chunks.
    pub(crate) fn cache_owners(&self) -> Vec<(BatchId, String)> {
        self.cache_holders.list(None).into_iter().map(|holder| (holder.id, holder.owner)).collect()
    }

    /// Measures a holder, and checks the replicas of a `sample` of its chunks.
    pub(crate) async fn describe(&self, holder: BatchId, sample: Vec<ChunkHash>) -> StoredFiles {
        self.replicas.describe(holder, Some(sample)).await
    }

    /// Returns whether the audit has found that files of a holder are lost.
    pub(crate) fn has_losses(&self, holder: BatchId) -> bool {
        self.auditor.ledger.is_lost(holder)
    }

    /// Asks the audit to check a holder's references soon.
    pub(crate) fn suspect(&self, holder: BatchId) {
        self.replicas.local.signals.report(holder, Concern::References);
    }

    /// Asks the audit to count a holder's copies soon.
    pub(crate) fn recount(&self, holder: BatchId) {
        self.replicas.local.signals.miss(holder);
    }

    /// Returns the findings of the audit. Without a coordinator, only the recorded losses are known.
    pub(crate) async fn findings(&self) -> FileFindings<BatchId> {
        self.director.peers.findings().await.unwrap_or_else(|| self.recorded_findings())
    }

    /// Like [`findings`](Self::findings), but does not wait for the audit's pending work.
    pub(crate) async fn current_findings(&self) -> FileFindings<BatchId> {
        self.director.peers.current_findings(self.recorded_findings()).await
    }

    pub(crate) fn has_unreachable_node(&self) -> bool {
        self.auditor.topology().sites.iter().any(|site| !site.is_reachable())
    }

    fn recorded_findings(&self) -> FileFindings<BatchId> {
        let lost = self.auditor.ledger.lost();
        FileFindings { lost, unavailable: Vec::new(), short: Vec::new(), is_complete: false }
    }

    /// Like [`put`](Self::put), but prefers the storage workers, and needs the node's executor.
    pub(crate) async fn put_file(
        &self,
        batch: BatchId,
        data_set: Option<&str>,
        chunk: Bytes,
    ) -> Result<(), BatchError> {
        check_size(chunk.len() as u64).map_err(BatchError::invalid)?;
        match data_set {
            Some(_) => self.put(batch, data_set, chunk).await,
            None => self.replicas.put_file(batch, chunk).await,
        }
    }

    /// Returns the chunks of a batch. Its calls fail if they make no progress, and run on any executor.
    pub(crate) fn store(&self, batch: BatchId, data_set: Option<&str>) -> Arc<dyn ChunkStore> {
        let (files, set) = (self.clone(), data_set.map(str::to_owned));
        Arc::new(TransferStore(move |transfer| {
            files.for_client(batch, set.clone(), transfer).map_err(|it| ContentError(it.to_string())).boxed()
        }))
    }

    /// Stores a chunk on the control nodes or in the data set, on any executor. Only an `Unavailable` error is temporary.
    pub(crate) async fn put(
        &self,
        batch: BatchId,
        data_set: Option<&str>,
        chunk: Bytes,
    ) -> Result<(), BatchError> {
        self.for_client(batch, data_set.map(str::to_owned), Transfer::Put(chunk)).await.map(drop)
    }

    /// Like [`put`](Self::put), for the control nodes' own storage, but does not wait for a sync.
    pub(crate) async fn put_unsynced(&self, batch: BatchId, chunk: Bytes) -> Result<(), BatchError> {
        check_size(chunk.len() as u64).map_err(BatchError::invalid)?;
        let files = self.clone();
        let work = async move { files.replicas.put_unsynced(batch, chunk).await };
        self.detach(|spawn, task| spawn.spawn(task), TRANSFER_TIMEOUT, work.boxed()).await
    }

    /// Returns a chunk. See [`put`](Self::put).
    pub(crate) async fn get(
        &self,
        batch: BatchId,
        data_set: Option<&str>,
        hash: ChunkHash,
    ) -> Result<Bytes, BatchError> {
        self.for_client(batch, data_set.map(str::to_owned), Transfer::Get(hash)).await
    }

    /// Returns why the items of a batch that this node schedules cannot transfer their files, if they wait for that.
    pub(crate) fn wait_reason(&self, batch: BatchId) -> Option<WaitReason> {
        if self.awaited.borrow().get(&batch).is_some_and(|(_, at)| at.elapsed() < WORKER_TIMEOUT) {
            let text = "Items wait for files that are on no reachable node; see `phalanx doctor`.";
            return Some(WaitReason { text: text.to_owned(), is_stalled: true });
        }
        let why = self.replicas.refusal(batch)?;
        let wait = if compat::is_full(&why) {
            "The batch is held until there is space"
        } else {
            "Items wait for up to ten minutes"
        };
        Some(WaitReason { text: format!("{wait}: {why}."), is_stalled: true })
    }

    /// Returns whether the items of a batch that this node schedules wait for space for their results.
    pub(crate) fn awaits_space(&self, batch: BatchId) -> bool {
        self.replicas.refusal(batch).is_some_and(|why| compat::is_full(&why))
    }

    /// Measures the users' files, on any executor. A hung disk blocks at most one thread.
    async fn measure(&self) -> Summary {
        if let Some(store) = self.node_store.upgrade().filter(|store| store.state_path().is_some())
            && let Ok(permit) = self.measuring.clone().try_acquire_owned()
        {
            let signals = &self.replicas.local.signals;
            let shares = Shares::new(&store, signals.entries.clone(), signals.sizes.clone());
            let (summary, mut changes) = (self.summary.clone(), self.summary.subscribe());
            self.replicas.spawn.spawn_brief(Box::new(move || {
                let measured = shares.summary().unwrap_or_else(|| summary.borrow().clone());
                drop(permit);
                summary.send_replace(measured);
            }));
            let measured = async move { changes.changed().await.map_err(BatchError::unavailable) };
            drop(self.detach(|spawn, task| spawn.spawn(task), MEASURE_TIMEOUT, measured.boxed()).await);
        }
        self.summary.borrow().clone()
    }

    /// Returns why a new batch could not store chunks, or else warnings about their durability.
    pub(crate) async fn check(&self, data_set: Option<&str>) -> Result<Vec<String>, BatchError> {
        let (files, set) = (self.clone(), data_set.map(str::to_owned));
        let check = async move {
            match set {
                Some(set) => objects::check(files.data, &set).await,
                None => files.replicas.check().await,
            }
        };
        self.detach(|spawn, task| spawn.spawn(task), CLIENT_TIMEOUT, check.boxed()).await
    }

    /// Serves the chunk requests of a worker's items of one batch. Returns once the worker has had none for a moment, or
    /// is unreachable. The scheduler calls it for a worker that holds a grant and reports waiting requests.
    pub(crate) fn serve(&self, worker: NodeId, batch: BatchId, entry: &Entry) -> BoxFuture<'static, ()> {
        let (files, service, spec) = (self.clone(), self.service.clone(), &entry.header.spec);
        let (owners, set) = ((spec.group_id(batch), entry.template), spec.data_set.clone());
        let (requester, recipient) = (worker.clone(), worker.clone());
        let relay = Relay {
            batch,
            worker: Box::new(move |message| call::<CourierClass>(&service, &worker, WORKER_TIMEOUT, message)),
            storage: Box::new(move |transfer| match transfer {
                Transfer::Input(request) => {
                    let is_present = files.input_requests.add(batch, requester.clone(), request);
                    ready(Ok(if is_present { Bytes::new() } else { transfer::CLIENT_ABSENT.into() })).boxed()
                }
                transfer => files.clone().for_worker(owners, set.clone(), transfer).boxed(),
            }),
            permits: self.worker_permits.clone(),
        };
        self.with_route(recipient, batch, entry, relay.run().boxed())
    }

    fn for_client(
        &self,
        batch: BatchId,
        set: Option<String>,
        transfer: Transfer,
    ) -> BoxFuture<'static, Result<Bytes, BatchError>> {
        let files = self.clone();
        let work = async move {
            let is_get = matches!(transfer, Transfer::Get(_));
            let result = files.transfer(batch, set, transfer).await;
            if is_get && is_loss(&result) {
                files.suspect(batch);
            }
            result
        };
        self.detach(|spawn, task| spawn.spawn_bulk(task), TRANSFER_TIMEOUT, work.boxed())
    }

    /// Stores a chunk for `batch`, or returns one of `batch` or its template.
    async fn for_worker(
        self,
        (batch, template): (BatchId, Option<BatchId>),
        set: Option<String>,
        transfer: Transfer,
    ) -> Result<Bytes, BatchError> {
        let wanted = if let Transfer::Get(hash) = transfer { Some(hash) } else { None };
        let result = match (transfer, template) {
            (Transfer::Get(hash), Some(template)) => {
                let get = |owner| self.transfer(owner, set.clone(), Transfer::Get(hash)).boxed();
                match select(get(template), get(batch)).await.factor_first() {
                    (Ok(chunk), _) => Ok(chunk),
                    // The chunk is lost only if both lack it for certain.
                    (Err(first), other) => other.await.map_err(|second| match second.kind() {
                        BatchErrorKind::Unavailable => second,
                        _ => first,
                    }),
                }
            }
            (Transfer::Put(chunk), _) if set.is_none() && check_size(chunk.len() as u64).is_ok() => {
                self.replicas.put_for_item(batch, chunk).await.map(|()| Bytes::new())
            }
            (transfer, _) => self.transfer(batch, set, transfer).await,
        };
        if wanted.is_some() && is_loss(&result) {
            for holder in template.into_iter().chain([batch]) {
                self.suspect(holder);
            }
        }

        let is_unavailable = result.as_ref().is_err_and(|error| error.kind() == BatchErrorKind::Unavailable);
        self.awaited.send_modify(|awaited| {
            awaited.retain(|id, (hash, at)| {
                (*id, Some(*hash)) != (batch, wanted) && at.elapsed() < WORKER_TIMEOUT
            });
            awaited.extend(wanted.filter(|_| is_unavailable).map(|hash| (batch, (hash, Instant::now()))));
        });
        result.inspect_err(|error| {
            if self.warned.borrow().is_none_or(|warned| warned.elapsed() >= WARNING_INTERVAL) {
                self.warned.send_replace(Some(Instant::now()));
                tracing::warn!(%batch, %error, "cannot transfer a file of an item");
            }
        })
    }

    async fn transfer(
        &self,
        batch: BatchId,
        set: Option<String>,
        transfer: Transfer,
    ) -> Result<Bytes, BatchError> {
        if let Transfer::Put(chunk) = &transfer {
            check_size(chunk.len() as u64).map_err(|why| BatchError::new(BatchErrorKind::Invalid, why))?;
        }
        match (set, transfer) {
            (None, Transfer::Put(chunk)) => self.replicas.put(batch, chunk).await.map(|()| Bytes::new()),
            (None, Transfer::Get(hash)) => self.replicas.get(batch, hash).await,
            (_, Transfer::Input(_)) => Err(not_an_item()),
            (Some(set), transfer) => {
                let _permit = self.object_permits.acquire().await;
                if matches!(transfer, Transfer::Put(_)) {
                    self.remember(batch, set.clone()).await;
                }
                let data = self.data.clone();
                let work = async move { objects::transfer(data, &set, batch, transfer).await };
                self.detach(|spawn, task| spawn.spawn_bulk(task), WORKER_TIMEOUT, work.boxed()).await
            }
        }
    }

    /// Records a batch's data set, in case the batch is removed before maintenance has seen it.
    async fn remember(&self, batch: BatchId, set: String) {
        let record =
            Record { group: self.replicas.network.group(), data_set: Some(set), ..Record::default() };
        let write = move |disk: &mut Disk| {
            disk.record(batch)?.map_or_else(|| disk.set_record(batch, record), |_| Ok(()))
        };
        // If this disk fails, the other nodes delete the objects.
        drop(self.replicas.local.disk.run(write).await);
    }

    /// Runs `work` on one of the node's threads, until it ends, times out or the returned future is dropped.
    fn detach<T: Send + 'static>(
        &self,
        spawn: fn(&dyn Spawn, BoxFuture<'static, ()>),
        limit: Duration,
        work: BoxFuture<'static, Result<T, BatchError>>,
    ) -> BoxFuture<'static, Result<T, BatchError>> {
        let (mut sender, result) = oneshot::channel();
        let task = async move {
            tokio::select! {
                biased;
                () = sender.closed() => {}
                result = timeout(limit, work) => drop(result.map(|result| sender.send(result))),
            }
        };
        spawn(self.replicas.spawn.as_ref(), task.boxed());
        let error = |_| {
            Err(BatchError::new(
                BatchErrorKind::Unavailable,
                "the storage of the batch's files does not respond",
            ))
        };
        result.map(move |result| result.unwrap_or_else(error)).boxed()
    }
}

impl Service for Files {
    fn attach(&self, node: &Node) {
        self.pipes.attach(node);
    }

    fn metrics(&self) -> &'static [Definition] {
        DEFINITIONS
    }

    fn collect<'a>(&'a self, families: &'a mut Families) -> BoxFuture<'a, ()> {
        let signals = &self.replicas.local.signals;
        families.count(SHORT, &[], signals.short.borrow().len() as u64);
        let survey = self.director.survey.borrow().clone();
        for state in StorageState::ALL {
            let count =
                survey.iter().filter(|(worker, it)| workers::state(worker, it.as_ref()) == state).count();
            families.count(WORKERS, &[state.name()], count as u64);
        }
        let ledger = &self.auditor.ledger;
        let holders = self.holders();
        families.count(
            LOST,
            &[],
            ledger.lost().iter().filter(|holder| holders.contains(holder)).count() as u64,
        );
        families.count(SCRUBBED, &[], ledger.scrub_progress().finished_ms.unwrap_or(0) / 1_000);
        families.count(DAMAGED, &[], signals.count_damaged() as u64);
        Box::pin(async {
            let Summary { users, capacity } = self.measure().await;
            users.iter().for_each(|(user, bytes)| families.count(BYTES, &[user], *bytes));
            families.count(CAPACITY, &[], capacity);
        })
    }

    fn stop(&self, phase: StopPhase) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if phase == StopPhase::HandOver && timeout(HAND_OVER_TIMEOUT, self.hand_over()).await != Ok(true)
            {
                tracing::warn!(
                    "cannot copy all files of batches to other control nodes; keep this node's data"
                );
            }
            self.replicas.local.stop(phase).await;
        })
    }
}

fn is_loss(get: &Result<Bytes, BatchError>) -> bool {
    get.as_ref().is_err_and(|error| error.kind() == BatchErrorKind::Storage)
}

fn call<C: JobClass<Request = Bytes, Reply = Bytes, Error = Nothing>>(
    service: &ControlService,
    node: &NodeId,
    deadline: Duration,
    request: Bytes,
) -> BoxFuture<'static, Result<Bytes, String>> {
    let options = CallOptions { deadline, patience: Duration::from_secs(1), idempotent: true };
    let node = service.worker(node.clone()).with(options);
    Box::pin(async move { node.request::<C>(request).await.map_err(|error| error.to_string()) })
}

/// Returns the holders of the newest `selected` batches whose chunks can be linked.
pub(crate) fn link_sources(
    entries: &SortedMap<BatchId, Entry>,
    selected: impl Fn(&Entry) -> bool,
) -> Vec<BatchId> {
    let (mut sources, mut seen) = (Vec::new(), SortedSet::new());
    for (id, Entry { header, .. }) in entries.iter().filter(|(_, entry)| selected(entry)) {
        if header.spec.data_set.is_none() && header.spec.has_synced_chunks() {
            sources.push((Reverse(header.created_ms), header.spec.group_id(*id)));
        }
    }
    sources.shared_sort();
    sources.into_iter().map(|it| it.1).filter(|id| seen.insert(*id)).take(SOURCES_MAX).collect()
}

fn siblings(entries: &SortedMap<BatchId, Entry>, holder: BatchId) -> Vec<BatchId> {
    let own = entries.iter().find(|(id, entry)| entry.header.spec.group_id(**id) == holder);
    link_sources(entries, |entry| own.is_some_and(|(_, own)| own.header.owner == entry.header.owner))
}

/// Yields when an artifact or a holder of the result cache is created or deleted.
fn artifact_changes(records: Records) -> impl stream::Stream<Item = ()> {
    stream::unfold((records.changes(), records, Vec::new()), |(mut changes, records, last)| async move {
        loop {
            changes.changed().await.ok()?;
            let current = storage_ids(&records);
            if current != last {
                return Some(((), (changes, records, current)));
            }
        }
    })
}

struct NodeState {
    catalog: Box<dyn BatchIndex>,
    records: Records,
    data: Arc<dyn phalanx_data::Cluster>,
    clock: Arc<dyn WallClock>,
}

impl NodeState {
    fn has_holder(&self, holder: BatchId) -> bool {
        self.catalog.has_group(holder) || storage_ids(&self.records).contains(&Some(holder))
    }
}

impl maintenance::Context for NodeState {
    fn batches(&self) -> SortedMap<BatchId, Option<String>> {
        let entries = self.catalog.entries();
        let owner = |(id, entry): (&BatchId, &Entry)| {
            (entry.header.spec.group_id(*id), entry.header.spec.data_set.clone())
        };
        let artifacts = storage_ids(&self.records).into_iter().flatten().map(|id| (id, None));
        entries.borrow().iter().map(owner).chain(artifacts).collect()
    }

    fn catch_up(&self) -> BoxFuture<'_, bool> {
        Box::pin(async {
            self.catalog.confirm_complete().await
                && self.records.catch_up().await.is_ok()
                && storage_ids(&self.records).iter().all(Option::is_some)
        })
    }

    fn without_hold(&self, holders: BTreeSet<BatchId>) -> BoxFuture<'_, BTreeSet<BatchId>> {
        holds::without_hold(&self.records, holders).boxed()
    }

    fn remove_objects<'a>(&'a self, set: &'a str, batch: BatchId) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let removed = objects::remove(self.data.clone(), set, batch).await;
            removed
                .inspect_err(
                    |error| tracing::warn!(%batch, %error, "cannot delete a removed batch's objects"),
                )
                .is_ok()
        })
    }

    fn now_ms(&self) -> u64 {
        self.clock.unix_ms()
    }
}
