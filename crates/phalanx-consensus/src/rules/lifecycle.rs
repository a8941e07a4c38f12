//! Decides when a node forms, takes over, leaves or joins a group.
//!
//! A node changes groups in two steps. It first *detaches*: it stops Raft, applies its whole log and gives up
//! its Raft ID. It then *joins* the other group, after importing its objects there. A node whose replica
//! contains acknowledged writes therefore discards it only after another group has committed them.
//!
//! The uncommitted entries that a detaching node applies must change only objects, never the [`Group`].

use std::cmp::Reverse;

use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;

use super::announcement::{Announcement, Standing, StorageState};
use super::fork::Fork;
use super::group::{Group, GroupId};
use crate::error::{HistoryError, Obstacle};

/// The number of durable control nodes from which a group is in quorum mode.
pub(crate) const QUORUM_NODES: usize = 3;

/// One node's knowledge of the control nodes.
#[derive(Debug, Clone)]
pub(crate) struct Situation<'a> {
    pub(crate) me: &'a NodeId,
    /// The announcements of the live control nodes, including this one, except those in `forks`.
    pub(crate) nodes: SortedMap<&'a NodeId, &'a Announcement>,
    /// The live nodes whose replicas have forked from this one.
    pub(crate) forks: Vec<(&'a NodeId, &'a Announcement, Fork)>,
    /// The number of control nodes that the cluster is configured to have.
    pub(crate) expected_nodes: usize,
    /// Whether `nodes` is complete: every live node has announced itself, and after a restart the other
    /// members have had time to connect.
    pub(crate) is_complete: bool,
    /// Whether this node stores the state of any group.
    pub(crate) has_state: bool,
    /// Whether the cluster is ready for its first group.
    pub(crate) may_form: bool,
    /// Whether this node has been without a leader for longer than an election takes.
    pub(crate) is_election_overdue: bool,
}

/// A change of a node's group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// Start a group as its only voter, from this node's replica if it has one.
    Found,
    /// Stop being a member.
    Detach,
    /// Stop being a member, and move the replica to this group, which stands for its side of a fork.
    Secede(Group),
    /// Join a group as a learner. If the node has state, it first imports it through `leader`.
    Join { group: Group, leader: Option<NodeId> },
    /// Move the damaged file aside, because a working group has the state.
    DiscardDamaged,
}

/// The reason why a group cannot be recovered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum NotRecoverable {
    /// No group exists.
    NoGroup,
    /// The named node is in contact with a leader.
    HasLeader(NodeId),
    /// A live node has not announced itself yet, or none has healthy storage.
    Unknown,
}

impl<'a> Situation<'a> {
    /// Returns the next change that this node must make, if there is one.
    pub(crate) fn next_step(&self) -> Option<Step> {
        let me = self.nodes[self.me];
        if !me.is_healthy() {
            let has_leader = self.nodes.values().any(|node| node.standing == Standing::Leading);
            return (me.storage == StorageState::Damaged && has_leader).then_some(Step::DiscardDamaged);
        }
        let Some(own) = self.own_group() else {
            return match self.best_of(|_| true) {
                Some(group) => Some(self.join(group)),
                None => self.must_form().then_some(Step::Found),
            };
        };
        if let Some(branch) = self.forks.iter().find_map(|(_, other, fork)| fork.secession(me, other)) {
            return Some(Step::Secede(branch));
        }
        let is_member = me.raft_id.is_some();
        match self.best_of(|group| group.beats(own)) {
            // A single-voter winner will soon have a leader. Until then, this group goes on.
            Some(winner) if is_member => {
                (winner.is_quorum || self.leader_of(winner.id).is_some()).then_some(Step::Detach)
            }
            Some(winner) => {
                (!self.has_state || self.leader_of(winner.id).is_some()).then(|| self.join(winner))
            }
            None if !is_member && self.leader_of(own.id).is_some() => Some(self.join(own)),
            None => self.must_take_over(own).then_some(Step::Found),
        }
    }

