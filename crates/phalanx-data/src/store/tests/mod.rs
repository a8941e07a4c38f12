//! Tests of the replica store on a real disk: durability, conflict resolution, cleanup and uploads.

mod damage;
mod index;
mod space;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use phalanx_base::NodeId;
use proptest::prelude::*;
use tempfile::TempDir;

use super::*;
use crate::digest::ObjectDigest;
use crate::entry::{Entry, SMALL_BYTES_MAX, What};
use crate::name::ObjectName;
use crate::replica_set::{Orders, Places, PlacesNumber};
use crate::shard::PartOf;
use crate::timestamp::Stamp;

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

pub(crate) fn me() -> NodeId {
    "disk-1".parse().unwrap()
}

fn config() -> ReplicaStoreConfig {
    ReplicaStoreConfig { cluster: "media".to_owned(), bytes_max: 10 << 20 }
}

pub(crate) fn open(directory: &TempDir) -> Arc<ReplicaStore> {
    Arc::new(ReplicaStore::open(directory.path().join("data"), config()).unwrap())
}

fn replica_set(count: u64, present: &[&str]) -> Orders {
    let present: BTreeSet<NodeId> = present.iter().map(|name| name.parse().unwrap()).collect();
    let replica_set = Places { number: PlacesNumber { count, lot: 0 }, present, former: BTreeSet::new() };
    Orders { places: replica_set, ..Orders::default() }
}

pub(crate) fn put(name: &str, ms: u64, content: &[u8]) -> Write {
    let name: ObjectName = name.parse().unwrap();
    let what = What::Object { bytes: content.len() as u64, digest: ObjectDigest::of(content) };
    Write {
        of: PartOf::holding(&"photos".parse().unwrap(), &name),
        orders: replica_set(1, &["disk-1"]),
        name,
        entry: Entry { stamp: Stamp { ms, lot: 7 }, what },
        content: Content::Small(Bytes::copy_from_slice(content)),
    }
}

fn remove(name: &str, ms: u64) -> Write {
    let mut write = put(name, ms, b"");
    write.entry.what = What::Removed;
    write.content = Content::None;
    write
}

fn read(store: &ReplicaStore, write: &Write) -> Option<Bytes> {
    store.get(&write.of, &write.name).unwrap().and_then(|found| found.content)
}

#[test]
fn acknowledged_writes_survive_a_restart() {
    let directory = TempDir::new().unwrap();
    let (cat, dog) = (put("cat", 5, b"meow"), put("dog", 6, b""));
    {
        let store = open(&directory);
        let written = store.write(10, &me(), &[cat.clone(), dog.clone(), remove("mouse", 7)]).unwrap();
        assert_eq!(written, [Written::Kept, Written::Kept, Written::Kept]);
        // Repeating a write is idempotent.
        assert_eq!(store.write(10, &me(), std::slice::from_ref(&cat)).unwrap(), [Written::Kept]);
    }
    let store = open(&directory);
    assert_eq!(read(&store, &cat).unwrap(), "meow");
    assert_eq!(read(&store, &dog).unwrap(), "");
    assert!(store.list(&cat.of, "", None, 10).unwrap().iter().any(|(name, _)| *name == cat.name));
    assert_eq!(store.room().0, 3 * ENTRY_OVERHEAD_BYTES + 4);
}

#[test]
fn later_write_wins_and_its_timestamp_is_reported() {
    let directory = TempDir::new().unwrap();
    let store = open(&directory);
    let (late, early) = (put("cat", 9, b"late"), put("cat", 5, b"early"));
    assert_eq!(store.write(10, &me(), &[late.clone(), early]).unwrap()[1], Written::Later(late.entry.stamp));
    assert_eq!(read(&store, &late).unwrap(), "late");
    assert_eq!(store.write(11, &me(), &[remove("cat", 10)]).unwrap(), [Written::Kept]);
    let history = store.history(&late.of, &late.name).unwrap();
    assert_eq!(history.len(), 2);
    assert_eq!((history[0].entry.what, history[1].former_since_ms), (What::Removed, Some(11)));
    let version = store.version(&late.of, &late.name, ObjectDigest::of(b"late")).unwrap().unwrap();
    assert_eq!(version.content.unwrap(), "late");
    // A day later the former version is deleted, but the tombstone remains.
    while store.tidy(12 + DAY_MS).unwrap() {}
    assert_eq!(store.history(&late.of, &late.name).unwrap().len(), 1);
    assert_eq!(store.room().0, ENTRY_OVERHEAD_BYTES);
}

