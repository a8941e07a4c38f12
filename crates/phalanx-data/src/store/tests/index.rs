//! Tests that a lost or damaged index loses no object file, and that no incomplete replica is reported as
//! complete.

use std::fs;

use super::damage::{film, path, served, upload};
use super::*;
use crate::replica_set::ReplicaState;
use crate::shard::Part;
use crate::store::chunks::CHUNK_BYTES;

fn shards() -> Vec<PartOf> {
    Part::all().map(|shard| PartOf { set: "photos".parse().unwrap(), part: shard }).collect()
}

fn fill(store: &ReplicaStore) -> Vec<Write> {
    let write = |number: u32| put(&format!("name-{number:04}"), 5, format!("body-{number:04}").as_bytes());
    let writes: Vec<Write> = (0..100).map(write).collect();
    store.write(10, &me(), &writes).unwrap();
    store.mark(&shards(), true).unwrap();
    writes
}

fn replace(bytes: &[u8], from: &[u8], to: &[u8]) -> Vec<u8> {
    let mut replaced = bytes.to_vec();
    for (at, _) in bytes.windows(from.len()).enumerate().filter(|(_, found)| *found == from) {
        replaced[at..at + to.len()].copy_from_slice(to);
    }
    replaced
}

/// Asserts that the store lists and returns only data that is in `writes`, and returns the number of objects
/// that can still be read.
fn readable(store: &ReplicaStore, writes: &[Write]) -> usize {
    for shard_id in shards() {
        let listed = store.list(&shard_id, "", None, 1_000).unwrap();
        let written = writes.iter().filter(|write| write.of == shard_id);
        let written: Vec<_> = written.map(|write| (write.name.clone(), write.entry)).collect();
        assert!(listed.iter().all(|entry| written.contains(entry)), "{listed:?}");
        assert!(listed == written || store.replica_state(&shard_id).unwrap() == ReplicaState::Filling);
    }
    let is_readable = |write: &&Write| {
        let content = store.get(&write.of, &write.name).ok().flatten().and_then(|found| found.content);
        content.inspect(|content| assert_eq!(Content::Small(content.clone()), write.content)).is_some()
    };
    writes.iter().filter(is_readable).count()
}

#[test]
fn a_missing_empty_or_overwritten_index_keeps_the_object_files_until_it_is_acknowledged() {
    for content in [None, Some(&b""[..]), Some(&[7; 10_000])] {
        let directory = TempDir::new().unwrap();
        let store = open(&directory);
        let (refilled, last_copy) = (upload(&store, "a", 5, &film()), upload(&store, "b", 5, &film()));
        store.mark(&shards(), true).unwrap();
        let index = store.index_path();
        drop(store);
        fs::remove_file(&index).unwrap();
        content.inspect(|content| fs::write(&index, content).unwrap());
        drop(open(&directory));

        let store = open(&directory);
        store.sweep(|| false).unwrap();
        assert!(store.health().is_index_lost && path(&store, &last_copy).exists());
        assert_eq!(store.replica_state(&refilled.of).unwrap(), ReplicaState::Filling);
        upload(&store, "a", 5, &film());
        store.discard_lost().unwrap();
        store.sweep(|| false).unwrap();
        assert!(!path(&store, &last_copy).exists());
        assert_eq!(served(&store, &refilled, 0).0, film());
        drop(store);
        assert!(!open(&directory).health().is_index_lost);
    }
}

#[test]
fn a_damaged_page_is_noticed_and_the_rest_of_the_index_is_salvaged() {
    let zero_pages = |index: &[u8]| {
        let mut index = index.to_vec();
        let has_name = |page: &&mut [u8]| page.windows(9).any(|bytes| bytes == b"name-0077");
        index.chunks_mut(4_096).filter(has_name).for_each(|page| page.fill(0));
        index
    };
    type Damage = fn(&[u8]) -> Vec<u8>;
    let cases: [(Damage, usize); 3] = [
        (|index| replace(index, b"body-0077", b"body-0w77"), 99),
        (|index| replace(index, b"name-0077", b"name-0w77"), 99),
        (zero_pages, 0),
    ];
    for ((damage, readable_min), is_running) in
        cases.into_iter().flat_map(|case| [(case, false), (case, true)])
    {
        let directory = TempDir::new().unwrap();
        let store = open(&directory);
        let (writes, index) = (fill(&store), store.index_path());
        drop(store);
        let running = is_running.then(|| {
            let mut store = ReplicaStore::lock(directory.path().join("data"), config()).unwrap();
            // Disable the cache, because a cached page would hide the damage.
            store.index.cache_bytes = Some(0);
            store.open_index().unwrap();
            Arc::new(store)
        });
        fs::write(&index, damage(&fs::read(&index).unwrap())).unwrap();
        let store = running.unwrap_or_else(|| open(&directory));
        shards().iter().for_each(|shard_id| drop(store.verify(shard_id, None, u64::MAX).unwrap()));
        let count = readable(&store, &writes);
        assert!((readable_min..100).contains(&count), "{count} are readable; running: {is_running}");
        assert!(store.health().is_index_lost);
        store.write(10, &me(), &writes).unwrap();
        assert_eq!((readable(&store, &writes), store.health().quarantined), (100, 0));
    }
}

