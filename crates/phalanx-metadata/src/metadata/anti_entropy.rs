//! Replication between control nodes: pushes and anti-entropy.
//!
//! A node pushes its own writes to all peers. Anti-entropy repairs lost pushes and spreads the logs of
//! departed nodes: digests are compared with a random peer once per second, and with any peer whose messages
//! reveal a gap.

use std::time::Instant;

use phalanx_base::sorted::SortedMap;
use phalanx_base::{Boot, NodeId};

use super::{Metadata, Transmit};
use crate::clock::STAMP_AHEAD_MS_MAX;
use crate::config::Rule;
use crate::error::Refused;
use crate::log::DeltaError;
use crate::origins::Retention;
use crate::sync_status::ClusterState;
use crate::wire::{Body, Delta, Digest, LOGS_MAX, Message, PAYLOAD_BYTES_MAX};

/// The result of applying a delta.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Applied {
    /// The delta contained new versions.
    Changed,
    /// The delta changed nothing: this node already had its writes, or no longer keeps the log that it
    /// belongs to.
    Unchanged,
    /// The delta cannot be applied, because this node lacks earlier versions of the log.
    Gap,
}

impl Metadata {
    /// Handles a message from the peer that the link has authenticated as `from`. Messages may be reordered
    /// or duplicated.
    ///
    /// # Errors
    /// Returns [`Refused`] for the first delta that was rejected, or if the sender is not in the roster. All
    /// other deltas in the message are still applied.
    pub fn handle_message(
        &mut self,
        now: Instant,
        unix_ms: u64,
        from: &NodeId,
        message: Message,
    ) -> Result<(), Refused> {
        self.tick(now, unix_ms);
        if !self.origins.is_member(from) || *from == self.boot.node {
            if let (Body::Digest(digest), Some(peer)) = (message.0, self.peers.peer(from)) {
                peer.early_digest = Some(digest);
            }
            return Err(Refused::Stranger { from: from.clone() });
        }
        let result = match message.0 {
            Body::Digest(digest) => {
                self.handle_digest(from, digest);
                Ok(())
            }
            Body::Answer { deltas, more } => self.handle_answer(from, &deltas, more),
            Body::Push(delta) => self.handle_push(from, &delta),
        };
        self.advance_recovery();
        self.correct_timestamps();
        result
    }

    /// Returns the next message to send, built from the current state. Its encoding is at most
    /// [`MESSAGE_BYTES_MAX`](crate::MESSAGE_BYTES_MAX) long. Peers are served round-robin.
    pub fn poll_transmit(&mut self) -> Option<Transmit> {
        for to in self.peers.round_robin() {
            if let Some(body) = self.next_for(&to) {
                self.peers.served(to.clone());
                return Some(Transmit { to, message: Message(body) });
            }
        }
        None
    }

    /// Starts a round of anti-entropy with a random peer.
    pub(super) fn exchange(&mut self) {
        if self.peers.is_pulling(self.now) {
            return;
        }
        let count = self.peers.nodes().len() as u64;
        let chosen = self.peers.nodes().nth(self.random.below(count) as usize).cloned();
        if let Some(peer) = chosen {
            self.peers.pull(self.now, &peer, true);
        }
    }

    /// Continues the exchanges that an incomplete roster has held up. A link often comes up before its peer is
    /// in the roster, and a response may contain the log of a third node that is not.
    pub(super) fn resume_exchanges(&mut self) {
        let members = self.peers.nodes().filter(|node| self.origins.is_member(node));
        for node in members.cloned().collect::<Vec<_>>() {
            if let Some(digest) = self.peers.peer(&node).and_then(|peer| peer.early_digest.take()) {
                self.handle_digest(&node, digest);
            }
        }
        self.peers.repeat_failed_pulls();
        self.pull_from_new_peer();
    }

    /// Requests missing metadata from the next peer in the roster that has not been asked since its link came
    /// up. Does nothing while another such request is in flight.
    pub(super) fn pull_from_new_peer(&mut self) {
        if self.peers.is_pulling(self.now) {
            return;
        }
        let next = self.peers.unpulled().find(|node| self.origins.is_member(node)).cloned();
        if let Some(peer) = next {
            self.peers.pull(self.now, &peer, true);
        }
    }

    /// Returns whether this node has synced with a majority, and each live node has reported its tombstone
    /// coverage: the time range in which it has seen all tombstones.
    pub(super) fn has_synced_all(&self) -> bool {
        let mut others = self.origins.live().iter().filter(|node| **node != self.boot.node);
        self.is_synced_with_majority() && others.all(|node| self.recovery.has_coverage_of(node))
    }

    /// Returns whether the live control nodes are a majority, and this node has synced with each of them.
    pub(super) fn is_synced_with_majority(&self) -> bool {
        let live = self.origins.live();
        let mut others = live.iter().filter(|node| **node != self.boot.node);
        live.len() > 1
            && self.origins.is_majority(live.len())
            && others.all(|node| self.peers.is_synced(node))
    }

