//! A control node's in-memory copy of the records, which follows whichever backend is in use.

use std::ops::Bound;
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard};

use bytes::Bytes;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_consensus::StateEntry;
use tokio::sync::watch;

use super::table::{Record, RecordTable, parse_key};

/// Receives the changes to a table in order, before the write that made them returns. It runs on the thread that
/// applies them, so it must return quickly.
pub trait RecordObserver: Send + Sync {
    /// Handles a new value, or `None` if the record was deleted.
    fn changed(&self, name: &str, value: Option<&Bytes>);
}

/// The place in which a node keeps the records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Backend {
    /// The node has not seen a record.
    Undecided,
    /// The node reads the gossiped metadata, and writes nothing until it has imported that into the cluster state.
    Importing,
    /// The cluster state. This is final.
    Raft,
}

impl Backend {
    fn reads_gossip(self) -> bool {
        self == Self::Importing
    }
}

/// A table's name, a record's name, and the new record.
type Change = (String, String, Option<Record>);

/// Records by the names of their tables, and their own. No table is empty.
#[derive(Default)]
struct Tables(SortedMap<String, SortedMap<String, Record>>);

impl Tables {
    fn get(&self, table: &str, name: &str) -> Option<&Record> {
        self.0.get(table)?.get(name)
    }

    fn apply(&mut self, (table, name, record): Change) {
        let records = self.0.entry(table.clone()).or_default();
        match record {
            Some(record) => records.insert(name, record),
            None => records.remove(&name),
        };
        if records.is_empty() {
            self.0.remove(&table);
        }
    }

    /// Returns the changes that turn these tables into `other`.
    fn changes_to(&self, other: &Self) -> Vec<Change> {
        let tables = self.0.iter().chain(&other.0);
        let names: SortedSet<_> =
            tables.flat_map(|(table, rows)| rows.keys().map(move |name| (table, name))).collect();
        let changed =
            names.into_iter().filter(|(table, name)| self.get(table, name) != other.get(table, name));
        changed.map(|(table, name)| (table.clone(), name.clone(), other.get(table, name).cloned())).collect()
    }
}

struct Copies {
    backend: Backend,
    raft: Tables,
    gossip: Tables,
    /// The number of changes to `gossip`, which serves as their revision.
    gossip_revision: u64,
    /// Whether the node has a replica of the cluster state.
    has_state: bool,
}

impl Copies {
    fn visible(&self) -> &Tables {
        if self.backend.reads_gossip() { &self.gossip } else { &self.raft }
    }

    /// Applies changes to the cluster state, and returns those that readers see.
    fn apply_raft(&mut self, mut changes: Vec<Change>) -> Vec<Change> {
        self.has_state = true;
        changes.iter().for_each(|change| self.raft.apply(change.clone()));
        changes.retain(|_| !self.backend.reads_gossip());
        changes
    }

    fn switch(&mut self, backend: Backend) -> Vec<Change> {
        let before = std::mem::replace(&mut self.backend, backend);
        match (before.reads_gossip(), backend.reads_gossip()) {
            (false, true) => self.raft.changes_to(&self.gossip),
            (true, false) => std::mem::take(&mut self.gossip).changes_to(&self.raft),
            _ => Vec::new(),
        }
    }
}

/// The facts about the local copy from which a node chooses its backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Summary {
    pub(super) backend: Backend,
    pub(super) has_state: bool,
    pub(super) has_raft_records: bool,
}

pub(crate) struct LocalCopy {
    copies: RwLock<Copies>,
    /// Locked during each change, which keeps the notifications in order.
    observers: Mutex<Vec<(RecordTable, Arc<dyn RecordObserver>)>>,
    pub(super) summary: watch::Sender<Summary>,
    /// Counts the changes that readers see.
    pub(super) changes: watch::Sender<u64>,
}

impl LocalCopy {
    pub(super) fn new(backend: Backend) -> Self {
        let (raft, gossip) = Default::default();
        Self {
            copies: RwLock::new(Copies { backend, raft, gossip, gossip_revision: 0, has_state: false }),
            observers: Mutex::default(),
            summary: watch::Sender::new(Summary { backend, has_state: false, has_raft_records: false }),
            changes: watch::Sender::default(),
        }
    }

    fn read(&self) -> RwLockReadGuard<'_, Copies> {
        self.copies.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn backend(&self) -> Backend {
        self.read().backend
    }

