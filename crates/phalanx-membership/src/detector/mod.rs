//! The failure detector: a wrapper around foca's implementation of SWIM (Das, Gupta, Motivala: SWIM, DSN
//! 2002).
//!
//! The wrapper filters stale suspicion timers, bounds the timers and the member table, adds the wire version
//! to packets, and scales the suspicion timeout by the node's local health.

mod probes;
mod record_queue;
mod suspicion;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};
use foca::{
    AccumulatingRuntime, Codec as _, Foca, Header, Identity as _, Incarnation, OwnedNotification,
    PostcardCodec, State,
};
use phalanx_base::{Generation, NodeId};

use self::record_queue::RecordQueue;
use crate::config::Config;
use crate::health::LocalHealth;
use crate::identity::Identity;
use crate::limits::MEMBERS_MAX;
use crate::probe::Prober;
use crate::random::Random;
use crate::record::Record;
use crate::timers::Timers;
use crate::wire::{DATAGRAM_ENVELOPE_BYTES, Member, RECORD_BROADCAST_BYTES_MAX, WIRE_VERSION};

/// The reason why the failure detector rejected an input.
#[derive(Debug)]
pub(crate) enum Rejection {
    /// The input names more members than the table can hold. Nothing was changed.
    TableFull,
    /// foca returned this error. It may have applied part of the input.
    Other(String),
}

/// A state change after which the local node must announce itself to its peers again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RejoinCause {
    /// The cluster declared this node down, and it rejoined under a new gossip epoch that no member knows
    /// yet.
    Renewed,
    /// All other members are down.
    Idle,
}

/// The SWIM failure detector: foca with its timers, probes and local health.
pub(crate) struct Detector {
    foca: Foca<Identity, PostcardCodec, Random, RecordQueue>,
    runtime: AccumulatingRuntime<Identity>,
    timers: Timers,
    config: Config,
    /// The cluster size and suspicion multiplier that foca is currently configured for.
    tuned_for: (usize, u32),
    /// The last packet that foca produced. Its header holds the local incarnation, which foca does not expose
    /// otherwise.
    last_packet: Option<Bytes>,
    health: LocalHealth,
    /// The members that missed a probe from this node, each with the suspected incarnation, until the
    /// suspicion is resolved.
    own_suspicions: BTreeMap<NodeId, (Identity, Incarnation)>,
    prober: Prober,
    /// The members that this node itself has declared down since the last `take_declared_down`, each at most
    /// once.
    declared_down: Vec<Member>,
    rejoin_cause: Option<RejoinCause>,
    /// The number of foca errors that only a bug can cause.
    internal_errors: u64,
    #[cfg(test)]
    pub(crate) gate_open: bool,
}

impl Detector {
    pub(crate) fn new(identity: Identity, config: Config, seed: u64) -> Self {
        Self {
            foca: new_foca(identity, config.for_detector(1, 1), seed),
            runtime: AccumulatingRuntime::new(),
            timers: Timers::default(),
            config,
            tuned_for: (1, 1),
            last_packet: None,
            health: LocalHealth::default(),
            own_suspicions: BTreeMap::new(),
            prober: Prober::new(!seed),
            declared_down: Vec::new(),
            rejoin_cause: None,
            internal_errors: 0,
            #[cfg(test)]
            gate_open: false,
        }
    }

    // Accessors.

    pub(crate) fn identity(&self) -> &Identity {
        self.foca.identity()
    }

    /// Returns all members except the local one, including down members, in no particular order.
    pub(crate) fn members(&self) -> impl Iterator<Item = &Member> {
        let own = self.identity().node();
        self.foca.iter_membership_state().filter(move |member| member.id().node() != own)
    }

    pub(crate) fn member(&self, node: &NodeId) -> Option<&Member> {
        self.members().find(|member| member.id().node() == node)
    }

    /// Returns whether this exact identity is alive or suspect.
    pub(crate) fn has_active(&self, identity: &Identity) -> bool {
        self.foca.iter_members().any(|member| member.id() == identity)
    }

    /// Returns whether this exact identity is marked as down.
    pub(crate) fn is_down(&self, identity: &Identity) -> bool {
        self.member(identity.node())
            .is_some_and(|member| member.id() == identity && member.state() == State::Down)
    }

    /// Returns the local incarnation as of the last packet. It refutes any suspicion of an older incarnation.
    pub(crate) fn incarnation(&self) -> Incarnation {
        let header = self.last_packet.as_ref().and_then(|packet| {
            let header: Result<Header<Identity>, _> = PostcardCodec.decode_header(&packet[..]);
            header.ok()
        });
        header.map_or(0, |header| header.src_incarnation)
    }

