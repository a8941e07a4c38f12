//! Tests the copying of chunks for the removal of a control node.

use tokio::sync::watch;

use super::*;
use crate::store::evacuation::Evacuation;
use crate::store::server::PAGE_HASHES;

/// Stores chunks on one node only, and returns their hashes.
async fn store_on(node: &Replicas, count: usize, len: usize) -> Vec<ChunkHash> {
    let (chunks, hashes): (Vec<_>, _) = (0..count as u64).map(|seed| chunk(seed, len)).unzip();
    let puts = chunks.into_iter().map(|bytes| node.local.disk.put(BATCH, Some(0), bytes, true));
    assert!(join_all(puts).await.iter().all(Result::is_ok));
    hashes
}

async fn evacuate(serving: &Replicas, leaving: &Replicas) -> Result<(), BatchError> {
    let sources = [leaving.me.clone()];
    Evacuation::new(serving, &leaving.me, &watch::Sender::default()).copy_from(&sources).await
}

async fn has_all(node: &Replicas, hashes: &[ChunkHash]) -> bool {
    let hashes = hashes.to_vec();
    node.local.disk.run(|disk| disk.missing(BATCH, hashes)).await.unwrap().is_empty()
}

#[tokio::test(start_paused = true)]
async fn every_page_reaches_the_three_remaining_replicas() {
    let (_world, nodes) = cluster(5);
    let hashes = store_on(&nodes[0], PAGE_HASHES + 1, 10).await;
    evacuate(&nodes[4], &nodes[0]).await.unwrap();
    let complete = join_all(nodes.iter().map(|node| has_all(node, &hashes))).await;
    assert_eq!(complete, [true, true, true, true, false]);
}

#[tokio::test(start_paused = true)]
async fn slow_link_has_no_deadline() {
    let (world, nodes) = cluster(2);
    let hashes = store_on(&nodes[0], 40, CHUNK_BYTES).await;
    *world.byte_time.lock().await = Duration::from_micros(40);

    let started = Instant::now();
    evacuate(&nodes[1], &nodes[0]).await.unwrap();
    assert!(started.elapsed() > Duration::from_secs(300) && has_all(&nodes[1], &hashes).await);
}

#[tokio::test(start_paused = true)]
async fn hung_target_is_skipped_while_two_others_remain() {
    let (world, nodes) = cluster(4);
    let hashes = store_on(&nodes[0], 200, 10).await;
    world.hung.lock().unwrap().insert(nodes[1].me.clone());

    let started = Instant::now();
    evacuate(&nodes[3], &nodes[0]).await.unwrap();
    assert!(started.elapsed() < Duration::from_secs(30));
    assert!(has_all(&nodes[2], &hashes).await && has_all(&nodes[3], &hashes).await);

    world.hung.lock().unwrap().insert(nodes[2].me.clone());
    assert_eq!(kind(evacuate(&nodes[3], &nodes[0]).await), BatchErrorKind::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn full_target_or_hung_source_is_an_error() {
    let (world, nodes) = cluster(3);
    store_on(&nodes[0], 1, 10).await;
    world.fill_disk(&nodes[1]);
    assert_eq!(kind(evacuate(&nodes[2], &nodes[0]).await), BatchErrorKind::Storage);

    world.hung.lock().unwrap().insert(nodes[0].me.clone());
    assert_eq!(kind(evacuate(&nodes[2], &nodes[0]).await), BatchErrorKind::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn corrupt_copy_on_a_remaining_node_is_replaced() {
    let (world, mut nodes) = cluster(2);
    let directory = tempfile::tempdir().unwrap();
    let store = Arc::new(FileStore::open(directory.path().join("node.store")).unwrap());
    nodes[1] = world.start(nodes[1].me.clone(), store, true);
    let (bytes, hash) = chunk(1, 100_000);
    nodes[0].put(BATCH, bytes).await.unwrap();

    let path = directory.path().join(format!("node.store.packs/{BATCH}"));
    let mut pack = std::fs::read(&path).unwrap();
    pack[50_000] ^= 1;
    std::fs::write(&path, pack).unwrap();

    evacuate(&nodes[1], &nodes[0]).await.unwrap();
    assert_eq!(holders(&nodes, hash).await, [0, 1]);
}
