//! Replication between control nodes: pushes and anti-entropy.
//!
//! A node pushes its own writes to all peers. Anti-entropy repairs lost pushes and spreads the logs of
//! departed nodes: digests are compared with a random peer once per second, and with any peer whose messages
//! reveal a gap.

use std::collections::BTreeMap;
use std::time::Instant;

use phalanx_base::{Boot, NodeId};

use super::{Metadata, Transmit};
use crate::clock::STAMP_AHEAD_MS_MAX;
use crate::config::Rule;
use crate::error::Refused;
use crate::hearing::Present;
use crate::log::PartError;
use crate::origins::Wanted;
use crate::wire::{Body, Digest, LOGS_MAX, MESSAGE_ROOM_BYTES, Message, Part};

/// The result of applying a delta.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Taken {
    /// The delta contained new versions.
    News,
    /// The delta was already known, or its log is no longer wanted.
    Nothing,
    /// Versions before the delta are missing.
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
            return Err(Refused::Stranger { from: from.clone() });
        }
        let result = match message.0 {
            Body::Digest(digest) => {
                self.take_digest(from, digest);
                Ok(())
            }
            Body::Answer { parts, more } => self.take_answer(from, &parts, more),
            Body::Push(part) => self.take_push(from, &part),
        };
        self.settle();
        self.correct();
        result
    }

    /// Returns the next message to send, built from the current state. Its encoding is at most
    /// [`MESSAGE_BYTES_MAX`](crate::MESSAGE_BYTES_MAX) long. Peers are served round-robin.
    pub fn poll_transmit(&mut self) -> Option<Transmit> {
        for to in self.peers.in_turn() {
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

    /// Pulls from the next peer that has not been pulled from since its link came up, one peer at a time.
    pub(super) fn greet(&mut self) {
        if self.peers.is_pulling(self.now) {
            return;
        }
        if let Some(peer) = self.peers.ungreeted().cloned() {
            self.peers.pull(self.now, &peer, true);
        }
    }

    /// Returns whether the live control nodes are a majority, and this node has synced with each and has its
    /// tombstone coverage.
    pub(super) fn has_heard_all(&self) -> bool {
        let live = self.origins.live();
        let mut others = live.iter().filter(|node| **node != self.boot.node);
        live.len() > 1
            && self.origins.is_majority(live.len())
            && others.all(|node| self.peers.is_heard(node) && self.memory.has_heard(node))
    }

    /// Updates the sync status from the live nodes and the sync state of each peer.
    pub(super) fn look_around(&mut self) {
        if self.hearing.asks_anew(self.now) {
            self.peers.listen_anew();
            self.greet();
        }
        let live = self.origins.live();
        let mut others = live.iter().filter(|node| **node != self.boot.node);
        let present = Present {
            live,
            majority: self.origins.is_majority(live.len()),
            alone: self.origins.is_told() && self.origins.is_alone(),
            has_heard_all: !self.memory.is_listening() && others.all(|node| self.peers.has_told_all(node)),
        };
        self.hearing.update(self.now, present);
    }

    /// Returns whether the log of a live control node is being rejected. With `for_timestamps`, only
    /// rejections for future timestamps count.
    pub(super) fn refuses(&self, for_stamps: bool) -> bool {
        self.peers.refused().iter().any(|(origin, is_for_stamps)| {
            (*is_for_stamps || !for_stamps)
                && self.origins.live().contains(&origin.node)
                && self.origins.wanted(self.now, origin) == Wanted::Present
        })
    }

    fn next_for(&mut self, to: &NodeId) -> Option<Body> {
        let target = self.push_target;
        let peer = self.peers.peer(to)?;
        if let Some(asked) = peer.asked.take() {
            return Some(self.answer(&asked));
        }
        if peer.pushed < target {
            let mut room = MESSAGE_ROOM_BYTES;
            let part = self.replica.own_log().part(&self.boot, peer.pushed, target, &mut room)?;
            peer.pushed = part.to;
            return Some(Body::Push(part));
        }
        let both = peer.ask.take()?;
        let coverage = self.memory.coverage(self.now, self.wall_unix_ms);
        let mut declined = self.peers.declined(self.now);
        if self.replica.holds_back() {
            // A node never pulls its own log, so declining it signals that restored records are still being
            // held back.
            declined.truncate(LOGS_MAX - 1);
            declined.push(self.boot.clone());
        }
        Some(Body::Digest(Digest { positions: self.digest(), declined, coverage, both }))
    }

    /// Builds the response to a peer's digest: the deltas that the peer lacks, as far as they fit into one
    /// message.
    fn answer(&self, asked: &Digest) -> Body {
        let theirs: BTreeMap<&Boot, (u64, u64)> =
            asked.positions.iter().map(|at| (&at.origin, (at.known, at.known + at.ahead))).collect();
        let (mut parts, mut more, mut room) = (Vec::new(), false, MESSAGE_ROOM_BYTES);
        for (origin, log) in self.replica.logs() {
            if log.is_partial() || asked.declined.contains(origin) {
                continue;
            }
            let (known, base) = theirs.get(origin).copied().unwrap_or_default();
            let from = if log.watermark() > base { 0 } else { known };
            if from < log.known() {
                let part = log.part(origin, from, log.known(), &mut room);
                more |= part.as_ref().is_none_or(|part| part.to < log.known());
                parts.extend(part);
            }
        }
        Body::Answer { parts, more }
    }

    fn take_digest(&mut self, from: &NodeId, digest: Digest) {
        self.memory.hear(from, digest.coverage);
        self.clocks.hear(self.now, self.wall_unix_ms, from, digest.coverage.until_unix_ms);
        // The peer's reading may have revealed which clock is right. With the earlier time, valid timestamps
        // would seem to be in the future.
        self.tick(self.now, self.wall_unix_ms);
        let own = digest.positions.iter().find(|position| position.origin == self.boot);
        if let Some(own) = own
            && own.known + own.ahead > self.replica.own_log().known()
        {
            // A peer claims versions of the local log that were never written. Restarting the log above them
            // makes all replicas drop the forged records.
            self.replica.with_own(|log| {
                log.outbid(own.known + own.ahead);
                Vec::new()
            });
            self.flush_soon();
        }
        if digest.both && self.lacks(&digest) && !self.peers.is_pulling(self.now) {
            self.peers.pull(self.now, from, false);
        }
        let is_its_own =
            |origin: &Boot| origin.node == *from && self.origins.wanted(self.now, origin) == Wanted::Present;
        let is_open = !digest.declined.iter().any(is_its_own);
        self.peers.opens(from, is_open);
        if self.has_all_of(&digest) {
            self.peers.heard(from);
        }
        if let Some(peer) = self.peers.peer(from) {
            peer.asked = Some(digest);
        }
    }

    /// Returns whether this node has everything in a peer's digest.
    fn has_all_of(&self, digest: &Digest) -> bool {
        digest.positions.iter().all(|theirs| {
            let known = self.replica.logs().get(&theirs.origin).map_or(0, |log| log.known());
            theirs.known <= known || self.origins.wanted(self.now, &theirs.origin) == Wanted::Gone
        })
    }

    /// Returns whether a peer's digest shows versions that this node wants and does not have.
    fn lacks(&self, digest: &Digest) -> bool {
        digest.positions.iter().any(|theirs| {
            let known = self.replica.logs().get(&theirs.origin).map_or(0, |log| log.known());
            let wanted = self.origins.wanted(self.now, &theirs.origin);
            theirs.known > known
                && theirs.ahead == 0
                && matches!(wanted, Wanted::Present | Wanted::Orphan { .. })
                && !self.peers.is_declined(self.now, &theirs.origin)
        })
    }

    fn take_answer(&mut self, from: &NodeId, parts: &[Part], more: bool) -> Result<(), Refused> {
        let (mut news, mut refused) = (false, Ok(()));
        for part in parts {
            match self.take(from, part) {
                Ok(taken) => news |= taken == Taken::News,
                Err(error) => refused = refused.and(Err(error)),
            }
        }
        self.peers.answered(from);
        if more && news {
            self.peers.pull(self.now, from, false);
        } else if !more && refused.is_ok() && !self.refuses(false) {
            self.peers.heard(from);
        }
        self.greet();
        refused
    }

    fn take_push(&mut self, from: &NodeId, part: &Part) -> Result<(), Refused> {
        if part.origin.node != *from {
            self.parts_refused += 1;
            return Err(Refused::NotItsLog { from: from.clone(), origin: part.origin.clone() });
        }
        if self.take(from, part)? == Taken::Gap {
            // The origin's latest write is valid, so its earlier rejected records may have been corrected.
            self.peers.want(&part.origin);
            self.peers.pull(self.now, from, false);
        }
        Ok(())
    }

    fn take(&mut self, from: &NodeId, part: &Part) -> Result<Taken, Refused> {
        if part.origin == self.boot {
            return Ok(Taken::Nothing);
        }
        let result = self.try_take(from, part);
        match &result {
            Ok(_) => self.peers.accept(&part.origin),
            Err(refused) => {
                self.parts_refused += 1;
                self.peers.decline(self.now, &part.origin);
                self.peers.refuse(&part.origin, matches!(refused, Refused::FutureStamp { .. }));
            }
        }
        result
    }

    fn try_take(&mut self, from: &NodeId, part: &Part) -> Result<Taken, Refused> {
        let origin = || part.origin.clone();
        match self.origins.wanted(self.now, &part.origin) {
            Wanted::Present | Wanted::Orphan { .. } => {}
            Wanted::Unknown => return Err(Refused::UnknownOrigin { from: from.clone(), origin: origin() }),
            Wanted::Gone => {
                // The sender has not dropped this log yet.
                self.peers.decline(self.now, &part.origin);
                return Ok(Taken::Nothing);
            }
        }
        if self.replica.logs().len() >= LOGS_MAX && !self.replica.logs().contains_key(&part.origin) {
            return Err(Refused::TooManyLogs { origin: origin() });
        }
        self.check_lines(part)?;
        match self.replica.apply(part) {
            Ok(()) => {
                for line in &part.lines {
                    self.clock.observe(self.unix_ms, &line.record(&part.origin).stamp);
                }
                Ok(Taken::News)
            }
            Err(PartError::Old) => Ok(Taken::Nothing),
            Err(PartError::Gap) => Ok(Taken::Gap),
            Err(PartError::TooLarge) => Err(Refused::TooLarge { origin: origin() }),
        }
    }

    fn check_lines(&self, part: &Part) -> Result<(), Refused> {
        for line in &part.lines {
            let origin = || part.origin.clone();
            let ahead_ms = line.record(&part.origin).stamp.unix_ms.saturating_sub(self.unix_ms);
            match self.replica.rule(line.key.table()) {
                Some(Rule::Single) if !line.key.belongs_to(&part.origin.node) => {
                    return Err(Refused::NotItsKey { origin: origin(), key: line.key.clone() });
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