#[test]
fn writes_and_releases_follow_the_newest_replica_set() {
    let directory = TempDir::new().unwrap();
    let store = open(&directory);
    let cat = put("cat", 5, b"meow");
    store.write(10, &me(), std::slice::from_ref(&cat)).unwrap();
    let elsewhere = replica_set(2, &["disk-2"]);
    assert_eq!(store.learn(&cat.of, &elsewhere).unwrap(), elsewhere);
    // The writer has an outdated replica set, and learns the new one from the answer.
    let later = put("cat", 6, b"purr");
    assert_eq!(
        store.write(10, &me(), std::slice::from_ref(&later)).unwrap(),
        [Written::Elsewhere(elsewhere.clone())]
    );
    assert_eq!(read(&store, &cat).unwrap(), "meow", "a former replica should still serve reads");

    // A replica is released only under the replica set for which the release was decided.
    let number = replica_set(1, &[]).places.number;
    assert_eq!(store.release(&cat.of, number, &me()).unwrap(), Released::Elsewhere(elsewhere.clone()));
    assert_eq!(store.release(&cat.of, elsewhere.places.number, &me()).unwrap(), Released::Gone);
    assert_eq!((store.get(&cat.of, &cat.name).unwrap(), store.copies().unwrap()), (None, Vec::new()));
    assert_eq!(store.room().0, 0);

    let back = Orders {
        places: Places { number: PlacesNumber { count: 3, lot: 0 }, ..cat.orders.places.clone() },
        ..Orders::default()
    };
    store.learn(&cat.of, &back).unwrap();
    assert!(matches!(store.release(&cat.of, back.places.number, &me()).unwrap(), Released::Elsewhere(_)));
}

#[test]
fn removing_a_set_discards_writes_up_to_its_floor() {
    let directory = TempDir::new().unwrap();
    let store = open(&directory);
    let (before, after) = (put("cat", 5, b"meow"), put("dog", 9, b"woof"));
    store.write(10, &me(), &[before.clone(), after.clone(), put("cat", 6, b"purr")]).unwrap();
    let removed = Orders { floor: Stamp { ms: 7, lot: 0 }, ..Orders::default() };
    store.learn(&before.of, &removed).unwrap();
    store.learn(&after.of, &removed).unwrap();
    while store.tidy(11).unwrap() {}
    assert_eq!((read(&store, &before), read(&store, &after).unwrap().as_ref()), (None, &b"woof"[..]));
    assert!(store.history(&before.of, &before.name).unwrap().is_empty());
    assert_eq!(store.write(11, &me(), &[before]).unwrap(), [Written::Dead]);
}

#[test]
fn expired_objects_are_deleted_and_cannot_be_rewritten() {
    let directory = TempDir::new().unwrap();
    let store = open(&directory);
    let mut old = put("old", 1_000, b"1");
    old.orders.keep_ms = Some(DAY_MS);
    let mut gone = remove("gone", 1_000);
    gone.orders = old.orders.clone();
    assert_eq!(
        store.write(2_000, &me(), &[old.clone(), gone.clone()]).unwrap(),
        [Written::Kept, Written::Kept]
    );
    while store.tidy(2_000 + DAY_MS).unwrap() {}
    assert_eq!(store.get(&old.of, &old.name).unwrap(), None);
    assert!(store.get(&gone.of, &gone.name).unwrap().is_some(), "a tombstone should be kept one day longer");
    assert_eq!(store.write(2_000 + DAY_MS, &me(), &[old]).unwrap(), [Written::Dead]);
    while store.tidy(2_000 + 2 * DAY_MS).unwrap() {}
    assert_eq!(store.get(&gone.of, &gone.name).unwrap(), None);
}

