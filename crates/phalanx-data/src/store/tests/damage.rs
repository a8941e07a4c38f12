//! Damaged objects are never served, stay listed, and are healed by a write.

use std::fs;
use std::path::PathBuf;

use super::*;
use crate::store::chunks::CHUNK_BYTES;
use crate::store::write::content_id;

/// Returns the content of a large object: three chunks and a part of a fourth.
pub(super) fn film() -> Vec<u8> {
    (0..3 * CHUNK_BYTES + 77).map(|at| (at % 251) as u8).collect()
}

pub(super) fn upload(store: &Arc<ReplicaStore>, name: &str, ms: u64, content: &[u8]) -> Write {
    let mut pending = store.arrive(1, content.len() as u64).unwrap();
    pending.take(content).unwrap();
    pending.finish().unwrap();
    let write = Write { content: Content::Arrived(1), ..put(name, ms, content) };
    assert_eq!(store.write(10, &me(), std::slice::from_ref(&write)).unwrap(), [Written::Kept]);
    write
}

pub(super) fn path(store: &ReplicaStore, write: &Write) -> PathBuf {
    store.objects.path(content_id(&write.of, write.name.as_str(), write.entry.stamp))
}

/// Returns the bytes served from an offset on, and the error that ended them, if any.
pub(super) fn served(
    store: &ReplicaStore,
    write: &Write,
    from: u64,
) -> (Vec<u8>, Result<(), ReplicaStoreError>) {
    let mut bytes = Vec::new();
    let outcome = store.open_object(&write.of, &write.name, &write.entry).and_then(|file| {
        let mut file = file.unwrap();
        while from + (bytes.len() as u64) < write.entry.bytes() {
            bytes.extend(store.read_chunk(&mut file, from + bytes.len() as u64)?);
        }
        Ok(())
    });
    (bytes, outcome)
}

fn is_damaged<T>(outcome: &Result<T, ReplicaStoreError>) -> bool {
    matches!(outcome, Err(ReplicaStoreError::ObjectDamaged { .. }))
}

#[test]
fn a_flipped_truncated_or_deleted_file_is_quarantined_by_every_reader_and_healed() {
    let film = film();
    let mut flipped = film.clone();
    flipped[2 * CHUNK_BYTES as usize + 5] ^= 1;
    let readers: [fn(&ReplicaStore, &Write) -> bool; 3] = [
        |store, write| {
            let (bytes, outcome) = served(store, write, 1_001);
            self::film()[1_001..].starts_with(&bytes) && is_damaged(&outcome)
        },
        |store, write| is_damaged(&store.hold(10, (&write.of, &write.name), Stamp::ZERO, 1)),
        |store, write| store.verify(&write.of, None, u64::MAX).unwrap().damaged == 1,
    ];
    let directory = TempDir::new().unwrap();
    let mut store = open(&directory);
    let write = upload(&store, "film", 5, &film);
    for content in [Some(&flipped[..]), Some(&film[..film.len() - 1]), None] {
        for notices in readers {
            fs::remove_file(path(&store, &write)).unwrap();
            content.inspect(|content| fs::write(path(&store, &write), content).unwrap());
            assert!(notices(&store, &write));
            drop(store);
            store = open(&directory);
            assert!(is_damaged(&store.get(&write.of, &write.name)));
            assert_eq!(
                (store.list(&write.of, "", None, 9).unwrap().len(), store.health().quarantined),
                (1, 1)
            );
            // A repeated commit without new bytes must not end the quarantine.
            assert_eq!(store.write(10, &me(), std::slice::from_ref(&write)).unwrap(), [Written::NotArrived]);

            upload(&store, "film", 5, &film);
            assert_eq!((served(&store, &write, 0).0, store.health().quarantined), (film.clone(), 0));
        }
    }
}

#[test]
fn verification_resumes_inside_an_object_and_releases_a_restored_file() {
    let directory = TempDir::new().unwrap();
    let store = open(&directory);
    let write = upload(&store, "film", 5, &film());
    fs::write(path(&store, &write), "short").unwrap();
    assert!(is_damaged(&store.get(&write.of, &write.name)));
    fs::write(path(&store, &write), film()).unwrap();
    let (mut next, mut steps) = (None, Vec::new());
    while steps.is_empty() || next.is_some() {
        let step = store.verify(&write.of, next, CHUNK_BYTES).unwrap();
        steps.push((step.bytes, step.damaged));
        next = step.next;
    }
    assert_eq!(steps, [(CHUNK_BYTES, 1), (CHUNK_BYTES, 1), (CHUNK_BYTES, 1), (77, 0)]);
}

#[test]
fn damaged_small_objects_and_records_are_errors_until_they_are_written_again() {
    let directory = TempDir::new().unwrap();
    let store = open(&directory);
    let mut write = put("cat", 5, b"meow");
    write.entry.what = What::Records { bytes: 4, digest: ObjectDigest::of(b"meow") };
    store.write(10, &me(), std::slice::from_ref(&write)).unwrap();
    // A former replica is healed too, since it may serve the object until it is released.
    store.learn(&write.of, &replica_set(2, &["disk-2"])).unwrap();
    for truncate in [false, true] {
        assert!(store.inject_damage(&write.of, &write.name, truncate).unwrap());
        assert!(is_damaged(&store.records(&write.of, 0, 100)));
        assert_eq!(store.damaged(&write.of, 9).unwrap(), (vec![(write.name.clone(), write.entry)], 1));
        assert!(is_damaged(&store.get(&write.of, &write.name)));
        assert!(is_damaged(&store.version(&write.of, &write.name, ObjectDigest::of(b"meow"))));
        assert_eq!(store.write(10, &me(), std::slice::from_ref(&write)).unwrap(), [Written::Kept]);
        assert_eq!((store.records(&write.of, 0, 100).unwrap().len(), store.health().quarantined), (1, 0));
    }
}
