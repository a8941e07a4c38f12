//! A file that bypasses the chunk store, and the checks that it has not changed.

use std::fs::{self, File, Metadata};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use phalanx_jobs::items::{CHUNK_BYTES, ChunkHash, Content, FileId};
use rustix::fs::{
    AtFlags, CWD, Mode, OFlags, Timespec, Timestamps, UTIME_NOW, UTIME_OMIT, futimens, linkat, unlinkat,
};

use super::access::Access;
use super::file_hashes::{FileHashes, HashKind};

/// How often an input is read before a change time that keeps advancing counts as a write.
const READ_ATTEMPTS: u32 = 5;

/// The number of bytes at the start of a shared file's ID that are always those of its hash.
pub(crate) const HASH_BYTES: usize = 16;

/// An input or output of a local run, or an output on a shared file system.
pub struct WholeFile {
    /// Where the file is.
    pub path: PathBuf,
    kind: Kind,
    /// Set if the file is named by its content. Every read verifies the hashes.
    hashes: Option<Hashes>,
    version: Version,
}

phalanx_base::opaque_debug!(WholeFile);

struct Hashes {
    root: ChunkHash,
    /// The hash of each chunk. If the root is from a table, the first read computes them.
    chunks: OnceLock<Vec<ChunkHash>>,
    table: Option<Arc<FileHashes>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// A file of the user.
    Input,
    /// An output of a local run, which is deleted on drop.
    Output,
    /// An output of an in-place batch. It is durable, so a link to it needs no further write.
    Shared(FileId),
}

#[derive(Default, PartialEq, Eq)]
struct Version {
    inode: u64,
    len: u64,
    /// The modification time of an input. That of an output is set when it is saved.
    time: Option<(i64, i64)>,
}

impl Version {
    fn of(it: &Metadata, kind: Kind) -> Self {
        let time = (kind == Kind::Input).then(|| (it.mtime(), it.mtime_nsec()));
        Self { inode: it.ino(), len: it.len(), time }
    }
}

