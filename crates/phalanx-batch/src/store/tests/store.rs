//! Tests of grouped transfers, packs and links.

use std::path::PathBuf;

use redb::{ReadableDatabase, ReadableTable};

use super::*;
use crate::store::server::Reply;

const SECOND: BatchId = BatchId(8);
const THIRD: BatchId = BatchId(9);

type Chunks = Vec<(Bytes, ChunkHash)>;

async fn put_all(node: &Replicas, count: u64, len: usize) -> Chunks {
    let chunks: Chunks = (0..count).map(|seed| chunk(seed, len)).collect();
    join_all(chunks.iter().map(|it| node.put(BATCH, it.0.clone())))
        .await
        .into_iter()
        .for_each(Result::unwrap);
    chunks
}

async fn assert_readable(node: &Replicas, holder: BatchId, chunks: &[(Bytes, ChunkHash)]) {
    let read = join_all(chunks.iter().map(|it| node.get(holder, it.1))).await;
    assert!(read.into_iter().zip(chunks).all(|(read, chunk)| read.unwrap() == chunk.0));
}

/// Returns the number of chunks that could not be linked.
async fn link(node: &Replicas, holder: BatchId, source: BatchId, chunks: &[(Bytes, ChunkHash)]) -> usize {
    node.link(holder, vec![source], chunks.iter().map(|it| it.1).collect()).await.len()
}

/// The disk of a cluster's only node.
struct Machine(Arc<dyn Store>, tempfile::TempDir);

