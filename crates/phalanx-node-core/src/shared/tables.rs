//! The metadata tables of a control node: their names, merge rules and local mirrors.
//!
//! Each service declares its own tables before the control node runs.

use std::collections::BTreeMap;
use std::sync::Arc;

use phalanx_base::sorted::SortedMap;
use phalanx_metadata::{Entry, Metadata, MetadataConfig, MetadataEvent, Order, Rule, Table};

/// A table's name and the rule by which its records are merged.
pub type TableSpec = (&'static str, Rule);

/// Returns the built-in table with the given name.
pub fn table(name: &'static str) -> Table {
    Table::new(name).expect("built-in table names are valid")
}

/// A decoded local copy of a metadata table, for readers that need its records without waiting. The methods
/// run on the async task that drives the metadata, so they must return quickly.
pub trait Mirror: Send + Sync {
    /// Updates one record. `entry` is `None` if the record was removed.
    fn changed(&self, name: &str, entry: Option<Entry<'_>>);
    /// Replaces all records with `entries`.
    fn replaced(&self, entries: &mut dyn Iterator<Item = Entry<'_>>);
    /// Reports the order of a record's tombstone, after the removal itself.
    fn removed(&self, _name: &str, _order: Order) {}
}

/// The tables of a control node.
#[derive(Default)]
pub(crate) struct Tables {
    rules: BTreeMap<Table, Rule>,
    mirrors: SortedMap<Table, Arc<dyn Mirror>>,
}

impl Tables {
    /// Adds a table, and the mirror that keeps a local copy of its contents, if it has one.
    pub(crate) fn add(&mut self, (name, rule): TableSpec, mirror: Option<Arc<dyn Mirror>>) {
        let former = self.rules.insert(table(name), rule);
        debug_assert!(former.is_none(), "duplicate table name {name}");
        self.mirrors.extend(mirror.map(|mirror| (table(name), mirror)));
    }

    /// Returns the metadata configuration with all tables and their rules.
    pub(crate) fn config(&self) -> MetadataConfig {
        MetadataConfig { tables: self.rules.clone(), ..MetadataConfig::default() }
    }

    /// Returns whether the event affects data that is persisted across a full cluster restart.
    pub(crate) fn is_stored(&self, event: &MetadataEvent) -> bool {
        match event {
            MetadataEvent::Changed(key) => self.rules.get(key.table()) == Some(&Rule::LastWriter),
            MetadataEvent::Everything => true,
        }
    }

    /// Passes a metadata change to the decoded local copies (mirrors) of the tables. Returns whether the
    /// change can affect a table that has no mirror.
    pub(crate) fn notify_mirrors(&self, core: &Metadata, event: &MetadataEvent) -> bool {
        match event {
            MetadataEvent::Changed(key) => match self.mirrors.get(key.table()) {
                Some(mirror) => {
                    mirror.changed(key.name(), core.value(key));
                    if let Some(order) = core.removal(key) {
                        mirror.removed(key.name(), order);
                    }
                    false
                }
                None => true,
            },
            MetadataEvent::Everything => {
                for (table, mirror) in &self.mirrors {
                    mirror.replaced(&mut core.table(table));
                    for (key, order) in core.removals(table) {
                        mirror.removed(key.name(), order);
                    }
                }
                true
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use phalanx_metadata::Key;

    #[test]
    fn only_last_writer_tables_are_persisted() {
        let mut tables = Tables::default();
        tables.add(("kept", Rule::LastWriter), None);
        tables.add(("lost", Rule::Greatest), None);
        let is_stored = |name| {
            let key = Key::new(table(name), "a").unwrap();
            tables.is_stored(&MetadataEvent::Changed(key))
        };
        assert!(is_stored("kept") && !is_stored("lost") && !is_stored("unknown"));
        assert!(tables.is_stored(&MetadataEvent::Everything));
        assert_eq!(tables.config().tables.len(), 2);
    }
}
