//! Publishes the driver's view: the route of requests, and the status that operators see.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use phalanx_base::NodeId;
use phalanx_base::sorted::SharedSort;

use super::shared::{Route, RouteFacts};
use super::watchdog::HUNG_AFTER;
use super::{Driver, SLOW_ROUND_TRIP};
use crate::error::Obstacle;
use crate::rules::anchor::Lineage;
use crate::rules::announcement::{Announcement, Standing};
use crate::rules::voters::voter_count;
use crate::status::{StateMember, StateMode, StateStatus};

impl Driver {
    pub(super) fn publish(&self) {
        let (situation, own) = (self.situation(), &self.own.announcement);
        let member = self.replica.member.as_ref().map(|(member, _)| member.clone());
        let (rival_nodes, mut rivals): (Vec<_>, Vec<_>) = situation.rivals().into_iter().unzip();
        rivals.shared_sort();
        rivals.dedup();
        let members =
            situation.nodes.values().filter(|node| node.is_healthy() && node.group_id() == own.group_id());
        let obstacle = situation.obstacle().or(self.has_lost_state().then_some(Obstacle::NoState));
        let facts = RouteFacts {
            group: member.as_ref().map(|member| member.group),
            parent: own.group.as_ref().and_then(|group| group.parent()),
            leader: match own.standing {
                Standing::Leading => Some(situation.me.clone()),
                _ => member.as_ref().and_then(|member| self.followed(member.group)),
            },
            is_empty: situation.has_no_group(),
            backups: self
                .leader()
                .and_then(|leader| leader.backups(self.shared.storage.header().borrow().bytes)),
            storage_error: self.storage_error(),
            rivals,
            forked: situation.forks.iter().map(|(name, ..)| (*name).clone()).collect(),
            is_blocked: obstacle.is_some(),
            compared: members.map(|node| Some(node.extra.history.compared?.0)).min().flatten(),
        };
        for node in situation.nodes.values().chain(situation.forks.iter().map(|(_, node, _)| node)) {
            self.shared.witnessed_ms.fetch_max(node.extra.history.decided_ms, Ordering::Relaxed);
        }
        let failing = situation.nodes.iter().filter(|(_, node)| !node.is_healthy());
        let lenient = situation.nodes.iter().filter(|(_, node)| !node.extra.is_strict_node);
        let status = StateStatus {
            mode: match &own.group {
                None => StateMode::Unformed,
                Some(group) if group.is_quorum => StateMode::Quorum,
                Some(_) => StateMode::SingleVoter,
            },
            leader: facts.leader.clone(),
            members: self.members(facts.leader.is_some()),
            storage_error: facts.storage_error.clone(),
            failing: failing.map(|(name, _)| (*name).clone()).collect(),
            rivals: rival_nodes.into_iter().cloned().collect(),
            quota: self.quota(),
            is_strict: own.extra.history.is_strict,
            has_epochs: own.extra.history.has_epochs(),
            forked: facts.forked.clone(),
            outdated: self.peers.outdated().cloned().collect(),
            lenient: lenient.map(|(name, _)| (*name).clone()).collect(),
            obstacle,
            awaits_vote: self.is_newcomer && self.is_due_a_vote(),
            round_trip: self.round_trip().filter(|time| *time > SLOW_ROUND_TRIP.end),
            ..StateStatus::default()
        };
        self.publish_lineage(facts.leader.as_ref().and_then(|leader| situation.nodes.get(leader).copied()));
        // The status comes first, because a request that the route refuses reads its reason there.
        self.status.send_if_modified(|old| std::mem::replace(old, status) != *old);
        self.route.send_if_modified(|old| {
            let is_same_member = old.member.as_ref().map(Arc::as_ptr) == member.as_ref().map(Arc::as_ptr);
            let is_changed = !old.is_open || !is_same_member || old.facts != facts;
            *old = Route { is_open: true, member, facts };
            is_changed
        });
    }

    /// Returns whether this node is to become a voter: the group has an absent one, or fewer than it could have.
    fn is_due_a_vote(&self) -> bool {
        let may_vote = |node: &Announcement| node.is_durable && node.is_healthy() && !node.is_stopping;
        let nodes = self.situation().nodes;
        let wanted = voter_count(nodes.values().filter(|node| may_vote(node)).count());
        let mut groups = nodes.values().filter_map(|node| node.group.as_ref());
        if !may_vote(&self.own.announcement) || !groups.any(|group| group.is_quorum || wanted > 1) {
            return false;
        }

        let mut voters = self.members(true);
        voters.retain(|member| member.is_voter);
        let has_vote = voters.iter().any(|voter| voter.is_reachable && voter.node == self.own.boot.node);
        !has_vote && (voters.len() < wanted || voters.iter().any(|voter| !voter.is_reachable))
    }

    /// Returns whether this node has joined a group in its final role, or already serves in a cluster without one.
    pub(super) fn has_found_its_place(&self) -> bool {
        let is_member = self.members(true).iter().any(|it| it.is_reachable && it.node == self.own.boot.node);
        if is_member {
            return !self.is_due_a_vote();
        }

        let situation = self.situation();
        situation.nodes.len() > 1 && situation.has_no_group() && !self.own.announcement.extra.is_strict_node
    }

    fn publish_lineage(&self, leader: Option<&Announcement>) {
        let leader = leader.or(Some(&self.own.announcement).filter(|own| own.extra.is_sole_voter));
        let own = self.shared.storage.header().borrow().history.clone();
        let lineage = Lineage { own, leader: leader.map(|leader| leader.extra.history.clone()) };
        self.lineage.send_if_modified(|old| std::mem::replace(old, lineage) != *old);
    }

    fn storage_error(&self) -> Option<String> {
        let failure = self.replica.failure.as_ref().map(|failure| failure.error.to_string());
        let hang = || self.is_hung.then(|| format!("its disk has not completed a write for {HUNG_AFTER:?}"));
        let export =
            self.export_error.as_ref().map(|error| format!("cannot save the outgoing replica: {error}"));
        failure.or_else(hang).or(export)
    }

    fn members(&self, has_leader: bool) -> Vec<StateMember> {
        let (members, own) = (&self.progress.members, &self.own.announcement);
        let members = members.names.iter().filter_map(|(id, name)| {
            let peer = self.peers.get(name).filter(|peer| peer.absent_since.is_none() && !peer.is_excluded());
            let node = if name == self.own.boot.node.as_str() {
                Some(own)
            } else {
                peer.and_then(|peer| peer.announcement())
            };
            // Gossip takes longer to declare a node dead than a request waits. Without a leader, a node that has not
            // confirmed this one's latest announcement counts as unreachable.
            let responds = has_leader || peer.is_none_or(|peer| peer.has_recorded(self.own.number));
            let is_reachable =
                responds && node.is_some_and(|node| node.raft_id == Some(*id) && node.is_healthy());
            // While the voters change, a new one adds no fault tolerance yet, but its absence can block the group.
            let mut counted = members.voters.iter().take(if is_reachable { 1 } else { 2 });
            Some(StateMember {
                node: NodeId::new(name).ok()?,
                is_voter: counted.any(|voters| voters.contains(id)),
                is_reachable,
                lag: None,
                id: *id,
            })
        });
        let mut members: Vec<_> = members.collect();
        members.shared_sort_by(|a, b| a.node.cmp(&b.node));
        members
    }
}
