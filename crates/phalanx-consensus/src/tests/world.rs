//! A simulated disk, spawner and entropy source.

use std::io;
use std::sync::{Arc, Mutex};

use phalanx_base::{Entropy, Spawn, Work};
use redb::{BackendError, StorageBackend};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::internal::Disk;

/// A disk with a database and its WAL. Writes that were not synced are lost in a power cut.
#[derive(Debug, Default)]
pub(crate) struct TestDisk {
    pub(crate) is_volatile: bool,
    pub(crate) file: Arc<Mutex<File>>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct File {
    pub(crate) state: Content,
    pub(crate) wal: Content,
    observer: Option<Arc<Mutex<dyn Observer>>>,
    pub(crate) is_full: bool,
    pub(crate) syncs: u64,
    pub(crate) was_set_aside: bool,
    /// The snapshot files beside the database, and whether there is no space for one.
    pub(crate) saved: Vec<Vec<u8>>,
    pub(crate) cannot_save: bool,
}

trait Observer: FnMut(&File) + Send {}

impl<F: FnMut(&File) + Send> Observer for F {}

impl std::fmt::Debug for dyn Observer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Observer")
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Content {
    pub(crate) bytes: Vec<u8>,
    /// The length at the last sync, and what each later write has overwritten.
    undo: (usize, Vec<(usize, Vec<u8>)>),
}

impl File {
    /// Calls `observer` after each write, resize and sync.
    pub(crate) fn observe(&mut self, observer: impl FnMut(&Self) + Send + 'static) {
        self.observer = Some(Arc::new(Mutex::new(observer)));
    }

    pub(crate) fn cut_power(&mut self) {
        self.tear(|| false);
    }

    /// Cuts the power. `survives` decides about each unsynced sector, and about each file's length.
    pub(crate) fn tear(&mut self, mut survives: impl FnMut() -> bool) {
        for Content { bytes, undo } in [&mut self.state, &mut self.wal] {
            undo.0 = if survives() { bytes.len() } else { undo.0 };
            for (offset, old) in std::mem::take(&mut undo.1).into_iter().rev() {
                bytes.resize(bytes.len().max(offset + old.len()), 0);
                for (number, sector) in old.chunks(512).enumerate().filter(|_| !survives()) {
                    bytes[offset + number * 512..][..sector.len()].copy_from_slice(sector);
                }
            }
            bytes.resize(undo.0, 0);
        }
    }
}

impl Disk for TestDisk {
    fn is_durable(&self) -> bool {
        !self.is_volatile
    }

    fn exists(&self) -> io::Result<bool> {
        Ok(!self.file.lock().unwrap().state.bytes.is_empty())
    }

    fn open(&self) -> io::Result<Box<dyn StorageBackend>> {
        Ok(Box::new(OpenFile(self.file.clone(), |file| &mut file.state)))
    }

    fn open_wal(&self) -> io::Result<Box<dyn StorageBackend>> {
        Ok(Box::new(OpenFile(self.file.clone(), |file| &mut file.wal)))
    }

    fn save(&self, name: &str, bytes: &mut dyn Iterator<Item = io::Result<Vec<u8>>>) -> io::Result<String> {
        let bytes = bytes.collect::<io::Result<Vec<_>>>()?.concat();
        let mut file = self.file.lock().unwrap();
        if file.cannot_save {
            return Err(io::ErrorKind::StorageFull.into());
        }
        file.saved.push(bytes);
        Ok(name.to_owned())
    }

    fn set_aside(&self) -> io::Result<()> {
        *self.file.lock().unwrap() = File { was_set_aside: true, ..File::default() };
        Ok(())
    }
}

#[derive(Debug)]
struct OpenFile(Arc<Mutex<File>>, fn(&mut File) -> &mut Content);

impl OpenFile {
    fn change(&self, change: impl FnOnce(&mut Content)) -> io::Result<()> {
        let mut file = self.0.lock().unwrap();
        if file.is_full {
            return Err(io::ErrorKind::StorageFull.into());
        }
        change(self.1(&mut file));
        if let Some(observer) = file.observer.take() {
            observer.lock().unwrap()(&file);
            file.observer = Some(observer);
        }
        Ok(())
    }
}

impl StorageBackend for OpenFile {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.1(&mut self.0.lock().unwrap()).bytes.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let mut file = self.0.lock().unwrap();
        out.copy_from_slice(
            self.1(&mut file)
                .bytes
                .get(offset as usize..offset as usize + out.len())
                .ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))?,
        );
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(self.change(|file| match (len as usize).checked_sub(file.bytes.len()) {
            Some(more) => file.bytes.extend_from_slice(&vec![0; more]),
            None => file.undo.1.push((len as usize, file.bytes.split_off(len as usize))),
        })?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.0.lock().unwrap().syncs += 1;
        Ok(self.change(|file| file.undo = (file.bytes.len(), Vec::new()))?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        Ok(self.change(|file| {
            let bytes = &mut file.bytes[offset as usize..][..data.len()];
            file.undo.1.push((offset as usize, bytes.to_vec()));
            bytes.copy_from_slice(data);
        })?)
    }
}

/// Runs a process's work on the test's thread, until the process is killed. While the flag is set, its disk hangs.
#[derive(Default)]
pub(crate) struct Process(pub(crate) CancellationToken, pub(crate) watch::Sender<bool>);

impl Spawn for Process {
    fn spawn(&self, work: Work) {
        let killed = self.0.clone();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = killed.cancelled() => {}
                () = work => {}
            }
        });
    }

    fn spawn_user(&self, work: Work) {
        self.spawn(work);
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        let mut is_hung = self.1.subscribe();
        self.spawn(Box::pin(async move {
            let _ = is_hung.wait_for(|is_hung| !is_hung).await;
            work();
        }));
    }
}

pub(crate) struct Seeded(Mutex<fastrand::Rng>);

impl Seeded {
    pub(crate) fn new(seed: u64) -> Self {
        Self(Mutex::new(fastrand::Rng::with_seed(seed)))
    }
}

impl Entropy for Seeded {
    fn fill(&self, bytes: &mut [u8]) {
        self.0.lock().unwrap().fill(bytes);
    }
}
