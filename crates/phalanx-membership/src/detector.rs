//! The failure detector: a wrapper around foca's implementation of SWIM (Das, Gupta, Motivala: SWIM, DSN
//! 2002).
//!
//! The wrapper filters stale suspicion timers, bounds the timers and the member table, adds the wire version
//! to packets, and scales the suspicion timeout by the node's local health.

use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};
use foca::{
    AccumulatingRuntime, BroadcastHandler, Codec as _, Foca, Header, Identity as _, Incarnation, Invalidates,
    Message, OwnedNotification, PostcardCodec, Runtime as _, State, TimerToken,
};
use phalanx_base::sorted::{SharedSort, SortedMap};
use phalanx_base::{Boot, Generation, NodeId};

use crate::config::Config;
use crate::health::LocalHealth;
use crate::identity::Identity;
use crate::limits::MEMBERS_MAX;
use crate::probe::{Outcome, Prober};
use crate::random::Random;
use crate::record::{Record, RecordError};
use crate::timers::{Timer, Timers};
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
    /// The members that this node suspects because they missed one of its probes, each with the incarnation
    /// that is suspected. An entry stays until the suspicion is resolved.
    own_suspicions: SortedMap<NodeId, (Identity, Incarnation)>,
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
            own_suspicions: SortedMap::new(),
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

    /// Returns this node's SWIM incarnation number, as of the last packet that it sent. This number refutes
    /// any suspicion that was raised against a lower one.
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

    /// Restarts the failure detector under the next gossip epoch. Suspected members count as alive again, and
    /// members that are down are forgotten. `answered` means that a member has just replied. Only then is the
    /// count of missed probes reset.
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

    /// Announces this node to a peer, which replies with the members that it knows.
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

    /// Evicts members that are down from the member table, until the table has space for all nodes in
    /// `named`.
    fn ensure_capacity(&mut self, now: Instant, mut named: Vec<NodeId>) -> Result<(), Rejection> {
        if self.foca.iter_membership_state().len() + named.len() <= MEMBERS_MAX {
            return Ok(());
        }
        named.shared_sort();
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

        let mut stopped = false;
        let mut renewed = false;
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

// Fires the detector's timers and runs the SWIM probe cycle.
impl Detector {
    /// Fires every timer that is due.
    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        while let Some(timer) = self.timers.pop_due(now) {
            match timer {
                // This crate runs the probes itself, and reuses only foca's timer and message types.
                Timer::ProbeRandomMember(token) => self.probe(now, token),
                Timer::SendIndirectProbe { probed_id, .. } => self.probe_indirectly(&probed_id),
                timer if self.may_fire(&timer) => self.fire(now, timer),
                _ => {}
            }
        }
    }

    fn fire(&mut self, now: Instant, timer: Timer) {
        let suspect = match &timer {
            Timer::ChangeSuspectToDown { member_id, .. } => Some(member_id.node().clone()),
            _ => None,
        };
        let result = self.foca.handle_timer(timer, &mut self.runtime);
        self.finish_call(now, result);
        let member_after = suspect.and_then(|node| self.member(&node).cloned());
        self.declared_down.extend(member_after.filter(|member| member.state() == State::Down));
    }

    /// Evaluates the probe of the period that has just ended, and starts the next one.
    fn probe(&mut self, now: Instant, token: TimerToken) {
        match self.prober.finish() {
            None => {}
            Some(Outcome::Answered) => self.health.probe_answered(),
            Some(Outcome::Missed(member_id, incarnation)) => {
                self.handle_missed_probe(now, member_id, incarnation, token);
            }
        }
        let own = self.foca.identity();
        let others = self.foca.iter_membership_state().filter(|member| member.id().node() != own.node());
        // If no member is left, foca schedules the timer again when one joins.
        let Some((target, number)) = self.prober.start(own.node(), others) else { return };
        self.send(&target, Message::Ping(number));
        self.timers
            .insert(now + self.config.probe_rtt, Timer::SendIndirectProbe { probed_id: target, token });
        self.timers.insert(now + self.config.probe_period, Timer::ProbeRandomMember(token));
    }

    /// Starts to suspect a member that missed a probe. A missed probe also lowers this node's estimate of its
    /// own health. That does not apply if the member has since been declared down or replaced, because it
    /// could not have answered.
    fn handle_missed_probe(
        &mut self,
        now: Instant,
        member_id: Identity,
        incarnation: Incarnation,
        token: TimerToken,
    ) {
        let same = |member: &&Member| *member.id() == member_id && member.state() != State::Down;
        let Some(member) = self.member(member_id.node()).filter(same).cloned() else { return };
        self.health.probe_missed();
        if member.incarnation() == incarnation {
            self.raise_suspicion(now, &member);
            let timer = Timer::ChangeSuspectToDown { member_id: member_id.clone(), incarnation, token };
            self.timers.insert(now + self.suspicion(), timer);
        }
        self.own_suspicions.insert(member_id.node().clone(), (member_id, incarnation));
    }

    fn probe_indirectly(&mut self, probed: &Identity) {
        let own = self.foca.identity().node();
        let others = self.foca.iter_membership_state().filter(|member| member.id().node() != own);
        let request = self.prober.choose_helpers(probed, self.config.indirect_probes, others);
        let Some((helpers, probe_number)) = request else { return };
        for helper in helpers {
            self.send(&helper, Message::PingReq { target: probed.clone(), probe_number });
            // A helper sends nothing if it cannot reach the target either. So also ping the helper itself.
            // Otherwise, losing half of the cluster would look as if this node were isolated.
            if self.health.is_uncertain() {
                self.send(&helper, Message::Ping(probe_number));
            }
        }
    }

    /// Sends a failure detector message without attaching membership updates to it. Updates travel in the
    /// reply and in regular gossip instead.
    fn send(&mut self, to: &Identity, message: Message<Identity>) {
        let src = self.identity().clone();
        let header = Header { src, src_incarnation: self.incarnation(), dst: to.clone(), message };
        let mut packet = Vec::new();
        match PostcardCodec.encode_header(&header, &mut packet) {
            Ok(()) => self.runtime.send_to(to.clone(), &packet),
            Err(_) => self.internal_errors += 1,
        }
    }
}

