//! Reads the records that 0.1.12 and earlier kept in the gossiped metadata, until they are imported.

use std::sync::Arc;

use bytes::Bytes;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_metadata::{Entry, Key};

use super::Records;
use super::local::LocalCopy;
use super::table::RecordTable;
use crate::shared::tables::{Mirror, table as metadata_table};

/// Copies one table of the metadata into the local copy.
pub(super) struct GossipMirror {
    pub(super) table: RecordTable,
    pub(super) local: Arc<LocalCopy>,
}

impl Mirror for GossipMirror {
    fn changed(&self, name: &str, entry: Option<Entry<'_>>) {
        self.local.set_gossiped(self.table, name, entry.map(|entry| entry.value.clone()));
    }

    fn replaced(&self, entries: &mut dyn Iterator<Item = Entry<'_>>) {
        let mut gone: SortedMap<_, _> = self.local.list(self.table, "").into_iter().collect();
        for entry in entries {
            if gone.remove(entry.key.name()).is_none_or(|known| known.value != *entry.value) {
                self.changed(entry.key.name(), Some(entry));
            }
        }
        gone.keys().for_each(|name| self.changed(name, None));
    }
}

pub(super) fn metadata_key(table: RecordTable, name: &str) -> Key {
    Key::new(metadata_table(table.name), name).expect("the names of records are short and printable")
}

impl Records {
    /// Returns the keys, timestamps and values that the metadata has for `tables`, including deleted objects.
    pub(super) async fn export(&self, tables: &[RecordTable]) -> Vec<(String, u64, Option<Bytes>)> {
        let mut rows = Vec::new();
        for (key, unix_ms, value) in self.0.metadata.last_writes().await {
            let table = tables.iter().find(|table| table.name == key.table().as_str());
            rows.extend(table.map(|table| (table.key(key.name()), unix_ms, value)));
        }
        let live = rows.iter().filter(|(_, _, value)| value.is_some());
        let live: SortedSet<String> = live.map(|(key, ..)| key.clone()).collect();
        // A child counts only while it and its parent exist.
        rows.retain(|(key, _, value)| {
            key.split_once('\0').is_none_or(|(parent, _)| value.is_some() && live.contains(parent))
        });
        rows
    }
}
