//! Raft with logs, votes and joint consensus. An election is atomic, and so is an append with its response.

use super::cluster::{Cluster, node_of};
use super::disk::Entry;
use super::properties::Mark;
use crate::rules::group::{Position, RaftId};
use crate::rules::history::{Admission, Boundary};

impl Cluster {
    /// Returns how `to` handles a Raft message from `from`.
    fn admission(&self, from: usize, to: usize) -> Admission {
        let (sender, own) = (self.disk(from), self.disk(to));
        match own.log.last() {
            _ if !self.reaches(from, to) || own.raft_id.is_none() => Admission::Refuse,
            _ if own.group_id() != sender.group_id() => Admission::Refuse,
            Some(last) if last.digest != sender.last().digest => {
                last.outline.admit(own.applied_index(), &sender.last().outline)
            }
            _ => Admission::Accept,
        }
    }

    pub(super) fn is_current(&self, id: RaftId) -> bool {
        self.disk(node_of(id)).raft_id == Some(id)
    }

    /// Returns the last index that a member has acknowledged to a leader.
    pub(super) fn matched(&self, leader: usize, id: RaftId) -> Option<usize> {
        self.nodes[leader].matched.as_ref()?.get(&id).copied()
    }

    /// Returns whether `node` accepts the heartbeats of `leader`.
    pub(super) fn follows(&self, leader: usize, node: usize) -> bool {
        self.nodes[leader].matched.is_some()
            && self.disk(node).vote == self.disk(leader).vote
            && self.admission(leader, node) == Admission::Accept
    }

    /// Returns whether a node leads, is in contact with a majority, and has committed its random number.
    pub(super) fn is_leading(&self, node: usize) -> bool {
        let disk = self.disk(node);
        self.nodes[node].matched.is_some()
            && !disk.replica().unwrap().history.lacks_nonce(disk.vote.0, disk.vote.1)
            && disk.last().machine.is_majority(|id| self.is_current(id) && self.follows(node, node_of(id)))
    }

    /// Returns the voters that would elect a candidate, if they are a majority.
    pub(super) fn electors(&self, candidate: usize) -> Option<Vec<usize>> {
        let disk = self.disk(candidate);
        let is_free = |node| !self.all().any(|leader| self.follows(leader, node));
        let was_voter = || !disk.log.is_empty() && disk.replica().unwrap().is_voter(disk.raft_id.unwrap());
        if !is_free(candidate) || !(disk.is_voter() || was_voter()) {
            return None;
        }
        let grants = |id| {
            let node = node_of(id);
            self.is_current(id)
                && self.disk(node).end() <= disk.end()
                && self.admission(candidate, node) == Admission::Accept
                && !self
                    .all()
                    .any(|leader| self.follows(leader, node) && (leader != node || self.is_leading(node)))
        };
        let machine = &disk.last().machine;
        let granted = machine.voters.iter().flatten().copied().filter(|id| grants(*id));
        machine.is_majority(grants).then(|| granted.map(node_of).chain([candidate]).collect())
    }

    pub(super) fn elect(&mut self, leader: usize) {
        let Some(electors) = self.electors(leader) else { return };
        let term = electors.iter().map(|node| self.disk(*node).vote.0).max().unwrap() + 1;
        let vote = (term, self.disk(leader).raft_id.unwrap());
        for node in electors {
            self.disk_mut(node).vote = vote;
            self.nodes[node].matched = (node == leader).then(Default::default);
        }
        // Only a restored node repeats a position, so this counter is as good as a random number.
        let (nonce, voters) = (self.nodes[leader].restores, self.disk(leader).last().machine.voter_count());
        self.append(leader, Entry::Epoch(Boundary::Election));
        self.append(leader, Entry::Epoch(Boundary::Nonce { nonce, voters }));
    }

    pub(super) fn append(&mut self, leader: usize, entry: Entry) {
        let disk = self.disk_mut(leader);
        disk.append(Position { term: disk.vote.0, leader: disk.vote.1, index: disk.log.len() as u64 }, entry);
        self.acknowledge(leader, leader);
    }

    pub(super) fn can_replicate(&self, leader: usize, node: usize) -> bool {
        let (own, theirs) = (self.disk(leader), self.disk(node));
        let is_in_sync = |id| {
            self.matched(leader, id) == Some(own.log.len() - 1)
                && (theirs.vote, theirs.end()) == (own.vote, own.end())
                && theirs.applied >= own.applied
        };
        // A leader without a majority cannot add a learner.
        let is_member =
            |id| !theirs.log.is_empty() || own.last().machine.is_voter(id) || self.is_leading(leader);
        self.nodes[leader].matched.is_some()
            && theirs.raft_id.is_some_and(|id| !is_in_sync(id) && is_member(id))
            && self.admission(leader, node) != Admission::Refuse
    }

    pub(super) fn replicate(&mut self, leader: usize, node: usize) {
        let (sender, own) = (self.nodes[leader].disk.clone(), self.disk(node));
        let is_lost =
            |index: usize| own.log.get(index).is_none_or(|it| it.position != sender.log[index].position);
        if self.admission(leader, node) == Admission::Rejoin {
            self.ledger.unconfirmed |= own.writes() & !own.replica().unwrap().writes();
            self.mark(Mark::RepeatedPosition, true);
            self.stop_raft(node).detach();
        } else if own.vote > sender.vote {
            self.stop_raft(leader).vote = own.vote;
        } else if self.matched(leader, own.raft_id.unwrap()).is_some_and(is_lost) {
            self.mark(Mark::RevertedLog, true);
            self.stop_raft(node).detach();
        } else {
            self.stop_raft(node).receive(&sender);
            self.mark(
                Mark::MixedLog,
                self.disk(node).log[sender.log.len() - 1].digest != sender.last().digest,
            );
            self.acknowledge(leader, node);
        }
    }

    /// Records that `node` has the leader's whole log, and commits the entries that a majority has.
    fn acknowledge(&mut self, leader: usize, node: usize) {
        let (id, end) = (self.disk(node).raft_id.unwrap(), self.disk(leader).log.len() - 1);
        self.nodes[leader].matched.as_mut().unwrap().insert(id, end);
        let disk = self.disk(leader);
        let is_stored =
            |index: &usize| disk.last().machine.is_majority(|id| self.matched(leader, id) >= Some(*index));
        if let Some(index) = (disk.applied + 1..=end).rfind(is_stored) {
            self.disk_mut(leader).apply(index);
            self.record_commit(leader);
        }
    }

    /// Appends an entry, and replicates it until it is committed. Returns whether it was.
    pub(super) fn commit(&mut self, leader: usize, entry: Entry) -> bool {
        self.append(leader, entry);
        let end = self.disk(leader).log.len() - 1;
        for node in self.all() {
            if self.disk(leader).applied < end && self.can_replicate(leader, node) {
                self.replicate(leader, node);
            }
        }
        self.disk(leader).applied == end
    }
}
