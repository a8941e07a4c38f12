//! The size limits of a worker's key-value store.

use bytes::Bytes;

use super::class::KvError;

/// The highest value to which the key length limit can be set, in bytes. It ensures that several keys fit in
/// one page of a key listing.
pub const KEY_BYTES_CEILING: usize = 4 << 10;

/// The upper bound for the value size limit in bytes. A value must fit in a 1 MiB message with its key and
/// version.
pub const VALUE_BYTES_CEILING: usize = 768 << 10;

/// The maximum number of keys in one page.
pub const PAGE_KEYS_MAX: usize = 1_000;

/// The maximum total size of the keys in one page: half a message, which leaves space for versions and
/// lengths.
pub(super) const PAGE_BYTES_MAX: usize = 512 << 10;

/// The size limits of a key-value store. A limit above its ceiling is reduced to the ceiling.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KvLimits {
    /// The maximum key length in bytes, up to [`KEY_BYTES_CEILING`].
    pub key_bytes_max: usize,
    /// The maximum value size in bytes, up to [`VALUE_BYTES_CEILING`].
    pub value_bytes_max: usize,
    /// The maximum total size of all keys and values in bytes.
    pub bytes_max: u64,
    /// The maximum number of keys. Each has a memory overhead of a few hundred bytes.
    pub keys_max: usize,
}

impl Default for KvLimits {
    /// Returns the default limits: 512 bytes per key, 64 KiB per value, 16 MiB in total, and 10,000 keys.
    fn default() -> Self {
        Self { key_bytes_max: 512, value_bytes_max: 64 << 10, bytes_max: 16 << 20, keys_max: 10_000 }
    }
}

impl KvLimits {
    /// Returns the limits clamped to their ceilings.
    pub(super) fn within_ceilings(self) -> Self {
        Self {
            key_bytes_max: self.key_bytes_max.min(KEY_BYTES_CEILING),
            value_bytes_max: self.value_bytes_max.min(VALUE_BYTES_CEILING),
            ..self
        }
    }

    pub(super) fn check(&self, key: &str, value: &Bytes) -> Result<(), KvError> {
        if key.is_empty() || key.len() > self.key_bytes_max {
            return Err(KvError::Key { bytes: key.len() as u64, bytes_max: self.key_bytes_max as u64 });
        }
        if value.len() > self.value_bytes_max {
            return Err(KvError::Value { bytes: value.len() as u64, bytes_max: self.value_bytes_max as u64 });
        }
        Ok(())
    }
}
