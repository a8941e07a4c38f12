//! The disks on which workers keep data: what was not synced is gone when the process is killed.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use phalanx_data::{DataServer, Depot, DepotConfig, IndexFile};
use tokio::time::Instant;

/// How much each worker keeps: more than any simulation writes.
const BYTES_MAX: u64 = 1 << 30;

/// When simulations take place, in milliseconds since the Unix epoch.
const BEGIN_MS: u64 = 1_750_000_000_000;

fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The disks of all workers of a simulation, and who keeps data on them now.
#[derive(Default)]
pub(crate) struct IndexDisks {
    disks: Mutex<BTreeMap<String, Arc<Mutex<Synced>>>>,
    servers: Mutex<BTreeMap<String, DataServer>>,
}

/// What outlives the processes.
#[derive(Default)]
struct Synced {
    bytes: Vec<u8>,
    /// Which opening of the file may write: one of a dead process may not.
    opening: u64,
}

impl IndexDisks {
    /// A new process on a machine keeps the data that is on its disk.
    pub(crate) fn server(&self, machine: &str) -> DataServer {
        let disk = lock(&self.disks).entry(machine.to_owned()).or_default().clone();
        let config = DepotConfig { cluster: "sim".to_owned(), bytes_max: BYTES_MAX };
        let open_file = move || Ok(Box::new(File::open(disk.clone())) as Box<dyn IndexFile>);
        let depot = Depot::over(config, open_file).expect("a store opens or rebuilds any index in memory");
        let begin = Instant::now();
        let server = DataServer::new(depot, move || {
            let since = Instant::now().saturating_duration_since(begin).as_millis();
            BEGIN_MS + u64::try_from(since).unwrap_or(u64::MAX)
        });
        lock(&self.servers).insert(machine.to_owned(), server.clone());
        server
    }

    /// The synced bytes of a machine's index.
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

    /// Who keeps data on each machine, as it was started last.
    pub(crate) fn servers(&self) -> BTreeMap<String, DataServer> {
        lock(&self.servers).clone()
    }
}

/// The file as one process sees it.
struct File {
    disk: Arc<Mutex<Synced>>,
    opening: u64,
    now: Mutex<Now>,
}

/// What is written, and since the last sync.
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
            return Err(io::Error::other("this process is dead"));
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
