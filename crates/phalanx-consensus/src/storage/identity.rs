//! A node's place in a group, and the atomic changes by which it leaves, founds and joins one.

use std::collections::{BTreeMap, BTreeSet};

use phalanx_base::NodeId;
use redb::{ReadTransaction, ReadableTable};
use serde::{Deserialize, Serialize};

use super::log::{self, PURGED, VOTE};
use super::{INCOMING, LOCAL, LOG, Result, Writer, decode};
use crate::command::{LogEntry, Members, Payload};
use crate::rules::group::{Group, GroupId, Position, RaftId};
use crate::rules::history::Boundary;

const IDENTITY: &str = "identity";

/// The size of the value with which a node tests whether its disk takes writes again. It exceeds any log entry.
const PROBE_BYTES: usize = 3 << 20;

/// A node's place in a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    /// The node that owns the log. A copy of the file under another name must not vote as the same member.
    pub(crate) node: NodeId,
    /// The group as it was when the node joined. The replica has the current description.
    pub(crate) group: Group,
    /// `None` if the node has detached.
    pub(crate) raft_id: Option<RaftId>,
    /// The end of the log that the node had in this group when it last detached.
    pub(crate) position: Option<Position>,
}

/// The parameters of a new group.
pub(crate) struct Founding {
    pub(crate) node: NodeId,
    pub(crate) group: GroupId,
    pub(crate) raft_id: RaftId,
    pub(crate) unix_ms: u64,
    /// The quorum group that an operator has declared lost.
    pub(crate) replaces: Option<Group>,
    /// Whether every control node supports epochs. A group also has them if its predecessor does.
    pub(crate) has_epochs: bool,
    /// Whether the group is strict even if its predecessor is not.
    pub(crate) is_strict: bool,
    /// Whether an operator has asked for the group.
    pub(crate) is_ordered: bool,
    /// The time of the latest known decision of an operator, which a recovery must follow.
    pub(crate) witnessed_ms: u64,
}

pub(crate) fn read(reader: &ReadTransaction) -> Result<Option<Identity>> {
    log::local(&reader.open_table(LOCAL)?, IDENTITY)
}

impl Writer {
    pub(super) fn identity(&self) -> Result<Option<Identity>> {
        log::local(&self.transaction.open_table(LOCAL)?, IDENTITY)
    }

    /// Gives up the node's membership, and folds its whole log into its replica. The last entries may not be
    /// committed, but if they are, this node may hold their only surviving copy.
    pub(crate) fn detach(&mut self, node: NodeId) -> Result<()> {
        let Some(identity) = self.identity()? else { return Ok(()) };
        self.store_backlog()?;
        let table = self.transaction.open_table(LOG)?;
        let last = log::state_of(&table, &self.transaction.open_table(LOCAL)?)?.last;
        let applied = super::map::header(&self.transaction.open_table(super::STATE)?)?.applied;
        let unapplied = table.range(applied.map_or(u64::MAX, |applied| applied.index + 1)..)?;
        let unapplied: Vec<LogEntry> = unapplied.map(|row| decode(row?.1.value())).collect::<Result<_>>()?;
        drop(table);
        self.edit(|map| {
            let (mut group, history) = (map.header.group.clone(), map.header.history.clone());
            group.iter_mut().for_each(|group| group.detach(map.header.revision));
            for entry in &unapplied {
                if let Payload::Proposal(bytes) = &entry.payload {
                    map.apply_proposal(bytes)?;
                }
            }
            // Only committed entries may change the group's description.
            (map.header.group, map.header.applied, map.header.members) = (group, None, Default::default());
            map.header.history = history;
            Ok(())
        })?;
        self.transaction.delete_table(LOG)?;
        self.transaction.open_table(LOG)?;
        self.transaction.delete_table(INCOMING)?;
        for name in [VOTE, PURGED] {
            self.transaction.open_table(LOCAL)?.remove(name)?;
        }
        let position = last.max(applied).or(identity.position);
        self.set_local(IDENTITY, &Identity { node, raft_id: None, position, ..identity })
    }

    /// Detaches the replica, as one of the group `branch`.
    pub(crate) fn secede(&mut self, node: NodeId, branch: Group) -> Result<()> {
        self.edit(|map| {
            map.header.group = Some(branch.clone());
            map.header.history.has_seceded = map.header.history.has_epochs();
            Ok(())
        })?;
        self.set_local(
            IDENTITY,
            &Identity { node: node.clone(), group: branch, raft_id: None, position: None },
        )?;
        self.detach(node)
    }

    /// Makes a node that is not a member the only voter of a new group, which continues from its replica.
    ///
    /// The log begins after a purged entry. A learner therefore always starts with a snapshot, which brings it the
    /// inherited state and replaces whatever it had before.
    pub(crate) fn found(&mut self, founding: Founding) -> Result<()> {
        let Founding {
            node, group: id, raft_id, unix_ms, replaces, has_epochs, is_strict, is_ordered, ..
        } = founding;
        let first = Position { term: 0, leader: raft_id, index: 0 };
        let names = BTreeMap::from([(raft_id, node.to_string())]);
        let group = self.edit(|map| {
            let previous = map.header.group.as_ref();
            let mut group =
                previous.map_or_else(|| Group::new(id, unix_ms), |previous| previous.successor(id));
            replaces.iter().for_each(|lost| group.replace(lost));
            let is_recovery = is_ordered && (previous.is_some() || replaces.is_some());
            group.is_strict |= is_strict;
            group.is_quorum |= is_strict;
            if has_epochs || is_strict || map.header.history.has_epochs() {
                map.start_epoch(first, Boundary::Nonce { nonce: id, voters: 1 })?;
            }
            let history = &mut map.header.history;
            (history.is_strict, history.awaits_voters) = (group.is_strict, is_strict && !is_ordered);
            (history.removed, history.compared, history.has_seceded) = Default::default();
            if is_recovery {
                history.decide(unix_ms.max(founding.witnessed_ms + 1));
            }
            map.header.inherited = map.header.newest;
            map.raise_revision(0, unix_ms);
            map.void_claims()?;
            map.header.group = Some(group.clone());
            map.header.applied = Some(first);
            map.header.members = (Some(first), Members { voters: vec![BTreeSet::from([raft_id])], names });
            Ok(group)
        })?;
        if self.header.as_ref().is_some_and(|header| header.history.has_epochs()) {
            self.raise_format()?;
        }
        self.set_local(PURGED, &first)?;
        self.set_local(IDENTITY, &Identity { node, group, raft_id: Some(raft_id), position: None })
    }

    /// Makes a node that is not a member a learner of `group`. Its replica stays readable until a snapshot
    /// replaces it.
    pub(crate) fn join(&mut self, node: NodeId, group: Group, raft_id: RaftId) -> Result<()> {
        let position = self.identity()?.filter(|old| old.group.id == group.id).and_then(|old| old.position);
        self.set_local(IDENTITY, &Identity { node, group, raft_id: Some(raft_id), position })
    }

    /// Writes or removes a large value, to test whether the disk has space.
    pub(crate) fn probe(&mut self, is_written: bool) -> Result<()> {
        let mut local = self.transaction.open_table(LOCAL)?;
        match is_written {
            true => local.insert("probe", vec![1; PROBE_BYTES].as_slice())?,
            false => local.remove("probe")?,
        };
        Ok(())
    }
}
