//! Tests the persistent key-value store against restarts, full disks and corruption.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use super::super::class::{Condition, KvUsage};
use super::*;

struct FixedEntropy;

impl Entropy for FixedEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill(7);
    }
}

fn open(directory: &Path) -> Result<KvStore, KvOpenError> {
    KvStore::open(directory, KvLimits::default(), &FixedEntropy)
}

fn apply_change(store: &KvStore, request: KvRequest) -> Result<KvReply, ChangeError> {
    let directory = store.directory.as_ref().unwrap().try_lock().unwrap();
    apply_persistent(&store.table, &directory, request)
}

fn put(store: &KvStore, key: &str, value: &str) -> Result<KvReply, ChangeError> {
    let (key, value) = (key.to_owned(), value.to_owned().into());
    apply_change(store, KvRequest::Put { key, value, condition: Condition::Always })
}

fn get(store: &KvStore, key: &str) -> Option<String> {
    let found = lock(&store.table).get(key)?;
    Some(String::from_utf8(found.value.to_vec()).unwrap())
}

/// Returns the paths of the value files in a directory.
fn files(directory: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|file| file.extension().is_some()).collect()
}

#[test]
fn acknowledged_changes_survive_restart() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path().join("data/kv");
    let store = open(&directory).unwrap();
    for (key, value) in [("mode", "day"), ("mode", "night"), ("gone", "x"), ("../a/b\0ü", "")] {
        assert!(put(&store, key, value).is_ok());
    }
    let gone = KvRequest::Delete { key: "gone".to_owned(), condition: Condition::Always };
    assert!(matches!(apply_change(&store, gone.clone()), Ok(KvReply::Deleted(true))));
    assert!(matches!(apply_change(&store, gone), Ok(KvReply::Deleted(false))));
    assert!(matches!(open(&directory), Err(KvOpenError::InUse { .. })));
    drop(store);

    let limits = KvLimits { keys_max: 1, ..KvLimits::default() };
    let store = KvStore::open(&directory, limits, &FixedEntropy).unwrap();
    let values = ["mode", "gone", "../a/b\0ü"].map(|key| get(&store, key));
    assert_eq!(
        values,
        [Some("night".to_owned()), None, Some(String::new())],
        "lower limits do not discard data"
    );
    assert!(matches!(
        put(&store, "more", "x"),
        Err(ChangeError::Rejected(KvError::KeysFull { keys_max: 1 }))
    ));
    let KvUsage { keys, bytes, .. } = lock(&store.table).usage();
    assert_eq!((keys, bytes), (2, 18));
}

#[test]
fn full_disk_is_reported_and_changes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path()).unwrap();
    assert!(put(&store, "mode", "day").is_ok());
    // Redirect the next write to a device that is always full.
    symlink("/dev/full", directory.path().join(".writing")).unwrap();
    let Err(ChangeError::Disk(refused)) = put(&store, "mode", "night") else {
        panic!("the write should fail on a full disk")
    };
    assert!(refused.to_string().contains("nothing has changed: No space left"), "{refused}");
    assert_eq!(get(&store, "mode").unwrap(), "day");
    assert!(put(&store, "other", "x").is_ok(), "writes succeed again once there is space");
    drop(store);
    assert_eq!(get(&open(directory.path()).unwrap(), "mode").unwrap(), "day");
}

#[test]
fn crash_during_write_keeps_old_value() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path()).unwrap();
    assert!(put(&store, "mode", "day").is_ok());
    let original = fs::read(&files(directory.path())[0]).unwrap();
    drop(store);
    for written in 0..=original.len() {
        fs::write(directory.path().join(".writing"), &original[..written]).unwrap();
        let store = open(directory.path()).unwrap();
        assert_eq!(get(&store, "mode").unwrap(), "day");
        assert!(
            written % 16 != 0 || put(&store, "mode", "day").is_ok(),
            "a partial temporary file does not block writes"
        );
    }
}

#[test]
fn any_corruption_is_detected() {
    let directory = tempfile::tempdir().unwrap();
    assert!(put(&open(directory.path()).unwrap(), "mode", "day").is_ok());
    let file = files(directory.path()).remove(0);
    let original = fs::read(&file).unwrap();
    let broken = (0..original.len()).flat_map(|at| {
        let mut flipped = original.clone();
        flipped[at] ^= 1;
        [flipped, original[..at].to_vec()]
    });
    for bytes in broken.chain([[&original[..], b"x"].concat()]) {
        fs::write(&file, &bytes).unwrap();
        let error = open(directory.path()).unwrap_err();
        assert!(error.to_string().contains(file.to_str().unwrap()), "the error names the file: {error}");
        assert_eq!(fs::read(&file).unwrap(), bytes, "the corrupt file is left unchanged");
    }
    fs::write(&file, [b"phalanx kv 2\r\n", &original[14..]].concat()).unwrap();
    assert!(matches!(open(directory.path()), Err(KvOpenError::Later { .. })));
    fs::write(&file, &original).unwrap();
    fs::copy(&file, directory.path().join("copy.value")).unwrap();
    assert!(open(directory.path()).is_err(), "a key must have only one file");
}