    /// Returns the node from whose replica an operator's recovery continues, and the group that it replaces.
    pub(crate) fn recovery_source(&self) -> Result<(&'a NodeId, &'a Group), NotRecoverable> {
        let group = match self.own_group() {
            Some(own) => self.best_of(|group| group.beats(own)).unwrap_or(own),
            None => self.best_of(|_| true).ok_or(NotRecoverable::NoGroup)?,
        };
        let mut members = self.members_of(group.id);
        if let Some((node, _)) =
            members.find(|(_, node)| !matches!(node.standing, Standing::Leaderless { .. }))
        {
            return Err(NotRecoverable::HasLeader(node.clone()));
        }
        let source = self.most_advanced(group.id).filter(|_| self.is_complete);
        Ok((source.ok_or(NotRecoverable::Unknown)?.0, group))
    }

    /// Returns the nodes that belong to a rival of this node's group, with that group's ID.
    pub(crate) fn rivals(&self) -> Vec<(&'a NodeId, GroupId)> {
        let Some(own) = self.own_group() else { return Vec::new() };
        let groups = self.groups();
        let rival =
            |node: &Announcement| groups.get(&node.group_id()?).filter(|group| group.is_rival_of(own));
        let forks =
            self.forks.iter().filter(|(_, other, fork)| fork.needs_operator(self.nodes[self.me], other));
        let unrelated = self.nodes.iter().filter_map(|(name, node)| Some((*name, rival(node)?.id)));
        unrelated.chain(forks.map(|(name, _, fork)| (*name, fork.other))).collect()
    }

    /// Returns why this node serves no reads and writes, even if it has a leader.
    pub(crate) fn obstacle(&self) -> Option<Obstacle> {
        let me = self.nodes[self.me];
        let (history, is_strict) = (&me.extra.history, |node: &Announcement| node.extra.history.is_strict);
        let mut all = self.nodes.values().copied().chain(self.forks.iter().map(|(_, node, _)| *node));
        if me.extra.is_strict_node && !self.has_state {
            Some(Obstacle::NoState)
        } else if history.voters() < QUORUM_NODES && all.any(is_strict) && !self.rivals().is_empty() {
            Some(Obstacle::Rivals)
        } else {
            // After a recovery, an in-memory node may lead until a durable one has its replica.
            let is_volatile = history.is_strict && me.standing == Standing::Leading && !me.is_durable;
            (history.awaits_voters || is_volatile).then_some(Obstacle::TooFewVoters)
        }
    }

    /// Checks that an operator may create the first group on this node.
    pub(crate) fn check_creation(&self) -> Result<(), HistoryError> {
        let me = self.nodes[self.me];
        match self.node_with_state() {
            Some(node) => Err(HistoryError::HasState(node.clone())),
            None if me.extra.is_strict_node && !me.is_durable => {
                Err(HistoryError::NotDurable(self.me.clone()))
            }
            None if !self.is_complete => Err(HistoryError::Unreachable),
            None => Ok(()),
        }
    }

    /// Returns whether the cluster is known to have no group, so that its state is empty.
    pub(crate) fn has_no_group(&self) -> bool {
        self.is_complete && self.may_form && self.node_with_state().is_none()
    }

