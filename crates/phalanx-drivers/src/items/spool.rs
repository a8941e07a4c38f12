//! A byte buffer that overflows into a file without a name, so that it vanishes even if the worker is killed.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use phalanx_jobs::items::{
    AttemptFiles, CHUNK_BYTES, Content, ContentWriter, INLINE_BYTES_MAX, ItemFailure, ItemRun, Keeping,
};

use super::{blocking, disk_failure, unused_name};

/// Bytes in a file, followed by less than a chunk in memory.
#[derive(Debug, Default)]
pub(crate) struct Spool {
    file: Option<Arc<File>>,
    file_len: u64,
    buffer: Vec<u8>,
}

impl Spool {
    /// Wraps the first `file_len` bytes of an existing file.
    pub(crate) fn from_file(file: File, file_len: u64) -> Self {
        Self { file: Some(Arc::new(file)), file_len, buffer: Vec::new() }
    }

    pub(crate) fn from_bytes(buffer: Vec<u8>) -> Self {
        Self { buffer, ..Self::default() }
    }

    pub(crate) fn len(&self) -> u64 {
        self.file_len + self.buffer.len() as u64
    }

    /// Appends bytes. The file is created in `directory`.
    pub(crate) async fn write(&mut self, bytes: &[u8], directory: &Path) -> Result<(), ItemFailure> {
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() < CHUNK_BYTES { Ok(()) } else { self.flush(directory).await }
    }

    /// Moves the bytes in memory to the file.
    pub(super) async fn flush(&mut self, directory: &Path) -> Result<(), ItemFailure> {
        let file = match &self.file {
            Some(file) => file.clone(),
            None => self.file.insert(Arc::new(unnamed_file(directory).map_err(disk_failure)?)).clone(),
        };
        let (buffer, offset) = (std::mem::take(&mut self.buffer), self.file_len);
        self.file_len +=
            blocking(move || file.write_all_at(&buffer, offset).map(|()| buffer.len() as u64)).await?;
        Ok(())
    }

    /// Appends `len` bytes that `pipe` has ready. The kernel moves them to the file, without a copy in this process.
    pub(super) async fn splice(&mut self, pipe: File, len: u64, directory: &Path) -> Result<(), ItemFailure> {
        if self.file.is_none() || !self.buffer.is_empty() {
            self.flush(directory).await?;
        }

        let Some(file) = self.file.clone() else { return Ok(()) };
        let offset = self.file_len;
        let append = move || {
            (&*file).seek(SeekFrom::Start(offset))?;
            io::copy(&mut pipe.take(len), &mut &*file)
        };
        self.file_len += blocking(append).await?;
        Ok(())
    }

    /// Returns the first piece of `range` and removes it from the range, or `None` if the range is empty.
    pub(crate) async fn read(&self, range: &mut Range<u64>) -> Result<Option<Bytes>, ItemFailure> {
        let Range { start, end } = *range;
        let piece = match self.file.clone() {
            _ if start >= end => return Ok(None),
            Some(file) if start < self.file_len => {
                let mut piece = vec![0; (end.min(self.file_len) - start).min(CHUNK_BYTES as u64) as usize];
                blocking(move || file.read_exact_at(&mut piece, start).map(|()| piece)).await?
            }
            _ => self.buffer[(start - self.file_len) as usize..(end - self.file_len) as usize].to_vec(),
        };
        range.start += piece.len() as u64;
        Ok(Some(piece.into()))
    }

    /// Returns all bytes of `range`.
    pub(super) async fn read_all(&self, mut range: Range<u64>) -> Result<Vec<u8>, ItemFailure> {
        let mut bytes = Vec::new();
        while let Some(piece) = self.read(&mut range).await? {
            bytes.extend_from_slice(&piece);
        }
        Ok(bytes)
    }

    /// Returns the blocking work that passes `range` to [`AttemptFiles::keep`].
    pub(crate) fn keep(
        &self,
        range: &Range<u64>,
        files: Arc<dyn AttemptFiles>,
    ) -> impl FnOnce() -> io::Result<Option<Content>> + use<> {
        let [start, end] = [range.start, range.end].map(|at| at.saturating_sub(self.file_len) as usize);
        let file = self.file.clone();
        let head = range.start.min(self.file_len)..range.end.min(self.file_len);
        let tail = self.buffer[start..end].to_vec();
        move || files.keep(file.as_deref(), head, &tail)
    }

    /// Makes `range` an output of an attempt.
    pub(crate) async fn store(&self, mut range: Range<u64>, run: &ItemRun) -> Result<Content, ItemFailure> {
        if self.file_len == 0 && range.end <= INLINE_BYTES_MAX as u64 {
            return Ok(Content::Inline(Bytes::copy_from_slice(
                &self.buffer[range.start as usize..range.end as usize],
            )));
        }
        if range.end - range.start > INLINE_BYTES_MAX as u64
            && let Some(files) = run.keeper(Keeping::Linked)
            && let Some(content) = blocking(self.keep(&range, files)).await?
        {
            return Ok(content);
        }
        let mut writer = ContentWriter::new(&*run.store);
        while let Some(piece) = self.read(&mut range).await? {
            writer.write(&piece).await?;
        }
        Ok(writer.finish().await?)
    }
}

fn unnamed_file(directory: &Path) -> io::Result<File> {
    // Unlike a removed file, such a file can get a name later, which saves a local run a copy.
    #[cfg(target_os = "linux")]
    if let flags = rustix::fs::OFlags::TMPFILE.bits() as i32
        && let Ok(file) =
            File::options().read(true).write(true).custom_flags(flags).mode(0o600).open(directory)
    {
        return Ok(file);
    }
    let path = directory.join(unused_name(directory, "phalanx-spool"));
    let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
    fs::remove_file(path)?;
    Ok(file)
}
