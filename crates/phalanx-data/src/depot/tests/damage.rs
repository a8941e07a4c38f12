//! Damaged objects are never served, stay listed, and are healed by a write.

use std::fs;
use std::path::PathBuf;

use super::*;
use crate::depot::chunks::CHUNK_BYTES;
use crate::depot::writing::content_id;

/// Returns the content of a large object: three chunks and a part of a fourth.
pub(super) fn film() -> Vec<u8> {
    (0..3 * CHUNK_BYTES + 77).map(|at| (at % 251) as u8).collect()
}

pub(super) fn upload(depot: &Arc<Depot>, name: &str, ms: u64, content: &[u8]) -> Write {
    let mut arrival = depot.arrive(1, content.len() as u64).unwrap();
    arrival.take(content).unwrap();
    arrival.finish().unwrap();
    let write = Write { content: Content::Arrived(1), ..put(name, ms, content) };
    assert_eq!(depot.write(10, &me(), std::slice::from_ref(&write)).unwrap(), [Written::Kept]);
    write
}

pub(super) fn path(depot: &Depot, write: &Write) -> PathBuf {
    depot.objects.path(content_id(&write.of, write.name.as_str(), write.entry.stamp))
}

/// Returns the bytes served from an offset on, and the error that ended them, if any.
pub(super) fn served(depot: &Depot, write: &Write, from: u64) -> (Vec<u8>, Result<(), DepotError>) {
    let mut bytes = Vec::new();
    let outcome = depot.open_object(&write.of, &write.name, &write.entry).and_then(|file| {
        let mut file = file.unwrap();
        while from + (bytes.len() as u64) < write.entry.bytes() {
            bytes.extend(depot.read_chunk(&mut file, from + bytes.len() as u64)?);
        }
        Ok(())
    });
    (bytes, outcome)
}

fn is_damaged<T>(outcome: &Result<T, DepotError>) -> bool {
    matches!(outcome, Err(DepotError::ObjectDamaged { .. }))
}

#[test]
fn a_flipped_truncated_or_deleted_file_is_quarantined_by_every_reader_and_healed() {
    let film = film();
    let mut flipped = film.clone();
    flipped[2 * CHUNK_BYTES as usize + 5] ^= 1;
    let readers: [fn(&Depot, &Write) -> bool; 3] = [
        |depot, write| {
            let (bytes, outcome) = served(depot, write, 1_001);
            self::film()[1_001..].starts_with(&bytes) && is_damaged(&outcome)
        },
        |depot, write| is_damaged(&depot.hold(10, (&write.of, &write.name), Stamp::ZERO, 1)),
        |depot, write| depot.verify(&write.of, None, u64::MAX).unwrap().damaged == 1,
    ];
    let folder = TempDir::new().unwrap();
    let mut depot = open(&folder);
    let write = upload(&depot, "film", 5, &film);
    for content in [Some(&flipped[..]), Some(&film[..film.len() - 1]), None] {
        for notices in readers {
            fs::remove_file(path(&depot, &write)).unwrap();
            content.inspect(|content| fs::write(path(&depot, &write), content).unwrap());
            assert!(notices(&depot, &write));
            drop(depot);
            depot = open(&folder);
            assert!(is_damaged(&depot.get(&write.of, &write.name)));
            assert_eq!(
                (depot.list(&write.of, "", None, 9).unwrap().len(), depot.health().quarantined),
                (1, 1)
            );
            // A repeated commit without new bytes must not end the quarantine.
            assert_eq!(depot.write(10, &me(), std::slice::from_ref(&write)).unwrap(), [Written::NotArrived]);

            upload(&depot, "film", 5, &film);
            assert_eq!((served(&depot, &write, 0).0, depot.health().quarantined), (film.clone(), 0));
        }
    }
}

#[test]
fn verification_resumes_inside_an_object_and_releases_a_restored_file() {
    let folder = TempDir::new().unwrap();
    let depot = open(&folder);
    let write = upload(&depot, "film", 5, &film());
    fs::write(path(&depot, &write), "short").unwrap();
    assert!(is_damaged(&depot.get(&write.of, &write.name)));
    fs::write(path(&depot, &write), film()).unwrap();
    let (mut next, mut steps) = (None, Vec::new());
    while steps.is_empty() || next.is_some() {
        let step = depot.verify(&write.of, next, CHUNK_BYTES).unwrap();
        steps.push((step.bytes, step.damaged));
        next = step.next;
    }
    assert_eq!(steps, [(CHUNK_BYTES, 1), (CHUNK_BYTES, 1), (CHUNK_BYTES, 1), (77, 0)]);
}

#[test]
fn damaged_small_objects_and_records_are_errors_until_they_are_written_again() {
    let folder = TempDir::new().unwrap();
    let depot = open(&folder);
    let mut write = put("cat", 5, b"meow");
    write.entry.what = What::Records { bytes: 4, digest: ObjectDigest::of(b"meow") };
    depot.write(10, &me(), std::slice::from_ref(&write)).unwrap();
    // A former replica is healed too, since it may serve the object until it is released.
    depot.learn(&write.of, &places(2, &["disk-2"])).unwrap();
    for truncate in [false, true] {
        assert!(depot.inject_damage(&write.of, &write.name, truncate).unwrap());
        assert!(is_damaged(&depot.records(&write.of, 0, 100)));
        assert_eq!(depot.damaged(&write.of, 9).unwrap(), (vec![(write.name.clone(), write.entry)], 1));
        assert!(is_damaged(&depot.get(&write.of, &write.name)));
        assert!(is_damaged(&depot.version(&write.of, &write.name, ObjectDigest::of(b"meow"))));
        assert_eq!(depot.write(10, &me(), std::slice::from_ref(&write)).unwrap(), [Written::Kept]);
        assert_eq!((depot.records(&write.of, 0, 100).unwrap().len(), depot.health().quarantined), (1, 0));
    }
}