#[test]
fn stale_page_checksums_after_a_power_cut_cost_nothing() {
    let directory = TempDir::new().unwrap();
    let store = open(&directory);
    let checksums = crate::store::page_checksums::checksum_path(&store.index_path());
    let stale = fs::read(&checksums).unwrap();
    let writes = fill(&store);
    drop(store);
    fs::write(&checksums, stale).unwrap();
    let store = open(&directory);
    assert_eq!((readable(&store, &writes), store.health().is_index_lost), (100, false));
}

#[test]
fn a_crash_after_a_pause_in_the_writes_needs_no_pass_over_the_index() {
    let directory = TempDir::new().unwrap();
    let store = open(&directory);
    let needs_pass = || {
        let crashed = directory.path().join("crashed");
        fs::copy(store.index_path(), &crashed).unwrap();
        redb::Database::builder().set_repair_callback(redb::RepairSession::abort).open(crashed).is_err()
    };
    fill(&store);
    let commits = store.checkpoint_if_idle(0).unwrap();
    assert!(needs_pass());
    assert_eq!((store.checkpoint_if_idle(commits).unwrap(), needs_pass()), (0, false));
}

#[test]
fn a_replica_is_in_sync_only_after_a_fill_that_nothing_cancelled() {
    let directory = TempDir::new().unwrap();
    let store = open(&directory);
    let shard_id = put("cat", 5, b"").of;
    store.begin_fill(shard_id.clone(), 1).unwrap();
    store.mark(std::slice::from_ref(&shard_id), false).unwrap();
    assert!(!store.end_fill(&shard_id, 1).unwrap());
    assert_eq!(store.replica_state(&shard_id).unwrap(), ReplicaState::Filling);
    store.begin_fill(shard_id.clone(), 2).unwrap();
    assert!(store.end_fill(&shard_id, 2).unwrap());
    assert_eq!(store.replica_state(&shard_id).unwrap(), ReplicaState::InSync);
    drop(store);
    let store = open(&directory);
    assert_eq!(store.replica_state(&shard_id).unwrap(), ReplicaState::Restarted);
    assert_eq!(store.release(&shard_id, PlacesNumber::default(), &me()).unwrap(), Released::Gone);
    assert_eq!(store.replica_state(&shard_id).unwrap(), ReplicaState::Filling);
}

/// A store written by `phalanx agent` 0.1.12 must open with all of its data. The fixture has one replica per
/// shard, and the agent that wrote it was killed.
#[test]
fn a_store_of_version_0_1_12_opens_complete_and_is_verified() {
    let stored = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/stored/version-0.1.12");
    let directory = TempDir::new().unwrap();
    let copied =
        std::process::Command::new("cp").arg("-R").arg(stored).arg(directory.path().join("data")).status();
    assert!(copied.unwrap().success());
    let store = open(&directory);
    let stored = |name: &str, content: &[u8]| {
        let write = put(name, 0, content);
        let entry = store.get(&write.of, &write.name).unwrap().unwrap().entry;
        Write { entry, ..write }
    };
    let large = stored("film", &film());
    assert_eq!(served(&store, &large, CHUNK_BYTES + 1).0, film()[CHUNK_BYTES as usize + 1..]);
    assert_eq!(read(&store, &stored("cat", b"purr")).unwrap(), "purr");
    assert!(
        store
            .version(&put("cat", 0, b"").of, &"cat".parse().unwrap(), ObjectDigest::of(b"meow"))
            .unwrap()
            .is_some()
    );
    assert_eq!(stored("dog", b"").entry.what, What::Removed);
    store.sweep(|| false).unwrap();
    for shard_id in shards() {
        assert_eq!(store.replica_state(&shard_id).unwrap(), ReplicaState::Restarted);
        assert_eq!(store.verify(&shard_id, None, u64::MAX).unwrap().damaged, 0);
    }
    assert!(!store.health().is_index_lost);
}
