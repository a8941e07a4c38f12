//! The input of one item.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use phalanx_base::extensions::Extension;
use phalanx_base::fields::{Extensible, FieldError, Fields};
use phalanx_base::sorted::SortedMap;
use serde::{Deserialize, Serialize};

use super::Content;

/// The input of one item.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    /// The item's fields. An item of a job class has one, the encoded task. An item with a file has one, the file's
    /// relative path.
    pub values: Vec<Bytes>,
    /// The item's input file, or a [`FileList`](super::FileList) if the batch's [`ItemLayout`](super::ItemLayout) says so.
    pub file: Option<Content>,
    /// The fields that were added after 0.1.14. Only the origins can reach the size limit.
    pub fields: Fields<Self>,
}

#[derive(Serialize, Deserialize)]
struct Repetition(u64);

#[derive(Serialize, Deserialize)]
struct Rank(Vec<u64>);

/// The time since the Unix epoch.
#[derive(Serialize, Deserialize)]
struct Modified(Duration);

/// The Unix time in milliseconds before which the item must not start.
#[derive(Serialize, Deserialize)]
struct NotBefore(u64);

impl Extension for NotBefore {
    const TAG: u16 = 5;
    const IS_CRITICAL: bool = false;
}

/// An input file that its item reads on a shared file system.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The position of the value that names the file.
    pub position: u32,
    /// The absolute path.
    pub path: Bytes,
    /// The size at the submission.
    pub len: u64,
    /// The modification time and the change time at the submission, in seconds and nanoseconds.
    pub times: [(i64, i64); 2],
}

#[derive(Serialize, Deserialize)]
struct Origins(Vec<Origin>);

impl Extension for Origins {
    const TAG: u16 = 4;
    const IS_CRITICAL: bool = false;
}

impl Extension for Repetition {
    const TAG: u16 = 1;
    const IS_CRITICAL: bool = false;
}

impl Extension for Rank {
    const TAG: u16 = 2;
    const IS_CRITICAL: bool = false;
}

impl Extension for Modified {
    const TAG: u16 = 3;
    const IS_CRITICAL: bool = false;
}

impl Extensible for Item {
    const KIND: u8 = 16;
    const TAGS: &'static [u16] = &[Repetition::TAG, Rank::TAG, Modified::TAG, Origins::TAG, NotBefore::TAG];
}

impl Item {
    /// Creates an item without added fields.
    #[must_use]
    pub fn new(values: Vec<Bytes>, file: Option<Content>) -> Self {
        Self { values, file, fields: Fields::default() }
    }

    /// Returns the number of equal items before this one, if [`Repetitions::mark`] has counted them.
    #[must_use]
    pub fn repetition(&self) -> u64 {
        self.fields.get().ok().flatten().map_or(0, |Repetition(count)| count)
    }

    /// Returns a key that sorts the items of a step in the order of the pipeline's source. `index` is the item's position.
    #[must_use]
    pub fn rank(&self, index: u64) -> Vec<u64> {
        self.fields.get().ok().flatten().map_or_else(|| vec![index], |Rank(rank)| rank)
    }

    /// Sets the [rank](Self::rank) of an item whose position depends on when an earlier step's item has ended.
    pub fn set_rank(&mut self, rank: Vec<u64>) {
        let _ = self.fields.set(&Rank(rank));
    }

    /// Returns the modification time that the input file keeps, if it keeps one.
    #[must_use]
    pub fn modified(&self) -> Option<SystemTime> {
        let Modified(since_epoch) = self.fields.get().ok()??;
        SystemTime::UNIX_EPOCH.checked_add(since_epoch)
    }

    /// Makes the input file keep a modification time.
    pub fn set_modified(&mut self, time: SystemTime) {
        let _ = self.fields.set(&Modified(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()));
    }

    /// Returns the Unix time in milliseconds before which the item must not start, if it is delayed.
    #[must_use]
    pub fn not_before_ms(&self) -> Option<u64> {
        self.fields.get().ok()?.map(|NotBefore(unix_ms)| unix_ms)
    }

    /// Delays the item.
    ///
    /// # Errors
    /// Fails if the item's other fields are too large.
    pub fn set_not_before_ms(&mut self, unix_ms: u64) -> Result<(), FieldError> {
        self.fields.set(&NotBefore(unix_ms))
    }

    /// Returns the input files that are not shipped.
    #[must_use]
    pub fn origins(&self) -> Vec<Origin> {
        self.fields.get().ok().flatten().map(|Origins(origins)| origins).unwrap_or_default()
    }

    /// Makes the item read all its input files where they are.
    ///
    /// # Errors
    /// Fails if the paths are too long.
    pub fn set_origins(&mut self, origins: Vec<Origin>) -> Result<(), FieldError> {
        self.fields.set(&Origins(origins))
    }

    /// Returns the item with the same values and repetition, and another input.
    #[must_use]
    pub fn with_file(mut self, file: Option<Content>) -> Self {
        self.fields.remove::<Modified>();
        self.fields.remove::<Origins>();
        Self { file, ..self }
    }
}

/// Counts how often each item has occurred. A distinct item takes about 40 bytes.
#[derive(Debug, Default)]
pub struct Repetitions(SortedMap<[u8; 16], u64>);

impl Repetitions {
    /// Counts an item, and returns the number of earlier ones with the same values and input.
    pub fn count(&mut self, item: &Item) -> u64 {
        let hash = blake3::hash(&postcard::to_vec(&(&item.values, &item.file)).unwrap_or_default());
        let count = self.0.entry(std::array::from_fn(|at| hash.as_bytes()[at])).or_default();
        *count += 1;
        *count - 1
    }

    /// Counts an item, and stores its [repetition](Item::repetition) in it.
    pub fn mark(&mut self, item: &mut Item) {
        let earlier = self.count(item);
        if earlier > 0 && !phalanx_base::planted!("repeats-share-a-name") {
            let _ = item.fields.set(&Repetition(earlier));
        }
    }

    /// Returns the number of distinct items.
    #[must_use]
    pub fn distinct(&self) -> usize {
        self.0.len()
    }
}

#[cfg(test)]
mod tests {
    use phalanx_base::fields;

    use super::*;

    #[test]
    fn fields_match_the_released_vectors() {
        test_kit::check_extension_vectors!("item-fields": Repetition, Rank, Modified, Origins, NotBefore);
    }

    #[test]
    fn fields_follow_the_released_encoding_in_a_trailer() {
        let mut item = Item::new(vec!["v".into()], None);
        item.set_not_before_ms(7).unwrap();

        let bytes = [1, 1, b'v', 0, 16, 0, 4, 5, 0, 1, 7];
        assert_eq!(fields::encode(&item).unwrap(), bytes);
        assert_eq!(fields::decode(&bytes), Ok(item));
    }
}