    /// Returns a node that belongs to a group, or may have the state of one.
    fn node_with_state(&self) -> Option<&'a NodeId> {
        let is_blank = |node: &Announcement| {
            node.group.is_none() && matches!(node.storage, StorageState::Healthy | StorageState::Failing)
        };
        self.nodes.iter().find(|(_, node)| !is_blank(node)).map(|(name, _)| *name)
    }

    /// Returns the newest description of each group that a live node announces. A single-voter group counts
    /// only if a healthy node could lead it.
    fn groups(&self) -> SortedMap<GroupId, &'a Group> {
        let newness =
            |group: &Group| (group.is_quorum, group.is_strict, group.absorbed.len() + group.replaced.len());
        let mut groups: SortedMap<GroupId, &Group> = SortedMap::new();
        for node in self.nodes.values() {
            if let Some(group) = node.group.as_ref().filter(|group| group.is_quorum || node.is_healthy()) {
                let known = groups.entry(group.id).or_insert(group);
                // The leader only breaks ties, because its announcement may arrive after a follower's.
                if (newness(group), node.standing == Standing::Leading) > (newness(known), false) {
                    *known = group;
                }
            }
        }
        groups
    }

    fn own_group(&self) -> Option<&'a Group> {
        self.groups().get(&self.nodes[self.me].group_id()?).copied()
    }

    /// Returns the best of the announced groups that pass `filter`.
    fn best_of(&self, filter: impl Fn(&Group) -> bool) -> Option<&'a Group> {
        let groups: Vec<&Group> = self.groups().into_values().filter(|group| filter(group)).collect();
        let is_unbeaten = |group: &Group| !groups.iter().any(|other| other.beats(group));
        groups.iter().copied().max_by_key(|group| (is_unbeaten(group), group.rank()))
    }

    /// Returns the healthy nodes that belong to a group or have detached from it.
    fn members_of(&self, group: GroupId) -> impl Iterator<Item = (&'a NodeId, &'a Announcement)> {
        let nodes = self.nodes.iter().map(|(name, node)| (*name, *node));
        nodes.filter(move |(_, node)| node.is_healthy() && node.group_id() == Some(group))
    }

    fn leader_of(&self, group: GroupId) -> Option<&'a NodeId> {
        self.members_of(group).find(|(_, node)| node.standing == Standing::Leading).map(|(name, _)| name)
    }

    fn join(&self, group: &Group) -> Step {
        Step::Join { group: group.clone(), leader: self.leader_of(group.id).cloned() }
    }

    /// Returns whether this node forms the first group. Three durable nodes form it before the first write,
    /// so that a later partition finds it in quorum mode.
    fn must_form(&self) -> bool {
        let healthy = || self.nodes.iter().filter(|(_, node)| node.is_healthy());
        let durable = healthy().filter(|(_, node)| node.is_durable).count();
        let is_wanted = match self.nodes[self.me].extra.is_strict_node {
            true => durable >= QUORUM_NODES.max(self.expected_nodes) && self.nodes[self.me].is_durable,
            false => durable >= QUORUM_NODES || self.nodes.values().any(|node| node.wants_group),
        };
        let founder = healthy().min_by_key(|(name, node)| (node.is_stopping, !node.is_durable, **name));
        is_wanted && self.has_no_group() && founder.is_some_and(|(name, _)| *name == self.me)
    }

    /// Returns whether this node replaces the lost leader of a single-voter group.
    fn must_take_over(&self, group: &Group) -> bool {
        let has_given_up = |node: &Announcement| match node.standing {
            Standing::Leaderless { is_voter, .. } => !is_voter || self.is_election_overdue,
            Standing::Leading | Standing::Following => false,
        };
        if group.is_quorum
            || self.obstacle() == Some(Obstacle::NoState)
            || !self.is_complete
            || !self.members_of(group.id).all(|(_, node)| has_given_up(node))
        {
            return false;
        }
        // Without the group's state, a takeover would hide the replica of a node whose disk may come back.
        let is_safe = |has_state| has_state || self.nodes.values().all(|node| node.is_healthy());
        self.most_advanced(group.id).is_some_and(|(name, has_state)| name == self.me && is_safe(has_state))
    }

    /// Returns the leaderless member with the longest log, and whether it has the group's state at all.
    fn most_advanced(&self, group: GroupId) -> Option<(&'a NodeId, bool)> {
        let ranked = self.members_of(group).filter_map(|(name, node)| match node.standing {
            Standing::Leaderless { position, .. } => {
                Some((position, !node.is_stopping, node.is_durable, Reverse(name)))
            }
            Standing::Leading | Standing::Following => None,
        });
        ranked.max().map(|(position, _, _, Reverse(name))| (name, position.is_some()))
    }
}
