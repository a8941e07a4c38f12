//! Sends membership state to peers, by gossip and by anti-entropy, and merges the state that they send.

use std::time::{Duration, Instant};

use bytes::Bytes;
use foca::State;
use phalanx_base::NodeId;

use super::Membership;
use crate::detector::Rejection;
use crate::digest::Digest;
use crate::observations::is_removed;
use crate::record::{Record, Standing};
use crate::roster::Merge;
use crate::sync::{Exchange, SyncMessage};
use crate::view::Liveness;
use crate::wire::Member;

/// How long a member that is down is still included in state exchanges with peers. The actual time is capped
/// at half of `forget_down_after`. Without this limit, nodes that forget the member at different times would
/// keep reintroducing it to each other.
const SEND_DOWN_MAX: Duration = Duration::from_secs(3_600);

impl Membership {
    /// Merges a roster record from another member, and gossips it if it is new.
    pub(super) fn merge_record(&mut self, now: Instant, record: Record) {
        let node = record.node().clone();
        match self.roster.merge(record) {
            Merge::Unchanged => {}
            Merge::Full => self.counters.records_refused += 1,
            Merge::Refuted => {
                self.counters.refutations += 1;
                self.roster_changed = true;
                self.spread_own(now);
            }
            Merge::Expelled => self.roster_changed = true,
            Merge::Changed => {
                self.roster_changed = true;
                let Some(record) = self.roster.record(&node) else { return };

                // A record that is too large for gossip was sent to all peers by its writer, and spreads
                // further by anti-entropy.
                self.detector.broadcast(now, record);
                if matches!(record.standing, Standing::Left | Standing::Removed) {
                    self.detector.handle_left(now, &node, record.generation());
                }
            }
        }
    }

    /// Gossips the local record, and also sends it directly to each peer. Gossip alone is not enough: among
    /// 64 nodes, one update in fifty misses a node, and anti-entropy takes ten seconds or more to repair
    /// that. The direct messages cost little, because the record rarely changes.
    pub(super) fn spread_own(&mut self, now: Instant) {
        let own = self.roster.own().clone();
        self.detector.broadcast(now, &own);
        self.send_to_peers(own);
    }

    /// Tells each live peer directly which members this node has declared down, so that no peer has to wait
    /// for gossip. Sends nothing if this node is on the smaller side of a network partition.
    pub(super) fn send_declared_down(&mut self) {
        let declared_down = self.detector.take_declared_down();
        if declared_down.is_empty() || self.is_smaller_side() {
            return;
        }
        for message in self.encode_exchange(false, declared_down, []) {
            let alive = self.peers.nodes().filter(|node| self.observations.is_alive(node));
            for node in alive {
                self.outbox.push_sync(node.clone(), message.clone());
            }
        }
    }

    /// Gossips a record that this node wrote, or sends it directly to each peer if it is too large for
    /// gossip.
    pub(super) fn spread(&mut self, now: Instant, record: Record) {
        if !self.detector.broadcast(now, &record) {
            self.send_to_peers(record);
        }
    }

    /// Sends a record to each peer on the sync channel.
    pub(super) fn send_to_peers(&mut self, record: Record) {
        for message in self.encode_exchange(false, Vec::new(), [record]) {
            for node in self.peers.nodes() {
                self.outbox.push_sync(node.clone(), message.clone());
            }
        }
    }

    /// Starts a round of anti-entropy. Sends a digest to one random alive peer, and to one down peer that
    /// still has a link, as after a partition heals. Peers that have left are skipped.
    pub(super) fn exchange(&mut self, now: Instant) {
        let sender = self.detector.identity().without_address();
        let message = SyncMessage::Digest { sender, digest: self.digest(now) }.encode();
        for alive in [true, false] {
            let is_candidate = |node: &NodeId| match self.observations.liveness(node) {
                Some(Liveness::Left) => false,
                known => known.is_some_and(Liveness::is_alive) == alive,
            };
            if let Some(peer) = self.peers.choose(&mut self.random, is_candidate) {
                self.outbox.push_sync(peer, message.clone());
            }
        }
    }

