//! The state of the model: an abstract Raft, and the driver's execution of the rules' decisions.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use phalanx_base::NodeId;

use crate::rules::announcement::{Announcement, Standing, StorageState};
use crate::rules::group::{Group, GroupId, Position, RaftId};
use crate::rules::lifecycle::Situation;
use crate::rules::voters::{Candidate, Condition, Roll};

const NODES_MAX: usize = 5;
pub(super) const WRITES_MAX: usize = 4;

/// The distance between the first revisions of two groups. No group in the model uses as many.
pub(super) const REVISION_JUMP: u64 = 100;

pub(super) static NAMES: LazyLock<[NodeId; NODES_MAX]> =
    LazyLock::new(|| ["a", "b", "c", "d", "e"].map(|name| NodeId::new(name).unwrap()));

/// A set of nodes or of writes, with one bit for each.
pub(super) type Bits = u8;

pub(super) fn has(set: Bits, index: usize) -> bool {
    set & (1 << index) != 0
}

pub(super) fn index_of(name: &NodeId) -> usize {
    NAMES.iter().position(|known| known == name).unwrap()
}

/// The voters of a group. A member's Raft ID is its node's index, which keeps the state space small.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct Voters {
    pub(super) nodes: Bits,
    /// The number of voters whose node has given up its Raft ID. They never vote again.
    pub(super) retired: u8,
}

impl Voters {
    pub(super) fn from_ids(ids: &BTreeSet<RaftId>) -> Self {
        let nodes: Bits = ids.range(..NODES_MAX as RaftId).map(|id| 1 << id).sum();
        Self { nodes, retired: ids.len() as u8 - nodes.count_ones() as u8 }
    }

    pub(super) fn count(self) -> u32 {
        self.nodes.count_ones() + u32::from(self.retired)
    }

    pub(super) fn is_majority(self, nodes: Bits) -> bool {
        (self.nodes & nodes).count_ones() > self.count() / 2
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Entry {
    Write(usize),
    Absorb(GroupId),
}

/// A state machine and its log, of which at most the last entry is not applied.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct Replica {
    pub(super) group: Group,
    pub(super) voters: Voters,
    pub(super) unapplied: Option<Entry>,
    term: u64,
    last_index: u64,
    revision: u64,
    /// The revision at which each key was written, or 0.
    objects: [u64; WRITES_MAX],
}

impl Replica {
    pub(super) fn changed_after(&self, revision: u64) -> Bits {
        (0..WRITES_MAX).filter(|key| self.objects[*key] > revision).map(|key| 1 << key).sum()
    }

    /// Returns the writes in the state machine and in the log.
    pub(super) fn writes(&self) -> Bits {
        self.changed_after(0) | if let Some(Entry::Write(key)) = self.unapplied { 1 << key } else { 0 }
    }

    fn position(&self) -> Position {
        Position { term: self.term, leader: 0, index: self.last_index }
    }

    fn put(&mut self, keys: Bits) {
        self.revision += 1;
        for key in (0..WRITES_MAX).filter(|key| has(keys, *key)) {
            if self.objects[key] == 0 {
                self.objects[key] = self.revision;
            }
        }
    }