    /// Updates the sync status from the live nodes and the sync state of each peer.
    pub(super) fn update_sync_status(&mut self) {
        if self.sync_status.restart_if_due(self.now) {
            self.peers.reset_sync();
            self.pull_from_new_peer();
        }
        let live = self.origins.live();
        let mut others = live.iter().filter(|node| **node != self.boot.node);
        let cluster = ClusterState {
            live,
            majority: self.origins.is_majority(live.len()),
            alone: self.origins.has_roster() && self.origins.is_alone(),
            has_synced_all: !self.recovery.is_listening()
                && others.all(|node| self.peers.is_fully_synced(node)),
        };
        self.sync_status.update(self.now, cluster);
    }

    /// Returns whether this node is currently rejecting the log of any live control node. If `for_timestamps`
    /// is set, only logs rejected for timestamps in the future count.
    pub(super) fn is_rejecting_log(&self, for_timestamps: bool) -> bool {
        self.peers.refused().iter().any(|(origin, is_for_timestamps)| {
            (*is_for_timestamps || !for_timestamps)
                && self.origins.live().contains(&origin.node)
                && self.origins.retention(self.now, origin) == Retention::Present
        })
    }

    pub(super) fn next_for(&mut self, to: &NodeId) -> Option<Body> {
        let target = self.push_target;
        let peer = self.peers.peer(to)?;
        if let Some(request) = peer.pulling_from.take() {
            return Some(self.answer(&request));
        }
        if peer.pushed < target {
            let mut budget = PAYLOAD_BYTES_MAX;
            let delta = self.replica.own_log().delta(&self.boot, peer.pushed, target, &mut budget)?;
            peer.pushed = delta.to;
            return Some(Body::Push(delta));
        }
        let push_pull = peer.pending_pull.take()?;
        let coverage = self.recovery.coverage(self.now, self.wall_unix_ms);
        let mut declined = self.peers.declined(self.now);
        if self.replica.has_unconfirmed() {
            // List the local log as declined, to signal that this node still holds back restored records. The
            // entry has no other meaning, because a node never pulls its own log.
            declined.truncate(LOGS_MAX - 1);
            declined.push(self.boot.clone());
        }
        Some(Body::Digest(Digest { positions: self.digest(), declined, coverage, push_pull }))
    }

    /// Builds the response to a peer's digest: the deltas that the peer lacks, as far as they fit into one
    /// message.
    fn answer(&self, request: &Digest) -> Body {
        let theirs: SortedMap<&Boot, (u64, u64)> =
            request.positions.iter().map(|at| (&at.origin, (at.known, at.known + at.ahead))).collect();
        let (mut deltas, mut more, mut budget) = (Vec::new(), false, PAYLOAD_BYTES_MAX);
        for (origin, log) in self.replica.logs() {
            if log.is_resyncing() || request.declined.contains(origin) {
                continue;
            }
            let (known, base) = theirs.get(origin).copied().unwrap_or_default();
            let from = if log.watermark() > base { 0 } else { known };
            if from < log.known() {
                let delta = log.delta(origin, from, log.known(), &mut budget);
                more |= delta.as_ref().is_none_or(|delta| delta.to < log.known());
                deltas.extend(delta);
            }
        }
        Body::Answer { deltas, more }
    }

    fn handle_digest(&mut self, from: &NodeId, digest: Digest) {
        self.recovery.record_peer_coverage(from, digest.coverage);
        self.clocks.record(self.now, self.wall_unix_ms, from, digest.coverage.until_unix_ms);
        // The peer's clock reading may have revealed which clock is right, so update the effective time. With
        // the earlier time, valid timestamps would seem to be in the future.
        self.tick(self.now, self.wall_unix_ms);
        let own = digest.positions.iter().find(|position| position.origin == self.boot);
        if let Some(own) = own
            && own.known + own.ahead > self.replica.own_log().known()
        {
            // A peer claims versions of the local log that were never written. Restarting the log above them
            // makes all replicas drop the forged records.
            self.replica.with_own(|log| {
                log.restart_above(own.known + own.ahead);
                Vec::new()
            });
            self.flush_soon();
        }
        if digest.push_pull && self.lacks(&digest) && !self.peers.is_pulling(self.now) {
            self.peers.pull(self.now, from, false);
        }
        let is_senders_log = |origin: &Boot| {
            origin.node == *from && self.origins.retention(self.now, origin) == Retention::Present
        };
        let is_sharing_all = !digest.declined.iter().any(is_senders_log);
        self.peers.set_sharing_all(from, is_sharing_all);
        if self.has_all_of(&digest) {
            self.peers.mark_synced(from);
        }
        if let Some(peer) = self.peers.peer(from) {
            peer.pulling_from = Some(digest);
        }
    }