impl Machine {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        Self(Arc::new(FileStore::open(directory.path().join("node.store")).unwrap()), directory)
    }

    /// Starts a process, after the previous one has closed its files.
    async fn start(&self) -> Arc<Replicas> {
        pass(60).await;
        Arc::new(World::default()).start(NodeId::new("c1").unwrap(), self.0.clone(), true)
    }

    /// Returns a machine with the files that a crash at this moment would leave.
    fn crashed(&self) -> Self {
        let copy = Self::new();
        for kind in ["chunks", "packs"] {
            std::fs::create_dir(copy.path(kind, BATCH).parent().unwrap()).unwrap();
            std::fs::copy(self.path(kind, BATCH), copy.path(kind, BATCH)).unwrap();
        }
        copy
    }

    /// Returns the format of a holder that is not open, as version 0.1.14 determines it.
    fn format(&self) -> u32 {
        let database = redb::Database::open(self.path("chunks", BATCH)).unwrap();
        let record = redb::TableDefinition::<u32, &[u8]>::new("record");
        database.begin_read().unwrap().open_table(record).unwrap().last().unwrap().unwrap().0.value()
    }

    fn path(&self, kind: &str, holder: BatchId) -> PathBuf {
        self.1.path().join(format!("node.store.{kind}/{holder}"))
    }

    fn packed_bytes(&self) -> u64 {
        [BATCH, SECOND, THIRD]
            .iter()
            .flat_map(|id| self.path("packs", *id).metadata())
            .map(|it| it.len())
            .sum()
    }

    async fn flip(&self, kind: &str, holder: BatchId, at: usize) {
        pass(60).await;
        let mut file = std::fs::read(self.path(kind, holder)).unwrap();
        file[at] ^= 1;
        std::fs::write(self.path(kind, holder), file).unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn small_chunks_share_messages_unless_the_nodes_are_old() {
    for is_old in [false, true] {
        let (world, nodes) = cluster(4);
        world.is_old.store(is_old, SeqCst);
        *world.byte_time.lock().await = Duration::from_nanos(10);
        assert_readable(&nodes[3], BATCH, &put_all(&nodes[3], 300, 2_000).await).await;
        assert!(is_old || world.messages.load(SeqCst) < 40, "{:?}", world.messages);
    }
}

#[tokio::test(start_paused = true)]
async fn transfers_finish_at_one_megabit_per_second() {
    let (world, nodes) = cluster(4);
    *world.byte_time.lock().await = Duration::from_micros(8);
    assert_readable(&nodes[3], BATCH, &put_all(&nodes[3], 16, CHUNK_BYTES).await).await;
}

#[tokio::test(start_paused = true)]
async fn link_needs_a_quorum_and_a_source_that_has_the_chunk() {
    let (world, nodes) = cluster(3);
    let chunks = put_all(&nodes[0], 2, 100).await;
    assert_eq!(link(&nodes[0], SECOND, THIRD, &chunks).await, 2);
    world.kill(&nodes[2]);
    assert_eq!(link(&nodes[0], SECOND, BATCH, &chunks).await, 0);
    let files = nodes[0].describe(SECOND, Some(vec![chunks[0].1, [0; 32]])).await;
    assert_eq!((files.bytes, files.unanswered, files.is_short, files.is_lost), (400, 1, true, false));
    assert!(files.is_unavailable);
    assert!(nodes[1].was_used(SECOND).await && !nodes[1].was_used(THIRD).await);
    world.kill(&nodes[1]);
    assert_eq!(link(&nodes[0], THIRD, BATCH, &chunks).await, 2);
}

#[tokio::test(start_paused = true)]
async fn linked_chunks_are_stored_once_and_outlive_an_interrupted_removal() {
    let machine = Machine::new();
    let mut node = machine.start().await;
    let chunks = put_all(&node, 8, 70_000).await;
    let size = machine.packed_bytes() / 8;
    put_all(&node, 8, 70_000).await;
    assert_eq!(link(&node, SECOND, BATCH, &chunks[..6]).await, 0);
    assert_eq!(link(&node, THIRD, SECOND, &chunks[2..]).await, 2);
    assert_eq!(link(&node, BATCH, THIRD, &chunks).await, 0);
    assert_eq!(machine.packed_bytes(), 8 * size);
    for _ in 0..2 {
        assert!(!node.local.disk.run(|disk| disk.remove(BATCH, &BTreeSet::new())).await.unwrap());
        assert_eq!(machine.packed_bytes(), 8 * size);
    }
    node = machine.start().await;
    for (holder, left) in [(BATCH, 6), (SECOND, 4), (THIRD, 0)] {
        assert_readable(&node, THIRD, &chunks[2..6]).await;
        node.local.disk.remove(holder, &Arc::default()).await.unwrap();
        assert_eq!(machine.packed_bytes(), left * size);
    }
}

#[tokio::test(start_paused = true)]
async fn links_survive_a_damaged_database_at_either_end() {
    for damaged in [BATCH, SECOND] {
        let machine = Machine::new();
        let node = machine.start().await;
        let chunks = put_all(&node, 3, 70_000).await;
        link(&node, SECOND, BATCH, &chunks).await;
        machine.flip("chunks", damaged, 0).await;
        machine.flip("packs", BATCH, 5).await;
        let node = machine.start().await;
        node.local.disk.remove(BATCH, &Arc::default()).await.unwrap();
        assert_readable(&node, SECOND, &chunks[1..]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn corrupt_chunk_is_not_linked_and_counts_as_lost_until_it_is_replaced() {
    let machine = Machine::new();
    let node = machine.start().await;
    let chunks = put_all(&node, 2, 70_000).await;
    machine.flip("packs", BATCH, 100).await;
    assert_eq!(link(&node, SECOND, BATCH, &chunks).await, 1);
    assert!(node.describe(BATCH, None).await.is_lost);
    assert_readable(&node, BATCH, &put_all(&node, 2, 70_000).await).await;
    assert!(!node.describe(BATCH, None).await.is_lost);
}

#[tokio::test(start_paused = true)]
async fn chunk_that_a_link_has_verified_is_verified_again_once_its_pack_changes() {
    let machine = Machine::new();
    let node = machine.start().await;
    let chunks = put_all(&node, 2, 70_000).await;
    assert_eq!(link(&node, SECOND, BATCH, &chunks).await, 0);

    // The file system's clock may not have ticked yet, so the byte is flipped an odd number of times until it has.
    let changed_at = || machine.path("packs", BATCH).metadata().unwrap().modified().unwrap();
    let before = changed_at();
    machine.flip("packs", BATCH, 100).await;
    while changed_at() == before {
        machine.flip("packs", BATCH, 100).await;
        machine.flip("packs", BATCH, 100).await;
    }
    assert_eq!(link(&node, THIRD, BATCH, &chunks).await, 1);
}

#[tokio::test(start_paused = true)]
async fn format_stays_while_a_node_may_be_downgraded() {
    let (machine, world) = (Machine::new(), Arc::new(World { is_old: true.into(), ..World::default() }));
    let node = world.start(NodeId::new("c1").unwrap(), machine.0.clone(), true);
    assert_eq!(link(&node, SECOND, BATCH, &put_all(&node, 2, 70_000).await).await, 2);
    assert_eq!(machine.packed_bytes(), 0);
}

/// Version 0.1.13 wrote the database for a batch with these two input files.
#[tokio::test(start_paused = true)]
async fn released_database_is_read_extended_and_linked() {
    let machine = Machine::new();
    let path = machine.path("chunks", BATCH);
    std::fs::create_dir(path.parent().unwrap()).unwrap();
    // Each pair is a count and a byte.
    let runs = include_bytes!("../../../tests/vectors/holder-0.1.13.rle").chunks(2);
    std::fs::write(path, Vec::from_iter(runs.flat_map(|run| vec![run[1]; run[0].into()]))).unwrap();
    let old = [vec![b'a'; 2_000], vec![b'b'; 100_000]]
        .map(|it| (Bytes::from(it.clone()), blake3::hash(&it).into()));
    let node = machine.start().await;
    assert_eq!(node.describe(BATCH, None).await.bytes, 102_000);
    let all = [&old[..], &put_all(&node, 1, 70_000).await].concat();
    assert_readable(&node, BATCH, &all).await;
    assert_eq!(link(&node, SECOND, BATCH, &all).await, 0);
    node.local.disk.remove(BATCH, &Arc::default()).await.unwrap();
    assert_readable(&node, SECOND, &all).await;
    assert!(node.local.signals.damaged.borrow().is_empty());
}

#[tokio::test(start_paused = true)]
async fn worker_refuses_writes_beyond_its_limit_and_while_it_is_sealed() {
    let (store, spawn): (_, Arc<dyn Spawn>) = (memory(), Arc::new(Inline));
    let open = || Disk::new(store.clone(), Signals::default(), Some(1_500), Box::new(|| true));
    let disk = DiskHandle::start(open(), &spawn);
    let put = async |seed, len| disk.put(BATCH, None, chunk(seed, len).0, true).await;
    put(1, 1_000).await.unwrap();
    assert!(put(2, 1_000).await.unwrap_err().is_full());
    assert!(!disk.run(Disk::inventory).await.unwrap().has_space);
    open().seal(true).unwrap();
    assert!(!put(3, 1).await.unwrap_err().is_full());
}

#[cfg(unix)]
#[tokio::test(start_paused = true)]
async fn files_that_vanish_while_they_are_open_are_neither_linked_nor_written() {
    for (kinds, lost) in [(&["packs"][..], 2), (&["packs", "chunks"], 2), (&["chunks"], 0)] {
        let machine = Machine::new();
        let node = machine.start().await;
        let chunks = put_all(&node, 2, 70_000).await;
        kinds.iter().for_each(|kind| std::fs::remove_file(machine.path(kind, BATCH)).unwrap());
        assert_eq!(link(&node, SECOND, BATCH, &chunks).await, lost);
        let chunks = put_all(&node, 3, 70_000).await;
        assert_readable(&*machine.start().await, BATCH, &chunks).await;
    }
}

#[tokio::test(start_paused = true)]
async fn truncation_or_one_corrupt_sample_starts_a_scrub_that_follows_links() {
    for is_truncated in [false, true] {
        let machine = Machine::new();
        let node = machine.start().await;
        let chunks = put_all(&node, 10, 7_000).await;
        link(&node, SECOND, BATCH, &chunks).await;
        let len = if is_truncated { 1 } else { machine.packed_bytes() as usize };
        std::fs::write(machine.path("packs", BATCH), vec![1; len]).unwrap();
        node.local.disk.run(Disk::inventory).await.unwrap();
        assert!(is_truncated || node.describe(BATCH, Some(vec![chunks[0].1])).await.is_lost);
        pass(1).await;
        assert_eq!(node.local.disk.run(|disk| disk.usage(SECOND)).await.unwrap().chunks, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn repair_keeps_chunks_shared() {
    let (world, nodes) = cluster(3);
    world.kill(&nodes[2]);
    link(&nodes[0], SECOND, BATCH, &put_all(&nodes[0], 2, 100).await).await;
    world.dead.lock().unwrap().clear();
    nodes[0].siblings.get_or_init(|| Box::new(|_| vec![BATCH, SECOND]));
    for (holder, own_bytes) in [(SECOND, 200), (BATCH, 0)] {
        repair(&nodes[0], holder).await;
        let usage = nodes[2].local.disk.run(move |disk| disk.usage(holder)).await.unwrap();
        assert_eq!((usage.chunks, usage.own_bytes), (2, own_bytes));
    }
}

#[tokio::test(start_paused = true)]
async fn release_needs_its_watch_keeps_linked_chunks_and_shrinks_the_pack() {
    let machine = Machine::new();
    let node = machine.start().await;
    let chunks = put_all(&node, 12, 70_000).await;
    assert_eq!(link(&node, SECOND, BATCH, &chunks[..3]).await, 0);
    let call = async |request| node.local.respond(request).await.0.unwrap();
    call(Request::Watch(BATCH, 1)).await;
    for (token, count) in [(2, 12), (1, 7)] {
        call(Request::Release(BATCH, token, chunks[..count].iter().map(|it| it.1).collect())).await;
    }
    while matches!(call(Request::Compact(BATCH, 1)).await, Reply::Compacted(false)) {}
    assert_eq!(machine.packed_bytes(), (5 + 3) * 70_040);
    assert!(node.get(BATCH, chunks[0].1).await.is_err() && node.local.signals.damaged.borrow().is_empty());
    drop(node);
    let node = machine.start().await;
    assert_readable(&node, BATCH, &chunks[7..]).await;
    assert_readable(&node, SECOND, &chunks[..3]).await;
}

#[tokio::test(start_paused = true)]
async fn tail_is_indexed_after_a_crash_except_for_a_torn_chunk() {
    let machine = Machine::new();
    let node = machine.start().await;
    put_all(&node, 1, 100).await;
    let chunks = put_all(&node, 4, 100).await;
    let crashed = machine.crashed();
    assert_eq!(crashed.format(), 3);

    crashed.flip("packs", BATCH, crashed.packed_bytes() as usize - 1).await;
    let restarted = crashed.start().await;
    assert_eq!(restarted.describe(BATCH, None).await.bytes, 300);
    assert_readable(&restarted, BATCH, &chunks[..3]).await;

    pass(60).await;
    assert_eq!([machine.format(), crashed.format()], [2, 2]);
}

#[tokio::test(start_paused = true)]
async fn power_cuts_keep_acknowledged_chunks_and_bring_back_no_deleted_one() {
    let mut random = fastrand::Rng::with_seed(1);
    let store = memory();
    // This store gets writes only when they are synced. The clock stands still, so no earlier node closes its files.
    let start = || Arc::new(World::default()).start(NodeId::new("c1").unwrap(), store.clone(), true);
    let mut nodes = vec![start()];
    let mut stored = Chunks::new();

    for step in 0..200 {
        let node = nodes.last().unwrap().clone();
        let call = async |request| node.local.respond(request).await.0.unwrap();
        match random.u8(..10) {
            0 => {
                let node = start();
                assert_readable(&node, BATCH, &stored).await;
                let usage = node.local.disk.run(|disk| disk.usage(BATCH)).await.unwrap();
                assert_eq!(usage.chunks, stored.len() as u64, "step {step}");
                nodes.push(node);
            }
            1 => {
                let deleted = stored.extract_if(.., |_| random.bool()).map(|it| it.1).collect();
                call(Request::Watch(BATCH, step)).await;
                call(Request::Release(BATCH, step, deleted)).await;
                while random.u8(..4) > 0 {
                    call(Request::Compact(BATCH, step)).await;
                }
            }
            _ => {
                let (bytes, hash) = chunk(step, random.usize(8..100_000));
                if random.bool() {
                    node.put_unsynced(BATCH, bytes.clone()).await.unwrap();
                }
                node.put(BATCH, bytes.clone()).await.unwrap();
                stored.push((bytes, hash));
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn index_that_vanishes_while_the_node_is_down_is_rebuilt() {
    let machine = Machine::new();
    let chunks = put_all(&*machine.start().await, 2, 100).await;
    pass(60).await;

    std::fs::remove_file(machine.path("chunks", BATCH)).unwrap();
    assert_readable(&*machine.start().await, BATCH, &chunks).await;
}

#[tokio::test(start_paused = true)]
async fn flipped_key_in_an_index_loses_nothing_however_often_it_happens() {
    let machine = Machine::new();
    let node = machine.start().await;
    let chunks = put_all(&node, 3, 100).await;

    for kind in ["chunks", "salvaged", "salvaged"] {
        pass(60).await;
        let index = std::fs::read(machine.path(kind, BATCH)).unwrap();
        for (at, _) in index.windows(32).enumerate().filter(|(_, key)| *key == chunks[1].1) {
            machine.flip(kind, BATCH, at + 31).await;
        }
        assert_readable(&node, BATCH, &chunks).await;
        assert!(!node.describe(BATCH, None).await.is_lost);
    }
}

#[tokio::test(start_paused = true)]
async fn flipped_bit_in_the_header_of_an_index_loses_nothing() {
    // The header has a magic number, flags, the layout, and two commit slots that begin with the format's number.
    for at in (8..32).chain([64, 192]) {
        let machine = Machine::new();
        let node = machine.start().await;
        let chunks = put_all(&node, 2, 100).await;

        machine.flip("chunks", BATCH, at).await;
        assert_readable(&node, BATCH, &chunks).await;
    }
}

#[tokio::test(start_paused = true)]
async fn chunk_that_is_readable_again_is_listed_again() {
    let machine = Machine::new();
    let node = machine.start().await;
    let hash = put_all(&node, 1, 100).await[0].1;

    for is_lost in [true, false] {
        machine.flip("packs", BATCH, 50).await;
        assert_eq!(node.get(BATCH, hash).await.is_err(), is_lost);
        assert_eq!(node.describe(BATCH, Some(vec![hash])).await.is_lost, is_lost);
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_puts_of_several_holders_survive_a_crash() {
    let machine = Machine::new();
    let node = machine.start().await;
    let chunks = [chunk(1, 100), chunk(2, 100)];
    for (bytes, _) in &chunks {
        let puts = join_all([BATCH, SECOND, THIRD].map(|holder| node.put(holder, bytes.clone()))).await;
        assert!(puts.iter().all(Result::is_ok));
    }

    assert_eq!(machine.packed_bytes(), 6 * 140);
    assert_readable(&node, THIRD, &chunks).await;
    assert_readable(&*machine.crashed().start().await, BATCH, &chunks).await;
}

#[tokio::test(start_paused = true)]
async fn pack_that_is_truncated_while_the_node_is_down_is_noticed_and_counts_as_damage() {
    let machine = Machine::new();
    put_all(&*machine.start().await, 4, 100).await;
    let node = machine.start().await;
    std::fs::File::options().write(true).open(machine.path("packs", BATCH)).unwrap().set_len(300).unwrap();

    repair(&node, BATCH).await;
    pass(1).await;
    assert_eq!(node.local.disk.run(|disk| disk.usage(BATCH)).await.unwrap().chunks, 2);
    assert_eq!(node.local.signals.count_damaged(), 1);
}
