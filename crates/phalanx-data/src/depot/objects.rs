//! The files of large objects, and what arrives before it becomes one.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Seek, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, UNIX_EPOCH};

use blake3::hazmat::ChainingValue;
use bytes::Bytes;

use super::chunks::ChunkHasher;
use super::{Depot, DepotError, private, refused};
use crate::digest::ObjectDigest;
use crate::entry::{Entry, What};

/// How long bytes that broke off wait for the rest.
const ARRIVING_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The bytes of a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    /// None, since a name is removed.
    None,
    /// These: an object of [`SMALL_BYTES_MAX`](crate::SMALL_BYTES_MAX) at most.
    Small(Bytes),
    /// Those that have arrived under this number.
    Arrived(u128),
}

/// A verified upload that has become the file of an object.
pub(super) struct Placed {
    pub(super) hashes: Vec<ChainingValue>,
    /// Whether it replaced a file: that of an earlier try, a damaged one, or an orphan.
    pub(super) has_replaced: bool,
}

/// The folders below a depot.
pub(super) struct Objects {
    /// Whether there are any; else the depot has small objects only.
    pub(super) are_there: bool,
    objects: PathBuf,
    arriving: PathBuf,
    arrivals: Mutex<BTreeMap<u128, State>>,
}

/// What is known of bytes that arrive.
enum State {
    /// So many are to come, and a transfer has the file open.
    Open(u64),
    /// They have broken off.
    Waiting(u64),
    /// All of them are on the disk.
    Whole(u64, ObjectDigest, Vec<ChainingValue>),
}

impl State {
    fn bytes(&self) -> u64 {
        match self {
            Self::Open(bytes) | Self::Waiting(bytes) | Self::Whole(bytes, ..) => *bytes,
        }
    }
}

fn name(id: u128) -> String {
    format!("{id:032x}")
}

/// Makes a folder for its owner alone.
pub(super) fn folder(path: PathBuf) -> io::Result<PathBuf> {
    let mut builder = fs::DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.recursive(true).create(&path)?;
    Ok(path)
}

/// Lets the names in a folder outlive a loss of power.
pub(super) fn sync_folder(path: &Path) -> io::Result<()> {
    if cfg!(unix) { File::open(path)?.sync_all() } else { Ok(()) }
}

impl Objects {
    pub(super) fn open(depot: &Path) -> io::Result<Self> {
        let created = depot.ancestors().take_while(|path| !path.as_os_str().is_empty() && !path.exists());
        let created: Vec<&Path> = created.collect();
        folder(depot.into())?;
        created.iter().try_for_each(|path| sync_folder(&path.join("..")))?;
        let objects = Self {
            are_there: true,
            objects: folder(depot.join("objects"))?,
            arriving: folder(depot.join("arriving"))?,
            arrivals: Mutex::default(),
        };
        sync_folder(depot)?;
        objects.find_arrivals()?;
        Ok(objects)
    }

    /// Without any folder.
    pub(super) fn none() -> Self {
        let nowhere = PathBuf::new;
        Self { are_there: false, objects: nowhere(), arriving: nowhere(), arrivals: Mutex::default() }
    }

    /// Where the file of an object is.
    pub(super) fn path(&self, id: u128) -> PathBuf {
        let name = name(id);
        self.objects.join(&name[..2]).join(name)
    }

    /// The room that is kept for what arrives.
    pub(super) fn arriving_bytes(&self) -> u64 {
        self.arrivals().values().map(|state| state.bytes()).sum()
    }

    /// The part of that space that uploads in progress have yet to write.
    pub(super) fn unwritten_bytes(&self) -> u64 {
        let written = |id: u128| self.arriving.join(name(id)).metadata().map_or(0, |file| file.len());
        let unwritten = |(id, state): (&u128, &State)| match state {
            State::Open(bytes) => bytes.saturating_sub(written(*id)),
            _ => 0,
        };
        self.arrivals().iter().map(unwritten).sum()
    }

