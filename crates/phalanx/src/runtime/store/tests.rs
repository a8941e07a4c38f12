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
use redb::{BackendError, Database, StorageBackend, TableDefinition};

use super::file::{FileStore, FileStoreError};
use super::{MemoryStore, Store, StoreError};

/// The `remaining_ops` of a disk that never fills up.
const ENDLESS: u32 = u32::MAX;

/// A simulated disk that fills up after a number of write operations, and whose open files can become stale.
#[derive(Debug)]
struct Disk {
    room: AtomicU32,
    /// The number of times a file was opened.
    opened: AtomicU32,
    /// Whether the first file handle is stale, as after the disk was detached.
    is_renewed: AtomicBool,
}

impl Default for Disk {
    fn default() -> Self {
        Self { room: ENDLESS.into(), opened: 0.into(), is_renewed: false.into() }
    }
}

impl Disk {
    fn set_room(&self, orders: u32) {
        self.room.store(orders, Ordering::Relaxed);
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
            Ok(Box::new(Faulty { file: file(), disk: disk.clone(), number }) as Box<dyn StorageBackend>)
        };
        FileStore::over(path, Box::new(open)).unwrap()
    }

    /// Creates a store on this disk, backed by memory.
    fn in_memory(self: &Arc<Self>, file: &Arc<InMemoryBackend>) -> FileStore {
        let file = file.clone();
        self.store(Path::new("memory"), move || file.clone())
    }
}

#[derive(Debug)]
struct Faulty {
    file: Arc<dyn StorageBackend>,
    disk: Arc<Disk>,
    number: u32,
}

impl Faulty {
    fn check(&self) -> io::Result<()> {
        if self.disk.is_renewed.load(Ordering::Relaxed) && self.number == 0 {
            return Err(io::Error::other("the disk was detached"));
        }
        Ok(())
    }

    /// Counts one write operation, and fails if the disk is full.
    fn change(&self) -> io::Result<()> {
        self.check()?;
        let less = |room| if room == ENDLESS { Some(room) } else { u32::checked_sub(room, 1) };
        let taken = self.disk.room.fetch_update(Ordering::Relaxed, Ordering::Relaxed, less);
        taken.map(drop).map_err(|_| io::ErrorKind::StorageFull.into())
    }
}

impl StorageBackend for Faulty {
    fn len(&self) -> io::Result<u64> {
        self.check()?;
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.check()?;
        self.file.read(offset, out)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.change()?;
        self.file.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.change()?;
        self.file.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.change()?;
        self.file.write(offset, data)
    }

    fn close(&self) -> io::Result<()> {
        self.file.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.unlock_range(start, end)
    }
}

fn keeps(store: &dyn Store) {
    assert_eq!(store.read("a").unwrap(), None);
    store.write("a", b"1").unwrap();
    store.write("b", b"").unwrap();
    store.write("a", b"22").unwrap();
    assert_eq!(store.read("a").unwrap().as_deref(), Some(&b"22"[..]));
    assert_eq!(store.read("b").unwrap().as_deref(), Some(&b""[..]));
}

#[test]
fn both_stores_keep_values_and_the_file_outlives_its_handle() {
    keeps(&MemoryStore::default());
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("node.redb");
    keeps(&FileStore::open(&path).unwrap());
    assert_eq!(FileStore::open(&path).unwrap().read("a").unwrap().as_deref(), Some(&b"22"[..]));
}