    /// Returns whether this node has everything in a peer's digest.
    fn has_all_of(&self, digest: &Digest) -> bool {
        digest.positions.iter().all(|theirs| {
            let known = self.replica.logs().get(&theirs.origin).map_or(0, |log| log.known());
            theirs.known <= known || self.origins.retention(self.now, &theirs.origin) == Retention::Gone
        })
    }

    /// Returns whether a peer's digest (its position in each log) shows writes that this node lacks and wants
    /// to fetch.
    fn lacks(&self, digest: &Digest) -> bool {
        digest.positions.iter().any(|theirs| {
            let known = self.replica.logs().get(&theirs.origin).map_or(0, |log| log.known());
            let wanted = self.origins.retention(self.now, &theirs.origin);
            theirs.known > known
                && theirs.ahead == 0
                && matches!(wanted, Retention::Present | Retention::Orphan { .. })
                && !self.peers.is_declined(self.now, &theirs.origin)
        })
    }

    fn handle_answer(&mut self, from: &NodeId, deltas: &[Delta], more: bool) -> Result<(), Refused> {
        let (mut has_changed, mut refused) = (false, Ok(()));
        for delta in deltas {
            match self.apply_delta(from, delta) {
                Ok(applied) => has_changed |= applied == Applied::Changed,
                Err(error) => refused = refused.and(Err(error)),
            }
        }
        self.peers.finish_pull(from);
        if more && has_changed {
            self.peers.pull(self.now, from, false);
        } else if !more && refused.is_ok() && !self.is_rejecting_log(false) {
            self.peers.mark_synced(from);
        }
        self.pull_from_new_peer();
        refused
    }

    fn handle_push(&mut self, from: &NodeId, delta: &Delta) -> Result<(), Refused> {
        if delta.origin.node != *from {
            self.deltas_refused += 1;
            return Err(Refused::NotItsLog { from: from.clone(), origin: delta.origin.clone() });
        }
        if self.apply_delta(from, delta)? == Applied::Gap {
            // The origin's latest write is valid, so its earlier rejected records may have been corrected.
            self.peers.undecline(&delta.origin);
            self.peers.pull(self.now, from, false);
        }
        Ok(())
    }

    fn apply_delta(&mut self, from: &NodeId, delta: &Delta) -> Result<Applied, Refused> {
        if delta.origin == self.boot {
            return Ok(Applied::Unchanged);
        }
        let result = self.try_apply_delta(from, delta);
        match &result {
            Ok(_) => self.peers.accept(&delta.origin),
            Err(refused) => {
                self.deltas_refused += 1;
                self.peers.decline(self.now, &delta.origin);
                self.peers.refuse(&delta.origin, matches!(refused, Refused::FutureStamp { .. }));
            }
        }
        result
    }

    fn try_apply_delta(&mut self, from: &NodeId, delta: &Delta) -> Result<Applied, Refused> {
        let origin = || delta.origin.clone();
        match self.origins.retention(self.now, &delta.origin) {
            Retention::Present | Retention::Orphan { .. } => {}
            Retention::Unknown => {
                return Err(Refused::UnknownOrigin { from: from.clone(), origin: origin() });
            }
            Retention::Gone => {
                // The sender has not dropped this log yet.
                self.peers.decline(self.now, &delta.origin);
                return Ok(Applied::Unchanged);
            }
        }
        if self.replica.logs().len() >= LOGS_MAX && !self.replica.logs().contains_key(&delta.origin) {
            return Err(Refused::TooManyLogs { origin: origin() });
        }
        self.check_records(delta)?;
        match self.replica.apply(delta) {
            Ok(()) => {
                for wire in &delta.records {
                    self.clock.observe(self.timestamp_ms, &wire.record(&delta.origin).timestamp);
                }
                Ok(Applied::Changed)
            }
            Err(DeltaError::Old) => Ok(Applied::Unchanged),
            Err(DeltaError::Gap) => Ok(Applied::Gap),
            Err(DeltaError::TooLarge) => Err(Refused::TooLarge { origin: origin() }),
        }
    }

    fn check_records(&self, delta: &Delta) -> Result<(), Refused> {
        for wire in &delta.records {
            let origin = || delta.origin.clone();
            let ahead_ms = wire.record(&delta.origin).timestamp.unix_ms.saturating_sub(self.timestamp_ms);
            match self.replica.rule(wire.key.table()) {
                Some(Rule::Single) if !wire.key.belongs_to(&delta.origin.node) => {
                    return Err(Refused::NotItsKey { origin: origin(), key: wire.key.clone() });
                }
                Some(Rule::LastWriter) if ahead_ms > STAMP_AHEAD_MS_MAX => {
                    return Err(Refused::FutureStamp { origin: origin(), ahead_ms });
                }
                _ => {}
            }
        }
        Ok(())
    }
}
