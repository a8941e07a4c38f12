//! The bytes of a large object that is being written, readable from any offset.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use futures_util::{Stream, stream};

use super::DataError;
use crate::digest::ObjectDigest;
use crate::entry::first_half;
use crate::name::ObjectName;

/// The number of bytes in each chunk of an upload.
pub(super) const CHUNK_BYTES: usize = 256 << 10;

/// The source of an object's bytes. The upload to each replica reads it independently.
#[derive(Clone)]
pub(super) enum Source {
    Memory(Bytes),
    File(Arc<FileSource>),
    /// An unnamed temporary file, and its length.
    Spool(Arc<Mutex<File>>, u64),
}

/// A file to upload, with the size and modification time that detect a change during the upload.
pub(super) struct FileSource {
    pub(super) path: PathBuf,
    pub(super) bytes: u64,
    modified: SystemTime,
}

pub(super) fn file_error(path: &Path, error: &dyn std::fmt::Display) -> DataError {
    DataError::File { path: path.display().to_string(), why: error.to_string() }
}

/// Runs blocking work on tokio's blocking thread pool.
pub(super) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)
}

impl FileSource {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let metadata = File::open(path)?.metadata()?;
        if !metadata.is_file() {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file"));
        }
        Ok(Self { path: path.into(), bytes: metadata.len(), modified: metadata.modified()? })
    }

    pub(super) fn has_changed(&self) -> bool {
        !Self::open(&self.path).is_ok_and(|now| (now.bytes, now.modified) == (self.bytes, self.modified))
    }
}

impl Source {
    pub(super) fn bytes(&self) -> u64 {
        match self {
            Self::Memory(content) => content.len() as u64,
            Self::File(file) => file.bytes,
            Self::Spool(_, bytes) => *bytes,
        }
    }

    /// Returns the upload ID, by which replicas recognize a retry. Equal IDs do not imply equal bytes, so
    /// hashes are compared before resuming.
    pub(super) fn id(&self, name: &ObjectName, nonce: u64) -> u128 {
        let mut hasher = blake3::Hasher::new();
        hasher.update(name.as_str().as_bytes()).update(&[0]);
        match self {
            Self::Memory(_) | Self::Spool(..) => hasher.update(&nonce.to_le_bytes()),
            Self::File(file) => {
                let modified = file.modified.duration_since(UNIX_EPOCH).unwrap_or_default();
                let path = file.path.as_os_str().as_encoded_bytes();
                hasher
                    .update(path)
                    .update(&file.bytes.to_le_bytes())
                    .update(&modified.as_nanos().to_le_bytes())
            }
        };
        first_half(hasher.finalize())
    }

    fn chunk(&self, at: u64, open: &mut Option<File>) -> io::Result<Bytes> {
        match self {
            Self::Memory(content) => {
                let from = usize::try_from(at).unwrap_or(usize::MAX).min(content.len());
                Ok(content.slice(from..content.len().min(from + CHUNK_BYTES)))
            }
            Self::Spool(file, _) => {
                let mut file = file.lock().unwrap_or_else(PoisonError::into_inner);
                file.seek(SeekFrom::Start(at))?;
                let mut chunk = Vec::with_capacity(CHUNK_BYTES);
                (&*file).take(CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
                Ok(chunk.into())
            }
            Self::File(source) => {
                let file = match open {
                    Some(file) => file,
                    None => {
                        let file = open.insert(File::open(&source.path)?);
                        file.seek(SeekFrom::Start(at))?;
                        file
                    }
                };
                // If the file grows, read only up to its original size.
                let left = source.bytes.saturating_sub(at).min(CHUNK_BYTES as u64);
                let mut chunk = Vec::with_capacity(CHUNK_BYTES);
                file.take(left).read_to_end(&mut chunk)?;
                Ok(chunk.into())
            }
        }
    }

    /// Returns the hash of the first `upto` bytes.
    pub(super) async fn digest_upto(&self, upto: u64) -> io::Result<ObjectDigest> {
        let source = self.clone();
        blocking(move || {
            let (mut hasher, mut at, mut open) = (blake3::Hasher::new(), 0, None);
            while at < upto {
                let chunk = source.chunk(at, &mut open)?;
                if chunk.is_empty() {
                    break;
                }
                let wanted = chunk.len().min(usize::try_from(upto - at).unwrap_or(usize::MAX));
                hasher.update(&chunk[..wanted]);
                at += wanted as u64;
            }
            Ok(hasher.finalize().into())
        })
        .await?
    }

    pub(super) fn chunks<T: Fn(u64) + Send + 'static>(
        &self,
        from: u64,
        on_progress: T,
    ) -> impl Stream<Item = io::Result<Bytes>> + Send + use<T> {
        let source = self.clone();
        stream::unfold((source, from, None, on_progress), |(source, at, mut open, on_progress)| async move {
            let read = blocking(move || {
                let chunk = source.chunk(at, &mut open);
                (source, open, chunk)
            });
            let (source, open, chunk) = match read.await {
                Ok(read) => read,
                Err(error) => return Some((Err(error), (Self::Memory(Bytes::new()), 0, None, on_progress))),
            };
            match chunk {
                Ok(chunk) if chunk.is_empty() => None,
                Ok(chunk) => {
                    let next = at + chunk.len() as u64;
                    on_progress(next);
                    Some((Ok(chunk), (source, next, open, on_progress)))
                }
                Err(error) => Some((Err(error), (source, at, open, on_progress))),
            }
        })
    }
}
