//! Transactions on the key-value map, and the entries that reads return.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::error::StateError;

/// The size limit of a key.
const KEY_BYTES_MAX: usize = 1_024;

/// The size limit of a transaction, and so of a value.
pub(crate) const TRANSACTION_BYTES_MAX: usize = 1 << 20;

/// The bytes that each key counts for in addition to its text and its value.
const KEY_OVERHEAD: usize = 32;

/// Returns the number of bytes that a key and its value count for, toward size limits and the quota.
pub(crate) fn weight(key: &str, value: &[u8]) -> usize {
    key.len() + value.len() + KEY_OVERHEAD
}

/// Returns the key under which a namespace stores `key`. Zero bytes are escaped, because they would make the key a
/// part of another object. The escaping keeps order and prefixes.
pub(crate) fn qualified(namespace: &str, key: &str) -> String {
    namespace.to_owned() + &key.replace('\x01', "\x01\x03").replace('\0', "\x01\x02")
}

/// The inverse of [`qualified`]. Returns `None` for a key of another namespace.
pub(crate) fn unqualified(namespace: &str, key: &str) -> Option<String> {
    Some(key.strip_prefix(namespace)?.replace("\x01\x02", "\0").replace("\x01\x03", "\x01"))
}

/// A key and its value.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StateEntry {
    /// The key.
    pub key: String,
    /// The value.
    pub value: Bytes,
    /// The revision of the transaction that last wrote the key. Every later transaction has a greater one.
    pub revision: u64,
}

/// Changes that take effect together, in order, and only if all conditions hold. The conditions refer to the
/// state before the transaction.
///
/// A key has at most 1,000 bytes, and a transaction at most 1 MiB.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[must_use = "a transaction does nothing until it is committed"]
pub struct Transaction {
    pub(crate) conditions: Vec<Condition>,
    pub(crate) operations: Vec<Operation>,
    /// The conditions on locks, whose keys lie outside the namespace. They move to `conditions` before the
    /// transaction is sent.
    #[serde(skip)]
    pub(crate) locks: Vec<Condition>,
}

/// The revision that a key must have, or `None` if it must be absent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Condition {
    pub(crate) key: String,
    pub(crate) revision: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Operation {
    Put(String, Bytes),
    Delete(String),
    DeletePrefix(String),
}

impl Transaction {
    /// Returns an empty transaction.
    pub fn new() -> Self {
        Self::default()
    }

    /// Requires that `key` was last written at `revision`.
    pub fn if_revision(mut self, key: impl Into<String>, revision: u64) -> Self {
        self.conditions.push(Condition { key: key.into(), revision: Some(revision) });
        self
    }

    /// Requires that `key` does not exist.
    pub fn if_absent(mut self, key: impl Into<String>) -> Self {
        self.conditions.push(Condition { key: key.into(), revision: None });
        self
    }

    /// Sets the value of `key`.
    pub fn put(mut self, key: impl Into<String>, value: impl Into<Bytes>) -> Self {
        self.operations.push(Operation::Put(key.into(), value.into()));
        self
    }

    /// Deletes `key`, if it exists.
    pub fn delete(mut self, key: impl Into<String>) -> Self {
        self.operations.push(Operation::Delete(key.into()));
        self
    }

    /// Deletes every key that starts with `prefix`.
    pub fn delete_prefix(mut self, prefix: impl Into<String>) -> Self {
        self.operations.push(Operation::DeletePrefix(prefix.into()));
        self
    }

    /// Moves all keys into a namespace.
    pub(crate) fn within(mut self, namespace: &str) -> Self {
        let written = self.operations.iter_mut().map(|operation| match operation {
            Operation::Put(key, _) | Operation::Delete(key) | Operation::DeletePrefix(key) => key,
        });
        for key in written.chain(self.conditions.iter_mut().map(|condition| &mut condition.key)) {
            *key = qualified(namespace, key);
        }
        self.conditions.splice(..0, std::mem::take(&mut self.locks));
        self
    }

    /// Returns the keys of the conditions and operations, each with the value that it writes.
    fn keys(&self) -> impl Iterator<Item = (&str, &[u8])> {
        let written = self.operations.iter().map(|operation| match operation {
            Operation::Put(key, value) => (key.as_str(), value.as_ref()),
            Operation::Delete(key) | Operation::DeletePrefix(key) => (key.as_str(), &[][..]),
        });
        written.chain(self.conditions.iter().map(|condition| (condition.key.as_str(), &[][..])))
    }

    pub(crate) fn weight(&self) -> usize {
        self.keys().map(|(key, value)| weight(key, value)).sum::<usize>() + KEY_OVERHEAD
    }

    pub(crate) fn check_size(&self) -> Result<(), StateError> {
        let longest_key = self.keys().map(|(key, _)| key.len()).max().unwrap_or(0);
        let sizes =
            [("key", longest_key, KEY_BYTES_MAX), ("transaction", self.weight(), TRANSACTION_BYTES_MAX)];
        match sizes.into_iter().find(|(_, bytes, bytes_max)| bytes > bytes_max) {
            Some((what, bytes, bytes_max)) => Err(StateError::TooLarge { what, bytes, bytes_max }),
            None => Ok(()),
        }
    }
}