    /// Returns whether any member is suspect or down.
    pub(crate) fn has_suspect_or_down(&self) -> bool {
        self.members().any(|member| member.state() != State::Alive)
    }

    /// Returns whether this node's recent probes have all gone unanswered.
    pub(crate) fn is_isolated(&self) -> bool {
        self.health.is_isolated()
    }

    /// Returns the Lifeguard local health score, from 0 (healthy) to 7.
    pub(crate) fn health_score(&self) -> u32 {
        self.health.multiplier() - 1
    }

    /// Returns the number of alive or suspect members, excluding the local one.
    pub(crate) fn active(&self) -> usize {
        self.foca.num_members()
    }

    pub(crate) fn internal_errors(&self) -> u64 {
        self.internal_errors
    }

    // Inputs.

    /// Handles a packet that has been decoded and validated.
    pub(crate) fn handle_packet(
        &mut self,
        now: Instant,
        packet: &crate::wire::Packet<'_>,
    ) -> Result<(), Rejection> {
        let named = packet.updates.iter().map(|member| member.id().node());
        self.ensure_capacity(now, named.chain([packet.header.src.node()]).cloned().collect())?;
        let result = self.foca.handle_data(packet.body, &mut self.runtime);
        if result.is_ok() && packet.header.dst == *self.identity() {
            self.prober.handle_message(&packet.header);
        }
        self.drain_runtime(now);
        result.map_err(|error| Rejection::Other(error.to_string()))
    }

    /// Merges the member states that another node has sent.
    pub(crate) fn handle_members(&mut self, now: Instant, members: Vec<Member>) -> Result<(), Rejection> {
        self.ensure_capacity(now, members.iter().map(|member| member.id().node().clone()).collect())?;
        let result = self.foca.apply_many(members.into_iter(), true, &mut self.runtime);
        self.drain_runtime(now);
        result.map_err(|error| Rejection::Other(error.to_string()))
    }

    /// Marks a member that announced its leave as down at once, without probing or suspicion.
    pub(crate) fn handle_left(&mut self, now: Instant, node: &NodeId, generation: Generation) {
        let member = self
            .member(node)
            .filter(|member| member.state() != State::Down && member.id().boot().generation <= generation);
        let Some(member) = member else { return };
        let down = Member::new(member.id().clone(), member.incarnation(), State::Down);
        let result = self.foca.apply_many(std::iter::once(down), true, &mut self.runtime);
        self.finish_call(now, result);
    }

    /// Shifts the timers after the node was suspended, so that no member is declared down for messages missed
    /// in the meantime.
    pub(crate) fn resume(&mut self, now: Instant, paused: Duration) {
        self.timers.resume(now, paused, self.suspicion());
    }

    /// Restarts the detector under the next gossip epoch. Suspects become alive, and down members are
    /// forgotten. The count of missed probes is kept, unless a member has just `answered`.
    pub(crate) fn restart(&mut self, now: Instant, seed: u64, answered: bool) {
        let Some(identity) = self.identity().renew() else { return };
        let as_alive = |member: &Member| Member::new(member.id().clone(), member.incarnation(), State::Alive);
        let alive: Vec<Member> = self.foca.iter_members().map(as_alive).collect();
        let (size, _) = self.tuned_for;
        self.foca = new_foca(identity, self.config.for_detector(size, 1), seed);
        self.tuned_for = (size, 1);
        self.runtime = AccumulatingRuntime::new();
        self.timers = Timers::default();
        self.health = if answered { LocalHealth::default() } else { self.health.after_restart() };
        self.own_suspicions.clear();
        self.prober.cancel();
        self.declared_down.clear();
        self.last_packet = None;
        let result = self.foca.apply_many(alive.into_iter(), false, &mut self.runtime);
        self.finish_call(now, result);
        self.rejoin_cause = Some(RejoinCause::Renewed);
    }

    /// Records that a member has replied to this node.
    pub(crate) fn record_reply(&mut self) {
        self.health.record_reply();
    }

    /// Sends an announcement to a peer, which replies with a feed of its members.
    pub(crate) fn announce(&mut self, now: Instant, to: Identity) {
        let result = self.foca.announce(to, &mut self.runtime);
        self.finish_call(now, result);
    }

    /// Queues a record to be piggybacked on future packets. Returns `false` if the record is too large for
    /// that.
    pub(crate) fn broadcast(&mut self, now: Instant, record: &Record) -> bool {
        let bytes = record.encode();
        if bytes.len() > RECORD_BROADCAST_BYTES_MAX {
            return false;
        }
        let result = self.foca.add_broadcast(&bytes).map(|_| ());
        self.finish_call(now, result);
        true
    }

