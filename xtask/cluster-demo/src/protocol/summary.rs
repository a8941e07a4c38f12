//! The summary of a file's content. Workers compute it, and the parent checks it against its own.

use serde::{Deserialize, Serialize};

/// The size, line count, word count and hash of a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Summary {
    pub(crate) bytes: u64,
    pub(crate) lines: u64,
    pub(crate) words: u64,
    pub(crate) blake3: String,
}

/// Computes a file's `Summary` incrementally from chunks. Workers use it, and so does the demo's main process
/// to compute the expected results.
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

    pub(crate) fn bytes(&self) -> u64 {
        self.hasher.count()
    }

    pub(crate) fn summary(&self) -> Summary {
        let blake3 = self.hasher.finalize().to_hex().to_string();
        Summary { bytes: self.bytes(), lines: self.lines, words: self.words, blake3 }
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
