//! Tests the persistent key-value store against restarts, full disks and corruption.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use super::super::class::{Condition, KvUsage};
use super::*;

struct Numbers;

impl Entropy for Numbers {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill(7);
    }
}

fn open(folder: &Path) -> Result<KvStore, KvOpenError> {
    KvStore::open(folder, KvLimits::default(), &Numbers)
}

fn ask(store: &KvStore, request: KvRequest) -> Result<KvReply, Refused> {
    let folder = store.folder.as_ref().unwrap().try_lock().unwrap();
    change(&store.table, &folder, request)
}

fn put(store: &KvStore, key: &str, value: &str) -> Result<KvReply, Refused> {
    let (key, value) = (key.to_owned(), value.to_owned().into());
    ask(store, KvRequest::Put { key, value, condition: Condition::Always })
}

fn get(store: &KvStore, key: &str) -> Option<String> {
    let found = lock(&store.table).get(key)?;
    Some(String::from_utf8(found.value.to_vec()).unwrap())
}

/// Returns the paths of the value files in a directory.
fn files(folder: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|file| file.extension().is_some()).collect()
}

#[test]
fn what_was_answered_is_there_in_the_next_life() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path().join("data/kv");
    let store = open(&folder).unwrap();
    for (key, value) in [("mode", "day"), ("mode", "night"), ("gone", "x"), ("../a/b\0ü", "")] {
        assert!(put(&store, key, value).is_ok());
    }
    let gone = KvRequest::Delete { key: "gone".to_owned(), condition: Condition::Always };
    assert!(matches!(ask(&store, gone.clone()), Ok(KvReply::Deleted(true))));
    assert!(matches!(ask(&store, gone), Ok(KvReply::Deleted(false))));
    assert!(matches!(open(&folder), Err(KvOpenError::InUse { .. })));
    drop(store);

    let limits = KvLimits { keys_max: 1, ..KvLimits::default() };
    let store = KvStore::open(&folder, limits, &Numbers).unwrap();
    let there = ["mode", "gone", "../a/b\0ü"].map(|key| get(&store, key));
    assert_eq!(
        there,
        [Some("night".to_owned()), None, Some(String::new())],
        "lower limits do not discard data"
    );
    assert!(matches!(put(&store, "more", "x"), Err(Refused::Own(KvError::KeysFull { keys_max: 1 }))));
    let KvUsage { keys, bytes, .. } = lock(&store.table).usage();
    assert_eq!((keys, bytes), (2, 18));
}

#[test]
fn a_full_disk_changes_nothing_and_is_told() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).unwrap();
    assert!(put(&store, "mode", "day").is_ok());
    // Redirect the next write to a device that is always full.
    symlink("/dev/full", folder.path().join(".writing")).unwrap();
    let Err(Refused::Disk(refused)) = put(&store, "mode", "night") else {
        panic!("the write should fail on a full disk")
    };
    assert!(refused.to_string().contains("nothing has changed: No space left"), "{refused}");
    assert_eq!(get(&store, "mode").unwrap(), "day");
    assert!(put(&store, "other", "x").is_ok(), "writes succeed again once there is space");
    drop(store);
    assert_eq!(get(&open(folder.path()).unwrap(), "mode").unwrap(), "day");
}

#[test]
fn a_process_that_ends_between_two_writes_leaves_the_old_value() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).unwrap();
    assert!(put(&store, "mode", "day").is_ok());
    let whole = fs::read(&files(folder.path())[0]).unwrap();
    drop(store);
    for written in 0..=whole.len() {
        fs::write(folder.path().join(".writing"), &whole[..written]).unwrap();
        let store = open(folder.path()).unwrap();
        assert_eq!(get(&store, "mode").unwrap(), "day");
        assert!(
            written % 16 != 0 || put(&store, "mode", "day").is_ok(),
            "a partial temporary file does not block writes"
        );
    }
}

#[test]
fn no_damage_passes_for_data_or_for_none() {
    let folder = tempfile::tempdir().unwrap();
    assert!(put(&open(folder.path()).unwrap(), "mode", "day").is_ok());
    let file = files(folder.path()).remove(0);
    let whole = fs::read(&file).unwrap();
    let broken = (0..whole.len()).flat_map(|at| {
        let mut flipped = whole.clone();
        flipped[at] ^= 1;
        [flipped, whole[..at].to_vec()]
    });
    for bytes in broken.chain([[&whole[..], b"x"].concat()]) {
        fs::write(&file, &bytes).unwrap();
        let error = open(folder.path()).unwrap_err();
        assert!(error.to_string().contains(file.to_str().unwrap()), "the error names the file: {error}");
        assert_eq!(fs::read(&file).unwrap(), bytes, "the corrupt file is left unchanged");
    }
    fs::write(&file, [b"phalanx kv 2\r\n", &whole[14..]].concat()).unwrap();
    assert!(matches!(open(folder.path()), Err(KvOpenError::Later { .. })));
    fs::write(&file, &whole).unwrap();
    fs::copy(&file, folder.path().join("copy.value")).unwrap();
    assert!(open(folder.path()).is_err(), "a key must have only one file");
}