    fn apply_log(&mut self) {
        match self.unapplied.take() {
            Some(Entry::Write(key)) => self.put(1 << key),
            Some(Entry::Absorb(rival)) => self.group.absorb(rival),
            None => {}
        }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) enum Role {
    /// The node has no Raft ID.
    #[default]
    Detached,
    /// The node has a Raft ID and an empty log, and waits for a snapshot.
    Joining,
    Follower,
    Leader,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct Node {
    pub(super) role: Role,
    /// The group that the node has joined, unless `replica` describes it.
    pub(super) adopted: Option<Group>,
    pub(super) replica: Option<Replica>,
    /// The writes that the node has stored since it was last blank.
    held: Bits,
}

impl Node {
    pub(super) fn group(&self) -> Option<&Group> {
        self.adopted.as_ref().or(self.replica.as_ref().map(|replica| &replica.group))
    }

    /// Returns the node's replica if the node runs Raft on it.
    pub(super) fn active(&self) -> Option<&Replica> {
        self.replica.as_ref().filter(|_| matches!(self.role, Role::Follower | Role::Leader))
    }

    pub(super) fn writes(&self) -> Bits {
        self.replica.as_ref().map_or(0, Replica::writes)
    }
}

/// Facts that only the properties read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct History {
    /// The committed writes, which include all acknowledged ones.
    pub(super) committed: Bits,
    /// The group in which each write was committed, if that had three or more voters.
    pub(super) committed_by_quorum: [Option<GroupId>; WRITES_MAX],
    /// The quorum groups that an operator has replaced.
    pub(super) replaced: Vec<GroupId>,
    /// The writes that were discarded with a replica of a replaced group.
    pub(super) forfeited: Bits,
    pub(super) has_voter_seceded: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct Cluster {
    pub(super) nodes: Vec<Node>,
    pub(super) durable: Bits,
    pub(super) down: Bits,
    /// The nodes on one side of the network partition, or 0 without one.
    pub(super) side: Bits,
    /// A node whose newer announcements have not reached the others, and the last one that has.
    pub(super) stale: Option<(usize, Announcement)>,
    pub(super) history: History,
    /// The number of groups so far, which also serves as the wall clock.
    founded: u64,
    written: usize,
}

impl Cluster {
    pub(super) fn blank(count: usize, durable: Bits) -> Self {
        Self { nodes: vec![Node::default(); count], durable, ..Self::default() }
    }

    pub(super) fn partitioned(self, side: Bits) -> Self {
        Self { side, ..self }
    }

    pub(super) fn with_single_voter_group(self, members: Bits, voter: Bits) -> Self {
        self.with_group(members, voter, false)
    }

    pub(super) fn with_quorum_group(self, members: Bits, voters: Bits) -> Self {
        self.with_group(members, voters, true)
    }

    /// Adds a group whose members are in sync and hold one write. Its first voter leads.
    fn with_group(mut self, members: Bits, voters: Bits, is_quorum: bool) -> Self {
        let leader = voters.trailing_zeros() as usize;
        self.found(leader, None);
        self.write(leader);
        self.replica_mut(leader).group.is_quorum = is_quorum;
        self.replica_mut(leader).voters.nodes = voters;
        for node in self.each(members & !(1 << leader)) {
            self.replicate(leader, node);
        }
        self.settle();
        self
    }

    pub(super) fn each(&self, set: Bits) -> impl Iterator<Item = usize> + use<> {
        (0..self.nodes.len()).filter(move |node| has(set, *node))
    }

    fn select(&self, set: Bits, filter: impl Fn(&Node) -> bool) -> Bits {
        self.each(set).filter(|node| filter(&self.nodes[*node])).map(|node| 1 << node).sum()
    }

    pub(super) fn replica(&self, node: usize) -> &Replica {
        self.nodes[node].replica.as_ref().unwrap()
    }

    fn replica_mut(&mut self, node: usize) -> &mut Replica {
        self.nodes[node].replica.as_mut().unwrap()
    }

    pub(super) fn reachable(&self, node: usize) -> Bits {
        let side = if has(self.side, node) { self.side } else { !self.side };
        if has(self.down, node) { 0 } else { side & !self.down }
    }

    /// Returns the nodes that `node` reaches and that have a Raft ID in its group.
    pub(super) fn peers(&self, node: usize) -> Bits {
        let id = self.nodes[node].group().map(|group| group.id);
        let is_member = |peer: &Node| peer.role != Role::Detached && peer.group().map(|group| group.id) == id;
        self.select(self.reachable(node), is_member)
    }

    pub(super) fn leaders(&self) -> Bits {
        self.select(Bits::MAX, |node| node.role == Role::Leader)
    }

    /// Returns the writes that must still exist: those that a surviving disk has held.
    pub(super) fn owed_writes(&self) -> Bits {
        let held = self.nodes.iter().fold(0, |held, node| held | node.held);
        held & self.history.committed & !self.history.forfeited
    }

    /// Deposes the leaders that have no majority, and records which writes each disk holds.
    pub(super) fn settle(&mut self) {
        for leader in self.each(self.leaders()) {
            let voters = self.replica(leader).voters;
            if !has(voters.nodes, leader) || !voters.is_majority(self.peers(leader)) {
                self.nodes[leader].role = Role::Follower;
            }
        }
        for node in &mut self.nodes {
            node.held |= node.writes();
        }
    }
}

/// The inputs of the rules.
impl Cluster {
    pub(super) fn announcements(&self) -> Vec<Announcement> {
        self.each(Bits::MAX).map(|node| self.announcement(node)).collect()
    }

    pub(super) fn announcement(&self, index: usize) -> Announcement {
        let node = &self.nodes[index];
        let standing = match node.role {
            Role::Leader => Standing::Leading,
            Role::Follower if self.peers(index) & self.leaders() != 0 => Standing::Following,
            _ => Standing::Leaderless {
                position: node.replica.as_ref().filter(|_| node.adopted.is_none()).map(Replica::position),
                is_voter: node.active().is_some_and(|replica| has(replica.voters.nodes, index)),
            },
        };
        Announcement {
            extra: Default::default(),
            zone: String::new(),
            is_durable: has(self.durable, index),
            storage: StorageState::Healthy,
            group: node.group().cloned(),
            raft_id: (node.role != Role::Detached).then_some(index as RaftId),
            standing,
            is_stopping: false,
            wants_group: true,
        }
    }

    fn received<'a>(
        &'a self,
        me: usize,
        from: usize,
        current: &'a [Announcement],
    ) -> Option<&'a Announcement> {
        match &self.stale {
            Some((node, stale)) if *node == from && from != me => Some(stale),
            _ => has(self.reachable(me), from).then(|| &current[from]),
        }
    }

