//! The files of large objects, and the uploads that become such files.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Seek, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, UNIX_EPOCH};

use blake3::hazmat::ChainingValue;
use bytes::Bytes;
use phalanx_base::sorted::SortedMap;

use super::chunks::ChunkHasher;
use super::{ReplicaStore, ReplicaStoreError, io_error, open_private};
use crate::digest::ObjectDigest;
use crate::entry::{Entry, What};

/// How long an interrupted upload is kept so that it can resume.
const UPLOAD_RETENTION: Duration = Duration::from_secs(24 * 60 * 60);

/// The content of a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    /// No content: the write is a tombstone.
    None,
    /// The bytes of a small object, at most [`SMALL_BYTES_MAX`](crate::SMALL_BYTES_MAX).
    Small(Bytes),
    /// The bytes of a large object, which were uploaded under this ID.
    Arrived(u128),
}

/// The result of verifying an upload and storing it as an object's file.
pub(super) struct Placed {
    pub(super) hashes: Vec<ChainingValue>,
    /// Whether the upload replaced an existing file. That file may have been left by an earlier attempt,
    /// damaged, or orphaned.
    pub(super) has_replaced: bool,
}

/// The store's directories of object files and of uploads.
pub(super) struct Objects {
    /// Whether the directories exist. Without them, the store holds only small objects.
    pub(super) is_enabled: bool,
    objects: PathBuf,
    upload_directory: PathBuf,
    uploads: Mutex<SortedMap<u128, UploadState>>,
}

/// The state of an upload.
enum UploadState {
    /// A transfer has the file open. Holds the number of bytes reserved.
    Open(u64),
    /// The transfer was interrupted. Holds the number of bytes on disk.
    Interrupted(u64),
    /// All bytes are on disk. Holds their length, digest and chunk hashes.
    Complete(u64, ObjectDigest, Vec<ChainingValue>),
}

impl UploadState {
    fn bytes(&self) -> u64 {
        match self {
            Self::Open(bytes) | Self::Interrupted(bytes) | Self::Complete(bytes, ..) => *bytes,
        }
    }
}

fn file_name(id: u128) -> String {
    format!("{id:032x}")
}

/// Creates a directory, and any missing parents, that only its owner can access.
pub(super) fn create_private_dir(path: PathBuf) -> io::Result<PathBuf> {
    let mut builder = fs::DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.recursive(true).create(&path)?;
    Ok(path)
}

/// Syncs a directory, so that its entries survive a power loss.
pub(super) fn sync_dir(path: &Path) -> io::Result<()> {
    if cfg!(unix) { File::open(path)?.sync_all() } else { Ok(()) }
}

impl Objects {
    pub(super) fn open(store_directory: &Path) -> io::Result<Self> {
        let created =
            store_directory.ancestors().take_while(|path| !path.as_os_str().is_empty() && !path.exists());
        let created: Vec<&Path> = created.collect();
        create_private_dir(store_directory.into())?;
        created.iter().try_for_each(|path| sync_dir(&path.join("..")))?;
        let objects = Self {
            is_enabled: true,
            objects: create_private_dir(store_directory.join("objects"))?,
            upload_directory: create_private_dir(store_directory.join("arriving"))?,
            uploads: Mutex::default(),
        };
        sync_dir(store_directory)?;
        objects.load_uploads()?;
        Ok(objects)
    }

    /// Creates an instance without directories, for a store that holds only small objects.
    pub(super) fn none() -> Self {
        let empty_path = PathBuf::new;
        Self {
            is_enabled: false,
            objects: empty_path(),
            upload_directory: empty_path(),
            uploads: Mutex::default(),
        }
    }

    /// Returns the path of an object's file.
    pub(super) fn path(&self, id: u128) -> PathBuf {
        let name = file_name(id);
        self.objects.join(&name[..2]).join(name)
    }

    /// Returns the bytes reserved for uploads.
    pub(super) fn upload_bytes(&self) -> u64 {
        self.uploads().values().map(|state| state.bytes()).sum()
    }

    /// Returns the reserved bytes that uploads in progress have yet to write.
    pub(super) fn unwritten_bytes(&self) -> u64 {
        let written =
            |id: u128| self.upload_directory.join(file_name(id)).metadata().map_or(0, |file| file.len());
        let unwritten = |(id, state): (&u128, &UploadState)| match state {
            UploadState::Open(bytes) => bytes.saturating_sub(written(*id)),
            _ => 0,
        };
        self.uploads().iter().map(unwritten).sum()
    }