#[test]
fn full_store_evicts_former_versions_and_then_rejects_writes() {
    let directory = TempDir::new().unwrap();
    let config = ReplicaStoreConfig { bytes_max: 2 * (1_000 + ENTRY_OVERHEAD_BYTES), ..config() };
    let store = ReplicaStore::open(directory.path(), config).unwrap();
    for ms in 1..5 {
        assert_eq!(store.write(ms, &me(), &[put("cat", ms, &[7; 1_000])]).unwrap(), [Written::Kept]);
    }
    assert_eq!(store.write(6, &me(), &[put("dog", 6, &[7; 1_000])]).unwrap(), [Written::Kept]);
    assert_eq!(store.write(7, &me(), &[put("cow", 7, &[7; 1_000])]).unwrap(), [Written::Full]);
    assert_eq!(
        store.write(8, &me(), &[remove("dog", 8)]).unwrap(),
        [Written::Kept],
        "a full store should accept tombstones"
    );
    assert_eq!(store.write(9, &me(), &[put("cow", 9, &[7; 500])]).unwrap(), [Written::Kept]);
}

#[test]
fn uploads_resume_after_a_restart() {
    let directory = TempDir::new().unwrap();
    let content: Vec<u8> = (0..3 * SMALL_BYTES_MAX).map(|at| at as u8).collect();
    let mut large = put("film", 5, &content);
    large.content = Content::Arrived(77);
    {
        let store = open(&directory);
        let mut upload = store.arrive(77, content.len() as u64).unwrap();
        assert!(matches!(store.arrive(77, 1), Err(ArrivalError::Busy)));
        assert!(matches!(store.arrive(78, 10 << 20), Err(ArrivalError::Full { .. })));
        upload.take(&content[..100]).unwrap();
        assert_eq!(upload.finish().unwrap(), None);
        assert_eq!(store.write(6, &me(), std::slice::from_ref(&large)).unwrap(), [Written::NotArrived]);
    }
    let store = open(&directory);
    let mut upload = store.arrive(77, content.len() as u64).unwrap();
    assert_eq!(upload.so_far(), (100, ObjectDigest::of(&content[..100])));
    upload.take(&content[100..]).unwrap();
    assert!(upload.take(b"more").is_err());
    assert_eq!(upload.finish().unwrap(), large.entry.digest());
    assert_eq!(store.write(6, &me(), std::slice::from_ref(&large)).unwrap(), [Written::Kept]);
    let file = || {
        let mut read = Vec::new();
        let mut file = store.file(&large.of, &large.name, &large.entry).unwrap();
        std::io::Read::read_to_end(&mut file, &mut read).unwrap();
        read
    };
    assert_eq!(file(), content);
    // A retry that arrives after a newer write must not delete the former version's bytes.
    store.write(7, &me(), &[put("film", 7, b"short")]).unwrap();
    assert!(matches!(store.write(8, &me(), std::slice::from_ref(&large)).unwrap()[0], Written::Later(_)));
    assert_eq!(file(), content);
    while store.tidy(9 + DAY_MS).unwrap() {}
    assert!(store.file(&large.of, &large.name, &large.entry).is_err());
}