    /// Returns a node's knowledge. Every timeout may have expired, since that only enables more steps.
    pub(super) fn situation<'a>(&'a self, me: usize, current: &'a [Announcement]) -> Situation<'a> {
        let nodes =
            self.each(Bits::MAX).filter_map(|from| Some((&NAMES[from], self.received(me, from, current)?)));
        Situation {
            forks: Vec::new(),
            expected_nodes: 0,
            me: &NAMES[me],
            nodes: nodes.collect(),
            is_complete: true,
            has_state: self.nodes[me].replica.is_some(),
            may_form: true,
            is_election_overdue: true,
        }
    }

    /// Returns a leader's knowledge. Unreachable voters are gone at once, and unreachable learners are left
    /// out.
    pub(super) fn roll(&self, leader: usize, current: &[Announcement]) -> Roll<'static> {
        let Replica { group, voters, .. } = self.replica(leader);
        let peers = self.peers(leader);
        let candidate = |node: usize, condition| Candidate {
            id: node as RaftId,
            zone: "",
            generation: 0,
            is_durable: true,
            is_voter: true,
            knows_quorum: true,
            condition,
        };
        let gone = self.each(voters.nodes & !peers).chain(NODES_MAX..NODES_MAX + usize::from(voters.retired));
        let live = self.each(peers).map(|node| {
            let announced = self.received(leader, node, current).and_then(|it| it.group.as_ref());
            let is_joining = self.nodes[node].role == Role::Joining;
            Candidate {
                is_durable: has(self.durable, node),
                is_voter: has(voters.nodes, node),
                knows_quorum: announced.is_some_and(|it| it.id == group.id && it.is_quorum),
                ..candidate(node, if is_joining { Condition::Behind } else { Condition::Ready })
            }
        });
        let members = live.chain(gone.map(|node| candidate(node, Condition::Gone))).collect();
        Roll {
            is_strict: false,
            leader: leader as RaftId,
            is_quorum: group.is_quorum,
            is_joint: false,
            members,
        }
    }
}

/// The abstract Raft.
impl Cluster {
    pub(super) fn write(&mut self, leader: usize) {
        self.written += 1;
        self.append(leader, Entry::Write(self.written - 1));
    }

    pub(super) fn append(&mut self, leader: usize, entry: Entry) {
        let replica = self.replica_mut(leader);
        replica.unapplied = Some(entry);
        replica.last_index += 1;
        self.commit_if_replicated(leader);
    }

    pub(super) fn is_in_sync(&self, leader: usize, node: usize) -> bool {
        self.nodes[node].active() == Some(self.replica(leader))
    }

    /// Gives a member the leader's log and commit index, or its snapshot.
    pub(super) fn replicate(&mut self, leader: usize, node: usize) {
        let replica = self.replica(leader).clone();
        if let Some(old) = &self.nodes[node].replica
            && self.history.replaced.contains(&old.group.id)
        {
            self.history.forfeited |= old.writes() & !replica.writes();
        }
        self.nodes[node] =
            Node { role: Role::Follower, adopted: None, replica: Some(replica), ..self.nodes[node] };
    }

    pub(super) fn commit_if_replicated(&mut self, leader: usize) {
        let replica = self.replica(leader);
        if replica.voters.is_majority(self.select(Bits::MAX, |node| node.active() == Some(replica))) {
            self.commit(leader);
        }
    }

    fn commit(&mut self, leader: usize) {
        let replica = self.nodes[leader].replica.as_mut().unwrap();
        if let Some(Entry::Write(key)) = replica.unapplied {
            self.history.committed |= 1 << key;
            if replica.voters.count() >= 3 {
                self.history.committed_by_quorum[key] = Some(replica.group.id);
            }
        }
        replica.apply_log();
    }

    /// Commits the log and a further change in one step, on bare majorities of the old and new voters.
    pub(super) fn commit_change(&mut self, leader: usize, change: impl FnOnce(&mut Replica)) {
        self.commit(leader);
        let replica = self.replica_mut(leader);
        let before = replica.voters;
        replica.last_index += 1;
        change(replica);
        let mut in_sync = 1 << leader;
        for voters in [before, replica.voters] {
            for node in self.each(voters.nodes & self.peers(leader) & !in_sync) {
                if !voters.is_majority(in_sync) {
                    self.replicate(leader, node);
                    in_sync |= 1 << node;
                }
            }
        }
    }

