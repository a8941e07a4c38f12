//! Tests that this version fully reads a replica store written in each released format.
//!
//! `tests/stored/format-N` was written by the first version that had format N. With `PHALANX_WRITE_STORED=1`,
//! this test regenerates the current format's fixture. Regenerate a fixture only before its format is
//! released.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use phalanx_data::{
    Content, Entry, ObjectDigest, ObjectName, Orders, PartOf, Places, PlacesNumber, ReplicaStore,
    ReplicaStoreConfig, Stamp, What, Write, Written,
};

/// The time at which the fixture was written, in milliseconds since the Unix epoch.
const WRITTEN_MS: u64 = 1_766_300_000_000;

fn fixture_path() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/stored/format-1")
}

fn config() -> ReplicaStoreConfig {
    ReplicaStoreConfig { cluster: "media".to_owned(), bytes_max: 1 << 30 }
}

/// Returns the content of an object that is large enough to be stored as a file.
fn film() -> Vec<u8> {
    (0..70_000_u32).map(|at| (at / 1_000) as u8).collect()
}

fn write(name: &str, later_ms: u64, content: Option<&[u8]>) -> Write {
    let name: ObjectName = name.parse().unwrap();
    let what = content.map_or(What::Removed, |content| What::Object {
        bytes: content.len() as u64,
        digest: ObjectDigest::of(content),
    });
    let number = PlacesNumber { count: 3, lot: 9 };
    let replica_set = Places {
        number,
        present: ["disk-1".parse().unwrap()].into(),
        former: ["old".parse().unwrap()].into(),
    };
    Write {
        of: PartOf::holding(&"photos".parse().unwrap(), &name),
        orders: Orders { places: replica_set, floor: Stamp { ms: 5, lot: 0 }, keep_ms: Some(1 << 40) },
        name,
        entry: Entry { stamp: Stamp { ms: WRITTEN_MS + later_ms, lot: 7 }, what },
        content: content.map_or(Content::None, |content| Content::Small(Bytes::copy_from_slice(content))),
    }
}

/// Returns the writes that the fixture contains, in order.
fn writes() -> Vec<Write> {
    let mut film = write("2026/film", 3, Some(&film()));
    film.content = Content::Arrived(77);
    vec![
        write("cat.jpg", 1, Some(b"meow")),
        write("cat.jpg", 2, Some(b"purr")),
        film,
        write("dog.jpg", 4, Some(b"woof")),
        write("dog.jpg", 5, None),
    ]
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        match entry.file_type().unwrap().is_dir() {
            true => copy(&entry.path(), &to),
            false => drop(fs::copy(entry.path(), to).unwrap()),
        }
    }
}

fn regenerate_fixture() {
    let directory = fixture_path();
    // The fixture may not exist yet.
    let _ = fs::remove_dir_all(&directory);
    let store = Arc::new(ReplicaStore::open(&directory, config()).unwrap());
    let mut upload = store.arrive(77, film().len() as u64).unwrap();
    upload.take(&film()).unwrap();
    upload.finish().unwrap();
    for write in writes() {
        assert_eq!(store.write(WRITTEN_MS, &"disk-1".parse().unwrap(), &[write]).unwrap(), [Written::Kept]);
    }
    drop(store);
    redb::Database::open(directory.join("index.redb"))
        .unwrap()
        .compact(redb::CompactionMode::Balanced)
        .unwrap();
}

#[test]
fn format_1_fixture_is_fully_readable() {
    if std::env::var_os("PHALANX_WRITE_STORED").is_some() {
        regenerate_fixture();
    }
    let directory = tempfile::TempDir::new().unwrap();
    copy(&fixture_path(), directory.path());
    let store = ReplicaStore::open(directory.path(), config()).unwrap();
    let [_, cat, film_written, _, dog] = writes().try_into().unwrap();
    let found = |write: &Write| store.get(&write.of, &write.name).unwrap().unwrap();
    assert_eq!((found(&cat).entry, found(&cat).content.unwrap()), (cat.entry, "purr".into()));
    assert_eq!(found(&dog).entry, dog.entry);
    assert_eq!(found(&film_written).entry, film_written.entry);
    let mut content = Vec::new();
    let mut file = store.file(&film_written.of, &film_written.name, &film_written.entry).unwrap();
    std::io::Read::read_to_end(&mut file, &mut content).unwrap();
    assert_eq!(content, film());
    let former = store.version(&cat.of, &cat.name, ObjectDigest::of(b"meow")).unwrap().unwrap();
    assert_eq!(former.content.unwrap(), "meow");
    let (_, shard_config) =
        store.copies().unwrap().into_iter().find(|(shard_id, _)| *shard_id == cat.of).unwrap();
    assert_eq!(shard_config, cat.orders);
    // The opened store accepts new writes.
    let later = write("cat.jpg", 9, Some(b"hiss"));
    assert_eq!(store.write(WRITTEN_MS + 9, &"disk-1".parse().unwrap(), &[later]).unwrap(), [Written::Kept]);
}
