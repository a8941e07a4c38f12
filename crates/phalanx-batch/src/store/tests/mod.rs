//! Runs the chunk storage of several control nodes, and a worker's courier, in one process and in virtual time.

mod evacuation;
mod repair;
mod store;
mod vectors;

use std::collections::{BTreeMap, BTreeSet};
use std::future::{pending, ready};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt, join_all};
use phalanx_base::sorted::SortedMap;
use phalanx_base::{NodeId, Spawn, Work};
use phalanx_jobs::items::{BatchId, CHUNK_BYTES, ChunkHash, Content, InputRequest};
use phalanx_node::{FileStore, MemoryStore, Store};
use tokio::sync::Semaphore;
use tokio::time::{Instant, advance, timeout};

use super::InputRequests;
use super::courier::{Courier, Relay, WINDOW};
use super::disk::{Disk, DiskHandle, Signals};
use super::evacuation::hand_over;
use super::maintenance::{CREATION_GRACE_MS, Context, ORPHAN_RETENTION_MS, collect_once, local_batches};
use super::placement::Listed;
use super::policy::Member;
use super::repair::Repair;
use super::replicas::{DISK_PATIENCE, Replicas, alive};
use super::server::{Network, NoReply, Request, Server};
use super::transfer::{Transfer, encode};
use crate::model::error::{BatchError, BatchErrorKind};

const BATCH: BatchId = BatchId(7);

struct Inline;

impl Spawn for Inline {
    fn spawn(&self, work: Work) {
        tokio::spawn(work);
    }

    fn spawn_user(&self, work: Work) {
        tokio::spawn(work);
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        work();
    }
}

/// The network and the cluster state, which all nodes share.
#[derive(Default)]
struct World {
    servers: Mutex<BTreeMap<NodeId, Server>>,
    dead: Mutex<BTreeSet<NodeId>>,
    absent: Mutex<Vec<NodeId>>,
    /// The nodes that count as alive but never respond.
    hung: Mutex<BTreeSet<NodeId>>,
    /// Whether the nodes refuse the requests that version 0.1.13 lacks.
    is_old: AtomicBool,
    messages: AtomicU64,
    /// The time that a byte takes on the one link that all messages share.
    byte_time: Arc<tokio::sync::Mutex<Duration>>,
    group: AtomicU64,
    now_ms: AtomicU64,
    has_no_quorum: AtomicBool,
    committed: Mutex<SortedMap<BatchId, Option<String>>>,
    replica: Mutex<SortedMap<BatchId, Option<String>>>,
    emptied_sets: Mutex<Vec<String>>,
}

impl Network for World {
    fn members(&self) -> Vec<Member> {
        let (servers, dead) = (self.servers.lock().unwrap(), self.dead.lock().unwrap());
        servers
            .keys()
            .map(|it| Member { node: it.clone(), is_alive: !dead.contains(it), is_leaving: false })
            .collect()
    }

    fn absent(&self) -> Vec<NodeId> {
        self.absent.lock().unwrap().clone()
    }

    fn voters(&self) -> usize {
        let nodes = self.members().len() + self.absent().len();
        if nodes > 2 { nodes } else { 1 }
    }

    fn group(&self) -> Option<u64> {
        Some(self.group.load(SeqCst))
    }

    fn workers(&self) -> Vec<Listed> {
        Vec::new()
    }

    fn refresh(&self) -> BoxFuture<'_, bool> {
        ready(!self.has_no_quorum.load(SeqCst)).boxed()
    }

    fn call(&self, node: &NodeId, request: Bytes) -> BoxFuture<'static, Result<Bytes, NoReply>> {
        self.messages.fetch_add(1, SeqCst);
        if self.is_old.load(SeqCst) && request[0] >= encode(&Request::Puts(Vec::new()))[0] {
            return ready(Err(NoReply::Unsupported)).boxed();
        }
        if self.hung.lock().unwrap().contains(node) {
            return pending().boxed();
        }
        let server = self.servers.lock().unwrap()[node].clone();
        let link = self.byte_time.clone();
        Box::pin(async move {
            let reply = encode(&server.respond(postcard::from_bytes(&request).unwrap()).await);
            let byte_time = link.lock().await;
            timeout(*byte_time * (request.len() + reply.len()) as u32, pending::<()>()).await.unwrap_err();
            Ok(reply)
        })
    }
}

