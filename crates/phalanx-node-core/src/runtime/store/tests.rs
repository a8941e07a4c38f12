//! Tests of stores on failing disks, and of files that are not valid stores.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::ops::Bound;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, LazyLock};

use proptest::prelude::*;
use redb::backends::{FileBackend, InMemoryBackend};
use redb::{
    BackendError, Database, ReadableDatabase, ReadableTable, StorageBackend, TableDefinition, TableError,
};

use super::file::{FileStore, FileStoreError};
use super::{MemoryStore, Store, StoreError};

/// The `remaining_ops` of a disk that never fills up.
const UNLIMITED: u32 = u32::MAX;

/// A simulated disk that fills up after a number of write operations, and whose open files can become stale.
#[derive(Debug)]
struct Disk {
    remaining_ops: AtomicU32,
    /// The number of times a file was opened.
    opened: AtomicU32,
    /// Whether the file handle that was opened first has become stale, as it would if the disk had been
    /// detached.
    is_remounted: AtomicBool,
}

impl Default for Disk {
    fn default() -> Self {
        Self { remaining_ops: UNLIMITED.into(), opened: 0.into(), is_remounted: false.into() }
    }
}

impl Disk {
    fn set_remaining_ops(&self, operations: u32) {
        self.remaining_ops.store(operations, Ordering::Relaxed);
    }

    /// Creates a store on this disk that calls `file` each time it opens its file.
    fn store(
        self: &Arc<Self>,
        path: &Path,
        file: impl Fn() -> Arc<dyn StorageBackend> + Send + Sync + 'static,
    ) -> FileStore {
        let disk = self.clone();
        let open = move |_: &Path| {
            let number = disk.opened.fetch_add(1, Ordering::Relaxed);
            Ok(Box::new(FaultyBackend { file: file(), disk: disk.clone(), number })
                as Box<dyn StorageBackend>)
        };
        FileStore::with_opener(path, Box::new(open)).unwrap()
    }

    /// Creates a store on this disk, backed by memory.
    fn in_memory(self: &Arc<Self>, file: &Arc<InMemoryBackend>) -> FileStore {
        let file = file.clone();
        self.store(Path::new("memory"), move || file.clone())
    }
}

#[derive(Debug)]
struct FaultyBackend {
    file: Arc<dyn StorageBackend>,
    disk: Arc<Disk>,
    number: u32,
}

impl FaultyBackend {
    fn check(&self) -> io::Result<()> {
        if self.disk.is_remounted.load(Ordering::Relaxed) && self.number == 0 {
            return Err(io::Error::other("the disk was detached"));
        }
        Ok(())
    }

    /// Counts one write operation, and fails if the disk is full.
    fn consume_op(&self) -> io::Result<()> {
        self.check()?;
        let decrement =
            |remaining| if remaining == UNLIMITED { Some(remaining) } else { u32::checked_sub(remaining, 1) };
        let taken = self.disk.remaining_ops.try_update(Ordering::Relaxed, Ordering::Relaxed, decrement);
        taken.map(drop).map_err(|_| io::ErrorKind::StorageFull.into())
    }
}

impl StorageBackend for FaultyBackend {
    fn len(&self) -> Result<u64, BackendError> {
        self.check()?;
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.check()?;
        self.file.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.consume_op()?;
        self.file.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.consume_op()?;
        self.file.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.consume_op()?;
        self.file.write(offset, data)
    }

    fn close(&self) -> Result<(), BackendError> {
        self.file.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.unlock_range(start, end)
    }
}

fn assert_stores_values(store: &dyn Store) {
    assert_eq!(store.read("a").unwrap(), None);
    store.write("a", b"1").unwrap();
    store.write("b", b"").unwrap();
    store.write("a", b"22").unwrap();
    assert_eq!(store.read("a").unwrap().as_deref(), Some(&b"22"[..]));
    assert_eq!(store.read("b").unwrap().as_deref(), Some(&b""[..]));
}

