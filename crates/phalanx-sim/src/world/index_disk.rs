//! The workers' data disks. Data that was not synced is lost when the process is killed.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use phalanx_data::{DataServer, IndexFile, ReplicaStore, ReplicaStoreConfig};
use tokio::time::Instant;

/// Storage capacity of each worker, in bytes. More than any simulation writes.
const BYTES_MAX: u64 = 1 << 30;

/// The time at which a data server's clock starts, in milliseconds since the Unix epoch.
const BEGIN_MS: u64 = 1_750_000_000_000;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The data disks of all workers in a simulation, and the data servers that use them.
#[derive(Default)]
pub(crate) struct IndexDisks {
    disks: Mutex<BTreeMap<String, Arc<Mutex<Synced>>>>,
    servers: Mutex<BTreeMap<String, DataServer>>,
}

/// The synced contents of a disk, which survive its processes.
#[derive(Default)]
struct Synced {
    bytes: Vec<u8>,
    /// The number of times that the file has been opened. Only the latest handle may sync, so a dead process
    /// cannot change the disk.
    open_count: u64,
}

impl IndexDisks {
    /// Creates the data server for a new process on a machine, with the data that is on the machine's disk.
    pub(crate) fn server(&self, machine: &str) -> DataServer {
        let disk = lock(&self.disks).entry(machine.to_owned()).or_default().clone();
        let config = ReplicaStoreConfig { cluster: "sim".to_owned(), bytes_max: BYTES_MAX };
        let open_file = move || Ok(Box::new(File::open(disk.clone())) as Box<dyn IndexFile>);
        let store = ReplicaStore::over(config, open_file)
            .expect("a replica store should open or rebuild any in-memory index");
        let begin = Instant::now();
        let server = DataServer::new(store, move || {
            let since = Instant::now().saturating_duration_since(begin).as_millis();
            BEGIN_MS + u64::try_from(since).unwrap_or(u64::MAX)
        });
        lock(&self.servers).insert(machine.to_owned(), server.clone());
        server
    }

    /// Returns the synced bytes of a machine's index.
    pub(crate) fn snapshot(&self, machine: &str) -> Vec<u8> {
        lock(&self.disks).get(machine).map(|disk| lock(disk).bytes.clone()).unwrap_or_default()
    }

    /// Applies `change` to the raw bytes of the data store's index on a simulated machine. The machine's
    /// process must not be running.
    pub(crate) fn tamper(&self, machine: &str, change: impl FnOnce(&mut Vec<u8>)) {
        if let Some(disk) = lock(&self.disks).get(machine) {
            let mut synced = lock(disk);
            synced.open_count += 1;
            change(&mut synced.bytes);
        }
    }

    /// Returns the most recently started data server of each machine.
    pub(crate) fn servers(&self) -> BTreeMap<String, DataServer> {
        lock(&self.servers).clone()
    }
}

/// One process's handle to the index file.
struct File {
    disk: Arc<Mutex<Synced>>,
    open_count: u64,
    cache: Mutex<PageCache>,
}

/// The file's contents as the process sees them, and the byte ranges written since the last sync.
struct PageCache {
    bytes: Vec<u8>,
    unsynced: Vec<(usize, usize)>,
}

impl File {
    fn open(disk: Arc<Mutex<Synced>>) -> Self {
        let (bytes, open_count) = {
            let mut synced = lock(&disk);
            synced.open_count += 1;
            (synced.bytes.clone(), synced.open_count)
        };
        Self { disk, open_count, cache: Mutex::new(PageCache { bytes, unsynced: Vec::new() }) }
    }
}

fn range(offset: u64, length: usize, bytes: &[u8]) -> io::Result<std::ops::Range<usize>> {
    let begin = usize::try_from(offset).unwrap_or(usize::MAX);
    let range = begin..begin.saturating_add(length);
    if range.end <= bytes.len() { Ok(range) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

impl IndexFile for File {
    fn len(&self) -> io::Result<u64> {
        Ok(lock(&self.cache).bytes.len() as u64)
    }

    fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let cache = lock(&self.cache);
        let range = range(offset, bytes.len(), &cache.bytes)?;
        bytes.copy_from_slice(&cache.bytes[range]);
        Ok(())
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut cache = lock(&self.cache);
        let range = range(offset, bytes.len(), &cache.bytes)?;
        cache.unsynced.push((range.start, range.end));
        cache.bytes[range].copy_from_slice(bytes);
        Ok(())
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        let mut cache = lock(&self.cache);
        cache.bytes.resize(usize::try_from(length).unwrap_or(usize::MAX), 0);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let (mut cache, mut synced) = (lock(&self.cache), lock(&self.disk));
        if synced.open_count != self.open_count {
            return Err(io::Error::other("the process that opened this file is dead"));
        }
        let unsynced = std::mem::take(&mut cache.unsynced);
        synced.bytes.resize(cache.bytes.len(), 0);
        for (begin, end) in unsynced {
            let end = end.min(cache.bytes.len());
            if begin < end {
                synced.bytes[begin..end].copy_from_slice(&cache.bytes[begin..end]);
            }
        }
        Ok(())
    }
}
