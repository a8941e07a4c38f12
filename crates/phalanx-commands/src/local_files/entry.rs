//! One file of a local run, and the checks that it has not changed.

use std::fs::{self, File, Metadata};
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::staging::directory::LocalOutput;
use futures_util::future::LocalBoxFuture;
use phalanx_jobs::items::{CHUNK_BYTES, ChunkHash, Content};
use rustix::fs::{AtFlags, CWD, Mode, OFlags, linkat, renameat, unlinkat};

/// How often an input is read before a change time that keeps advancing counts as a write.
const READ_ATTEMPTS: u32 = 5;

/// A file of the user, or an output, which is deleted on drop.
pub struct Entry {
    pub(super) path: PathBuf,
    is_output: bool,
    /// The hash of each chunk, if the file is named by its content. Every read verifies them.
    hashes: Option<Vec<ChunkHash>>,
    version: Version,
}

#[derive(Default, PartialEq, Eq)]
struct Version {
    inode: u64,
    len: u64,
    /// The modification time of an input. That of an output is set when it is saved.
    time: Option<(i64, i64)>,
}

impl Version {
    fn of(it: &Metadata, is_output: bool) -> Self {
        let time = (!is_output).then(|| (it.mtime(), it.mtime_nsec()));
        Self { inode: it.ino(), len: it.len(), time }
    }
}

