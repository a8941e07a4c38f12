//! Tables of records, their keys in the cluster state, and writes to them.

use bytes::Bytes;
use phalanx_consensus::Transaction;
use phalanx_consensus::internal::{CORE, CORE_CLAIMS};

/// A table of records, each with a name and a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordTable {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Root,
    /// The name of the parent table.
    Child(&'static str),
    Claims,
}

impl RecordTable {
    /// Returns a table whose records are independent objects. No table's name may be a prefix of a sibling's.
    #[must_use]
    pub const fn new(name: &'static str) -> Self {
        Self { name, kind: Kind::Root }
    }

    /// Returns a table whose records belong to those of this one, and move with them when two clusters merge. A
    /// child's name is that of its parent, optionally followed by a space and more text.
    #[must_use]
    pub const fn child(self, name: &'static str) -> Self {
        Self { name, kind: Kind::Child(self.name) }
    }

    /// Returns a table of claims and locks. A takeover, a recovery, a merge and an upgrade empty it.
    #[must_use]
    pub const fn claims(name: &'static str) -> Self {
        Self { name, kind: Kind::Claims }
    }

    /// Returns the name of the record that `key` stores, if that belongs to this table.
    pub(crate) fn name_in(self, key: &str) -> Option<String> {
        let (table, name) = parse_key(key)?;
        (table == self.name).then_some(name)
    }

    /// Adds the condition that a record has this revision, or that it does not exist.
    pub(crate) fn require(self, transaction: Transaction, name: &str, revision: Option<u64>) -> Transaction {
        match revision {
            Some(revision) => transaction.if_revision(self.key(name), revision),
            None => transaction.if_absent(self.key(name)),
        }
    }

    /// Returns a record's key in the cluster state.
    pub(super) fn key(self, name: &str) -> String {
        let table = self.name;
        match self.kind {
            Kind::Root => format!("{CORE}{table}/{name}"),
            Kind::Claims => format!("{CORE_CLAIMS}{table}/{name}"),
            Kind::Child(parent) => {
                let (root, rest) = name.split_at(name.find(' ').unwrap_or(name.len()));
                format!("{CORE}{parent}/{root}\0{table}{rest}")
            }
        }
    }
}

/// The inverse of [`RecordTable::key`]. Returns the names of the table and of the record.
pub(super) fn parse_key(key: &str) -> Option<(&str, String)> {
    let (table, name) = key.strip_prefix(CORE).or_else(|| key.strip_prefix(CORE_CLAIMS))?.split_once('/')?;
    let Some((root, child)) = name.split_once('\0') else { return Some((table, name.to_owned())) };
    let (table, rest) = child.split_at(child.find(' ').unwrap_or(child.len()));
    Some((table, format!("{root}{rest}")))
}

/// The value of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The encoded value.
    pub value: Bytes,
    /// The revision of the write that stored it. Before the import, it has a meaning only on this node.
    pub revision: u64,
}

/// Changes to records that take effect together, in order, and only if all conditions hold.
#[derive(Debug, Clone, Default)]
#[must_use = "a write does nothing until it is committed"]
pub struct Write {
    pub(super) conditions: Vec<(RecordTable, String, Option<u64>)>,
    pub(super) operations: Vec<(RecordTable, String, Operation)>,
}

#[derive(Debug, Clone)]
pub(super) enum Operation {
    Put(Bytes),
    Delete,
    DeleteChildren,
}

impl Write {
    /// Returns a write that changes nothing.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns whether the write changes nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }

    /// Requires that a record has this revision, or that it does not exist.
    pub fn if_revision(mut self, table: RecordTable, name: &str, revision: Option<u64>) -> Self {
        self.conditions.push((table, name.to_owned(), revision));
        self
    }

    /// Sets the value of a record.
    pub fn put(self, table: RecordTable, name: &str, value: impl Into<Bytes>) -> Self {
        self.with(table, name, Operation::Put(value.into()))
    }

    /// Deletes a record, if it exists.
    pub fn delete(self, table: RecordTable, name: &str) -> Self {
        self.with(table, name, Operation::Delete)
    }

    /// Deletes the records of a child table that belong to `parent`.
    pub fn delete_children(self, table: RecordTable, parent: &str) -> Self {
        debug_assert!(matches!(table.kind, Kind::Child(_)));
        self.with(table, parent, Operation::DeleteChildren)
    }

    fn with(mut self, table: RecordTable, name: &str, operation: Operation) -> Self {
        self.operations.push((table, name.to_owned(), operation));
        self
    }

    pub(super) fn into_transaction(self) -> Transaction {
        let mut transaction = Transaction::new();
        for (table, name, revision) in self.conditions {
            transaction = table.require(transaction, &name, revision);
        }
        for (table, name, operation) in self.operations {
            transaction = match operation {
                Operation::Put(value) => transaction.put(table.key(&name), value),
                Operation::Delete => transaction.delete(table.key(&name)),
                Operation::DeleteChildren => transaction.delete_prefix(table.key(&name)),
            };
        }
        transaction
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_stable_and_parse_back() {
        const JOBS: RecordTable = RecordTable::new("jobs");
        for (table, name, key) in [
            (JOBS, "shop/web", "core/jobs/shop/web"),
            (JOBS.child("instances"), "shop/web #0", "core/jobs/shop/web\0instances #0"),
            (JOBS.child("job-records"), "web", "core/jobs/web\0job-records"),
            (RecordTable::claims("job-claims"), "web", "claim/core/job-claims/web"),
        ] {
            assert_eq!(table.key(name), key);
            assert_eq!(parse_key(key), Some((table.name, name.to_owned())));
        }
    }
}