/// Returns a value that can span several pages, so that a write can fail partway.
fn value(byte: u8) -> Vec<u8> {
    vec![byte; 1 + usize::from(byte) * 100]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    /// Each write has a name, a value, and optionally the number of operations after which the disk is full.
    #[test]
    fn after_any_failures_the_store_holds_whole_values_and_the_last_good_ones(
        writes in prop::collection::vec((0..3_u8, any::<u8>(), prop::option::of(0..12_u32)), 1..16),
    ) {
        let (disk, file) = (Arc::new(Disk::default()), Arc::new(InMemoryBackend::new()));
        let mut store = disk.in_memory(&file);
        let mut possible: BTreeMap<String, BTreeSet<Option<Vec<u8>>>> = BTreeMap::new();
        for (name, byte, room) in writes {
            let (name, value) = (name.to_string(), value(byte));
            disk.set_room(room.unwrap_or(ENDLESS));
            let written = store.write(&name, &value);
            prop_assert!(written.is_ok() || room.is_some(), "a write to a healthy disk failed: {:?}", written);
            disk.set_room(ENDLESS);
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
fn while_its_disk_is_full_a_store_is_no_other_processs() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("node.redb");
    let disk = Arc::new(Disk::default());
    let file = path.clone();
    let store = disk.store(&path, move || {
        let file = fs::File::options().read(true).write(true).create(true).truncate(false).open(&file);
        Arc::new(FileBackend::new(file.unwrap()).unwrap())
    });
    store.write("a", b"1").unwrap();
    disk.set_room(20);
    while store.write("a", &value(255)).is_ok() {}
    let in_use = FileStore::open(&path).unwrap_err().to_string();
    assert!(in_use.contains("node.redb") && in_use.contains("another process"), "{in_use}");
    disk.set_room(ENDLESS);
    store.write("a", b"2").unwrap();
    assert_eq!(store.read("a").unwrap().as_deref(), Some(&b"2"[..]));
    assert_eq!(disk.opened.load(Ordering::Relaxed), 1, "the file and its lock were held all the time");
}

#[test]
fn a_file_whose_disk_was_away_is_opened_by_its_path() {
    let (disk, file) = (Arc::new(Disk::default()), Arc::new(InMemoryBackend::new()));
    let store = disk.in_memory(&file);
    store.write("a", b"1").unwrap();
    disk.is_renewed.store(true, Ordering::Relaxed);
    assert!(store.write("a", b"2").is_err());
    store.write("a", b"3").unwrap();
    assert_eq!(store.read("a").unwrap().as_deref(), Some(&b"3"[..]));
}

fn damaged(error: &StoreError) -> bool {
    matches!(error.0.downcast_ref(), Some(FileStoreError::Damaged { .. }))
}

/// Creates a store, damages its file with `change`, checks that it is rejected and replaceable, and returns
/// the error message.
fn refusal(change: impl FnOnce(&Path)) -> String {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("node.redb");
    FileStore::open(&path).unwrap().write("a", &value(255)).unwrap();
    change(&path);
    let error = FileStore::open(&path).unwrap_err();
    assert!(damaged(&error), "{error}");
    assert!(damaged(&FileStore::open(&path).unwrap_err()), "the damaged file must be left in place");

    let inode = |path: &Path| fs::metadata(path).unwrap().ino();
    let before = inode(&path);
    let (store, moved) = FileStore::open_or_replace(&path).unwrap();
    keeps(&store);
    assert_eq!(inode(&moved.unwrap()), before, "the damaged file must be kept next to the new one");
    drop(store);
    assert_eq!(FileStore::open_or_replace(&path).unwrap().1, None, "an intact store must not be replaced");
    error.to_string()
}

#[test]
fn a_file_that_is_no_store_is_refused_by_name_and_may_be_replaced() {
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
        let words = refusal(change);
        assert!(words.contains("node.redb") && words.contains("move the file away"), "{words}");
    }
}

#[test]
fn a_store_whose_making_was_cut_short_is_made_anew() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("node.redb");
    for room in 0..12 {
        let (disk, file) = (Arc::new(Disk::default()), path.clone());
        disk.set_room(room);
        let open = move |_: &Path| {
            let file = fs::File::options().read(true).write(true).create(true).truncate(false).open(&file)?;
            let file = Arc::new(FileBackend::new(file).unwrap());
            Ok(Box::new(Faulty { file, disk: disk.clone(), number: 0 }) as Box<dyn StorageBackend>)
        };
        // Creation may or may not succeed before the disk fills up.
        let _ = FileStore::over(&path, Box::new(open));
        keeps(&FileStore::open(&path).unwrap());
        fs::remove_file(&path).unwrap();
    }
}

#[test]
fn a_store_is_for_its_owner_alone_also_one_that_was_open_to_others() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("node.redb");
    let mode = || fs::metadata(&path).unwrap().mode() & 0o777;
    FileStore::open(&path).unwrap().write("a", b"1").unwrap();
    assert_eq!(mode(), 0o600);
    fs::set_permissions(&path, fs::Permissions::from_mode(0o664)).unwrap();
    assert_eq!(FileStore::open(&path).unwrap().read("a").unwrap().unwrap(), b"1");
    assert_eq!(mode(), 0o600);
}

/// The values written to a sample store, and the resulting file contents.
static USED: LazyLock<(Vec<Vec<u8>>, Vec<u8>)> = LazyLock::new(|| {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("node.redb");
    let values: Vec<Vec<u8>> = (1..20).map(value).collect();
    let store = FileStore::open(&path).unwrap();
    values.iter().for_each(|value| store.write("a", value).unwrap());
    drop(store);
    (values, fs::read(&path).unwrap())
});

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Overwrites arbitrary byte ranges of the file.
    #[test]
    fn a_damaged_file_is_refused_or_has_whole_values(
        holes in prop::collection::vec((any::<prop::sample::Index>(), 1..5_000_usize, any::<u8>()), 1..4),
    ) {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("node.redb");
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