    /// Gossips pending updates to a few members now, instead of in the next round.
    pub(crate) fn gossip(&mut self, now: Instant) {
        let result = self.foca.gossip(&mut self.runtime);
        self.finish_call(now, result);
    }

    /// Declares the local node down and gossips that. Pass no further input afterwards, or foca rejoins the
    /// cluster.
    pub(crate) fn leave(&mut self, now: Instant) {
        let result = self.foca.leave_cluster(&mut self.runtime);
        self.finish_call(now, result);
        self.timers = Timers::default();
    }

    // Outputs.

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.timers.next_deadline()
    }

    pub(crate) fn poll_rejoin_cause(&mut self) -> Option<RejoinCause> {
        self.rejoin_cause.take()
    }

    /// Returns the members that this node itself has declared down since the last call.
    pub(crate) fn take_declared_down(&mut self) -> Vec<Member> {
        std::mem::take(&mut self.declared_down)
    }

    /// Returns the next datagram to send. Without `with_updates`, the piggybacked updates are stripped and
    /// only the header is sent.
    pub(crate) fn poll_send(&mut self, with_updates: bool) -> Option<(NodeId, Bytes)> {
        loop {
            let (to, packet) = self.runtime.to_send()?;
            self.last_packet = Some(packet.clone());
            // foca keeps the local node's former identities as down members, and periodically announces to
            // them.
            if to.node() == self.identity().node() {
                continue;
            }
            let mut datagram = BytesMut::with_capacity(DATAGRAM_ENVELOPE_BYTES + packet.len());
            datagram.put_u8(WIRE_VERSION);
            datagram.put_slice(if with_updates { &packet } else { header_of(&packet) });
            return Some((to.node().clone(), datagram.freeze()));
        }
    }

    /// Evicts down members until all `named` nodes fit into the member table.
    fn ensure_capacity(&mut self, now: Instant, mut named: Vec<NodeId>) -> Result<(), Rejection> {
        if self.foca.iter_membership_state().len() + named.len() <= MEMBERS_MAX {
            return Ok(());
        }
        named.sort_unstable();
        named.dedup();
        loop {
            let known =
                |node: &NodeId| self.foca.iter_membership_state().any(|member| member.id().node() == node);
            let new = named.iter().filter(|node| !known(node)).count();
            if self.foca.iter_membership_state().len() + new <= MEMBERS_MAX {
                return Ok(());
            }
            let timer = self.timers.pop_oldest_down().ok_or(Rejection::TableFull)?;
            let result = self.foca.handle_timer(timer, &mut self.runtime);
            self.finish_call(now, result);
        }
    }

    fn finish_call(&mut self, now: Instant, result: Result<(), foca::Error>) {
        if let Err(error) = result {
            self.internal_errors += 1;
            tracing::debug!(%error, "the failure detector returned an error");
        }
        self.drain_runtime(now);
    }

    /// Processes the timers and notifications in foca's runtime. Outgoing packets stay there for `poll_send`.
    fn drain_runtime(&mut self, now: Instant) {
        while let Some((after, timer)) = self.runtime.to_schedule() {
            let after = after.min(Duration::from_secs(u64::from(u32::MAX)));
            self.timers.insert(now + after, timer);
        }
        let (mut stopped, mut renewed) = (false, false);
        while let Some(notification) = self.runtime.to_notify() {
            stopped = match notification {
                OwnedNotification::Rejoin(_) => {
                    renewed = true;
                    self.last_packet = None;
                    self.rejoin_cause = Some(RejoinCause::Renewed);
                    true
                }
                OwnedNotification::Idle => {
                    self.rejoin_cause = Some(RejoinCause::Idle);
                    true
                }
                // foca has scheduled its timers again.
                OwnedNotification::Active => false,
                // Changes of other members are read from the member table, which also shows suspects.
                _ => continue,
            };
            self.prober.cancel();
        }
        if stopped {
            self.timers.stop_probing();
        }
        if renewed {
            // foca re-examines its members only on the next input, which may never come if no member can
            // receive from this node.
            let result = self.foca.apply_many(std::iter::empty(), false, &mut self.runtime);
            self.finish_call(now, result);
        }
    }
}

/// Returns the header of a packet, without the piggybacked updates.
fn header_of(packet: &[u8]) -> &[u8] {
    let mut rest = packet;
    let header: Result<Header<Identity>, _> = PostcardCodec.decode_header(&mut rest);
    header.map_or(packet, |_| &packet[..packet.len() - rest.len()])
}

fn new_foca(
    identity: Identity,
    config: foca::Config,
    seed: u64,
) -> Foca<Identity, PostcardCodec, Random, RecordQueue> {
    Foca::with_custom_broadcast(identity, config, Random::new(seed), PostcardCodec, RecordQueue)
}