#[test]
fn stores_keep_values_and_file_store_survives_reopening() {
    assert_stores_values(&MemoryStore::default());
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("node.redb");
    assert_stores_values(&FileStore::open(&path).unwrap());
    assert_eq!(FileStore::open(&path).unwrap().read("a").unwrap().as_deref(), Some(&b"22"[..]));
}

/// Returns a value that can span several pages, so that a write can fail partway.
fn value(byte: u8) -> Vec<u8> {
    vec![byte; 1 + usize::from(byte) * 100]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    /// Every write must be atomic, and every successful write must survive a reopen. Each generated write has
    /// a name, a value, and optionally the number of operations after which the disk is full.
    #[test]
    fn writes_are_atomic_and_durable_despite_failures(
        writes in prop::collection::vec((0..3_u8, any::<u8>(), prop::option::of(0..12_u32)), 1..16),
    ) {
        let (disk, file) = (Arc::new(Disk::default()), Arc::new(InMemoryBackend::new()));
        let mut store = disk.in_memory(&file);
        let mut possible: BTreeMap<String, BTreeSet<Option<Vec<u8>>>> = BTreeMap::new();
        for (name, byte, remaining_ops) in writes {
            let (name, value) = (name.to_string(), value(byte));
            disk.set_remaining_ops(remaining_ops.unwrap_or(UNLIMITED));
            let written = store.write(&name, &value);
            prop_assert!(written.is_ok() || remaining_ops.is_some(), "a write to a healthy disk failed: {:?}", written);
            disk.set_remaining_ops(UNLIMITED);
            let possible = possible.entry(name.clone()).or_insert_with(|| [None].into());
            if written.is_ok() {
                possible.clear();
            }
            possible.insert(Some(value));
            let read = store.read(&name).unwrap();
            prop_assert!(possible.contains(&read), "read neither the previous value nor that of the failed write");
            *possible = [read].into();
        }
        // A reopened store has the same values.
        drop(store);
        store = disk.in_memory(&file);
        for (name, possible) in possible {
            prop_assert!(possible.contains(&store.read(&name).unwrap()));
        }
    }
}

#[test]
fn store_stays_locked_while_disk_is_full() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("node.redb");
    let disk = Arc::new(Disk::default());
    let file = path.clone();
    let store = disk.store(&path, move || {
        let file = fs::File::options().read(true).write(true).create(true).truncate(false).open(&file);
        Arc::new(FileBackend::new(file.unwrap()))
    });
    store.write("a", b"1").unwrap();
    disk.set_remaining_ops(20);
    while store.write("a", &value(255)).is_ok() {}
    let in_use = FileStore::open(&path).unwrap_err().to_string();
    assert!(in_use.contains("node.redb") && in_use.contains("another process"), "{in_use}");
    disk.set_remaining_ops(UNLIMITED);
    store.write("a", b"2").unwrap();
    assert_eq!(store.read("a").unwrap().as_deref(), Some(&b"2"[..]));
    assert_eq!(disk.opened.load(Ordering::Relaxed), 1, "the file and its lock were held all the time");
}

#[test]
fn stale_file_is_reopened_by_path() {
    let (disk, file) = (Arc::new(Disk::default()), Arc::new(InMemoryBackend::new()));
    let store = disk.in_memory(&file);
    store.write("a", b"1").unwrap();
    disk.is_remounted.store(true, Ordering::Relaxed);
    assert!(store.write("a", b"2").is_err());
    store.write("a", b"3").unwrap();
    assert_eq!(store.read("a").unwrap().as_deref(), Some(&b"3"[..]));
}

fn damaged(error: &StoreError) -> bool {
    matches!(error.0.downcast_ref(), Some(FileStoreError::Damaged { .. }))
}