    /// Handles a peer's digest. If it differs from the local one, starts a full push-pull exchange.
    pub(super) fn handle_digest(&mut self, now: Instant, from: &NodeId, digest: Digest) {
        if digest != self.digest(now) && self.peers.may_reply(now, from) {
            self.send_full_state(now, from, true);
        }
    }

    /// Merges a peer's state. If the peer suspects this node, sends the refutation on the sync channel.
    pub(super) fn handle_exchange(&mut self, now: Instant, exchange: Exchange) -> Result<(), Rejection> {
        let Exchange { sender, incarnation, reply_wanted, mut members, records } = exchange;
        let from = sender.node().clone();
        let own = self.detector.identity();
        let is_suspected =
            members.iter().any(|member| member.id() == own && member.state() == State::Suspect);

        // Ignore a down sender's accusations of third members. One side of a partition must not adopt the
        // declarations that the other side made while they were apart.
        if self.detector.is_down(&sender) {
            members.retain(|member| member.state() == State::Alive || member.id() == own);
        }

        // Apply the sender first, so that the detector has a member to send refutations to.
        members.insert(0, Member::new(sender, incarnation, State::Alive));
        self.detector.handle_members(now, members)?;
        for record in records {
            self.merge_record(now, record);
        }

        if is_suspected {
            // The detector's refutation packet reveals the new incarnation, which the reply needs.
            self.flush_detector();
            for message in self.encode_exchange(false, Vec::new(), []) {
                self.outbox.push_sync(from.clone(), message);
            }
        }

        if reply_wanted && self.peers.may_reply(now, &from) {
            self.send_full_state(now, &from, false);
        }
        Ok(())
    }

    /// Returns the members whose state is sent to a peer during a sync. Members that were removed or have
    /// long been down are omitted. A node on the smaller side of a network partition omits all members that
    /// it considers down, so that the larger side does not have to refute those claims.
    fn members_to_send(&self, now: Instant) -> impl Iterator<Item = &Member> {
        let down_max = SEND_DOWN_MAX.min(self.config.forget_down_after / 2);
        let is_smaller_side = self.is_smaller_side();
        self.detector.members().filter(move |member| {
            let is_withheld = is_smaller_side && member.state() == State::Down;
            let is_expired = is_removed(member, &self.roster)
                || self.observations.is_long_down(member.id().node(), now, down_max);
            !is_withheld && !is_expired
        })
    }

    fn digest(&self, now: Instant) -> Digest {
        Digest::of(self.detector.identity(), self.members_to_send(now), self.roster.records())
    }

    pub(super) fn send_full_state(&mut self, now: Instant, to: &NodeId, reply_wanted: bool) {
        let members = self.members_to_send(now).cloned().collect();
        let messages = self.encode_exchange(reply_wanted, members, self.roster.records().cloned());
        for message in messages {
            self.outbox.push_sync(to.clone(), message);
        }
    }

    pub(super) fn encode_exchange(
        &self,
        reply_wanted: bool,
        members: Vec<Member>,
        records: impl IntoIterator<Item = Record>,
    ) -> Vec<Bytes> {
        let sender = self.detector.identity();
        let incarnation = self.detector.incarnation();
        Exchange::encode_all(sender, incarnation, reply_wanted, members, records)
    }

    /// Notifies each suspect directly until it refutes or is declared down. Gossip sends a suspicion only a
    /// few times, and if those packets are lost, a healthy node is declared down. This is Lifeguard's buddy
    /// system (Dadgar, Phillips, Currey: Lifeguard, 2017), with the notice and the refutation sent on the
    /// sync channel.
    pub(super) fn remind_suspects(&mut self, now: Instant) {
        if self.remind_at.is_some_and(|at| at > now) {
            return;
        }
        let suspects: Vec<Member> = self.detector.suspects().cloned().collect();
        self.remind_at = (!suspects.is_empty()).then(|| now + self.config.probe_period);
        for suspect in suspects {
            let to = suspect.id().node().clone();
            for message in self.encode_exchange(false, vec![suspect], []) {
                self.outbox.push_sync(to.clone(), message);
            }
        }
    }
}