    /// Makes an upload the file of an object; `None` unless the upload is complete and matches the entry.
    pub(super) fn place(&self, arrival: u128, id: u128, entry: &Entry) -> io::Result<Option<Placed>> {
        let mut arrivals = self.arrivals();
        let hashes = match arrivals.get(&arrival) {
            Some(State::Whole(bytes, digest, hashes))
                if entry.what == (What::Object { bytes: *bytes, digest: *digest }) =>
            {
                hashes.clone()
            }
            _ => return Ok(None),
        };
        let path = self.path(id);
        let has_replaced = path.try_exists()?;
        let parent = folder(self.objects.join(&name(id)[..2]))?;
        fs::rename(self.arriving.join(name(arrival)), &path)?;
        arrivals.remove(&arrival);
        drop(arrivals);
        sync_folder(&parent)?;
        sync_folder(&self.objects)?;
        Ok(Some(Placed { hashes, has_replaced }))
    }

    /// Deletes files. One that stays belongs to no entry, and goes at the next start.
    pub(super) fn remove(&self, ids: &[u128]) {
        for id in ids {
            let path = self.path(*id);
            if let Err(error) = fs::remove_file(&path)
                && error.kind() != ErrorKind::NotFound
            {
                tracing::warn!(file = %path.display(), %error, "an object that is gone still takes room");
            }
        }
    }

    /// Whether a large object was ever stored here.
    pub(super) fn exist(&self) -> io::Result<bool> {
        Ok(fs::read_dir(&self.objects)?.next().is_some())
    }

    /// The ids of all object files.
    pub(super) fn ids(&self) -> io::Result<impl Iterator<Item = u128>> {
        let files = fs::read_dir(&self.objects)?.flatten().flat_map(|parent| fs::read_dir(parent.path()));
        Ok(files
            .flatten()
            .flatten()
            .filter_map(|file| u128::from_str_radix(file.file_name().to_str()?, 16).ok()))
    }

    /// Deletes the uploads that broke off, when their space is needed. Returns whether there were any.
    pub(super) fn drop_interrupted(&self) -> bool {
        let mut freed = false;
        self.arrivals().retain(|id, state| {
            let is_interrupted = matches!(state, State::Waiting(_));
            freed |= is_interrupted && fs::remove_file(self.arriving.join(name(*id))).is_ok();
            !is_interrupted
        });
        freed
    }

    /// Deletes what has broken off long ago.
    pub(super) fn forget_arrivals(&self, now_ms: u64) -> io::Result<()> {
        if !self.are_there {
            return Ok(());
        }
        let mut arrivals = self.arrivals();
        for file in fs::read_dir(&self.arriving)? {
            let file = file?;
            let changed = file.metadata()?.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
            let id = file.file_name().to_str().and_then(|name| u128::from_str_radix(name, 16).ok());
            let is_open = id.is_some_and(|id| matches!(arrivals.get(&id), Some(State::Open(_))));
            if !is_open && Duration::from_millis(now_ms).saturating_sub(changed) > ARRIVING_MAX {
                fs::remove_file(file.path())?;
                id.map(|id| arrivals.remove(&id));
            }
        }
        Ok(())
    }

    fn find_arrivals(&self) -> io::Result<()> {
        let mut arrivals = self.arrivals();
        for file in fs::read_dir(&self.arriving)? {
            let file = file?;
            if let Some(id) = file.file_name().to_str().and_then(|name| u128::from_str_radix(name, 16).ok()) {
                arrivals.insert(id, State::Waiting(file.metadata()?.len()));
            }
        }
        Ok(())
    }