    pub(super) fn can_be_elected(&self, node: usize) -> bool {
        let Some(own) = self.nodes[node].active() else { return false };
        let grants = |peer: &Node| peer.active().is_some_and(|replica| replica.position() <= own.position());
        let peers = self.peers(node);
        has(own.voters.nodes, node)
            && peers & self.leaders() == 0
            && own.voters.is_majority(self.select(peers, grants))
    }

    /// Elects a leader. A new term is needed only to outrank an entry that may be uncommitted.
    pub(super) fn elect(&mut self, leader: usize) {
        self.nodes[leader].role = Role::Leader;
        let id = self.replica(leader).group.id;
        let replicas = || self.nodes.iter().filter_map(Node::active).filter(|replica| replica.group.id == id);
        if replicas().any(|replica| replica.unapplied.is_some()) {
            let term = replicas().map(|replica| replica.term).max().unwrap() + 1;
            self.commit_change(leader, |replica| replica.term = term);
        }
    }
}

/// The driver.
impl Cluster {
    fn give_up_raft_id(&mut self, node: usize) {
        self.nodes[node].role = Role::Detached;
        for replica in self.nodes.iter_mut().filter_map(|node| node.replica.as_mut()) {
            if has(replica.voters.nodes, node) {
                replica.voters.nodes &= !(1 << node);
                replica.voters.retired += 1;
            }
        }
    }

    pub(super) fn wipe(&mut self, node: usize) {
        self.give_up_raft_id(node);
        self.nodes[node] = Node::default();
    }

    pub(super) fn detach(&mut self, node: usize) {
        self.give_up_raft_id(node);
        if let Some(replica) = &mut self.nodes[node].replica {
            replica.group.detach(replica.revision);
            // An uncommitted merge command would let this node see another winner than its leader does, and
            // it would detach and rejoin in a loop.
            replica.unapplied.take_if(|entry| matches!(entry, Entry::Absorb(_)));
            replica.apply_log();
            replica.voters = Voters::default();
        }
    }

    /// Returns whether any replica lists the node among several voters of a quorum group.
    pub(super) fn is_quorum_voter(&self, node: usize) -> bool {
        let mut replicas = self.nodes.iter().filter_map(Node::active);
        replicas.any(|it| it.group.is_quorum && it.voters.count() > 1 && has(it.voters.nodes, node))
    }

    /// Starts a group. `lost` is the group that an operator recovers from.
    pub(super) fn found(&mut self, node: usize, lost: Option<&Group>) {
        self.detach(node);
        self.founded += 1;
        let id = self.founded;
        let (mut group, objects) = match self.nodes[node].replica.take() {
            Some(old) => (old.group.successor(id), old.objects),
            None => (Group::new(id, self.founded), [0; WRITES_MAX]),
        };
        if let Some(lost) = lost.filter(|lost| lost.is_quorum) {
            group.replace(lost);
            self.history.replaced.push(lost.id);
        }
        let voters = Voters { nodes: 1 << node, retired: 0 };
        let replica =
            Replica { group, voters, objects, revision: self.founded * REVISION_JUMP, ..Replica::default() };
        self.nodes[node] =
            Node { role: Role::Leader, adopted: None, replica: Some(replica), ..self.nodes[node] };
    }

    /// Returns the writes that a node must import before it joins `group`.
    pub(super) fn exports(&self, node: usize, group: &Group) -> Bits {
        let replica = self.nodes[node].replica.as_ref().filter(|replica| replica.group.imports_into(group));
        replica.map_or(0, |replica| replica.changed_after(replica.group.shared_revision(group)))
    }

    pub(super) fn can_join(&self, node: usize, group: &Group, leader: Option<usize>) -> bool {
        let accepts = |leader| {
            has(self.reachable(node) & self.leaders(), leader) && self.replica(leader).group.id == group.id
        };
        self.exports(node, group) == 0 || leader.is_some_and(accepts)
    }

    pub(super) fn join(&mut self, node: usize, group: Group, leader: Option<usize>) {
        let exports = self.exports(node, &group);
        if exports != 0 {
            self.commit_change(leader.unwrap(), |replica| replica.put(exports));
        }
        let node = &mut self.nodes[node];
        let is_rejoining = node.replica.as_ref().is_some_and(|replica| replica.group.id == group.id);
        node.adopted = (!is_rejoining).then_some(group);
        node.role = Role::Joining;
    }
}