/// Creates a store and damages its file with `change`. Checks that `open` rejects the file and that
/// `open_or_replace` replaces it, and returns the error message of `open`.
fn rejection_message(change: impl FnOnce(&Path)) -> String {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("node.redb");
    FileStore::open(&path).unwrap().write("a", &value(255)).unwrap();
    change(&path);
    let error = FileStore::open(&path).unwrap_err();
    assert!(damaged(&error), "{error}");
    assert!(damaged(&FileStore::open(&path).unwrap_err()), "the damaged file must be left in place");

    let inode = |path: &Path| fs::metadata(path).unwrap().ino();
    let before = inode(&path);
    let (store, moved) = FileStore::open_or_replace(&path).unwrap();
    assert_stores_values(&store);
    assert_eq!(inode(&moved.unwrap()), before, "the damaged file must be kept next to the new one");
    drop(store);
    assert_eq!(FileStore::open_or_replace(&path).unwrap().1, None, "an intact store must not be replaced");
    error.to_string()
}

#[test]
fn invalid_file_is_rejected_and_can_be_replaced() {
    let zeroes = |path: &Path| {
        let mut bytes = fs::read(path).unwrap();
        bytes[..4_096].fill(0);
        fs::write(path, bytes).unwrap();
    };
    let cut = |path: &Path| fs::File::options().write(true).open(path).unwrap().set_len(10_000).unwrap();
    let text = |path: &Path| fs::write(path, b"not a database, and long enough to be looked at").unwrap();
    let foreign = |path: &Path| {
        fs::remove_file(path).unwrap();
        let database = Database::create(path).unwrap();
        let transaction = database.begin_write().unwrap();
        let table = TableDefinition::<u64, u64>::new("theirs");
        transaction.open_table(table).unwrap().insert(1, 2).unwrap();
        transaction.commit().unwrap();
    };
    for change in [&zeroes as &dyn Fn(&Path), &cut, &text, &foreign] {
        let message = rejection_message(change);
        assert!(message.contains("node.redb") && message.contains("move the file away"), "{message}");
    }
}

#[test]
fn partially_created_store_is_recreated() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("node.redb");
    for remaining_ops in 0..12 {
        let (disk, file) = (Arc::new(Disk::default()), path.clone());
        disk.set_remaining_ops(remaining_ops);
        let open = move |_: &Path| {
            let file = fs::File::options().read(true).write(true).create(true).truncate(false).open(&file)?;
            let file = Arc::new(FileBackend::new(file));
            Ok(Box::new(FaultyBackend { file, disk: disk.clone(), number: 0 }) as Box<dyn StorageBackend>)
        };
        // Creation may or may not succeed before the disk fills up.
        let _ = FileStore::with_opener(&path, Box::new(open));
        assert_stores_values(&FileStore::open(&path).unwrap());
        fs::remove_file(&path).unwrap();
    }
}

#[test]
fn store_file_is_restricted_to_its_owner() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("node.redb");
    let mode = || fs::metadata(&path).unwrap().mode() & 0o777;
    FileStore::open(&path).unwrap().write("a", b"1").unwrap();
    assert_eq!(mode(), 0o600);
    fs::set_permissions(&path, fs::Permissions::from_mode(0o664)).unwrap();
    assert_eq!(FileStore::open(&path).unwrap().read("a").unwrap().unwrap(), b"1");
    assert_eq!(mode(), 0o600);
}

/// Reads a value as version 0.1.0 does. Version 0.1.12 opens the same table to recognize a store.
fn read_as_released(path: &Path, name: &str) -> Result<Option<Vec<u8>>, TableError> {
    let database = Database::open(path).unwrap();
    match database.begin_read().unwrap().open_table(TableDefinition::<&str, &[u8]>::new("values")) {
        Err(TableError::TableDoesNotExist(_)) => Ok(None),
        table => Ok(table?.get(name)?.map(|value| value.value().to_vec())),
    }
}

