//! Entries: the metadata that a replica stores for each object name.

use serde::{Deserialize, Serialize};

use crate::digest::ObjectDigest;
use crate::name::ObjectName;
use crate::timestamp::Stamp;

/// The maximum size of a small object, which is sent inside a message and stored in the worker's index. A
/// larger object is sent as a transfer and stored as a file.
pub const SMALL_BYTES_MAX: usize = 64 << 10;

/// The metadata of one write to an object name. Entries are stored on disk and sent between nodes, so their
/// format is fixed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Entry {
    /// The timestamp of the write.
    pub stamp: Stamp,
    /// The kind of write, with the size and hash of its content.
    pub what: What,
}

/// The kind of an entry: a tombstone, an object, or a batch of records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum What {
    /// A tombstone: the object was removed.
    Removed,
    /// The entry describes a stored object with this size and hash.
    Object {
        /// The size of the object in bytes.
        bytes: u64,
        /// The hash of the object's bytes.
        digest: ObjectDigest,
    },
    /// An immutable batch of records for an [engine](crate::Engine).
    Records {
        /// The size of the encoded records in bytes.
        bytes: u64,
        /// The hash of the encoded records.
        digest: ObjectDigest,
    },
}

impl Entry {
    /// Returns the size of the entry's content in bytes, or 0 for a tombstone.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        match self.what {
            What::Object { bytes, .. } | What::Records { bytes, .. } => bytes,
            What::Removed => 0,
        }
    }

    /// Returns the hash of the entry's content, or `None` for a tombstone.
    #[must_use]
    pub fn digest(&self) -> Option<ObjectDigest> {
        match self.what {
            What::Object { digest, .. } | What::Records { digest, .. } => Some(digest),
            What::Removed => None,
        }
    }

    /// Whether the content is small enough to be sent and stored together with the entry.
    pub(crate) fn is_small(&self) -> bool {
        self.bytes() <= SMALL_BYTES_MAX as u64
    }

    /// Returns the hash of this entry and its name. A replica's checksum is the sum of these hashes, and
    /// replicas are compared by their checksums.
    pub(crate) fn fingerprint(&self, name: &ObjectName) -> u128 {
        let mut hasher = blake3::Hasher::new();
        hasher.update(name.as_str().as_bytes());
        hasher.update(&[0]);
        hasher.update(&self.stamp.ms.to_le_bytes());
        hasher.update(&self.stamp.lot.to_le_bytes());
        match &self.what {
            What::Removed => hasher.update(&[0]),
            What::Object { bytes, digest } => {
                hasher.update(&[1]).update(&bytes.to_le_bytes()).update(digest.as_bytes())
            }
            What::Records { bytes, digest } => {
                hasher.update(&[2]).update(&bytes.to_le_bytes()).update(digest.as_bytes())
            }
        };
        first_half(hasher.finalize())
    }
}

/// Returns the first 16 bytes of a hash as an integer.
pub(crate) fn first_half(hash: blake3::Hash) -> u128 {
    let mut half = [0; 16];
    half.copy_from_slice(&hash.as_bytes()[..16]);
    u128::from_le_bytes(half)
}
