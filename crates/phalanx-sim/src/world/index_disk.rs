//! The workers' data disks. Data that was not synced is lost when the process is killed.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use phalanx_data::{DataServer, Depot, DepotConfig, IndexFile};
use tokio::time::Instant;

/// Storage capacity of each worker, in bytes. More than any simulation writes.
const BYTES_MAX: u64 = 1 << 30;

/// The time at which a data server's clock starts, in milliseconds since the Unix epoch.
const BEGIN_MS: u64 = 1_750_000_000_000;

fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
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
    /// The number of the latest open of the file. Only that handle may sync, which excludes dead processes.
    opening: u64,
}

impl IndexDisks {
    /// Creates the data server for a new process on a machine, with the data that is on the machine's disk.
    pub(crate) fn server(&self, machine: &str) -> DataServer {
        let disk = lock(&self.disks).entry(machine.to_owned()).or_default().clone();
        let config = DepotConfig { cluster: "sim".to_owned(), bytes_max: BYTES_MAX };
        let open_file = move || Ok(Box::new(File::open(disk.clone())) as Box<dyn IndexFile>);
        let depot = Depot::over(config, open_file)
            .expect("a replica store should open or rebuild any in-memory index");
        let begin = Instant::now();
        let server = DataServer::new(depot, move || {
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

    /// Changes the index of a machine whose process is dead.
    pub(crate) fn tamper(&self, machine: &str, change: impl FnOnce(&mut Vec<u8>)) {
        if let Some(disk) = lock(&self.disks).get(machine) {
            let mut synced = lock(disk);
            synced.opening += 1;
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
    opening: u64,
    now: Mutex<Now>,
}

/// The file's contents as the process sees them, and the byte ranges written since the last sync.
struct Now {
    bytes: Vec<u8>,
    unsynced: Vec<(usize, usize)>,
}

impl File {
    fn open(disk: Arc<Mutex<Synced>>) -> Self {
        let (bytes, opening) = {
            let mut synced = lock(&disk);
            synced.opening += 1;
            (synced.bytes.clone(), synced.opening)
        };
        Self { disk, opening, now: Mutex::new(Now { bytes, unsynced: Vec::new() }) }
    }
}

fn range(offset: u64, length: usize, bytes: &[u8]) -> io::Result<std::ops::Range<usize>> {
    let begin = usize::try_from(offset).unwrap_or(usize::MAX);
    let range = begin..begin.saturating_add(length);
    if range.end <= bytes.len() { Ok(range) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

impl IndexFile for File {
    fn len(&self) -> io::Result<u64> {
        Ok(lock(&self.now).bytes.len() as u64)
    }

    fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let now = lock(&self.now);
        let range = range(offset, bytes.len(), &now.bytes)?;
        bytes.copy_from_slice(&now.bytes[range]);
        Ok(())
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut now = lock(&self.now);
        let range = range(offset, bytes.len(), &now.bytes)?;
        now.unsynced.push((range.start, range.end));
        now.bytes[range].copy_from_slice(bytes);
        Ok(())
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        let mut now = lock(&self.now);
        now.bytes.resize(usize::try_from(length).unwrap_or(usize::MAX), 0);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let (mut now, mut synced) = (lock(&self.now), lock(&self.disk));
        if synced.opening != self.opening {
            return Err(io::Error::other("the process that opened this file is dead"));
        }
        let unsynced = std::mem::take(&mut now.unsynced);
        synced.bytes.resize(now.bytes.len(), 0);
        for (begin, end) in unsynced {
            let end = end.min(now.bytes.len());
            if begin < end {
                synced.bytes[begin..end].copy_from_slice(&now.bytes[begin..end]);
            }
        }
        Ok(())
    }
}