    /// Moves an upload into place as an object's file. Returns `None` unless the upload is complete and
    /// matches the entry.
    pub(super) fn place(&self, upload: u128, id: u128, entry: &Entry) -> io::Result<Option<Placed>> {
        let mut uploads = self.uploads();
        let hashes = match uploads.get(&upload) {
            Some(UploadState::Complete(bytes, digest, hashes))
                if entry.what == (What::Object { bytes: *bytes, digest: *digest }) =>
            {
                hashes.clone()
            }
            _ => return Ok(None),
        };
        let path = self.path(id);
        let has_replaced = path.try_exists()?;
        let parent = create_private_dir(self.objects.join(&file_name(id)[..2]))?;
        fs::rename(self.upload_directory.join(file_name(upload)), &path)?;
        uploads.remove(&upload);
        drop(uploads);
        sync_dir(&parent)?;
        sync_dir(&self.objects)?;
        Ok(Some(Placed { hashes, has_replaced }))
    }

    /// Deletes object files. A file that cannot be deleted is an orphan, and is removed at the next start.
    pub(super) fn remove(&self, ids: &[u128]) {
        for id in ids {
            let path = self.path(*id);
            if let Err(error) = fs::remove_file(&path)
                && error.kind() != ErrorKind::NotFound
            {
                tracing::warn!(file = %path.display(), %error, "cannot delete the file of a removed object; it still takes disk space");
            }
        }
    }

    /// Whether a large object was ever stored here.
    pub(super) fn exist(&self) -> io::Result<bool> {
        Ok(fs::read_dir(&self.objects)?.next().is_some())
    }

    /// Returns the content IDs of all object files.
    pub(super) fn ids(&self) -> io::Result<impl Iterator<Item = u128>> {
        let files = fs::read_dir(&self.objects)?.flatten().flat_map(|parent| fs::read_dir(parent.path()));
        Ok(files
            .flatten()
            .flatten()
            .filter_map(|file| u128::from_str_radix(file.file_name().to_str()?, 16).ok()))
    }

    /// Deletes all interrupted uploads to free their space. Returns whether any was deleted.
    pub(super) fn drop_interrupted(&self) -> bool {
        let mut freed = false;
        self.uploads().retain(|id, state| {
            let is_interrupted = matches!(state, UploadState::Interrupted(_));
            freed |= is_interrupted && fs::remove_file(self.upload_directory.join(file_name(*id))).is_ok();
            !is_interrupted
        });
        freed
    }

    /// Deletes the uploads that have been inactive for more than a day.
    pub(super) fn expire_uploads(&self, now_ms: u64) -> io::Result<()> {
        if !self.is_enabled {
            return Ok(());
        }
        let mut uploads = self.uploads();
        for file in fs::read_dir(&self.upload_directory)? {
            let file = file?;
            let modified = file.metadata()?.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
            let id = file.file_name().to_str().and_then(|name| u128::from_str_radix(name, 16).ok());
            let is_open = id.is_some_and(|id| matches!(uploads.get(&id), Some(UploadState::Open(_))));
            if !is_open && Duration::from_millis(now_ms).saturating_sub(modified) > UPLOAD_RETENTION {
                fs::remove_file(file.path())?;
                id.map(|id| uploads.remove(&id));
            }
        }
        Ok(())
    }

    fn load_uploads(&self) -> io::Result<()> {
        let mut uploads = self.uploads();
        for file in fs::read_dir(&self.upload_directory)? {
            let file = file?;
            if let Some(id) = file.file_name().to_str().and_then(|name| u128::from_str_radix(name, 16).ok()) {
                uploads.insert(id, UploadState::Interrupted(file.metadata()?.len()));
            }
        }
        Ok(())
    }

