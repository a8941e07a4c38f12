//! The key-value job class and its requests and replies.

use std::fmt;

use bytes::Bytes;
use phalanx_jobs::{JobClass, Nothing};
use serde::{Deserialize, Serialize};

/// The job class of the key-value store. A worker provides it once its application registers a
/// [`KvStore`](super::KvStore).
#[derive(Debug)]
pub struct Kv;

impl JobClass for Kv {
    const NAME: &'static str = "driver.kv";
    const VERSION: u32 = 1;
    type Request = KvRequest;
    type Reply = KvReply;
    type Task = Nothing;
    type Output = Nothing;
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = Nothing;
    type Error = KvError;
}

/// The version of a value. Versions increase across the whole store, so a key that is deleted and set again
/// never repeats one. A version also identifies the store instance, so none from before a restart matches
/// afterwards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Version {
    /// The identifier of the store instance, which changes each time the worker starts.
    pub life: u64,
    /// The sequence number of the change within the store instance, starting at 1.
    pub number: u64,
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}.{}", self.life >> 32, self.number)
    }
}

/// The precondition of a put or delete.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// Unconditionally.
    Always,
    /// Only if the key is absent.
    Absent,
    /// Only if the key has this version.
    Is(Version),
}

/// A request to a worker's key-value store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KvRequest {
    /// Get the value of a key.
    Get {
        /// The key to read.
        key: String,
    },
    /// Set the value of a key.
    Put {
        /// The key to set.
        key: String,
        /// The new value.
        value: Bytes,
        /// The precondition for setting the value.
        condition: Condition,
    },
    /// Remove a key.
    Delete {
        /// The key to remove.
        key: String,
        /// The precondition for removing the key.
        condition: Condition,
    },
    /// List a page of keys.
    List {
        /// The prefix that listed keys must have.
        prefix: String,
        /// The key after which the page starts, or `None` for the first page.
        after: Option<String>,
        /// The maximum number of keys to list, capped at [`PAGE_KEYS_MAX`](super::PAGE_KEYS_MAX).
        keys_max: u32,
    },
    /// Get the store's usage and limits.
    Usage,
}

/// The response to a [`KvRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KvReply {
    /// The key's value, or `None` if the key does not exist.
    Value(Option<Versioned>),
    /// The value was set and has this version.
    Put(Version),
    /// Whether the key existed before the delete.
    Deleted(bool),
    /// A page of keys.
    Page(Page),
    /// The store's usage and limits.
    Usage(KvUsage),
}

/// A value and its version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versioned {
    /// The version of the value.
    pub version: Version,
    /// The stored bytes.
    pub value: Bytes,
}

/// A page of keys in sorted order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// The keys in this page.
    pub keys: Vec<Listed>,
    /// Whether more keys follow. To get them, list again after the last key.
    pub more: bool,
}

/// An entry in a page of keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    /// The listed key.
    pub key: String,
    /// The version of the key's value.
    pub version: Version,
    /// The length of the key's value in bytes.
    pub value_bytes: u64,
}

/// The usage and limits of a worker's key-value store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KvUsage {
    /// The number of stored keys.
    pub keys: u64,
    /// The maximum number of keys.
    pub keys_max: u64,
    /// The total size of all keys and values in bytes.
    pub bytes: u64,
    /// The maximum total size of keys and values in bytes.
    pub bytes_max: u64,
}

/// The reason why the key-value store rejected a change. The store is unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum KvError {
    /// The change's precondition does not hold.
    #[error("the condition does not hold, because the key has {}: read it again and retry", .present.map_or("no version".to_owned(), |version| format!("version {version}")))]
    Conflict {
        /// The key's current version, or `None` if the key does not exist.
        present: Option<Version>,
    },
    /// The key is empty or too long.
    #[error("invalid key length {bytes}: use a key of 1 to {bytes_max} bytes")]
    Key {
        /// The key's length in bytes.
        bytes: u64,
        /// The maximum key length in bytes.
        bytes_max: u64,
    },
    /// The value is too large.
    #[error(
        "the value ({bytes} bytes) exceeds the limit of {bytes_max} bytes: send it as a file, or raise \
         `value_bytes_max` on the worker"
    )]
    Value {
        /// The value's length in bytes.
        bytes: u64,
        /// The maximum value length in bytes.
        bytes_max: u64,
    },
    /// The change would exceed the store's total size limit.
    #[error(
        "the key-value store is full (limit: {bytes_max} bytes): delete some keys, or raise `bytes_max` \
         on the worker"
    )]
    BytesFull {
        /// The maximum total size of keys and values in bytes.
        bytes_max: u64,
    },
    /// The change would exceed the maximum number of keys.
    #[error(
        "the key-value store has reached its key limit ({keys_max}): delete some keys, or raise \
         `keys_max` on the worker"
    )]
    KeysFull {
        /// The maximum number of keys.
        keys_max: u64,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_match_the_released_vectors() {
        test_kit::check_vectors!("kv": KvRequest, KvReply, KvError);
    }
}
