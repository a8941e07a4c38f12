//! Saving a snapshot file and restoring it.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::cluster::Cluster;
use crate::internal::{Consensus, RestoreRules, SnapshotError};

async fn download(node: &Consensus, cursor: u64) -> Vec<u8> {
    let (mut file, mut next) = (Vec::new(), Some(cursor));
    while let Some(cursor) = next {
        let (bytes, cursor) = node.read_snapshot(cursor, |_, _| true).await.unwrap();
        file.extend(bytes);
        next = cursor;
    }
    file
}

async fn save(node: &Consensus) -> Vec<u8> {
    node.catch_up().await.unwrap();
    download(node, node.start_save("shop").await.unwrap()).await
}

async fn stage(node: &Consensus, file: &[u8]) -> Result<u64, SnapshotError> {
    let mut cursor = node.start_restore(Some("shop".to_owned()))?;
    for piece in file.chunks(30_000) {
        cursor = node.stage_snapshot(cursor, piece, |_, _| Ok(())).await?;
    }
    Ok(cursor)
}

async fn finish(node: &Consensus, cursor: u64) -> Result<u64, SnapshotError> {
    Ok(node.finish_restore(cursor, RestoreRules::default()).await?.1)
}

/// Returns a cluster whose state needs several chunks.
async fn large_cluster(nodes: &str) -> Cluster {
    let cluster = Cluster::formed(nodes).await;
    for key in ["x", "y", "z"] {
        cluster.put('a', key, &key.repeat(600_000)).await.unwrap();
    }
    cluster
}

#[tokio::test(start_paused = true)]
async fn restore_returns_every_replica_to_the_moment_of_the_save_and_ends_locks() {
    let cluster = large_cluster("abc").await;
    let (node, saved) = (cluster.consensus('b'), cluster.contents('b').await);
    let lock = cluster.state('c').lock("l").await.unwrap();
    let cursor = node.start_save("shop").await.unwrap();
    cluster.put('b', "z", "changed").await.unwrap();
    let file = download(&node, cursor).await;
    assert_eq!(node.read_snapshot(cursor, |_, _| true).await, Err(SnapshotError::Interrupted));

    let cursor = stage(&node, &file).await.unwrap();
    let before = cluster.put('b', "new", "1").await.unwrap();
    assert!(cluster.contents('b').await.ends_with("z=changed"), "staging must not change the map");
    assert!(finish(&node, cursor).await.unwrap() > before);
    for node in ['a', 'b', 'c'] {
        assert!(cluster.contents(node).await == saved);
    }
    assert!(node.local_entries("claim/".to_owned()).await.unwrap().is_empty());
    timeout(Duration::from_secs(5), lock.lost()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn fresh_cluster_accepts_only_a_valid_file_within_its_quota() {
    let file = save(&Cluster::formed("a").await.consensus('a')).await;
    let cluster = Cluster::new(2);
    cluster.world().quota = 1_000;
    cluster.start("b");
    let node = cluster.consensus('b');
    let empty = save(&node).await;

    let truncated = stage(&node, &file[..file.len() - 1]).await.unwrap();
    assert_eq!(finish(&node, truncated).await, Err(SnapshotError::Truncated));
    let foreign =
        node.stage_snapshot(node.start_restore(Some("bank".to_owned())).unwrap(), &file, |_, _| Ok(())).await;
    assert_eq!(foreign, Err(SnapshotError::OtherCluster("shop".to_owned())));
    let large = save(&large_cluster("a").await.consensus('a')).await;
    assert_eq!(stage(&node, &large).await, Err(SnapshotError::QuotaExceeded(1_000)));
    assert_eq!(cluster.contents('b').await, "");

    for (file, contents) in [(file, "first=1"), (empty, "")] {
        finish(&node, stage(&node, &file).await.unwrap()).await.unwrap();
        assert_eq!(cluster.contents('b').await, contents);
    }
}

#[tokio::test(start_paused = true)]
async fn later_restore_interrupts_an_earlier_one() {
    let cluster = large_cluster("a").await;
    let node = cluster.consensus('a');
    let file = save(&node).await;
    let (earlier, later) = (stage(&node, &file).await.unwrap(), stage(&node, &file).await.unwrap());
    assert_eq!(finish(&node, earlier).await, Err(SnapshotError::Interrupted));
    finish(&node, later).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn abandoned_transfers_are_limited_and_expire() {
    let cluster = Cluster::formed("a").await;
    let node = cluster.consensus('a');
    let first = node.start_save("shop").await.unwrap();
    while node.start_restore(None).is_ok() {}
    assert_eq!(node.start_save("shop").await, Err(SnapshotError::Busy));
    // The time is virtual.
    sleep(Duration::from_secs(61)).await;
    assert_eq!(node.read_snapshot(first, |_, _| true).await, Err(SnapshotError::Interrupted));
    node.start_save("shop").await.unwrap();
}