fn open(path: &Path) -> io::Result<File> {
    // Without NONBLOCK, opening a FIFO would wait for a writer.
    Ok(rustix::fs::open(path, OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?.into())
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}

impl Entry {
    pub(super) fn input(path: &Path) -> io::Result<Self> {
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
                is_output: false,
                hashes: None,
                version: Version::of(&metadata, false),
            },
            file,
        ))
    }

    /// Reads a file, and also returns the hash that it would have in a chunk store.
    pub(super) fn hashed(path: &Path) -> io::Result<(Self, ChunkHash)> {
        let (mut this, file) = Self::open_input(path)?;
        let (mut hashes, mut piece) = (Vec::new(), Vec::new());
        for offset in (0..this.len().max(1)).step_by(CHUNK_BYTES) {
            piece.resize((this.len() - offset).min(CHUNK_BYTES as u64) as usize, 0);
            file.read_exact_at(&mut piece, offset)?;
            hashes.push(blake3::hash(&piece).into());
        }
        this.hashes = Some(hashes.clone());
        Ok((this, Content::root_hash(hashes).unwrap_or_default()))
    }

    /// Creates `path` from `range` of `file`, followed by `tail`.
    pub(super) fn output(
        path: PathBuf,
        file: Option<&File>,
        range: Range<u64>,
        tail: &[u8],
    ) -> io::Result<Self> {
        let mut this = Self { path, is_output: true, hashes: None, version: Version::default() };
        let len = range.end.saturating_sub(range.start);
        let kept = match file.filter(|_| len > 0) {
            Some(file) => link_or_copy(file, range, &this.path)?,
            None => File::create_new(&this.path)?,
        };
        kept.write_all_at(tail, len)?;
        this.version = Version { len: len + tail.len() as u64, ..Version::of(&kept.metadata()?, true) };
        Ok(this)
    }

    pub(super) fn len(&self) -> u64 {
        self.version.len
    }

    pub(super) fn is_small(&self) -> bool {
        self.len() <= CHUNK_BYTES as u64
    }

    fn open(&self) -> io::Result<File> {
        open(&self.path).map_err(|error| {
            io::Error::new(error.kind(), format!("cannot read {}: {error}", self.path.display()))
        })
    }

    /// Fails if the file has changed. Returns the change time of an input.
    fn check(&self, file: &File) -> io::Result<Option<(i64, i64)>> {
        let it = file.metadata()?;
        if self.hashes.is_some() && it.len() == self.len() {
            return Ok(None);
        }
        let time = (!self.is_output).then(|| (it.ctime(), it.ctime_nsec()));
        if Version::of(&it, self.is_output) == self.version { Ok(time) } else { Err(self.changed()) }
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
    pub(super) fn read(&self, offset: u64) -> io::Result<Vec<u8>> {
        let mut piece = vec![0; (self.len() - offset).min(CHUNK_BYTES as u64) as usize];
        self.read_unchanged(|file| file.read_exact_at(&mut piece, offset))?;
        let expected = self.hashes.as_ref().map(|hashes| hashes[(offset / CHUNK_BYTES as u64) as usize]);
        if expected.is_none_or(|hash| blake3::hash(&piece) == hash) { Ok(piece) } else { Err(self.changed()) }
    }

    /// Copies the file. Without hashes, `copy_file_range` makes a reflink where the file system has them.
    pub(super) fn copy_to(&self, mut target: &File) -> io::Result<()> {
        if self.hashes.is_some() {
            return (0..self.len())
                .step_by(CHUNK_BYTES)
                .try_for_each(|at| target.write_all_at(&self.read(at)?, at));
        }
        self.read_unchanged(|file| {
            target.rewind()?;
            io::copy(&mut file.take(self.len() + 1), &mut target)
        })?;
        if target.metadata()?.len() == self.len() { Ok(()) } else { Err(self.changed()) }
    }

    /// Returns whether `other`, which has the same size, has the same bytes. Never waits for a small file.
    pub async fn equals(&self, other: &File) -> io::Result<bool> {
        for offset in (0..self.len()).step_by(CHUNK_BYTES) {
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

    /// Fills or replaces `target`, which is the new and empty file `name` in `parent`. Never waits for a small file.
    pub async fn save(self: Arc<Self>, target: &mut File, parent: &OwnedFd, name: &str) -> io::Result<()> {
        if self.is_small() {
            return self.copy_to(target);
        }
        let link = format!("{name}.link");
        if let Ok(file) = self.link(target, parent, &link) {
            *target = file;
            // On ext4, a rename that replaces a file would first start to write the new one to the disk.
            let _ = unlinkat(parent, name, AtFlags::empty());
            let renamed = renameat(parent, &link, parent, name);
            return Ok(renamed.inspect_err(|_| _ = unlinkat(parent, &link, AtFlags::empty()))?);
        }
        let target = target.try_clone()?;
        blocking(move || self.copy_to(&target)).await
    }

    /// Links an output as `name` in `parent`, with the mode and time of `model`, a new file there. Fails on another
    /// file system, and if the output could differ from `model` in its owners or extended attributes, such as an ACL.
    fn link(&self, model: &File, parent: &OwnedFd, name: &str) -> io::Result<File> {
        let file = self.open()?;
        self.check(&file)?;
        let (ours, theirs) = (file.metadata()?, model.metadata()?);
        let identity = |it: &Metadata| (it.dev(), it.uid(), it.gid());
        let has_attributes = |file| rustix::fs::flistxattr(file, &mut [0_u8; 0]).is_ok_and(|len| len > 0);
        if !self.is_output
            || identity(&ours) != identity(&theirs)
            || [&file, model].into_iter().any(has_attributes)
        {
            return Err(io::ErrorKind::Unsupported.into());
        }
        file.set_permissions(theirs.permissions())?;
        file.set_modified(theirs.modified()?)?;
        linkat(CWD, &self.path, parent, name, AtFlags::empty())?;
        Ok(file)
    }
}

/// Links a complete file that has no second name, through which it could change. Copies any other.
fn link_or_copy(file: &File, range: Range<u64>, path: &Path) -> io::Result<File> {
    let (source, metadata) = (format!("/proc/self/fd/{}", file.as_raw_fd()), file.metadata()?);
    if range == (0..metadata.len())
        && metadata.nlink() <= 1
        && linkat(CWD, &source, CWD, path, AtFlags::SYMLINK_FOLLOW).is_ok()
    {
        if file.metadata()?.nlink() <= metadata.nlink() + 1 {
            return file.try_clone();
        }
        // Another thread has linked the file meanwhile, because a symbolic link gives the output a second name.
        unlinkat(CWD, path, AtFlags::empty())?;
    }

    // Other threads may copy other ranges, so this one needs its own offset.
    let (mut source, mut copy) = (File::open(source)?, File::create_new(path)?);
    source.seek(SeekFrom::Start(range.start))?;
    let mut source = source.take(range.end - range.start);
    io::copy(&mut source, &mut copy)?;
    if source.limit() == 0 { Ok(copy) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

impl LocalOutput for Entry {
    fn has_content_of<'a>(&'a self, other: &'a File) -> LocalBoxFuture<'a, io::Result<bool>> {
        Box::pin(self.equals(other))
    }

    fn move_to<'a>(
        self: Arc<Self>,
        target: &'a mut File,
        parent: &'a OwnedFd,
        name: &'a str,
    ) -> LocalBoxFuture<'a, io::Result<()>> {
        Box::pin(self.save(target, parent, name))
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        if self.is_output {
            // The command removes the whole directory when it ends.
            let _ = fs::remove_file(&self.path);
        }
    }
}
