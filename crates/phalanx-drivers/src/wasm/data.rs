//! A module's in-memory key-value data, shared by all its versions and guests. It is lost when the worker's
//! process exits.

use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use phalanx_base::sorted::SortedMap;

/// A module's size-limited key-value store.
#[derive(Debug, Default)]
pub(super) struct Data(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    values: SortedMap<Vec<u8>, Bytes>,
    bytes: usize,
}

/// The capacity limits of a module's key-value store.
#[derive(Debug, Clone, Copy)]
pub(super) struct Bounds {
    pub(super) bytes_max: usize,
    pub(super) keys_max: usize,
}

/// The error for a write that would exceed the store's limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Full;

impl Data {
    /// Locks the table for one in-memory operation.
    fn with<T>(&self, work: impl FnOnce(&mut Table) -> T) -> T {
        work(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(super) fn read(&self, key: &[u8]) -> Option<Bytes> {
        self.with(|table| table.values.get(key).cloned())
    }

    /// Sets a value, or fails without changes if a limit would be exceeded.
    pub(super) fn write(&self, bounds: Bounds, key: Vec<u8>, value: Bytes) -> Result<(), Full> {
        self.with(|table| {
            let before = table.values.get(&key).map(|value| key.len() + value.len());
            // The old value is included in `bytes`, so this cannot underflow.
            let bytes = table.bytes - before.unwrap_or(0) + key.len() + value.len();
            let is_one_more = before.is_none() && table.values.len() >= bounds.keys_max;
            if bytes > bounds.bytes_max || is_one_more {
                return Err(Full);
            }
            table.bytes = bytes;
            table.values.insert(key, value);
            Ok(())
        })
    }

    /// Removes a key and returns whether it existed.
    pub(super) fn delete(&self, key: &[u8]) -> bool {
        self.with(|table| match table.values.remove(key) {
            Some(value) => {
                table.bytes -= key.len() + value.len();
                true
            }
            None => false,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn data_behaves_like_a_bounded_map(
            actions in prop::collection::vec((0_u8..6, prop::option::of(0_usize..12)), 0..80),
        ) {
            let (data, bounds) = (Data::default(), Bounds { bytes_max: 24, keys_max: 4 });
            let mut model: BTreeMap<Vec<u8>, Bytes> = BTreeMap::new();
            for (key, value) in actions {
                let key = vec![key];
                match value {
                    Some(length) => {
                        let value = Bytes::from(vec![b'v'; length]);
                        let mut next = model.clone();
                        next.insert(key.clone(), value.clone());
                        let bytes: usize = next.iter().map(|(key, value)| key.len() + value.len()).sum();
                        let fits = bytes <= bounds.bytes_max && next.len() <= bounds.keys_max;
                        prop_assert_eq!(data.write(bounds, key.clone(), value).is_ok(), fits);
                        if fits {
                            model = next;
                        }
                    }
                    None => prop_assert_eq!(data.delete(&key), model.remove(&key).is_some()),
                }
                prop_assert_eq!(data.read(&key), model.get(&key).cloned());
            }
        }
    }
}
