//! Merges the objects of one group into another.
//!
//! The losing side exports the objects that it has changed since the two states forked. The winning group stages
//! them, and then compares each with its own version. The object whose root key was written or deleted later
//! wins whole. If the roots are equally old, the object with the latest write wins.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Bound;

use bytes::Bytes;
use phalanx_base::sorted::SortedSet;
use redb::{ReadOnlyTable, ReadTransaction, ReadableTable};

use super::map::{self, CLAIMS, CONFLICTS, KEY, Map, Rows, STAGED, TOMBSTONE, root_of, row_key, scan, text};
use super::{Result, STATE, decode};
use crate::command::{Command, Import, Inventory, Merge, Row, Version, encode};
use crate::network::CHUNK_BYTES;
use crate::rules::group::Group;
use crate::rules::handover::Handover;
use crate::rules::history::History;
use crate::transaction::weight;

/// The prefix, before a node's name, of the conflict that reports that the node has discarded writes. The value is the
/// location of its snapshot, or empty if it has no disk.
pub const DISCARDED: &str = "discarded/";

/// The prefix, before a node's name, of the conflict that reports that the node's forked replica was merged.
pub const FORKED: &str = "forked/";

/// The revision of a conflict's key, other than its root, that was written before the fork. If the winner lacks such a
/// key, the winner has deleted it.
const BEFORE_FORK: u64 = 0;

/// The objects that a detached replica has yet to send to the winning group.
pub(crate) struct Export {
    rows: ReadOnlyTable<&'static [u8], &'static [u8]>,
    roots: VecDeque<String>,
    /// The unsent rows of the current object.
    object: VecDeque<Row>,
    merge: Merge,
    is_first: bool,
    /// The winner's epoch and the next key to list, while an [`Inventory`] is due.
    inventory: Option<(u64, String)>,
    pub(crate) handover: Handover,
    /// The time of the last write.
    pub(crate) timestamp: u64,
}

impl Export {
    /// Finds the objects that `winner` may lack. Returns `None` if there is nothing to merge.
    pub(crate) fn new(reader: &ReadTransaction, winner: &Group, history: &History) -> Result<Option<Self>> {
        let rows = reader.open_table(STATE)?;
        let header = map::header(&rows)?;
        let Some(group) = &header.group else { return Ok(None) };
        let handover = Handover::plan((group, &header.history), header.revision, (winner, history));
        let (shared_revision, is_fork) = match handover {
            Handover::Nothing => return Ok(None),
            Handover::Discard => (u64::MAX, false),
            Handover::Import { shared_revision, is_fork } => (shared_revision, is_fork),
        };
        let mut roots = SortedSet::new();
        for kind in [KEY, TOMBSTONE] {
            scan(&rows, &[kind], |key, row| {
                if decode::<Version>(row)?.revision > shared_revision {
                    roots.insert(root_of(text(&key[1..])?).to_owned());
                }
                Ok(())
            })?;
        }
        let (claims, roots): (VecDeque<_>, VecDeque<_>) =
            roots.into_iter().partition(|root| root.starts_with(CLAIMS));
        let merge = Merge {
            shared_revision,
            revision: header.revision,
            is_parent: winner.parent() == Some(group.id) && !is_fork,
            has_claims: !claims.is_empty(),
        };
        // Without epochs, a restored disk may have reused the shared revisions.
        let lacks_tombstones = header.history.has_epochs() && map::pruned_revision(&rows)? > shared_revision;
        Ok(Some(Self {
            inventory: history.epochs.last().filter(|_| lacks_tombstones).map(|it| (it.id, String::new())),
            rows,
            roots,
            object: VecDeque::new(),
            merge,
            is_first: true,
            handover,
            timestamp: header.newest.timestamp,
        }))
    }

    /// Adds a conflict that reports an event to the operator. A repeated import writes the same key.
    pub(crate) fn add_notice(&mut self, name: &str, value: String) {
        let (key, version) = (
            format!("{CONFLICTS}{}/{name}", self.timestamp),
            Version { revision: 0, timestamp: self.timestamp },
        );
        self.object.push_back(Row { key, version, value: Some(value.into()) });
    }