impl Context for World {
    fn batches(&self) -> SortedMap<BatchId, Option<String>> {
        self.replica.lock().unwrap().clone()
    }

    fn catch_up(&self) -> BoxFuture<'_, bool> {
        let has_quorum = !self.has_no_quorum.load(SeqCst);
        if has_quorum {
            self.replica.lock().unwrap().clone_from(&self.committed.lock().unwrap());
        }
        ready(has_quorum).boxed()
    }

    fn without_hold(&self, holders: BTreeSet<BatchId>) -> BoxFuture<'_, BTreeSet<BatchId>> {
        ready(holders).boxed()
    }

    fn remove_objects<'a>(&'a self, set: &'a str, _: BatchId) -> BoxFuture<'a, bool> {
        self.emptied_sets.lock().unwrap().push(set.to_owned());
        ready(true).boxed()
    }

    fn now_ms(&self) -> u64 {
        self.now_ms.load(SeqCst)
    }
}

impl World {
    /// Starts a node, or replaces the one of that name.
    fn start(self: &Arc<Self>, node: NodeId, store: Arc<dyn Store>, is_durable: bool) -> Arc<Replicas> {
        let (spawn, signals): (Arc<dyn Spawn>, _) = (Arc::new(Inline), Signals::default());
        let is_old = self.is_old.load(SeqCst);
        let disk =
            DiskHandle::start(Disk::new(store, signals.clone(), None, Box::new(move || !is_old)), &spawn);
        let server = Server { disk, signals, is_durable };
        self.servers.lock().unwrap().insert(node.clone(), server.clone());
        Arc::new(Replicas::new(node, server, self.clone(), spawn))
    }

    fn kill(&self, node: &Replicas) {
        self.dead.lock().unwrap().insert(node.me.clone());
    }

    fn fill_disk(self: &Arc<Self>, node: &Replicas) {
        // The store's one file claims the whole capacity.
        let store = Arc::new(MemoryStore::default());
        store.write("chunks", &encode(&vec![Some(1u64)])).unwrap();
        store.write("chunks.0", &(120u64 << 20).to_le_bytes()).unwrap();
        self.start(node.me.clone(), store, true);
    }
}

fn memory() -> Arc<dyn Store> {
    Arc::new(MemoryStore::default())
}

/// Returns durable nodes in the order in which they are chosen for `BATCH`.
fn cluster(count: usize) -> (Arc<World>, Vec<Arc<Replicas>>) {
    let world = Arc::new(World::default());
    let start = |number| world.start(NodeId::new(&format!("c{number}")).unwrap(), memory(), true);
    let mut nodes: Vec<_> = (0..count).map(start).collect();
    let order = alive(&nodes[0].ranked(BATCH));
    nodes.sort_by_key(|node| order.iter().position(|it| *it == node.me));
    (world, nodes)
}

fn chunk(seed: u64, len: usize) -> (Bytes, ChunkHash) {
    let mut bytes = vec![0; len];
    fastrand::Rng::with_seed(seed).fill(&mut bytes);
    let hash = blake3::hash(&bytes).into();
    (bytes.into(), hash)
}

/// Lets the background tasks run for some virtual time.
async fn pass(seconds: u64) {
    timeout(Duration::from_secs(seconds), pending::<()>()).await.unwrap_err();
}

async fn holders(nodes: &[Arc<Replicas>], hash: ChunkHash) -> Vec<usize> {
    let reads = join_all(nodes.iter().map(|it| it.local.disk.run(move |disk| disk.get(BATCH, hash)))).await;
    (0..nodes.len()).filter(|number| matches!(reads[*number], Ok(Some(_)))).collect()
}

/// Repairs a holder with one page of chunks.
async fn repair(node: &Replicas, holder: BatchId) {
    let mut repair = Repair::new(node, holder, node.sites());
    let mut chunks = repair.list(None).await.chunks;
    repair.trim(&mut chunks, 1, ready(true)).await;
    repair.restore(&mut chunks).await;
}

fn kind<T: std::fmt::Debug>(result: Result<T, BatchError>) -> BatchErrorKind {
    result.unwrap_err().kind()
}