#[test]
fn released_versions_refuse_format_2_and_read_its_backup() {
    let directory = tempfile::tempdir().unwrap();
    let (path, backup) = (directory.path().join("node.redb"), directory.path().join("node.redb.format-1"));
    fs::write(directory.path().join("node.redb.format-1.partial"), b"left by a crash").unwrap();
    let store = FileStore::open(&path).unwrap();
    store.write("a", b"old").unwrap();
    store.raise_format(true).unwrap();
    store.write("b", b"new").unwrap();
    store.raise_format(true).unwrap();
    drop(store);

    assert!(read_as_released(&path, "a").is_err());
    assert_eq!(read_as_released(&backup, "a").unwrap().unwrap(), b"old");
    assert_eq!(read_as_released(&backup, "b").unwrap(), None, "the second call must keep the backup");
    assert_eq!(fs::metadata(&backup).unwrap().mode() & 0o777, 0o600);
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 2);
    let store = FileStore::open(&path).unwrap();
    assert_eq!(["a", "b"].map(|name| store.read(name).unwrap().unwrap()), [b"old", b"new"]);
}

#[test]
fn empty_store_is_raised_without_a_backup() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("node.redb");
    FileStore::open(&path).unwrap().raise_format(false).unwrap();
    assert!(read_as_released(&path, "a").is_err());
    assert_stores_values(&FileStore::open(&path).unwrap());
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
}

#[test]
fn interrupted_raise_keeps_the_values() {
    for remaining_ops in 0..12 {
        let (disk, file) = (Arc::new(Disk::default()), Arc::new(InMemoryBackend::new()));
        let store = disk.in_memory(&file);
        store.write("a", b"1").unwrap();
        disk.set_remaining_ops(remaining_ops);
        let _ = store.raise_format(false);
        drop(store);
        disk.set_remaining_ops(UNLIMITED);
        let store = disk.in_memory(&file);
        assert_eq!(store.read("a").unwrap().unwrap(), b"1");
        store.raise_format(false).unwrap();
        assert_eq!(store.read("a").unwrap().unwrap(), b"1");
    }
}

#[test]
fn later_format_is_refused_and_not_replaced() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("node.redb");
    let database = Database::create(&path).unwrap();
    let transaction = database.begin_write().unwrap();
    transaction.open_table(TableDefinition::<(), u32>::new("values")).unwrap().insert((), 3).unwrap();
    transaction.commit().unwrap();
    drop(database);
    let error = FileStore::open_or_replace(&path).unwrap_err();
    assert!(matches!(error.0.downcast_ref(), Some(FileStoreError::LaterFormat { format: 3, .. })), "{error}");
    assert!(error.to_string().contains("later version"), "{error}");
}

/// The values written to a sample store, and the resulting file contents.
static USED: LazyLock<(Vec<Vec<u8>>, Vec<u8>)> = LazyLock::new(|| {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("node.redb");
    let values: Vec<Vec<u8>> = (1..20).map(value).collect();
    let store = FileStore::open(&path).unwrap();
    values.iter().for_each(|value| store.write("a", value).unwrap());
    drop(store);
    (values, fs::read(&path).unwrap())
});

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// After arbitrary byte ranges of the file are overwritten, the store must either reject the file or
    /// return intact values.
    #[test]
    fn damaged_file_is_rejected_or_has_intact_values(
        holes in prop::collection::vec((any::<prop::sample::Index>(), 1..5_000_usize, any::<u8>()), 1..4),
    ) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("node.redb");
        let (values, mut bytes) = USED.clone();
        for (at, length, byte) in holes {
            let at = at.index(bytes.len());
            let end = bytes.len().min(at + length);
            bytes[at..end].fill(byte);
        }
        fs::write(&path, bytes).unwrap();
        match FileStore::open(&path) {
            Ok(store) => {
                let read = store.read("a").unwrap();
                prop_assert!(read.is_none_or(|read| values.contains(&read)), "read a value that was never written");
            }
            Err(error) => prop_assert!(damaged(&error), "{}", error),
        }
    }
}
