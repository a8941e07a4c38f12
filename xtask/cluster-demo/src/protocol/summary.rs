//! The summary of a file's content. Workers compute it, and the parent checks it against its own.

use std::ffi::OsString;
use std::io::Read;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

phalanx_core::job_class! {
    /// The class of the batch items. An item is a file's path, because all nodes share this machine's disk.
    pub(crate) struct Digest = "digest", version 1 { task: OsString => Summary, error: String }
}

phalanx_core::job_class! {
    /// The class of the tasks that receive a file as a transfer.
    pub(crate) struct Upload = "upload", version 1 { task: () => Summary, error: String }
}

/// The size, line count, word count and hash of a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Summary {
    pub(crate) bytes: u64,
    pub(crate) lines: u64,
    pub(crate) words: u64,
    pub(crate) blake3: String,
}

impl Summary {
    /// Reads the file at `path` in chunks, and returns its summary.
    pub(crate) fn of_file(path: &Path) -> std::io::Result<Self> {
        let (mut file, mut counter) = (std::fs::File::open(path)?, Counter::default());
        let mut buffer = vec![0; 1 << 16];
        loop {
            match file.read(&mut buffer)? {
                0 => return Ok(counter.summary()),
                read => counter.add(&buffer[..read]),
            }
        }
    }

    /// Runs `of_file` on a blocking thread.
    pub(crate) async fn read(path: PathBuf) -> std::io::Result<Self> {
        tokio::task::spawn_blocking(move || Self::of_file(&path)).await?
    }
}

/// Computes a `Summary` incrementally.
#[derive(Default)]
pub(crate) struct Counter {
    hasher: blake3::Hasher,
    lines: u64,
    words: u64,
    in_word: bool,
}

impl Counter {
    pub(crate) fn add(&mut self, bytes: &[u8]) {
        self.hasher.update(bytes);
        for byte in bytes {
            self.lines += u64::from(*byte == b'\n');
            let in_word = !byte.is_ascii_whitespace();
            self.words += u64::from(in_word && !self.in_word);
            self.in_word = in_word;
        }
    }

    pub(crate) fn summary(&self) -> Summary {
        let blake3 = self.hasher.finalize().to_hex().to_string();
        Summary { bytes: self.hasher.count(), lines: self.lines, words: self.words, blake3 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_does_not_depend_on_chunking() {
        let text = b"one two\nthree  \n\nfour";
        let mut unsplit = Counter::default();
        unsplit.add(text);
        for cut in 0..text.len() {
            let mut pieces = Counter::default();
            pieces.add(&text[..cut]);
            pieces.add(&text[cut..]);
            assert_eq!(pieces.summary(), unsplit.summary());
        }
        assert_eq!((unsplit.summary().lines, unsplit.summary().words), (3, 4));
    }
}
