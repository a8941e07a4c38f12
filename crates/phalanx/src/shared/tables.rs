//! The metadata tables of a control node: their names, merge rules and local mirrors.
//!
//! Each component declares its own tables, and they are collected when the control node is assembled.

use std::collections::BTreeMap;
use std::sync::Arc;

use phalanx_metadata::{Entry, Metadata, MetadataConfig, MetadataEvent, Rule, Table};

/// A table's name and the rule by which its records are merged.
pub(crate) type TableSpec = (&'static str, Rule);

/// Returns the built-in table with the given name.
pub(crate) fn table(name: &'static str) -> Table {
    Table::new(name).expect("built-in table names are valid")
}

/// A decoded local copy of a metadata table, for readers that need its records without waiting. The methods
/// run on the async task that drives the metadata, so they must return quickly.
pub(crate) trait Mirror: Send + Sync {
    /// Updates one record. `entry` is `None` if the record was removed.
    fn changed(&self, name: &str, entry: Option<Entry<'_>>);
    /// Replaces all records with `entries`.
    fn replaced(&self, entries: &mut dyn Iterator<Item = Entry<'_>>);
}

/// The tables of a control node.
#[derive(Default)]
pub(crate) struct Tables {
    rules: BTreeMap<Table, Rule>,
    mirrors: BTreeMap<Table, Arc<dyn Mirror>>,
}

impl Tables {
    /// Adds a table.
    pub(crate) fn with(mut self, declared: TableSpec) -> Self {
        let (name, rule) = declared;
        let former = self.rules.insert(table(name), rule);
        debug_assert!(former.is_none(), "duplicate table name {name}");
        self
    }

    /// Adds a metadata table, together with the `mirror` that keeps a local copy of the table's contents.
    pub(crate) fn with_mirror(mut self, declared: TableSpec, mirror: Arc<dyn Mirror>) -> Self {
        self.mirrors.insert(table(declared.0), mirror);
        self.with(declared)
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
                    false
                }
                None => true,
            },
            MetadataEvent::Everything => {
                for (table, mirror) in &self.mirrors {
                    mirror.replaced(&mut core.table(table));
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
        let tables = Tables::default().with(("kept", Rule::LastWriter)).with(("lost", Rule::Greatest));
        let is_stored = |name| {
            let key = Key::new(table(name), "a").unwrap();
            tables.is_stored(&MetadataEvent::Changed(key))
        };
        assert!(is_stored("kept") && !is_stored("lost") && !is_stored("unknown"));
        assert!(tables.is_stored(&MetadataEvent::Everything));
        assert_eq!(tables.config().tables.len(), 2);
    }
}
