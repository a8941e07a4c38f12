//! The in-memory table of the key-value store: values, versions and limits.
//!
//! The table performs no I/O. The handler only forwards requests to it.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use super::class::{Condition, KvError, KvUsage, Listed, Page, Version, Versioned};
use super::limits::{KvLimits, PAGE_BYTES_MAX, PAGE_KEYS_MAX};

/// The stored value of one key and its version number.
#[derive(Debug, Clone)]
struct Slot {
    number: u64,
    value: Bytes,
}

/// An in-memory table of versioned keys and values. Each operation is atomic.
#[derive(Debug)]
pub struct Table {
    limits: KvLimits,
    life: u64,
    last_number: u64,
    bytes: u64,
    slots: BTreeMap<String, Slot>,
}

impl Table {
    /// Creates an empty table. `life` becomes part of each value's version, so that versions from different
    /// tables differ. It should be random.
    #[must_use]
    pub fn new(limits: KvLimits, life: u64) -> Self {
        Self { limits, life, last_number: 0, bytes: 0, slots: BTreeMap::new() }
    }

    /// Returns a key's value and version, or `None` if the key does not exist.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<Versioned> {
        let slot = self.slots.get(key)?;
        Some(Versioned { version: self.version(slot.number), value: slot.value.clone() })
    }

    /// Sets a value if `condition` holds, and returns its new version.
    ///
    /// # Errors
    ///
    /// [`KvError`] if the condition or a limit is violated. The table is unchanged.
    pub fn put(&mut self, key: &str, value: Bytes, condition: Condition) -> Result<Version, KvError> {
        self.check_put(key, &value, condition)?;
        self.set(key.to_owned(), value);
        Ok(self.version(self.last_number))
    }

    /// Checks whether [`put`](Self::put) would currently succeed.
    pub(super) fn check_put(&self, key: &str, value: &Bytes, condition: Condition) -> Result<(), KvError> {
        self.check(key, condition)?;
        self.limits.check(key, value)?;
        if self.bytes_with(key, value) > self.limits.bytes_max {
            return Err(KvError::BytesFull { bytes_max: self.limits.bytes_max });
        }
        if !self.slots.contains_key(key) && self.slots.len() >= self.limits.keys_max {
            return Err(KvError::KeysFull { keys_max: self.limits.keys_max as u64 });
        }
        Ok(())
    }

    /// Sets a value without checking the limits. The value was either checked already or loaded from disk.
    pub(super) fn set(&mut self, key: String, value: Bytes) {
        self.last_number += 1;
        self.bytes = self.bytes_with(&key, &value);
        self.slots.insert(key, Slot { number: self.last_number, value });
    }

    /// Returns what the table's total size would be with `key` set to `value`.
    fn bytes_with(&self, key: &str, value: &Bytes) -> u64 {
        let before = self.slots.get(key).map_or(0, |slot| size(key, &slot.value));
        // The old value is included in `bytes`, so this cannot underflow.
        self.bytes - before + size(key, value)
    }

    /// Removes a key if `condition` holds, and returns whether it existed.
    ///
    /// # Errors
    ///
    /// [`KvError::Conflict`] if the condition does not hold. The table is unchanged.
    pub fn delete(&mut self, key: &str, condition: Condition) -> Result<bool, KvError> {
        self.check(key, condition)?;
        let Some(slot) = self.slots.remove(key) else { return Ok(false) };
        self.bytes -= size(key, &slot.value);
        Ok(true)
    }

    /// Returns whether [`delete`](Self::delete) would currently remove the key.
    pub(super) fn check_delete(&self, key: &str, condition: Condition) -> Result<bool, KvError> {
        self.check(key, condition)?;
        Ok(self.slots.contains_key(key))
    }

    /// Returns one sorted page of the keys that start with `prefix` and sort after `after`.
    #[must_use]
    pub fn list(&self, prefix: &str, after: Option<&str>, keys_max: u32) -> Page {
        let limit = usize::try_from(keys_max).unwrap_or(usize::MAX).clamp(1, PAGE_KEYS_MAX);
        // If `after` sorts before the prefix, start at the prefix. If it sorts past the prefix range, the
        // page is empty.
        let from = match after {
            Some(after) if after >= prefix => Bound::Excluded(after),
            _ => Bound::Included(prefix),
        };
        let mut page = Page { keys: Vec::new(), more: false };
        let mut bytes = 0;
        for (key, slot) in self.slots.range::<str, _>((from, Bound::Unbounded)) {
            if !key.starts_with(prefix) {
                break;
            }
            bytes += key.len();
            if page.keys.len() >= limit || (bytes > PAGE_BYTES_MAX && !page.keys.is_empty()) {
                page.more = true;
                break;
            }
            let version = self.version(slot.number);
            page.keys.push(Listed { key: key.clone(), version, value_bytes: slot.value.len() as u64 });
        }
        page
    }

    /// Returns the table's usage and limits.
    #[must_use]
    pub fn usage(&self) -> KvUsage {
        KvUsage {
            keys: self.slots.len() as u64,
            keys_max: self.limits.keys_max as u64,
            bytes: self.bytes,
            bytes_max: self.limits.bytes_max,
        }
    }

    fn version(&self, number: u64) -> Version {
        Version { life: self.life, number }
    }

    fn check(&self, key: &str, condition: Condition) -> Result<(), KvError> {
        let present = self.slots.get(key).map(|slot| self.version(slot.number));
        let holds = match condition {
            Condition::Always => true,
            Condition::Absent => present.is_none(),
            Condition::Is(version) => present == Some(version),
        };
        if holds { Ok(()) } else { Err(KvError::Conflict { present }) }
    }
}

fn size(key: &str, value: &Bytes) -> u64 {
    (key.len() + value.len()) as u64
}

#[cfg(test)]
mod tests;
