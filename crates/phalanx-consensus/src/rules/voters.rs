//! Decides how the leader changes its group's members and voters.

use std::collections::BTreeSet;

use phalanx_base::sorted::{SharedSort, SortedMap};

use super::group::RaftId;
use super::lifecycle::QUORUM_NODES;

/// The largest number of voters.
const VOTERS_MAX: usize = 5;

/// The leader's knowledge of one member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Candidate<'a> {
    pub(crate) id: RaftId,
    pub(crate) zone: &'a str,
    /// The generation of the node's process. A lower one has been running for longer.
    pub(crate) generation: u64,
    /// Whether the member's storage survives a restart. An unreachable member keeps its last known value.
    pub(crate) is_durable: bool,
    pub(crate) is_voter: bool,
    /// Whether the member has persisted that the group is in quorum mode, and so will never take over.
    pub(crate) knows_quorum: bool,
    pub(crate) condition: Condition,
}

/// The availability of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Condition {
    /// Alive and in sync.
    Ready,
    /// Catching up, or unreachable for a short time.
    Behind,
    /// Stopping, or stopped gracefully a short time ago.
    Stopping,
    /// Unreachable for a long time, or no longer a member by its own account.
    Gone,
    /// Removed by an operator.
    Removed,
}

/// A change that the leader makes to its group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Change {
    EnterQuorumMode,
    SetVoters(BTreeSet<RaftId>),
    TransferLeadership(RaftId),
    RemoveLearners(BTreeSet<RaftId>),
}

/// The leader's knowledge of its group.
#[derive(Debug, Clone)]
pub(crate) struct Roll<'a> {
    pub(crate) leader: RaftId,
    pub(crate) is_quorum: bool,
    pub(crate) is_strict: bool,
    /// Whether a change of voters was interrupted halfway.
    pub(crate) is_joint: bool,
    pub(crate) members: Vec<Candidate<'a>>,
}

impl Roll<'_> {
    /// Returns the next change that the leader must make, if there is one.
    pub(crate) fn next_change(&self) -> Option<Change> {
        let ready = self.members.iter().filter(|member| member.condition == Condition::Ready);
        // An in-memory voter hands over first, because no learner takes over from it in quorum mode.
        if !self.is_quorum
            && ready.clone().filter(|member| member.is_durable).count() >= QUORUM_NODES
            && self.members.iter().all(|member| member.is_durable || !member.is_voter)
        {
            return Some(Change::EnterQuorumMode);
        }
        let current = ids(self.members.iter().filter(|member| member.is_voter));
        let wanted = if self.is_quorum { self.quorum_voters() } else { self.single_voter() };
        if let Some(voters) = wanted.filter(|voters| *voters != current || self.is_joint) {
            return Some(Change::SetVoters(voters));
        }
        let can_lead = ids(ready.filter(|member| member.is_voter));
        if !can_lead.contains(&self.leader)
            && let Some(successor) = can_lead.first()
        {
            return Some(Change::TransferLeadership(*successor));
        }
        let gone =
            ids(self.members.iter().filter(|member| !member.is_voter && member.condition == Condition::Gone));
        (!gone.is_empty()).then_some(Change::RemoveLearners(gone))
    }

    fn single_voter(&self) -> Option<BTreeSet<RaftId>> {
        let ready = self.members.iter().filter(|member| member.condition == Condition::Ready);
        let best =
            ready.min_by_key(|member| (!member.is_durable, !member.is_voter, member.generation, member.id));
        best.map(|member| BTreeSet::from([member.id]))
    }

    /// Returns the best voters of which a majority is ready, or `None` to keep the current ones.
    fn quorum_voters(&self) -> Option<BTreeSet<RaftId>> {
        let is_ready = |member: &&Candidate<'_>| {
            member.condition == Condition::Ready
                && member.is_durable
                && (member.is_voter || member.knows_quorum)
        };
        // After a recovery, the only voter may be an in-memory node. A voter of a strict group still counts if its
        // node has returned without a disk.
        let voters = || {
            self.members.iter().filter(|member| {
                let counts = member.is_durable || (self.is_strict && member.condition == Condition::Gone);
                member.is_voter && counts && member.condition != Condition::Removed
            })
        };
        let is_preferred = |member: &&Candidate<'_>| {
            is_ready(member)
                || (member.is_voter && member.is_durable && member.condition == Condition::Behind)
        };
        let mut ranked = self.spread_over_zones(self.members.iter().filter(is_preferred).collect());
        ranked.extend(voters().filter(|member| member.condition == Condition::Stopping));
        let available = ranked.len();
        // A group does not shrink below three because a voter has failed: that would gain no fault tolerance.
        ranked.extend(voters().filter(|member| member.condition == Condition::Gone));
        let kept = if self.is_strict { VOTERS_MAX } else { QUORUM_NODES };
        let size = largest_odd(available.max(voters().count().min(kept)).min(ranked.len()))?;
        ranked.truncate(size);
        if ranked.iter().filter(|member| is_ready(member)).count() > size / 2 {
            return Some(ids(ranked));
        }
        // The group would lose its quorum with a voter that is stopping, so it shrinks first.
        voters().find(|member| member.condition == Condition::Stopping && !self.is_strict)?;
        let mut ready = self.spread_over_zones(self.members.iter().filter(is_ready).collect());
        ready.truncate(largest_odd(ready.len())?);
        Some(ids(ready))
    }

    /// Sorts members so that every prefix covers as many zones as possible. Within that, current voters come
    /// first, and then the nodes that have been running longest.
    fn spread_over_zones<'a, 'b>(&self, mut members: Vec<&'a Candidate<'b>>) -> Vec<&'a Candidate<'b>> {
        members.shared_sort_by_key(|member| {
            (!member.is_voter, member.id != self.leader, member.generation, member.id)
        });
        let mut per_zone = SortedMap::<&str, usize>::new();
        let with_round = members.into_iter().map(|member| {
            let round = per_zone.entry(member.zone).or_default();
            *round += 1;
            (*round, member)
        });
        let mut members: Vec<_> = with_round.collect();
        members.shared_sort_by_key(|(round, _)| *round);
        members.into_iter().map(|(_, member)| member).collect()
    }
}

/// Returns the number of voters that a group with this many durable nodes gets.
pub(crate) fn voter_count(nodes: usize) -> usize {
    largest_odd(nodes).unwrap_or(1)
}

/// Returns the largest allowed number of voters that does not exceed `count`.
fn largest_odd(count: usize) -> Option<usize> {
    (1..=count.min(VOTERS_MAX)).rfind(|size| size % 2 == 1)
}

fn ids<'a, 'b: 'a>(members: impl IntoIterator<Item = &'a Candidate<'b>>) -> BTreeSet<RaftId> {
    members.into_iter().map(|member| member.id).collect()
}