    fn arrivals(&self) -> MutexGuard<'_, BTreeMap<u128, State>> {
        self.arrivals.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Bytes that arrive for an object, from where they broke off. Dropped before they are whole, they wait a day for the rest.
pub struct Arrival {
    depot: Arc<Depot>,
    id: u128,
    file: File,
    hasher: ChunkHasher,
    at: u64,
    bytes: u64,
}

/// Why bytes cannot arrive.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ArrivalError {
    /// Another transfer sends the same.
    #[error("the same bytes arrive by another transfer: wait for its end")]
    Busy,
    /// They do not fit.
    #[error("the worker has no room for {bytes} bytes")]
    Full {
        /// How many were announced.
        bytes: u64,
    },
    /// The disk says no.
    #[error(transparent)]
    Disk(#[from] DepotError),
}

impl Depot {
    /// Makes room for so many bytes, and says how many of them are here from an earlier try.
    ///
    /// # Errors
    /// [`ArrivalError`]; nothing was reserved.
    pub fn arrive(self: &Arc<Self>, id: u128, bytes: u64) -> Result<Arrival, ArrivalError> {
        if !self.objects.are_there {
            return Err(ArrivalError::Full { bytes });
        }
        let known = {
            let mut arrivals = self.objects.arrivals();
            let known = arrivals.get(&id).map_or(0, |state| state.bytes());
            if matches!(arrivals.get(&id), Some(State::Open(_))) {
                return Err(ArrivalError::Busy);
            }
            arrivals.insert(id, State::Open(known));
            known
        };
        let has_room = self.free(bytes.saturating_sub(known));
        if !matches!(has_room, Ok(true)) {
            match known {
                0 => self.objects.arrivals().remove(&id),
                _ => self.objects.arrivals().insert(id, State::Waiting(known)),
            };
            return Err(has_room.map_or_else(ArrivalError::from, |_| ArrivalError::Full { bytes }));
        }
        self.objects.arrivals().insert(id, State::Open(bytes));
        let path = self.objects.arriving.join(name(id));
        match private(&path).and_then(|mut file| Ok((ChunkHasher::of(&mut file)?, file))) {
            Ok((hasher, file)) => {
                let at = hasher.bytes();
                let mut arrival = Arrival { depot: self.clone(), id, file, hasher, at, bytes };
                if at > bytes {
                    arrival.restart()?;
                }
                Ok(arrival)
            }
            Err(error) => {
                self.objects.arrivals().remove(&id);
                Err(refused(&path, error).into())
            }
        }
    }
}

impl Arrival {
    /// How many bytes are here, and their hash.
    #[must_use]
    pub fn so_far(&self) -> (u64, ObjectDigest) {
        (self.at, self.hasher.digest())
    }

    /// Forgets what is here: the source has other bytes now.
    ///
    /// # Errors
    /// As [`take`](Self::take).
    pub fn restart(&mut self) -> Result<(), DepotError> {
        self.on_disk(|arrival| {
            arrival.file.set_len(0)?;
            arrival.file.rewind()
        })?;
        self.hasher = ChunkHasher::default();
        self.at = 0;
        Ok(())
    }

    /// Takes the next bytes. More than were announced are refused.
    ///
    /// # Errors
    /// [`DepotError`](DepotError): what is here stays for another try.
    pub fn take(&mut self, bytes: &[u8]) -> Result<(), DepotError> {
        self.on_disk(|arrival| {
            if arrival.at + bytes.len() as u64 > arrival.bytes {
                return Err(io::Error::new(ErrorKind::InvalidData, "more bytes came than were announced"));
            }
            arrival.file.write_all(bytes)
        })?;
        self.hasher.update(bytes);
        self.at += bytes.len() as u64;
        Ok(())
    }

    /// Syncs what has come. It is ready to become an object once all of it is here: then this says its hash.
    ///
    /// # Errors
    /// As [`take`](Self::take).
    pub fn finish(mut self) -> Result<Option<ObjectDigest>, DepotError> {
        self.on_disk(|arrival| arrival.file.sync_all())?;
        if self.at < self.bytes {
            return Ok(None);
        }
        let digest = self.so_far().1;
        self.depot.objects.arrivals().insert(self.id, State::Whole(self.bytes, digest, self.hasher.hashes()));
        Ok(Some(digest))
    }

    fn on_disk(&mut self, work: impl FnOnce(&mut Self) -> io::Result<()>) -> Result<(), DepotError> {
        work(self).map_err(|error| refused(&self.depot.objects.arriving, error))
    }
}

impl Drop for Arrival {
    fn drop(&mut self) {
        let mut arrivals = self.depot.objects.arrivals();
        if let Some(state @ State::Open(_)) = arrivals.get_mut(&self.id) {
            *state = State::Waiting(self.at);
        }
    }
}
