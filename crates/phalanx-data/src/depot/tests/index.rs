//! Tests that a lost or damaged index loses no object file, and that no incomplete replica is reported as
//! complete.

use std::fs;

use super::damage::{film, path, served, upload};
use super::*;
use crate::depot::chunks::CHUNK_BYTES;
use crate::part::Part;
use crate::places::ReplicaState;

fn shards() -> Vec<PartOf> {
    Part::all().map(|part| PartOf { set: "photos".parse().unwrap(), part }).collect()
}

fn fill(depot: &Depot) -> Vec<Write> {
    let write = |number: u32| put(&format!("name-{number:04}"), 5, format!("body-{number:04}").as_bytes());
    let writes: Vec<Write> = (0..100).map(write).collect();
    depot.write(10, &me(), &writes).unwrap();
    depot.mark(&shards(), true).unwrap();
    writes
}

fn replace(bytes: &[u8], from: &[u8], to: &[u8]) -> Vec<u8> {
    let mut replaced = bytes.to_vec();
    for (at, _) in bytes.windows(from.len()).enumerate().filter(|(_, found)| *found == from) {
        replaced[at..at + to.len()].copy_from_slice(to);
    }
    replaced
}

/// Asserts that no answer is wrong, and returns the number of readable objects.
fn readable(depot: &Depot, writes: &[Write]) -> usize {
    for of in shards() {
        let listed = depot.list(&of, "", None, 1_000).unwrap();
        let written = writes.iter().filter(|write| write.of == of);
        let written: Vec<_> = written.map(|write| (write.name.clone(), write.entry)).collect();
        assert!(listed.iter().all(|entry| written.contains(entry)), "{listed:?}");
        assert!(listed == written || depot.replica_state(&of).unwrap() == ReplicaState::Filling);
    }
    let is_readable = |write: &&Write| {
        let content = depot.get(&write.of, &write.name).ok().flatten().and_then(|found| found.content);
        content.inspect(|content| assert_eq!(Content::Small(content.clone()), write.content)).is_some()
    };
    writes.iter().filter(is_readable).count()
}

#[test]
fn a_missing_empty_or_overwritten_index_keeps_the_object_files_until_it_is_acknowledged() {
    for content in [None, Some(&b""[..]), Some(&[7; 10_000])] {
        let folder = TempDir::new().unwrap();
        let depot = open(&folder);
        let (refilled, last_copy) = (upload(&depot, "a", 5, &film()), upload(&depot, "b", 5, &film()));
        depot.mark(&shards(), true).unwrap();
        let index = depot.index_path();
        drop(depot);
        fs::remove_file(&index).unwrap();
        content.inspect(|content| fs::write(&index, content).unwrap());
        drop(open(&folder));

        let depot = open(&folder);
        depot.sweep(|| false).unwrap();
        assert!(depot.health().is_index_lost && path(&depot, &last_copy).exists());
        assert_eq!(depot.replica_state(&refilled.of).unwrap(), ReplicaState::Filling);
        upload(&depot, "a", 5, &film());
        depot.discard_lost().unwrap();
        depot.sweep(|| false).unwrap();
        assert!(!path(&depot, &last_copy).exists());
        assert_eq!(served(&depot, &refilled, 0).0, film());
        drop(depot);
        assert!(!open(&folder).health().is_index_lost);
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
        let folder = TempDir::new().unwrap();
        let depot = open(&folder);
        let (writes, index) = (fill(&depot), depot.index_path());
        drop(depot);
        let running = is_running.then(|| {
            let mut depot = Depot::lock(folder.path().join("data"), config()).unwrap();
            // A cached page would hide the damage.
            depot.index.cache_bytes = Some(0);
            depot.open_index().unwrap();
            Arc::new(depot)
        });
        fs::write(&index, damage(&fs::read(&index).unwrap())).unwrap();
        let depot = running.unwrap_or_else(|| open(&folder));
        shards().iter().for_each(|of| drop(depot.verify(of, None, u64::MAX).unwrap()));
        let count = readable(&depot, &writes);
        assert!((readable_min..100).contains(&count), "{count} are readable; running: {is_running}");
        assert!(depot.health().is_index_lost);
        depot.write(10, &me(), &writes).unwrap();
        assert_eq!((readable(&depot, &writes), depot.health().quarantined), (100, 0));
    }
}

