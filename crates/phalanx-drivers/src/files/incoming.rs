//! The receiving side of a copy, shared by workers and clients. The content arrives first, followed by the
//! hash of each entry for verification.

use super::class::{Place, Receipt};
use super::error::FilesError;
use super::manifest::{Digest, EntryKind};
use super::path::{RelativePath, shown};
use super::stage::Stage;

const DIGEST_BYTES: usize = size_of::<Digest>();

/// An incoming copy: the staged content and the sender's hashes.
#[derive(Debug)]
pub(super) struct Incoming {
    stage: Stage,
    /// The sender's hashes, received after the content.
    hashes: Vec<u8>,
}

impl Incoming {
    pub(super) fn new(stage: Stage) -> Self {
        Self { stage, hashes: Vec::new() }
    }

    /// Returns the number of content bytes received.
    pub(super) fn offset(&self) -> u64 {
        self.stage.offset()
    }

    /// Returns the total number of content bytes expected.
    pub(super) fn bytes_total(&self) -> u64 {
        self.stage.manifest().bytes()
    }

    /// Returns how many bytes of the content have been received so far, and the hash of those bytes.
    pub(super) fn place(&self) -> Place {
        Place { offset: self.offset(), so_far: self.stage.cursor().prefix_digest(self.stage.manifest()) }
    }

    /// Hashes previously staged content. See [`Stage::scan`].
    pub(super) fn scan(&mut self, budget: u64) -> Result<bool, FilesError> {
        self.stage.scan(budget)
    }

    /// Discards the content received so far and starts again from offset 0.
    pub(super) fn restart(&mut self) -> Result<(), FilesError> {
        self.stage.restart()
    }

    /// Appends the next received bytes, which are content or hashes.
    ///
    /// # Errors
    ///
    /// Same as [`Stage::write`].
    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<(), FilesError> {
        let left = usize::try_from(self.bytes_total() - self.offset()).unwrap_or(usize::MAX);
        let (content, hashes) = bytes.split_at(left.min(bytes.len()));
        if !content.is_empty() {
            self.stage.write(content)?;
        }
        let hashes_max = self.stage.manifest().entries().len() * DIGEST_BYTES;
        if self.hashes.len() + hashes.len() > hashes_max {
            return Err(FilesError::List { why: "more bytes arrived than it declares".to_owned() });
        }
        self.hashes.extend_from_slice(hashes);
        Ok(())
    }

    /// Verifies the content against the sender's hashes and moves it to its destination.
    ///
    /// # Errors
    ///
    /// [`FilesError::Corrupt`] if a hash differs, and the errors of [`Stage::commit`]. Incomplete content is
    /// kept. After any other error it is deleted.
    pub(super) fn commit(mut self, path: &RelativePath) -> Result<Receipt, FilesError> {
        if !self.stage.is_complete()? {
            return Err(FilesError::Interrupted);
        }
        if let Some(path) = self.first_difference() {
            self.stage.discard()?;
            return Err(FilesError::Corrupt { path });
        }
        let manifest = self.stage.manifest().clone().with_digests(self.stage.cursor().digests());
        let receipt = Receipt {
            files: manifest.files(),
            bytes: manifest.bytes(),
            resumed_bytes: self.stage.resumed_bytes(),
            blake3: manifest.digest(),
        };
        self.stage.commit(path).map(|()| receipt)
    }

    /// Deletes the staged content.
    pub(super) fn discard(self) -> Result<(), FilesError> {
        self.stage.discard()
    }

    /// Returns the path of the first file whose hash differs from the sender's or was not sent.
    fn first_difference(&self) -> Option<String> {
        let mut sent = self.hashes.as_chunks::<DIGEST_BYTES>().0.iter();
        let entries = self.stage.manifest().entries().iter();
        let differs = |(entry, ours): &(&super::manifest::Entry, &Digest)| {
            let same = sent.next().is_some_and(|theirs| theirs == *ours);
            !same && entry.kind != EntryKind::Folder
        };
        entries.zip(self.stage.cursor().digests()).find(differs).map(|(entry, _)| shown(&entry.path))
    }
}