#[tokio::test(start_paused = true)]
async fn chunk_is_on_three_nodes_and_lost_only_if_all_nodes_deny_it() {
    let ((world, nodes), (bytes, hash)) = (cluster(5), chunk(1, 5_000));
    nodes[4].put(BATCH, bytes.clone()).await.unwrap();
    pass(1).await;
    assert_eq!(holders(&nodes, hash).await, [0, 1, 2]);
    assert_eq!(kind(nodes[4].get(BatchId(8), hash).await), BatchErrorKind::Storage);

    world.kill(&nodes[0]);
    world.hung.lock().unwrap().insert(nodes[1].me.clone());
    let started = Instant::now();
    assert_eq!(nodes[4].get(BATCH, hash).await.unwrap(), bytes);
    assert!(started.elapsed() < Duration::from_secs(2));
    world.kill(&nodes[2]);
    assert_eq!(kind(nodes[4].get(BATCH, hash).await), BatchErrorKind::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn put_needs_two_nodes_unless_a_pair_has_lost_one() {
    for (count, dead, is_stored) in [(1, 0, true), (2, 1, true), (3, 1, true), (3, 2, false)] {
        let (world, nodes) = cluster(count);
        nodes.iter().rev().take(dead).for_each(|node| world.kill(node));
        let result = nodes[0].put(BATCH, chunk(1, 10).0).await.map_err(|error| error.kind());
        assert_eq!(
            result,
            if is_stored { Ok(()) } else { Err(BatchErrorKind::Unavailable) },
            "{count} {dead}"
        );
    }
    let (world, nodes) = cluster(2);
    world.hung.lock().unwrap().insert(nodes[1].me.clone());
    assert_eq!(kind(nodes[0].put(BATCH, chunk(1, 10).0).await), BatchErrorKind::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn two_nodes_are_no_pair_while_a_third_has_stopped() {
    let (world, nodes) = cluster(2);
    world.absent.lock().unwrap().push(NodeId::new("stopped").unwrap());
    nodes[0].put(BATCH, chunk(1, 10).0).await.unwrap();

    world.kill(&nodes[1]);
    assert_eq!(kind(nodes[0].put(BATCH, chunk(2, 10).0).await), BatchErrorKind::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn copies_in_memory_do_not_count_beside_durable_nodes() {
    let ((world, mut nodes), (bytes, hash)) = (cluster(5), chunk(1, 10));
    for node in &mut nodes[..3] {
        *node = world.start(node.me.clone(), memory(), false);
    }
    nodes[0].put(BATCH, bytes).await.unwrap();
    assert_eq!(holders(&nodes[3..], hash).await, [0, 1]);
    assert_eq!(nodes[0].ranked(BATCH)[0].node, nodes[3].me);
}

#[tokio::test(start_paused = true)]
async fn full_disk_is_replaced_until_too_few_are_left() {
    let ((world, nodes), (bytes, hash)) = (cluster(4), chunk(1, 10));
    world.fill_disk(&nodes[0]);
    world.fill_disk(&nodes[1]);
    nodes[2].put(BATCH, bytes.clone()).await.unwrap();
    assert_eq!(holders(&nodes, hash).await, [2, 3]);
    assert!(nodes[2].check().await.unwrap()[0].contains("only 2 of 4"));

    world.fill_disk(&nodes[3]);
    let error = nodes[2].put(BATCH, bytes).await.unwrap_err();
    assert!(error.kind() == BatchErrorKind::Storage && error.to_string().contains("is full"), "{error}");
    assert_eq!(kind(nodes[2].check().await), BatchErrorKind::Storage);
}

#[tokio::test(start_paused = true)]
async fn stopping_node_leaves_two_copies() {
    let ((_world, nodes), (bytes, hash)) = (cluster(4), chunk(1, 10));
    nodes[1].local.disk.put(BATCH, Some(0), bytes, true).await.unwrap();
    assert!(hand_over(&nodes[1], &Default::default()).await);
    assert_eq!(holders(&nodes, hash).await, [0, 1, 2]);
}

#[tokio::test(start_paused = true)]
async fn corrupt_chunk_and_corrupt_database_are_replaced() {
    let ((world, mut nodes), (bytes, hash)) = (cluster(3), chunk(1, 5_000));
    let directory = tempfile::tempdir().unwrap();
    let store = Arc::new(FileStore::open(directory.path().join("node.store")).unwrap());
    let path = directory.path().join(format!("node.store.chunks/{BATCH}"));
    nodes[0] = world.start(nodes[0].me.clone(), store, true);

    pass(1).await;
    assert!(!path.parent().unwrap().exists());
    nodes[0].put(BATCH, bytes.clone()).await.unwrap();
    for is_header in [false, true] {
        // An idle database is closed.
        pass(60).await;
        let path =
            if is_header { &path } else { &directory.path().join(format!("node.store.packs/{BATCH}")) };
        let mut file = std::fs::read(path).unwrap();
        let at = if is_header { 0 } else { file.windows(32).position(|it| it == &bytes[..32]).unwrap() };
        file[at] ^= 1;
        std::fs::write(path, file).unwrap();
        assert_eq!(holders(&nodes[..1], hash).await.len(), usize::from(is_header));
        assert_eq!(nodes[0].get(BATCH, hash).await.unwrap(), bytes);
        repair(&nodes[1], BATCH).await;
        assert_eq!(holders(&nodes, hash).await, [0, 1, 2]);
    }
    #[cfg(unix)]
    for path in path.ancestors().take(2) {
        assert_eq!(std::os::unix::fs::MetadataExt::mode(&path.metadata().unwrap()) & 0o077, 0);
    }
    nodes[0].local.disk.run(|disk| disk.delete(BATCH)).await.unwrap();
    assert!(!path.exists());
}

#[tokio::test(start_paused = true)]
async fn chunk_is_not_lost_while_a_node_may_return() {
    let (world, nodes) = cluster(2);
    world.absent.lock().unwrap().push(NodeId::new("away").unwrap());
    let error = nodes[0].get(BATCH, [0; 32]).await.unwrap_err();
    assert!(error.kind() == BatchErrorKind::Unavailable && error.to_string().contains("away"), "{error}");
    world.absent.lock().unwrap().clear();
    assert_eq!(kind(nodes[0].get(BATCH, [0; 32]).await), BatchErrorKind::Storage);
}

#[tokio::test(start_paused = true)]
async fn items_wait_for_full_disks_for_a_limited_time() {
    let (world, nodes) = cluster(2);
    let put = async || nodes[0].put_for_item(BATCH, chunk(1, 10).0).await;
    for _ in 0..2 {
        world.fill_disk(&nodes[1]);
        for _ in 0..2 {
            assert_eq!(kind(put().await), BatchErrorKind::Unavailable);
            advance(DISK_PATIENCE / 2).await;
        }
        assert_eq!(kind(put().await), BatchErrorKind::Storage);
        world.start(nodes[1].me.clone(), memory(), true);
        put().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn only_node_keeps_a_damaged_database_and_serves_its_intact_chunks() {
    let (world, directory) = (Arc::new(World::default()), tempfile::tempdir().unwrap());
    let store: Arc<dyn Store> = Arc::new(FileStore::open(directory.path().join("node.store")).unwrap());
    // Only format 1 has chunks in the database.
    world.is_old.store(true, SeqCst);
    let start = || world.start(NodeId::new("c1").unwrap(), store.clone(), true);
    let [path, replacement] =
        ["chunks", "salvaged"].map(|name| directory.path().join(format!("node.store.{name}/{BATCH}")));
    let (node, chunks) = (start(), [chunk(0, 50_000), chunk(1, 40), chunk(2, 50), chunk(3, CHUNK_BYTES)]);
    for (bytes, _) in &chunks {
        node.put(BATCH, bytes.clone()).await.unwrap();
    }
    pass(60).await;
    let mut file = std::fs::read(&path).unwrap();
    file[0] ^= 1;
    // Freed pages may hold further copies.
    while let Some(at) = file.windows(32).position(|it| it == &chunks[0].0[..32]) {
        file[at] ^= 1;
    }
    std::fs::write(&path, &file).unwrap();
    for node in [node, start()] {
        assert_eq!(kind(node.get(BATCH, chunks[0].1).await), BatchErrorKind::Storage);
        for (bytes, hash) in &chunks[1..] {
            assert!(node.get(BATCH, *hash).await.unwrap() == *bytes);
        }
        node.put(BATCH, chunk(4, 10).0).await.unwrap();
        assert!(node.local.signals.damaged.borrow().contains(&BATCH));
        pass(60).await;
    }
    assert!(std::fs::read(&path).unwrap() == file && replacement.exists());
    start().local.disk.run(|disk| disk.delete(BATCH)).await.unwrap();
    assert!(!path.exists() && !replacement.exists());
}

#[test]
fn store_without_a_path_keeps_many_batches_across_a_restart() {
    let (store, batches) = (memory(), (0..10).map(BatchId));
    let open = || Disk::new(store.clone(), Signals::default(), None, Box::new(|| true));
    let record = |batch: BatchId| super::holder::Record { group: Some(batch.0), ..Default::default() };
    let mut disk = open();
    batches.clone().for_each(|batch| disk.set_record(batch, record(batch)).unwrap());
    disk.delete(BatchId(3)).unwrap();
    disk.set_record(BatchId(10), record(BatchId(10))).unwrap();
    drop(disk);
    let mut disk = open();
    for batch in batches.chain([BatchId(10)]) {
        assert_eq!(disk.record(batch).unwrap(), (batch.0 != 3).then(|| record(batch)));
    }
}

#[tokio::test(start_paused = true)]
async fn chunks_of_a_batch_that_never_appears_are_deleted_after_a_grace_period() {
    let (world, nodes) = cluster(1);
    nodes[0].put(BATCH, chunk(1, 10).0).await.unwrap();

    for (now_ms, is_kept) in [(0, true), (CREATION_GRACE_MS - 1, true), (CREATION_GRACE_MS, false)] {
        world.now_ms.store(now_ms, SeqCst);
        collect_once(&nodes[0], world.as_ref()).await;
        assert_eq!(local_batches(&nodes[0]).await.unwrap().contains(&BATCH), is_kept, "after {now_ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn chunks_are_deleted_only_once_the_same_group_confirms_the_removal() {
    let (world, nodes) = cluster(1);
    let is_kept = async || {
        collect_once(&nodes[0], world.as_ref()).await;
        local_batches(&nodes[0]).await.unwrap() == [BATCH]
    };
    nodes[0].put(BATCH, chunk(1, 10).0).await.unwrap();
    assert!(is_kept().await && is_kept().await, "the batch is not created yet");
    world.committed.lock().unwrap().insert(BATCH, None);
    world.now_ms.store(CREATION_GRACE_MS, SeqCst);
    world.has_no_quorum.store(true, SeqCst);
    assert!(is_kept().await, "the replica lags, and cannot catch up");
    world.has_no_quorum.store(false, SeqCst);
    assert!(is_kept().await, "the replica lags");

    world.committed.lock().unwrap().clear();
    world.catch_up().await;
    world.group.store(1, SeqCst);
    assert!(is_kept().await && is_kept().await, "another group lacks the batch");
    world.now_ms.fetch_add(CREATION_GRACE_MS, SeqCst);
    assert!(is_kept().await);
    world.now_ms.fetch_add(ORPHAN_RETENTION_MS, SeqCst);
    assert!(!is_kept().await);

    world.committed.lock().unwrap().insert(BATCH, Some("photos".to_owned()));
    world.catch_up().await;
    assert!(is_kept().await, "the node remembers the data set");
    world.committed.lock().unwrap().clear();
    world.catch_up().await;
    assert!(!is_kept().await);
    assert_eq!(*world.emptied_sets.lock().unwrap(), ["photos"]);
}

/// Returns a scheduler's relay, whose messages to the worker take 10 ms.
fn relay(courier: &Courier, node: &Arc<Replicas>) -> Relay {
    let (courier, node) = (courier.clone(), node.clone());
    let worker = move |message: Bytes| {
        let courier = courier.clone();
        async move {
            timeout(Duration::from_millis(10), pending::<()>()).await.unwrap_err();
            let reply = courier.respond(&message).await.unwrap();
            assert!(message.len().max(reply.len()) < 2 * CHUNK_BYTES + 100);
            Ok(reply)
        }
        .boxed()
    };
    let storage = move |transfer| {
        let node = node.clone();
        async move {
            match transfer {
                Transfer::Put(chunk) => node.put(BATCH, chunk).await.map(|()| Bytes::new()),
                Transfer::Get(hash) => node.get(BATCH, hash).await,
                Transfer::Input(_) => Ok(Bytes::new()),
            }
        }
        .boxed()
    };
    Relay {
        batch: BATCH,
        worker: Box::new(worker),
        storage: Box::new(storage),
        permits: Arc::new(Semaphore::new(64)),
    }
}

#[tokio::test(start_paused = true)]
async fn items_transfer_files_concurrently_and_without_delays() {
    let ((_world, nodes), courier) = (cluster(1), Courier::new(0));
    let (store, serving) = (courier.store(BATCH), tokio::spawn(relay(&courier, &nodes[0]).run()));
    let round_trip = async |seed, len| {
        let bytes = chunk(seed, len).0;
        let content = Content::write(store.as_ref(), &bytes).await.unwrap();
        assert!(content.read(store.as_ref()).await.unwrap() == bytes);
    };
    let started = Instant::now();
    join_all((0..4 * WINDOW as u64).map(|seed| round_trip(seed, 2_000))).await;
    assert!(started.elapsed() < Duration::from_millis(400), "{:?}", started.elapsed());
    round_trip(0, 3 * CHUNK_BYTES).await;
    assert!(store.get([0; 32]).await.unwrap_err().0.contains("lost"));
    assert!(store.put(chunk(0, CHUNK_BYTES + 1).0).await.is_err());
    serving.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn request_outlasts_a_lost_quorum_and_its_scheduler_but_not_its_item() {
    let ((world, nodes), courier, (bytes, hash)) = (cluster(3), Courier::new(0), chunk(1, 10));
    let store = courier.store(BATCH);
    nodes[1..].iter().for_each(|node| world.kill(node));
    let mut put = store.put(bytes);
    assert!((&mut put).now_or_never().is_none());
    assert!(courier.requested().now_or_never().is_some() && courier.requested().now_or_never().is_none());
    assert!(timeout(Duration::from_secs(5), relay(&courier, &nodes[0]).run()).await.is_err());
    assert!(courier.is_waiting(BATCH) && !courier.is_waiting(BatchId(8)));

    world.dead.lock().unwrap().clear();
    relay(&courier, &nodes[1]).run().await;
    put.await.unwrap();
    assert!(store.get(hash).now_or_never().is_none());
    assert!(!courier.is_waiting(BATCH));
}

#[tokio::test(start_paused = true)]
async fn requests_that_keep_failing_do_not_hold_up_the_others() {
    let ((world, nodes), courier) = (cluster(3), Courier::new(0));
    let store = courier.store(BATCH);
    world.kill(&nodes[2]);
    let mut stuck: Vec<_> = (0..2 * WINDOW as u8).map(|byte| store.get([byte; 32])).collect();
    assert!(stuck.iter_mut().all(|get| get.now_or_never().is_none()));
    tokio::spawn(relay(&courier, &nodes[0]).run());
    advance(Duration::from_secs(1)).await;
    timeout(Duration::from_secs(10), store.put(chunk(1, 10).0)).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn input_requests_are_bounded_and_taken_once_by_their_own_batch() {
    let (requests, worker, wait) =
        (InputRequests::default(), NodeId::new("w").unwrap(), Duration::from_secs(1));
    let request = |index, token| InputRequest { index, token };
    let mut taking = Box::pin(requests.take(BATCH, wait));
    requests.add(BatchId(8), worker.clone(), request(0, 1));
    assert!((&mut taking).now_or_never().is_none());
    requests.add(BATCH, worker.clone(), request(0, 2));
    requests.add(BATCH, worker.clone(), request(0, 3));
    assert_eq!(taking.now_or_never().unwrap(), [(worker.clone(), request(0, 3))]);
    assert_eq!(requests.take(BATCH, wait).await, []);

    (0..2_000).for_each(|index| assert!(requests.add(BATCH, worker.clone(), request(index, 0))));
    assert_eq!(requests.take(BATCH, wait).await.len(), 1_024);

    let is_present = |index| requests.add(BATCH, worker.clone(), request(index, 0));
    assert!(is_present(0));
    tokio::time::advance(10 * wait).await;
    assert!(!is_present(0) && !is_present(1), "the client has fetched nothing");
    assert_eq!(requests.take(BATCH, wait).await.len(), 1);
    assert!(is_present(0));
}