#[test]
fn stale_page_checksums_after_a_power_cut_cost_nothing() {
    let folder = TempDir::new().unwrap();
    let depot = open(&folder);
    let checksums = crate::depot::page_checksums::checksum_path(&depot.index_path());
    let stale = fs::read(&checksums).unwrap();
    let writes = fill(&depot);
    drop(depot);
    fs::write(&checksums, stale).unwrap();
    let depot = open(&folder);
    assert_eq!((readable(&depot, &writes), depot.health().is_index_lost), (100, false));
}

#[test]
fn a_crash_after_a_pause_in_the_writes_needs_no_pass_over_the_index() {
    let folder = TempDir::new().unwrap();
    let depot = open(&folder);
    let needs_pass = || {
        let crashed = folder.path().join("crashed");
        fs::copy(depot.index_path(), &crashed).unwrap();
        redb::Database::builder().set_repair_callback(redb::RepairSession::abort).open(crashed).is_err()
    };
    fill(&depot);
    let commits = depot.checkpoint_if_idle(0).unwrap();
    assert!(needs_pass());
    assert_eq!((depot.checkpoint_if_idle(commits).unwrap(), needs_pass()), (0, false));
}

#[test]
fn a_replica_is_in_sync_only_after_a_fill_that_nothing_cancelled() {
    let folder = TempDir::new().unwrap();
    let depot = open(&folder);
    let of = put("cat", 5, b"").of;
    depot.begin_fill(of.clone(), 1).unwrap();
    depot.mark(std::slice::from_ref(&of), false).unwrap();
    assert!(!depot.end_fill(&of, 1).unwrap());
    assert_eq!(depot.replica_state(&of).unwrap(), ReplicaState::Filling);
    depot.begin_fill(of.clone(), 2).unwrap();
    assert!(depot.end_fill(&of, 2).unwrap());
    assert_eq!(depot.replica_state(&of).unwrap(), ReplicaState::InSync);
    drop(depot);
    let depot = open(&folder);
    assert_eq!(depot.replica_state(&of).unwrap(), ReplicaState::Restarted);
    assert_eq!(depot.release(&of, PlacesNumber::default(), &me()).unwrap(), Released::Gone);
    assert_eq!(depot.replica_state(&of).unwrap(), ReplicaState::Filling);
}

/// The fixture was written by `phalanx agent` 0.1.12, with one replica per shard, which was then killed.
#[test]
fn a_store_of_version_0_1_12_opens_complete_and_is_verified() {
    let stored = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/stored/version-0.1.12");
    let folder = TempDir::new().unwrap();
    let copied =
        std::process::Command::new("cp").arg("-R").arg(stored).arg(folder.path().join("data")).status();
    assert!(copied.unwrap().success());
    let depot = open(&folder);
    let stored = |name: &str, content: &[u8]| {
        let write = put(name, 0, content);
        let entry = depot.get(&write.of, &write.name).unwrap().unwrap().entry;
        Write { entry, ..write }
    };
    let large = stored("film", &film());
    assert_eq!(served(&depot, &large, CHUNK_BYTES + 1).0, film()[CHUNK_BYTES as usize + 1..]);
    assert_eq!(read(&depot, &stored("cat", b"purr")).unwrap(), "purr");
    assert!(
        depot
            .version(&put("cat", 0, b"").of, &"cat".parse().unwrap(), ObjectDigest::of(b"meow"))
            .unwrap()
            .is_some()
    );
    assert_eq!(stored("dog", b"").entry.what, What::Removed);
    depot.sweep(|| false).unwrap();
    for of in shards() {
        assert_eq!(depot.replica_state(&of).unwrap(), ReplicaState::Restarted);
        assert_eq!(depot.verify(&of, None, u64::MAX).unwrap().damaged, 0);
    }
    assert!(!depot.health().is_index_lost);
}
