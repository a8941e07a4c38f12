//! Publishes the driver's view: the route of requests, and the status that operators see.

use std::sync::Arc;

use phalanx_base::NodeId;

use super::Driver;
use super::shared::{Route, RouteFacts};
use crate::rules::announcement::Standing;
use crate::status::{StateMember, StateMode, StateStatus};

impl Driver {
    pub(super) fn publish(&self) {
        let (situation, own) = (self.situation(), &self.own.announcement);
        let member = self.replica.member.as_ref().map(|(member, _)| member.clone());
        let (rival_nodes, mut rivals): (Vec<_>, Vec<_>) = situation.rivals().into_iter().unzip();
        rivals.sort_unstable();
        rivals.dedup();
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
            storage_error: self.replica.failure.as_ref().map(|failure| failure.error.to_string()),
            rivals,
        };
        let failing = situation.nodes.iter().filter(|(_, node)| !node.is_healthy());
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
            quota: self.shared.quota,
            ..StateStatus::default()
        };
        // The status comes first, because a request that the route refuses reads its reason there.
        self.status.send_if_modified(|old| std::mem::replace(old, status) != *old);
        self.route.send_if_modified(|old| {
            let is_same_member = old.member.as_ref().map(Arc::as_ptr) == member.as_ref().map(Arc::as_ptr);
            let is_changed = !old.is_open || !is_same_member || old.facts != facts;
            *old = Route { is_open: true, member, facts };
            is_changed
        });
    }

    fn members(&self, has_leader: bool) -> Vec<StateMember> {
        let (members, own) = (&self.progress.members, &self.own.announcement);
        let members = members.names.iter().filter_map(|(id, name)| {
            let peer = self.peers.get(name).filter(|peer| peer.absent_since.is_none());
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
        members.sort_by(|a, b| a.node.cmp(&b.node));
        members
    }
}