    fn uploads(&self) -> MutexGuard<'_, SortedMap<u128, UploadState>> {
        self.uploads.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A resumable upload of a large object to the store. If it is dropped before it is complete, the received
/// bytes are kept for a day.
pub struct Arrival {
    store: Arc<ReplicaStore>,
    id: u128,
    file: File,
    hasher: ChunkHasher,
    at: u64,
    bytes: u64,
}

phalanx_base::opaque_debug!(Arrival);

/// An error from starting an upload.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ArrivalError {
    /// Another transfer is uploading under the same ID.
    #[error("another transfer is uploading the same bytes: wait for it to end")]
    Busy,
    /// The store has no space for the upload.
    #[error("the worker has no space for {bytes} bytes")]
    Full {
        /// The declared size of the upload in bytes.
        bytes: u64,
    },
    /// The store's disk or index failed.
    #[error(transparent)]
    Disk(#[from] ReplicaStoreError),
}

impl ReplicaStore {
    /// Starts or resumes the upload with this ID, and reserves space for `bytes` bytes. [`Arrival::so_far`]
    /// returns what earlier attempts have delivered.
    ///
    /// # Errors
    /// [`ArrivalError`] if the upload is already in progress, does not fit, or the disk fails. No space is
    /// reserved.
    pub fn arrive(self: &Arc<Self>, id: u128, bytes: u64) -> Result<Arrival, ArrivalError> {
        if !self.objects.is_enabled {
            return Err(ArrivalError::Full { bytes });
        }
        let known = {
            let mut uploads = self.objects.uploads();
            let known = uploads.get(&id).map_or(0, |state| state.bytes());
            if matches!(uploads.get(&id), Some(UploadState::Open(_))) {
                return Err(ArrivalError::Busy);
            }
            uploads.insert(id, UploadState::Open(known));
            known
        };
        let has_space = self.free_space(bytes.saturating_sub(known));
        if !matches!(has_space, Ok(true)) {
            match known {
                0 => self.objects.uploads().remove(&id),
                _ => self.objects.uploads().insert(id, UploadState::Interrupted(known)),
            };
            return Err(has_space.map_or_else(ArrivalError::from, |_| ArrivalError::Full { bytes }));
        }
        self.objects.uploads().insert(id, UploadState::Open(bytes));
        let path = self.objects.upload_directory.join(file_name(id));
        match open_private(&path).and_then(|mut file| Ok((ChunkHasher::from_file(&mut file)?, file))) {
            Ok((hasher, file)) => {
                let at = hasher.bytes();
                let mut upload = Arrival { store: self.clone(), id, file, hasher, at, bytes };
                if at > bytes {
                    upload.restart()?;
                }
                Ok(upload)
            }
            Err(error) => {
                self.objects.uploads().remove(&id);
                Err(io_error(&path, error).into())
            }
        }
    }
}

impl Arrival {
    /// Returns the number of bytes received so far, and their hash.
    #[must_use]
    pub fn so_far(&self) -> (u64, ObjectDigest) {
        (self.at, self.hasher.digest())
    }

    /// Discards the bytes received so far, because the source has changed.
    ///
    /// # Errors
    /// Fails like [`take`](Self::take).
    pub fn restart(&mut self) -> Result<(), ReplicaStoreError> {
        self.on_disk(|upload| {
            upload.file.set_len(0)?;
            upload.file.rewind()
        })?;
        self.hasher = ChunkHasher::default();
        self.at = 0;
        Ok(())
    }

    /// Appends bytes to the upload. Rejects bytes beyond the declared size.
    ///
    /// # Errors
    /// [`ReplicaStoreError`] if the write fails. The bytes received so far are kept for a retry.
    pub fn take(&mut self, bytes: &[u8]) -> Result<(), ReplicaStoreError> {
        self.on_disk(|upload| {
            if upload.at + bytes.len() as u64 > upload.bytes {
                return Err(io::Error::new(
                    ErrorKind::InvalidData,
                    "received more bytes than the declared size",
                ));
            }
            upload.file.write_all(bytes)
        })?;
        self.hasher.update(bytes);
        self.at += bytes.len() as u64;
        Ok(())
    }

    /// Syncs the received bytes. If the upload is complete, returns its hash, and the upload can be committed
    /// as an object.
    ///
    /// # Errors
    /// Fails like [`take`](Self::take).
    pub fn finish(mut self) -> Result<Option<ObjectDigest>, ReplicaStoreError> {
        self.on_disk(|upload| upload.file.sync_all())?;
        if self.at < self.bytes {
            return Ok(None);
        }
        let digest = self.so_far().1;
        self.store
            .objects
            .uploads()
            .insert(self.id, UploadState::Complete(self.bytes, digest, self.hasher.hashes()));
        Ok(Some(digest))
    }

    fn on_disk(&mut self, work: impl FnOnce(&mut Self) -> io::Result<()>) -> Result<(), ReplicaStoreError> {
        work(self).map_err(|error| io_error(&self.store.objects.upload_directory, error))
    }
}

impl Drop for Arrival {
    fn drop(&mut self) {
        let mut uploads = self.store.objects.uploads();
        if let Some(state @ UploadState::Open(_)) = uploads.get_mut(&self.id) {
            *state = UploadState::Interrupted(self.at);
        }
    }
}
