//! The bookkeeping for log rotation: when a segment starts and which one is dropped. Performs no I/O.

use std::collections::VecDeque;

use super::{CHUNK_BYTES_MAX, HEADER_BYTES};

/// The maximum number of segments in a log. A full log has at least seven full segments.
const SEGMENTS_MAX: usize = 8;

/// The lowest size limit that a log can be given: 2 MiB. At this limit, each segment holds eight maximum-size
/// records, so at most an eighth of a segment is left unused.
pub(crate) const LOG_BYTES_MIN: u64 = (SEGMENTS_MAX * 8 * (HEADER_BYTES + CHUNK_BYTES_MAX)) as u64;

/// Where a new record goes in the log, and whether writing it starts a new segment or deletes an old one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Placement {
    /// The offset of the record's first byte.
    pub(super) offset: u64,
    /// Whether the record starts a new segment, named after `offset`.
    pub(super) begins: bool,
    /// The log segment to delete before the record is written, if any. A segment is identified by its first
    /// offset.
    pub(super) drops: Option<u64>,
}

/// The segments of one log.
#[derive(Debug)]
pub(super) struct Segments {
    segment_bytes_max: u64,
    /// The first offset of each segment.
    firsts: VecDeque<u64>,
    /// The size of the last segment in bytes, including headers.
    last_bytes: u64,
    /// The log's end offset.
    end: u64,
    /// Whether the last segment accepts no more records.
    is_closed: bool,
}

impl Segments {
    /// Creates the state of an empty log that will never exceed `bytes_max` bytes.
    pub(super) fn new(bytes_max: u64) -> Self {
        Self {
            segment_bytes_max: bytes_max.max(LOG_BYTES_MIN) / SEGMENTS_MAX as u64,
            firsts: VecDeque::new(),
            last_bytes: 0,
            end: 0,
            is_closed: true,
        }
    }

    /// Returns the log's end offset.
    pub(super) fn end(&self) -> u64 {
        self.end
    }

    /// Allocates space for a record with `length` content bytes, at most [`CHUNK_BYTES_MAX`].
    pub(super) fn append(&mut self, length: u64) -> Placement {
        let record = length + HEADER_BYTES as u64;
        let offset = self.end;
        self.end += length;
        if !self.is_closed && self.last_bytes + record <= self.segment_bytes_max {
            self.last_bytes += record;
            return Placement { offset, begins: false, drops: None };
        }
        let drops = if self.firsts.len() == SEGMENTS_MAX { self.firsts.pop_front() } else { None };
        self.firsts.push_back(offset);
        self.last_bytes = record;
        self.is_closed = false;
        Placement { offset, begins: true, drops }
    }

    /// Closes the last segment after a failed write, because nothing after a partial record is readable.
    pub(super) fn close(&mut self) {
        self.is_closed = true;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// For any sequence of appends, offsets are contiguous, the size limit holds, and the oldest segment
        /// is dropped first.
        #[test]
        fn segments_stay_within_limit_and_rotate_oldest_first(
            bytes_max in LOG_BYTES_MIN..4 * LOG_BYTES_MIN,
            steps in prop::collection::vec((1..=CHUNK_BYTES_MAX as u64, prop::bool::weighted(0.02)), 1..400),
        ) {
            let mut segments = Segments::new(bytes_max);
            let mut files: BTreeMap<u64, u64> = BTreeMap::new();
            let mut end = 0;
            for (length, fails) in steps {
                let placement = segments.append(length);
                prop_assert_eq!(placement.offset, end);
                end += length;
                prop_assert_eq!(segments.end(), end);
                if let Some(dropped) = placement.drops {
                    prop_assert_eq!(files.pop_first().map(|(first, _)| first), Some(dropped));
                }
                let record = length + HEADER_BYTES as u64;
                if placement.begins {
                    prop_assert_eq!(files.insert(placement.offset, record), None);
                } else {
                    *files.last_entry().unwrap().get_mut() += record;
                }
                prop_assert!(files.len() <= SEGMENTS_MAX);
                prop_assert!(files.values().sum::<u64>() <= bytes_max);
                if fails {
                    segments.close();
                }
            }
        }

        /// Without write failures, a full log retains at least three quarters of its limit for any record
        /// size.
        #[test]
        fn full_log_retains_most_of_its_limit(length in 64..=CHUNK_BYTES_MAX as u64) {
            let mut segments = Segments::new(LOG_BYTES_MIN);
            let mut first = 0;
            for _ in 0..3 * LOG_BYTES_MIN / length {
                segments.append(length);
                first = *segments.firsts.front().unwrap();
            }
            let records = (segments.end() - first) / length;
            let held = records * (length + HEADER_BYTES as u64);
            prop_assert!(held * 4 >= LOG_BYTES_MIN * 3, "{held} of {LOG_BYTES_MIN}");
        }
    }

    #[test]
    fn append_after_close_starts_new_segment() {
        let mut segments = Segments::new(LOG_BYTES_MIN);
        assert!(segments.append(10).begins);
        assert!(!segments.append(10).begins);
        segments.close();
        assert_eq!(segments.append(10), Placement { offset: 20, begins: true, drops: None });
    }
}
