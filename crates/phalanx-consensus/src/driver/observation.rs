//! Derives this node's announcement from its replica, from Raft and from the other nodes.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use phalanx_base::NodeId;
use tokio::time::Instant;

use super::Driver;
use crate::raft::Progress;
use crate::rules::announcement::{Announcement, Extra, Standing, StorageState};
use crate::rules::fork::Fork;
use crate::rules::group::{Group, GroupId};

/// How long a leader counts as working after its last contact with a majority, or with this node.
const CONTACT_TIMEOUT: Duration = Duration::from_millis(2_200);

/// How long a restarted member of a single-voter group waits for the other members before it acts without them.
/// One of them may have taken over.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);

impl Driver {
    /// Reads the state of the replica and of Raft into this node's announcement.
    pub(super) fn observe(&mut self) {
        let member = self.replica.member.as_ref().map(|(member, _)| member.clone());
        self.progress = member.as_ref().map(|member| member.progress()).unwrap_or_default();
        let has_answered = |name: &String| {
            name == self.own.boot.node.as_str()
                || self.peers.get(name).is_some_and(|peer| peer.announcement().is_some())
        };
        let names = &self.progress.members.names;
        self.is_settled |= (self.replica.identity.is_none() && self.replica.failure.is_none())
            || (!names.is_empty() && names.values().all(has_answered))
            || Instant::now() >= self.started_at + SETTLE_TIMEOUT;
        let group = self.replica.group();
        self.is_hung = self.watchdog.is_hung(self.shared.storage.progress(), Instant::now());
        member.inspect(|member| member.mute(self.steps_aside()));
        let disk = if self.is_hung { StorageState::Failing } else { StorageState::Healthy };
        let mut announcement = Announcement {
            storage: self.replica.failure.as_ref().map_or(disk, |failure| failure.state),
            raft_id: self.replica.identity.as_ref().and_then(|identity| identity.raft_id),
            extra: self.extra(group.as_ref()),
            is_stopping: self.own.announcement.is_stopping || self.departure.is_some(),
            wants_group: group.is_none() && self.shared.wants_group.load(Ordering::Relaxed),
            group,
            ..self.own.announcement.clone()
        };
        self.peers.compare(&announcement, self.recent_contact().as_ref());
        announcement.standing = self.standing(&announcement);
        // Ordinary writes are announced only if the other node needs them to see a fork.
        let old = &self.own.announcement;
        let is_news = self.peers.forks().any(|(_, node, fork)| Fork::between(old, node) != Some(fork));
        let applied = announcement.extra.applied;
        announcement.extra.applied = applied.and(old.extra.applied).or(applied);
        if is_news || announcement != *old {
            announcement.extra.applied = applied;
            (self.own.announcement, self.own.number) = (announcement, self.own.number + 1);
            self.peers.changed_at = Instant::now();
        }
    }

    fn extra(&self, group: Option<&Group>) -> Extra {
        let header = self.shared.storage.header().borrow().clone();
        let is_current = header.group.as_ref().map(|it| it.id) == group.map(|it| it.id);
        let member = self.replica.member.as_ref();
        Extra {
            cap: self.shared.allowance().cap,
            history: if is_current { header.history.clone() } else { Default::default() },
            applied: header.applied.filter(|_| is_current).map(|applied| applied.index),
            is_sole_voter: member.is_some_and(|(member, _)| self.progress.members.is_sole_voter(member.id)),
            is_strict_node: self.own.announcement.extra.is_strict_node,
        }
    }

    /// Returns whether this node's disk hangs, and the healthy voters are a majority without it.
    fn steps_aside(&self) -> bool {
        let healthy =
            || self.peers.live().filter(|(_, node)| node.is_healthy()).filter_map(|(_, node)| node.raft_id);
        let has_majority =
            |voters: &BTreeSet<_>| healthy().filter(|id| voters.contains(id)).count() > voters.len() / 2;
        self.is_hung && self.progress.members.voters.iter().all(has_majority)
    }

    fn standing(&self, own: &Announcement) -> Standing {
        let identity = self.replica.identity.as_ref();
        let (Progress { is_leader, quorum_age, last, members, .. }, id) =
            (&self.progress, identity.and_then(|identity| identity.raft_id));
        let votes = |voters: &BTreeSet<_>| id.is_some_and(|id| voters.contains(&id));
        let is_alone = members.voters.iter().all(|voters| voters.len() == 1 && votes(voters));
        let has_quorum = is_alone || quorum_age.is_some_and(|age| age < self.shared.scaled(CONTACT_TIMEOUT));
        let has_epoch = id.is_some_and(|id| !own.extra.history.lacks_nonce(self.progress.term, id));
        if *is_leader && has_quorum && has_epoch && !self.steps_aside() && (self.is_settled || !is_alone) {
            Standing::Leading
        } else if own.group_id().and_then(|group| self.followed(group)).is_some() {
            Standing::Following
        } else {
            let position = (*last).max(identity.and_then(|identity| identity.position));
            Standing::Leaderless { position, is_voter: members.voters.iter().any(votes) }
        }
    }

    fn recent_contact(&self) -> Option<NodeId> {
        let (node, at) = self.shared.contact().clone()?;
        (Instant::now() < at + self.shared.scaled(CONTACT_TIMEOUT)).then_some(node)
    }

    /// Returns the node that replicates to this one, if it leads `group` with a quorum by its own account.
    pub(super) fn followed(&self, group: GroupId) -> Option<NodeId> {
        let leader = self.recent_contact()?;
        let peer = self.peers.get(leader.as_str()).filter(|peer| peer.absent_since.is_none())?;
        let node = peer.announcement().filter(|_| !peer.is_excluded() && !self.steps_aside())?;
        (node.standing == Standing::Leading && node.group_id() == Some(group)).then_some(leader)
    }
}