    /// Returns the next chunk. The last one has the parameters of the merge. Blocks.
    pub(crate) fn next_chunk(&mut self, source: String) -> Result<Command> {
        if let Some((epoch, start)) = self.inventory.take_if(|_| !self.is_first) {
            return self.next_inventory(source, epoch, start).map(Command::Inventory);
        }
        let (mut rows, mut bytes) = (Vec::new(), 0);
        while bytes < CHUNK_BYTES {
            if let Some(row) = self.object.pop_front() {
                bytes += weight(&row.key, row.value.as_deref().unwrap_or_default());
                rows.push(row);
            } else if let Some(root) = self.roots.pop_front() {
                self.object = Object::read(&self.rows, &root)?.0.into();
            } else {
                break;
            }
        }
        let merge = (self.object.is_empty() && self.roots.is_empty() && self.inventory.is_none())
            .then_some(self.merge);
        Ok(Command::Import(Import { source, is_first: std::mem::take(&mut self.is_first), rows, merge }))
    }

    fn next_inventory(&mut self, source: String, epoch: u64, start: String) -> Result<Inventory> {
        let (mut roots, mut bytes, mut end) = (BTreeSet::new(), 0, None);
        map::scan_from(&self.rows, &[KEY], Bound::Included(&row_key(KEY, &start)), |key, _| {
            let key = text(&key[1..])?;
            if bytes >= CHUNK_BYTES {
                end = Some(key.to_owned());
            } else if root_of(key) == key {
                bytes += weight(key, &[]);
                roots.insert(key.to_owned());
            }
            Ok(end.is_none())
        })?;
        self.inventory = end.clone().map(|next| (epoch, next));
        Ok(Inventory { source, epoch, shared_revision: self.merge.shared_revision, start, end, roots })
    }
}

/// The rows of one object, sorted by key.
struct Object(Vec<Row>);

impl Object {
    fn read(rows: &impl Rows, root: &str) -> Result<Self> {
        let row = |key: &str, (version, value): (Version, Option<Bytes>)| Row {
            key: key.to_owned(),
            version,
            value,
        };
        let first = match map::get(rows, root)? {
            Some((version, value)) => Some((version, Some(value))),
            None => map::version(rows, TOMBSTONE, root)?.map(|version| (version, None)),
        };
        let mut object: Vec<Row> = first.map(|first| row(root, first)).into_iter().collect();
        scan(rows, &row_key(KEY, format!("{root}\0")), |key, stored| {
            let (version, value) = decode(stored)?;
            object.push(row(text(&key[1..])?, (version, Some(value))));
            Ok(())
        })?;
        Ok(Self(object))
    }

    fn root(&self) -> Option<&Row> {
        self.0.first().filter(|row| root_of(&row.key) == row.key)
    }

    fn value(&self, key: &str) -> Option<&Bytes> {
        self.0[self.0.binary_search_by(|row| row.key.as_str().cmp(key)).ok()?].value.as_ref()
    }

    fn recency(&self) -> (Option<u64>, Option<u64>) {
        let timestamp = |row: &Row| row.version.timestamp;
        (self.root().map(timestamp), self.0.iter().map(timestamp).max())
    }
}

