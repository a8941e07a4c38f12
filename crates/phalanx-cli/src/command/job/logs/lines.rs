//! Reassembles lines from chunks of output that are split at arbitrary points.

/// Maximum line length. Longer lines are split.
const LINE_BYTES_MAX: usize = 64 << 10;

/// A buffer of output that has not been returned as lines yet.
#[derive(Debug, Default)]
pub(super) struct Lines(Vec<u8>);

impl Lines {
    pub(super) fn add(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    /// Returns the next complete line, without its newline.
    pub(super) fn next(&mut self) -> Option<Vec<u8>> {
        let end = self.0.iter().take(LINE_BYTES_MAX).position(|byte| *byte == b'\n');
        let (length, with_end) = match end {
            Some(end) => (end, end + 1),
            None if self.0.len() >= LINE_BYTES_MAX => (LINE_BYTES_MAX, LINE_BYTES_MAX),
            None => return None,
        };
        let mut line: Vec<u8> = self.0.drain(..with_end).collect();
        line.truncate(length);
        Some(line)
    }

    /// Returns the trailing output that has no newline, if there is any.
    pub(super) fn rest(self) -> Option<Vec<u8>> {
        (!self.0.is_empty()).then_some(self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_reassembled_across_chunks() {
        let mut lines = Lines::default();
        let mut complete = Vec::new();
        for chunk in ["one\ntw", "o\n", "\nthr", "ee"] {
            lines.add(chunk.as_bytes());
            complete.extend(std::iter::from_fn(|| lines.next()).map(|line| String::from_utf8(line).unwrap()));
        }
        assert_eq!(complete, ["one", "two", ""]);
        assert_eq!(lines.rest(), Some(b"three".to_vec()));
        let mut endless = Lines::default();
        endless.add(&vec![b'x'; LINE_BYTES_MAX + 1]);
        assert_eq!(endless.next().map(|line| line.len()), Some(LINE_BYTES_MAX));
        assert_eq!((endless.next(), endless.rest()), (None, Some(b"x".to_vec())));
    }
}