fn open(path: &Path) -> io::Result<File> {
    // Without NONBLOCK, opening a FIFO would wait for a writer.
    Ok(rustix::fs::open(path, OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?.into())
}

/// Returns the hash of each chunk of the first `len` bytes of a file.
pub(crate) fn chunk_hashes(file: &File, len: u64) -> impl Iterator<Item = io::Result<ChunkHash>> {
    let mut piece = Vec::new();
    (0..len.max(1)).step_by(CHUNK_BYTES).map(move |offset| {
        piece.resize((len - offset).min(CHUNK_BYTES as u64) as usize, 0);
        file.read_exact_at(&mut piece, offset)?;
        Ok(blake3::hash(&piece).into())
    })
}

/// Returns the start of the hash of the first `len` bytes of a file.
pub(crate) fn hash_of(file: &File, len: u64) -> io::Result<FileId> {
    Ok(id_of(Content::root_hash(chunk_hashes(file, len).collect::<io::Result<_>>()?).unwrap_or_default()))
}

/// Returns the ID of a shared file that is named by its content.
pub(crate) fn id_of(hash: ChunkHash) -> FileId {
    std::array::from_fn(|at| hash[at])
}

/// Fails unless a file still has the bytes that it had when it got its `id`.
///
/// This reads the whole file, because an editor can restore the size and the modification time.
pub(crate) fn check_hash(file: &File, id: FileId) -> io::Result<()> {
    let hash = hash_of(file, file.metadata()?.len())?;
    if hash[..HASH_BYTES] == id[..HASH_BYTES] { Ok(()) } else { Err(edited_output()) }
}

/// Runs file operations on a thread that may block.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}

impl WholeFile {
    /// Refers to an input, without reading it.
    pub fn input(path: &Path) -> io::Result<Self> {
        Ok(Self::open_input(path)?.0)
    }

    fn open_input(path: &Path) -> io::Result<(Self, File)> {
        let file = open(path)?;
        let metadata = file.metadata()?;
        if !metadata.is_file() {
            return Err(io::Error::other("it is not a regular file"));
        }
        Ok((
            Self {
                path: path.to_owned(),
                kind: Kind::Input,
                hashes: None,
                version: Version::of(&metadata, Kind::Input),
            },
            file,
        ))
    }

    /// Refers to a file, and also returns the hash that it would have in a chunk store. Reads it unless `table` has that.
    pub fn hashed(path: &Path, table: Option<&Arc<FileHashes>>) -> io::Result<(Self, ChunkHash)> {
        let (mut this, file) = Self::open_input(path)?;
        let lookup = table.map(|table| table.look_up(&file, HashKind::Root)).transpose()?;
        let lookup = lookup.filter(|lookup| lookup.size() == this.size());

        let (root, chunks) = match lookup.as_ref().and_then(|lookup| lookup.hash) {
            Some(root) => (root, OnceLock::new()),
            None => {
                let chunks = chunk_hashes(&file, this.size()).collect::<io::Result<Vec<_>>>()?;
                let root = Content::root_hash(chunks.clone()).unwrap_or_default();
                if let Some(lookup) = lookup {
                    lookup.remember(root, &file.metadata()?);
                }
                (root, OnceLock::from(chunks))
            }
        };

        this.hashes = Some(Hashes { root, chunks, table: table.cloned() });
        Ok((this, root))
    }

    /// Returns the expected hash of each chunk. Fails if the file no longer has the root that a table has given it.
    fn expected_chunks<'a>(&self, hashes: &'a Hashes) -> io::Result<&'a [ChunkHash]> {
        if let Some(chunks) = hashes.chunks.get() {
            return Ok(chunks);
        }

        let file = self.open()?;
        self.check(&file)?;
        let chunks = chunk_hashes(&file, self.size()).collect::<io::Result<Vec<_>>>()?;
        if Content::root_hash(chunks.clone()) != Some(hashes.root) {
            hashes.table.iter().for_each(|table| table.forget(&file));
            return Err(self.changed());
        }
        Ok(hashes.chunks.get_or_init(|| chunks))
    }

    /// Creates `path` from `range` of `file`, followed by `tail`.
    pub fn output(path: PathBuf, file: Option<&File>, range: Range<u64>, tail: &[u8]) -> io::Result<Self> {
        let mut this = Self { path, kind: Kind::Output, hashes: None, version: Version::default() };
        let kept = create_file(&this.path, file, range, tail)?;
        this.version = Version::of(&kept.metadata()?, Kind::Output);
        Ok(this)
    }

    /// Refers to an output of an in-place batch.
    pub(crate) fn shared(path: PathBuf, id: FileId) -> io::Result<Self> {
        let metadata = path.symlink_metadata()?;
        if !metadata.is_file() {
            return Err(io::ErrorKind::NotFound.into());
        }

        let kind = Kind::Shared(id);
        Ok(Self { path, kind, hashes: None, version: Version::of(&metadata, kind) })
    }

    pub(super) fn is_named_by_content(&self) -> bool {
        self.hashes.is_some()
    }

    fn is_shared(&self) -> bool {
        matches!(self.kind, Kind::Shared(_))
    }

    /// Fails if the file is an output of an in-place batch, and was edited.
    pub(crate) fn verify(&self) -> io::Result<()> {
        match self.kind {
            Kind::Shared(id) => check_hash(&self.open()?, id),
            _ => Ok(()),
        }
    }

    /// Returns the size that the file had when it was first seen.
    pub fn size(&self) -> u64 {
        self.version.len
    }

    /// Returns whether the file fits into one chunk.
    pub fn is_small(&self) -> bool {
        self.size() <= CHUNK_BYTES as u64
    }

    fn open(&self) -> io::Result<File> {
        open(&self.path).map_err(|error| {
            io::Error::new(error.kind(), format!("cannot read {}: {error}", self.path.display()))
        })
    }

    /// Fails if the file has changed. Returns the change time of an input.
    fn check(&self, file: &File) -> io::Result<Option<(i64, i64)>> {
        let it = file.metadata()?;
        if self.hashes.is_some() && it.len() == self.size() {
            return Ok(None);
        }
        let time = (self.kind == Kind::Input).then(|| (it.ctime(), it.ctime_nsec()));
        if Version::of(&it, self.kind) == self.version { Ok(time) } else { Err(self.changed()) }
    }

    fn changed(&self) -> io::Error {
        let path = self.path.display();
        let message = format!(
            "{path} changed while the batch was running: run it again, on a copy if the file is in use"
        );
        io::Error::new(io::ErrorKind::InvalidData, message)
    }

    /// Calls `read`, and again if the change time has advanced meanwhile, which may be a write or only a `chmod`.
    fn read_unchanged<T>(&self, mut read: impl FnMut(&File) -> io::Result<T>) -> io::Result<T> {
        for _ in 0..READ_ATTEMPTS {
            let file = self.open()?;
            let (before, result) = (self.check(&file)?, read(&file));
            if self.check(&file)? == before {
                return result;
            }
        }
        Err(self.changed())
    }

    /// Returns the chunk that starts at `offset`.
    pub fn read(&self, offset: u64) -> io::Result<Vec<u8>> {
        let mut piece = vec![0; (self.size() - offset).min(CHUNK_BYTES as u64) as usize];
        self.read_unchanged(|file| file.read_exact_at(&mut piece, offset))?;

        if let Some(hashes) = &self.hashes
            && blake3::hash(&piece) != self.expected_chunks(hashes)?[(offset / CHUNK_BYTES as u64) as usize]
        {
            return Err(self.changed());
        }
        Ok(piece)
    }

    /// Copies the file. Without hashes, `copy_file_range` makes a reflink where the file system has them.
    pub fn copy_to(&self, mut target: &File) -> io::Result<()> {
        if self.hashes.is_some() {
            return (0..self.size())
                .step_by(CHUNK_BYTES)
                .try_for_each(|at| target.write_all_at(&self.read(at)?, at));
        }
        self.read_unchanged(|file| {
            target.rewind()?;
            io::copy(&mut file.take(self.size() + 1), &mut target)
        })?;
        if target.metadata()?.len() == self.size() { Ok(()) } else { Err(self.changed()) }
    }

    /// Returns whether `other`, which has the same size, has the same bytes. Never waits for a small file.
    pub async fn equals(&self, other: &File) -> io::Result<bool> {
        let identity = |it: Metadata| (it.dev(), it.ino());
        if self.is_shared() && identity(self.path.symlink_metadata()?) == identity(other.metadata()?) {
            return Ok(true);
        }

        for offset in (0..self.size()).step_by(CHUNK_BYTES) {
            if offset > 0 {
                tokio::task::consume_budget().await;
            }
            let ours = self.read(offset)?;
            let mut theirs = vec![0; ours.len()];
            other.read_exact_at(&mut theirs, offset)?;
            if ours != theirs {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Copies the file to the new and empty file `target`. Never waits for a small file of a local run.
    pub(super) async fn save(self: Arc<Self>, target: &File) -> io::Result<()> {
        if self.is_small() && !self.is_shared() {
            return self.copy_to(target);
        }

        let target = target.try_clone()?;
        blocking(move || self.copy_to(&target)).await
    }

    /// Returns whether the file is an output for which a link is cheaper than a copy.
    pub(super) fn is_worth_linking(&self) -> bool {
        self.is_shared() || (self.kind == Kind::Output && !self.is_small())
    }

    /// Links an output as `name` in `parent`, and makes it look like a file that was just created there with `access`.
    pub(super) fn link(&self, access: &Access, parent: &OwnedFd, name: &str) -> io::Result<File> {
        let file = self.open()?;
        self.check(&file)?;

        // Equal outputs of a cached batch share one file, but the saved ones must not change together.
        if self.is_shared() && file.metadata()?.nlink() > 1 {
            return Err(io::ErrorKind::Unsupported.into());
        }

        let [last_access, last_modification] =
            [UTIME_OMIT, UTIME_NOW].map(|tv_nsec| Timespec { tv_sec: 0, tv_nsec });
        access.apply_to(&file)?;
        futimens(&file, &Timestamps { last_access, last_modification })?;
        linkat(CWD, &self.path, parent, name, AtFlags::empty())?;
        Ok(file)
    }
}

/// Returns the error for an output of an in-place batch that no longer has its bytes.
pub(crate) fn edited_output() -> io::Error {
    let message = "the file was edited or deleted after the item that wrote it had ended (submit the batch again, \
                   because a retry does not write it)";
    io::Error::new(io::ErrorKind::InvalidData, message)
}

/// Creates `path` from `range` of `file`, followed by `tail`.
pub(crate) fn create_file(
    path: &Path,
    file: Option<&File>,
    range: Range<u64>,
    tail: &[u8],
) -> io::Result<File> {
    let len = range.end.saturating_sub(range.start);
    let kept = match file {
        Some(file) if len > 0 => link_or_copy(file, range, path)?,
        _ => File::create_new(path)?,
    };
    kept.write_all_at(tail, len)?;
    Ok(kept)
}

/// Links a complete file that has no second name, through which it could change. Copies any other.
fn link_or_copy(file: &File, range: Range<u64>, path: &Path) -> io::Result<File> {
    let (source, metadata) = (format!("/proc/self/fd/{}", file.as_raw_fd()), file.metadata()?);
    if range == (0..metadata.len())
        && metadata.nlink() <= 1
        && metadata.uid() == rustix::process::geteuid().as_raw()
        && linkat(CWD, &source, CWD, path, AtFlags::SYMLINK_FOLLOW).is_ok()
    {
        if file.metadata()?.nlink() <= metadata.nlink() + 1 {
            return file.try_clone();
        }
        // Another thread has linked the file meanwhile, because a symbolic link gives the output a second name.
        unlinkat(CWD, path, AtFlags::empty())?;
    }

    // Other threads may copy other ranges, so this one needs its own offset.
    let mut copy = File::create_new(path)?;
    let Ok(mut source) = File::open(source) else { return copy_range(file, range, copy) };
    source.seek(SeekFrom::Start(range.start))?;
    let mut source = source.take(range.end - range.start);
    io::copy(&mut source, &mut copy)?;
    if source.limit() == 0 { Ok(copy) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

/// Copies from a file that the thread's user may not open again.
fn copy_range(file: &File, range: Range<u64>, mut copy: File) -> io::Result<File> {
    let mut piece = Vec::new();
    for offset in range.clone().step_by(CHUNK_BYTES) {
        piece.resize((range.end - offset).min(CHUNK_BYTES as u64) as usize, 0);
        file.read_exact_at(&mut piece, offset)?;
        copy.write_all(&piece)?;
    }
    Ok(copy)
}

impl Drop for WholeFile {
    fn drop(&mut self) {
        if self.kind == Kind::Output {
            // The command removes the whole directory when it ends.
            let _ = fs::remove_file(&self.path);
        }
    }
}