impl Map<'_> {
    pub(super) fn import(&mut self, import: &Import, unix_ms: u64) -> Result<()> {
        let staged = row_key(STAGED, format!("{}\0", import.source));
        if import.is_first {
            while self.take_staged(&staged)?.is_some() {}
        }
        for row in &import.rows {
            self.rows.insert([&staged, row.key.as_bytes()].concat().as_slice(), encode(row).as_ref())?;
        }
        let Some(merge) = import.merge else { return Ok(()) };
        self.raise_revision(merge.revision, unix_ms);
        let mut has_replaced = false;
        while let Some(theirs) = self.take_staged(&staged)? {
            has_replaced |= self.merge_object(theirs, merge)?;
        }
        // Claims end so that their next holders read the imported objects, and get a greater fencing token than
        // any holder on either side.
        if has_replaced || merge.has_claims {
            self.void_claims()?;
        }
        Ok(())
    }

    /// Stages a tombstone for each root from before the fork that the other side no longer has.
    pub(super) fn stage_deletions(&mut self, inventory: &Inventory) -> Result<()> {
        let Inventory { source, epoch, shared_revision, start, end, roots } = inventory;
        if self.header.history.epochs.iter().all(|it| it.id != *epoch) {
            return Ok(());
        }
        let mut deleted = Vec::new();
        map::scan_from(&self.rows, &[KEY], Bound::Included(&row_key(KEY, start)), |key, row| {
            let (key, Version { revision, timestamp }) = (text(&key[1..])?, decode(row)?);
            let is_in_range = end.as_deref().is_none_or(|end| key < end);
            let was_shared = revision <= *shared_revision && root_of(key) == key && !key.starts_with(CLAIMS);
            if is_in_range && was_shared && !roots.contains(key) {
                let version = Version { revision: shared_revision + 1, timestamp: timestamp + 1 };
                deleted.push(Row { key: key.to_owned(), version, value: None });
            }
            Ok(is_in_range)
        })?;
        for row in deleted {
            let staged = row_key(STAGED, format!("{source}\0{}", row.key));
            if self.rows.get(staged.as_slice())?.is_none() {
                self.rows.insert(staged.as_slice(), encode(&row).as_ref())?;
            }
        }
        Ok(())
    }

    /// Removes and returns the first object that is staged under `prefix`.
    fn take_staged(&mut self, prefix: &[u8]) -> Result<Option<Object>> {
        let mut object: Vec<Row> = Vec::new();
        map::scan_from(&self.rows, prefix, Bound::Included(prefix), |_, row| {
            let row: Row = decode(row)?;
            let belongs = object.first().is_none_or(|first| root_of(&first.key) == root_of(&row.key));
            object.extend(belongs.then_some(row));
            Ok(belongs)
        })?;
        for row in &object {
            self.rows.remove([prefix, row.key.as_bytes()].concat().as_slice())?;
        }
        Ok((!object.is_empty()).then_some(Object(object)))
    }

    /// Keeps the more recent version of an object. Returns whether that is the imported one.
    fn merge_object(&mut self, theirs: Object, merge: Merge) -> Result<bool> {
        let ours = Object::read(&self.rows, root_of(&theirs.0[0].key))?;
        let is_replaced = theirs.recency() > ours.recency();
        let (winner, mut loser) = if is_replaced { (theirs, ours) } else { (ours, theirs) };
        if is_replaced {
            loser.0.iter().try_for_each(|row| self.remove(&row.key).map(drop))?;
            self.write_object("", &winner)?;
        }
        // All replicas must agree, and those of 0.1.13 consider only the value of the root.
        let counts = |row: &&Row| {
            self.header.history.has_epochs() || (row.value.is_some() && root_of(&row.key) == row.key)
        };
        // A version from before the fork was overwritten knowingly, so it is no conflict.
        let is_lost = |row: &&Row| {
            !self.precedes_fork(row.version, merge) && row.value.as_ref() != winner.value(&row.key)
        };
        let lost = loser.0.iter().filter(counts).filter(is_lost).max_by_key(|row| row.version.timestamp);
        if let Some(&Row { ref key, version, .. }) = lost.filter(|row| !row.key.starts_with(CONFLICTS)) {
            // Conflicts are listed by their roots, so a deleted or missing root gets an empty value.
            let root = Row { key: root_of(key).to_owned(), version, value: Some(Bytes::new()) };
            loser.0.retain(|row| row.value.is_some());
            if loser.root().is_none() {
                loser.0.insert(0, root);
            }
            for row in &mut loser.0 {
                if self.precedes_fork(row.version, merge) {
                    row.version.revision = BEFORE_FORK;
                }
            }
            self.write_object(&format!("{CONFLICTS}{}/", version.timestamp), &loser)?;
        }
        Ok(is_replaced)
    }

    fn precedes_fork(&self, version: Version, merge: Merge) -> bool {
        // A leader that crashes may lose its last entries and reuse their revisions, but at a later time.
        let inherited = self.header.inherited;
        version.revision <= merge.shared_revision
            || (merge.is_parent
                && version.revision <= inherited.revision
                && version.timestamp <= inherited.timestamp)
    }

    fn write_object(&mut self, prefix: &str, object: &Object) -> Result<()> {
        for row in &object.0 {
            let key = format!("{prefix}{}", row.key);
            // Replicas of 0.1.13 lack this rule.
            let is_marked = self.header.history.has_epochs()
                && row.version.revision == BEFORE_FORK
                && key.starts_with(CONFLICTS)
                && root_of(&key) != key;
            let revision = if is_marked { BEFORE_FORK } else { self.header.revision };
            let version = Version { revision, ..row.version };
            match &row.value {
                Some(value) => {
                    self.put(&key, version, value)?;
                    self.header.newest.revision = self.header.revision;
                }
                None => self.bury(&key, version)?,
            }
        }
        Ok(())
    }
}
