//! The leader's duties: adding learners, choosing voters, and naming the learners that back up a single voter.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep};

use super::peers::{GONE_AFTER, Peer, Peers};
use super::shared::Shared;
use crate::command::{Command, Proposal};
use crate::raft::{Member, Progress};
use crate::rules::announcement::Announcement;
use crate::rules::group::RaftId;
use crate::rules::voters::{Candidate, Change, Condition, Roll};

/// The number of entries by which a member may lag and still count as in sync.
const LAG_MAX: u64 = 256;

/// The size of the state above which writes do not wait for a new learner to receive it.
const QUICK_SNAPSHOT_BYTES: u64 = 16 << 20;

/// How long a new leader waits for the position of a live voter before it changes the voters.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The delay after a change that has failed, or whose effect is not visible yet.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The leader's view of its group.
pub(super) struct Leader<'a> {
    pub(super) member: &'a Arc<Member>,
    pub(super) progress: &'a Progress,
    pub(super) own: &'a Announcement,
    pub(super) generation: u64,
    pub(super) peers: &'a Peers,
    /// When this node started. It has not seen members that were already gone then.
    pub(super) started_at: Instant,
}

impl<'a> Leader<'a> {
    /// Returns the next change to the group's members, if one is due.
    pub(super) fn next_change(&self, shared: &Arc<Shared>) -> Option<BoxFuture<'static, ()>> {
        let (member, members) = (self.member.clone(), &self.progress.members);
        if !self.progress.are_members_committed {
            return None;
        }
        let joined =
            self.peers.live().filter(|(_, node)| node.is_healthy() && node.group_id() == Some(member.group));
        let joined = joined.filter_map(|(name, node)| Some((node.raft_id?, name.to_string())));
        let new: BTreeMap<RaftId, String> =
            joined.filter(|(id, _)| !members.names.contains_key(id)).collect();
        let change = match new.is_empty() {
            true if self.is_probing() => return None,
            true => Some(self.roll().next_change()?),
            false => None,
        };
        let shared = shared.clone();
        Some(Box::pin(async move {
            let is_done = match change {
                None => member.add_learners(new).await,
                Some(Change::RemoveLearners(ids)) => member.remove_learners(ids).await,
                Some(Change::SetVoters(ids)) => member.set_voters(ids).await,
                Some(Change::EnterQuorumMode) => {
                    return propose(&shared, member, Command::EnterQuorumMode).await;
                }
                Some(Change::TransferLeadership(to)) => {
                    member.transfer_leadership(to).await;
                    false
                }
            };
            if !is_done {
                sleep(RETRY_DELAY).await;
            }
        }))
    }

    /// Returns whether every member is alive, in sync and aware of the voters, so that epochs can begin.
    pub(super) fn has_all_members(&self) -> bool {
        let has_former_voter = self.peers.live().any(|(_, node)| node.extra.is_sole_voter);
        !has_former_voter && self.roll().members.iter().all(|member| member.condition == Condition::Ready)
    }

    /// Returns whether a new leader has yet to learn the position of a live voter, which would look as if it lagged.
    fn is_probing(&self) -> bool {
        let is_unknown = |id: RaftId| {
            !self.progress.matched.contains_key(&id)
                && self.progress.members.voters.iter().any(|voters| voters.contains(&id))
        };
        Instant::now() < self.peers.changed_at + PROBE_TIMEOUT
            && self.peers.live().any(|(_, node)| node.raft_id.is_some_and(is_unknown))
    }

    fn roll(&self) -> Roll<'a> {
        let members = &self.progress.members;
        Roll {
            leader: self.member.id,
            is_quorum: knows_quorum(self.own),
            is_strict: self.own.extra.history.is_strict,
            is_joint: members.voters.len() > 1,
            members: members.names.iter().map(|(id, name)| self.candidate(*id, name)).collect(),
        }
    }

    fn candidate(&self, id: RaftId, name: &str) -> Candidate<'a> {
        let peer = self.peers.get(name);
        let (node, generation, is_live) = match peer {
            _ if id == self.member.id => (Some(self.own), self.generation, true),
            Some(peer) => (peer.announcement(), peer.generation.as_u64(), peer.absent_since.is_none()),
            None => (None, u64::MAX, false),
        };
        let is_voter = self.progress.members.voters.last().is_some_and(|voters| voters.contains(&id));
        let is_removed = self.own.extra.history.removed.contains(&id);
        let is_running = is_live && node.is_some_and(|node| node.raft_id == Some(id));
        let condition = match node {
            // A removed node runs on for a moment, during which it must not get its vote back.
            _ if is_removed && (is_voter || is_running) => Condition::Removed,
            _ if is_removed => Condition::Gone,
            _ if peer.is_some_and(Peer::is_excluded) => Condition::Gone,
            None if peer.is_none() && Instant::now() >= self.started_at + GONE_AFTER => Condition::Gone,
            None => Condition::Behind,
            Some(node) if node.raft_id != Some(id) || !node.is_healthy() => Condition::Gone,
            Some(node) if node.is_stopping => Condition::Stopping,
            Some(_) if is_live && self.is_in_sync(id) => Condition::Ready,
            Some(_) => Condition::Behind,
        };
        Candidate {
            id,
            zone: node.map_or("", |node| &node.zone),
            generation,
            // In quorum mode, only durable nodes have become voters.
            is_durable: node.map_or(is_voter, |node| node.is_durable),
            is_voter,
            knows_quorum: node.is_some_and(knows_quorum) && self.progress.matched.contains_key(&id),
            condition,
        }
    }

    fn is_in_sync(&self, id: RaftId) -> bool {
        let last = self.progress.last.map_or(0, |last| last.index);
        id == self.member.id
            || self.progress.matched.get(&id).is_some_and(|matched| matched + LAG_MAX >= last)
    }

    /// Returns the learners of which one must sync each write, or `None` if the voters suffice or are alone.
    pub(super) fn backups(&self, state_bytes: u64) -> Option<Vec<RaftId>> {
        if self.progress.members.voters.iter().any(|voters| voters.len() > 1) {
            return None;
        }
        let is_backup = |node: &&Announcement| {
            let has_state = node.raft_id.is_some_and(|id| self.progress.matched.contains_key(&id));
            node.is_healthy()
                && !node.is_stopping
                && (node.is_durable || !self.own.extra.history.is_strict)
                // A detached node may need a write of its own, its import, before it can join.
                && node.group_id().is_none_or(|group| group == self.member.group && node.raft_id.is_some())
                && (has_state || state_bytes <= QUICK_SNAPSHOT_BYTES)
        };
        let backups: Vec<&Announcement> = self.peers.live().map(|(_, node)| node).filter(is_backup).collect();
        let needs_disk = backups.iter().map(|node| node.is_durable).max()?;
        Some(
            backups
                .iter()
                .filter(|node| node.is_durable == needs_disk)
                .filter_map(|node| node.raft_id)
                .collect(),
        )
    }
}

/// Commits one of the leader's own commands, and waits a moment after a failure.
pub(super) fn propose(shared: &Shared, member: Arc<Member>, command: Command) -> BoxFuture<'static, ()> {
    let entry =
        shared.stamp(&Proposal { client: shared.entropy.bits64(), sequence: 1, commands: vec![command] });
    Box::pin(async move {
        if member.commit(entry).await.is_err() {
            sleep(RETRY_DELAY).await;
        }
    })
}

fn knows_quorum(node: &Announcement) -> bool {
    node.group.as_ref().is_some_and(|group| group.is_quorum)
}