// SWIM suspicion: raising it, timing it, and lowering the local health when it is refuted.
impl Detector {
    pub(crate) fn suspects(&self) -> impl Iterator<Item = &Member> {
        let suspects = self.foca.iter_membership_state().filter(|member| member.state() == State::Suspect);
        suspects.filter(|member| member.id().node() != self.identity().node())
    }

    /// Handles evidence that the process `boot` has exited. The member becomes suspect at once, with a
    /// shorter suspicion timeout. The suspicion is gossiped, so that the member can refute it. Returns
    /// whether there was such a member.
    pub(crate) fn suspect(&mut self, now: Instant, boot: &Boot) -> bool {
        let member = self.member(&boot.node);
        let member =
            member.filter(|member| member.id().boot() == boot && member.state() != State::Down).cloned();
        let (Some(member), Some(token)) = (member, self.timers.token()) else { return false };
        if member.state() == State::Alive {
            self.raise_suspicion(now, &member);
            self.gossip(now);
        }
        let member_id = member.id().clone();
        let incarnation = member.incarnation();
        let time = self.config.suspicion_with_evidence.min(self.config.suspicion_at(self.tuned_for.0));
        self.timers.expedite(now + time, Timer::ChangeSuspectToDown { member_id, incarnation, token });
        true
    }

    /// Gives `node` the full suspicion timeout again, if it is a suspect. Called when a new link to it comes
    /// up.
    pub(crate) fn extend_suspicion(&mut self, now: Instant, node: &NodeId) {
        self.timers.extend_suspicion(node, now + self.suspicion());
    }

    /// Marks an alive member as suspect, and queues that for gossip.
    fn raise_suspicion(&mut self, now: Instant, member: &Member) {
        if member.state() == State::Alive {
            let suspect = Member::new(member.id().clone(), member.incarnation(), State::Suspect);
            let result = self.foca.apply_many(std::iter::once(suspect), true, &mut self.runtime);
            self.finish_call(now, result);
        }
    }

    /// Forgets the suspicions that this node raised and that have since been resolved. Each one that the
    /// suspected member refuted lowers this node's estimate of its own health.
    fn resolve_own_suspicions(&mut self) {
        if self.own_suspicions.is_empty() {
            return;
        }
        let mut suspicions = std::mem::take(&mut self.own_suspicions);
        suspicions.retain(|node, (identity, incarnation)| {
            let member = self.member(node).filter(|member| member.id() == identity).cloned();
            let is_refuted = member
                .as_ref()
                .is_some_and(|member| member.state() == State::Alive && member.incarnation() > *incarnation);
            if is_refuted {
                self.health.record_refutation();
            }
            member.is_some_and(|member| member.state() == State::Suspect)
        });
        self.own_suspicions = suspicions;
    }

    /// Adapts the suspicion timeout and the retransmit limit to the cluster size and the local health.
    pub(crate) fn tune(&mut self, now: Instant) {
        self.resolve_own_suspicions();
        let size = self.active() + 1;
        let multiplier = self.health.multiplier();
        if (size, multiplier) != self.tuned_for {
            self.tuned_for = (size, multiplier);
            let result = self.foca.set_config(self.config.for_detector(size, multiplier));
            self.finish_call(now, result);
        }
    }

    /// Returns the current suspicion timeout.
    fn suspicion(&self) -> Duration {
        self.config.suspicion_at(self.tuned_for.0) * self.health.multiplier()
    }

    /// Returns whether `timer` should fire. A suspicion timer must not fire if its member is no longer
    /// suspected in the incarnation that the timer was set for.
    ///
    /// Without this filter (the *timer gate*), foca would tell a member that it is down even though the
    /// member has refuted the suspicion. A healthy node would then rejoin under a new identity.
    fn may_fire(&self, timer: &Timer) -> bool {
        #[cfg(test)]
        if self.gate_open {
            return true;
        }
        let Timer::ChangeSuspectToDown { member_id, incarnation, .. } = timer else { return true };
        self.members().any(|member| {
            member.id() == member_id
                && member.incarnation() == *incarnation
                && member.state() == State::Suspect
        })
    }
}

// Lets foca identify the roster records that are piggybacked on its packets.

/// A foca broadcast handler that keys each roster record by its node. Records are merged outside of foca.
struct RecordQueue;

struct RecordKey(NodeId);

impl Invalidates for RecordKey {
    fn invalidates(&self, other: &Self) -> bool {
        self.0 == other.0
    }
}

impl BroadcastHandler<Identity> for RecordQueue {
    type Key = RecordKey;
    type Error = RecordError;

    fn receive_item(
        &mut self,
        record: &[u8],
        _sender: Option<&Identity>,
    ) -> Result<Option<RecordKey>, RecordError> {
        Record::decode(record).map(|record| Some(RecordKey(record.boot.node)))
    }
}