#[test]
fn data_directory_belongs_to_one_process_and_one_cluster() {
    let directory = TempDir::new().unwrap();
    let store = open(&directory);
    let again = ReplicaStore::open(directory.path().join("data"), config()).unwrap_err();
    assert!(matches!(again, ReplicaStoreError::InUse { .. }), "{again}");
    drop(store);
    let other = ReplicaStoreConfig { cluster: "other".to_owned(), ..config() };
    let other = ReplicaStore::open(directory.path().join("data"), other).unwrap_err();
    assert!(matches!(&other, ReplicaStoreError::OtherCluster { theirs, .. } if theirs == "media"), "{other}");
    open(&directory);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]
    /// After any sequence of writes, two replicas have equal checksums if and only if they have equal
    /// entries. Comparing the checksums also locates each difference.
    #[test]
    fn sums_locate_every_difference(
        common in proptest::collection::vec((0_u8..12, 0_u64..5), 0..12),
        only in proptest::collection::vec((0_u8..12, 0_u64..5), 0..3),
    ) {
        let directories = [TempDir::new().unwrap(), TempDir::new().unwrap()];
        let stores = directories.each_ref().map(open);
        // Put all names into one shard, since sums are per shard.
        let shard_id = put("cat", 0, b"").of;
        let write = |(name, minute): &(u8, u64)| {
            let mut write = put(&format!("n{name}"), 1 + minute * 60_000 + u64::from(*name), &[*name, *minute as u8]);
            write.of = shard_id.clone();
            write
        };
        let common: Vec<Write> = common.iter().map(write).collect();
        let only: Vec<Write> = only.iter().map(write).collect();
        for (store, more) in stores.iter().zip([&[][..], &only]) {
            store.write(1, &me(), &common).unwrap();
            store.write(1, &me(), more).unwrap();
        }
        let entries = stores.each_ref().map(|store| store.written_in(&shard_id, 0..10, None, 100).unwrap());
        let sums = stores.each_ref().map(|store| store.sums(&shard_id, 0..10, 10, 100).unwrap());
        prop_assert_eq!(entries[0] == entries[1], sums[0] == sums[1]);
        // Paging returns the same entries.
        let mut paged: Vec<(ObjectName, Entry)> = Vec::new();
        loop {
            let after = paged.last().map(|(name, entry)| (entry.stamp, name.clone()));
            let page = stores[1].written_in(&shard_id, 0..10, after.as_ref(), 2).unwrap();
            if page.is_empty() {
                break;
            }
            paged.extend(page);
        }
        prop_assert_eq!(&paged, &entries[1]);
        for minute in 0..10 {
            let of_minute = stores.each_ref().map(|store| store.sums(&shard_id, minute..minute + 1, 1, 10).unwrap());
            let entries = stores.each_ref().map(|store| store.written_in(&shard_id, minute..minute + 1, None, 100).unwrap());
            prop_assert_eq!(of_minute[0] == of_minute[1], entries[0] == entries[1]);
        }
    }
}

/// A task can still read the object that was pinned as its input, even if the object is removed or the worker
/// restarts.
#[test]
fn pinned_input_lasts_until_its_task_ends() {
    let directory = TempDir::new().unwrap();
    let store = open(&directory);
    let large = vec![7; SMALL_BYTES_MAX + 1];
    let mut film = put("films/a.mp4", 5, &large);
    let mut upload = store.arrive(1, large.len() as u64).unwrap();
    upload.take(&large).unwrap();
    upload.finish().unwrap();
    film.content = Content::Arrived(1);
    let cat = put("cat", 5, b"meow");
    store.write(10, &me(), &[film.clone(), cat.clone()]).unwrap();
    let hold = |store: &ReplicaStore, write: &Write, since, number| {
        store.hold(10, (&write.of, &write.name), Stamp { ms: since, lot: 0 }, number).unwrap()
    };
    assert_eq!(hold(&store, &film, 6, 1), Held::Gone, "the task needs a newer version");
    assert_eq!((hold(&store, &film, 5, 1), hold(&store, &film, 5, 1)), (Held::Yes, Held::Yes));
    assert_eq!((hold(&store, &cat, 5, 2), hold(&store, &cat, 5, 3)), (Held::Yes, Held::Yes));
    let (film_path, cat_path) = (store.take(1, "task 1").unwrap(), store.take(2, "task 2").unwrap());
    assert!(film_path.ends_with("a.mp4") && store.take(1, "task 3").is_err());
    let used = store.room().0;

    store.write(11, &me(), &[remove("films/a.mp4", 9), remove("cat", 9)]).unwrap();
    while store.tidy(11 + 2 * DAY_MS).unwrap() {}
    assert_eq!(std::fs::read(&film_path).unwrap(), large);
    assert_eq!(store.room().0, used - 4, "the pinned file should still count as used space");
    drop(store);
    let store = open(&directory);
    assert!(store.room().0 >= large.len() as u64);
    store.keep_only(["task 1"]);
    assert_eq!(store.taken("task 1"), Some(film_path.clone()));
    assert_eq!((store.taken("task 2"), cat_path.exists()), (None, false));
    store.let_go("task 1");
    assert!(!film_path.exists());
    assert_eq!(store.room().0, 2 * ENTRY_OVERHEAD_BYTES);
}