    pub(super) fn get(&self, table: RecordTable, name: &str) -> Option<Record> {
        self.read().visible().get(table.name, name).cloned()
    }

    /// Returns the records of a table whose names start with `prefix`, sorted by name.
    pub(super) fn list(&self, table: RecordTable, prefix: &str) -> Vec<(String, Record)> {
        let copies = self.read();
        let Some(records) = copies.visible().0.get(table.name) else { return Vec::new() };
        let from = records.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        let found = from.take_while(|(name, _)| name.starts_with(prefix));
        found.map(|(name, record)| (name.clone(), record.clone())).collect()
    }

    pub(super) fn parents(&self, table: RecordTable) -> Vec<String> {
        let copies = self.read();
        let Some(records) = copies.visible().0.get(table.name) else { return Vec::new() };

        let mut parents = Vec::new();
        let mut from = String::new();
        while let Some((name, _)) =
            records.range::<str, _>((Bound::Included(&*from), Bound::Unbounded)).next()
        {
            let parent = name.split_once(' ').map_or(&**name, |(parent, _)| parent);
            // The exclamation mark follows the space, so this skips the parent's other records.
            from = format!("{parent}!");
            parents.push(parent.to_owned());
        }
        parents
    }

    /// Adds an observer, and passes it the existing records.
    pub(super) fn observe(&self, table: RecordTable, observer: Arc<dyn RecordObserver>) {
        let mut observers = self.observers.lock().unwrap_or_else(PoisonError::into_inner);
        self.list(table, "").iter().for_each(|(name, record)| observer.changed(name, Some(&record.value)));
        observers.push((table, observer));
    }

    pub(super) fn switch_to_raft(&self) {
        self.change(|copies| copies.switch(Backend::Raft));
    }

    /// Applies a change to the gossiped metadata.
    pub(super) fn set_gossiped(&self, table: RecordTable, name: &str, value: Option<Bytes>) {
        self.change(|copies| {
            let mut changes = match copies.backend {
                Backend::Undecided if value.is_some() => copies.switch(Backend::Importing),
                Backend::Undecided | Backend::Raft => return Vec::new(),
                Backend::Importing => Vec::new(),
            };
            copies.gossip_revision += 1;
            let revision = copies.gossip_revision;
            let change =
                (table.name.to_owned(), name.to_owned(), value.map(|value| Record { value, revision }));
            copies.gossip.apply(change.clone());
            changes.push(change);
            changes
        });
    }

    /// Runs `change`, and announces the changes that it returns.
    fn change(&self, change: impl FnOnce(&mut Copies) -> Vec<Change>) {
        let observers = self.observers.lock().unwrap_or_else(PoisonError::into_inner);
        let mut copies = self.copies.write().unwrap_or_else(PoisonError::into_inner);
        let changes = change(&mut copies);
        let Copies { backend, has_state, .. } = *copies;
        let summary = Summary { backend, has_state, has_raft_records: !copies.raft.0.is_empty() };
        drop(copies);
        for (table, name, record) in &changes {
            for (_, observer) in observers.iter().filter(|(observed, _)| observed.name == table) {
                observer.changed(name, record.as_ref().map(|record| &record.value));
            }
        }
        self.summary.send_if_modified(|old| std::mem::replace(old, summary) != summary);
        if !changes.is_empty() {
            self.changes.send_modify(|count| *count += 1);
        }
    }
}

fn change_of(key: &str, entry: Option<&StateEntry>) -> Option<Change> {
    let (table, name) = parse_key(key)?;
    let record = entry.map(|entry| Record { value: entry.value.clone(), revision: entry.revision });
    Some((table.to_owned(), name, record))
}

impl phalanx_consensus::internal::Mirror for LocalCopy {
    fn changed(&self, keys: Vec<(String, Option<StateEntry>)>) {
        let changes = keys.iter().filter_map(|(key, entry)| change_of(key, entry.as_ref())).collect();
        self.change(|copies| copies.apply_raft(changes));
    }

    fn replaced(&self, entries: Vec<StateEntry>) {
        let mut tables = Tables::default();
        entries
            .iter()
            .filter_map(|entry| change_of(&entry.key, Some(entry)))
            .for_each(|new| tables.apply(new));
        self.change(|copies| copies.apply_raft(copies.raft.changes_to(&tables)));
    }
}
