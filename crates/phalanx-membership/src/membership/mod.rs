//! The state machine that tracks which control nodes are alive and maintains the roster.
//!
//! It only connects the components: the failure detector, the roster, the announcements to peers, and the
//! observations that produce events.

mod dissemination;

use std::time::{Duration, Instant};

use phalanx_base::sorted::SharedSort;
use phalanx_base::{Address, AddressList, Boot, NodeId, Role, RosterView};

use crate::config::{Config, ConfigError};
use crate::detector::{Detector, Rejection};
use crate::event::{EventQueue, MemberEvent};
use crate::identity::Identity;
use crate::local::LocalMember;
use crate::majority::MajorityWatch;
use crate::observations::{Observations, first_address};
use crate::outbox::{Outbox, Transmit};
use crate::peers::{LinkLoss, Peers};
use crate::random::Random;
use crate::record::{Record, RecordError, Standing};
use crate::roster::Roster;
use crate::snapshot::RosterSnapshot;
use crate::sync::{SyncError, SyncMessage};
use crate::view::{ClusterView, Liveness, MemberView};
use crate::wire::{DatagramError, Packet};

/// The number of gossip rounds in which a node announces its leave.
const LEAVE_ROUNDS: u32 = 4;

/// The error returned when a [`Membership`] cannot be created.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StartError {
    /// The [`Config`] is invalid.
    #[error("the membership configuration is invalid")]
    Config(#[from] ConfigError),
    /// The local node's weight, zone or addresses are out of range.
    #[error("this node's weight, zone or addresses are invalid")]
    Local(#[from] RecordError),
}

/// The local node's lifecycle phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Present,
    /// The node is gossiping its leave, and ignores all incoming messages.
    Leaving {
        rounds_left: u32,
        next_at: Instant,
    },
    Left,
}

/// A sans-I/O state machine that tracks which control nodes are alive and replicates the roster.
///
/// *Inputs*: [`handle_datagram`](Self::handle_datagram), [`handle_sync`](Self::handle_sync),
/// [`handle_peer_reachable`](Self::handle_peer_reachable),
/// [`handle_peer_unreachable`](Self::handle_peer_unreachable), [`handle_timeout`](Self::handle_timeout), and
/// the commands [`activate`](Self::activate), [`drain`](Self::drain), [`leave`](Self::leave) and
/// [`remove`](Self::remove).
///
/// *Outputs*: after each input, call [`poll_transmit`](Self::poll_transmit) and
/// [`poll_event`](Self::poll_event) until they return `None`. Then [`poll_timeout`](Self::poll_timeout)
/// returns when to call `handle_timeout`.
///
/// The caller supplies the time, and `now` must never decrease.
pub struct Membership {
    config: Config,
    boot: Boot,
    phase: Phase,
    detector: Detector,
    roster: Roster,
    peers: Peers,
    observations: Observations,
    majority: MajorityWatch,
    outbox: Outbox,
    events: EventQueue,
    random: Random,
    exchange_at: Instant,
    /// When the suspected members are next told that they are suspected, or `None` if no member is suspected.
    remind_at: Option<Instant>,
    /// The next time at which a missing node is due for eviction.
    evict_at: Option<Instant>,
    /// Whether the roster has changed since the last `MemberEvent::Updated`.
    roster_changed: bool,
    /// The standing to which a cancelled drain returns.
    undrained: Standing,
    revision: u64,
    counters: Counters,
}

phalanx_base::opaque_debug!(Membership);

impl Membership {
    /// Creates the state of a node that is about to join, and knows only the stored roster. All randomness
    /// comes from `seed`.
    ///
    /// # Errors
    /// Returns [`StartError`] if `config` or `local` has a value that is out of range.
    pub fn new(config: Config, local: LocalMember, seed: u64, now: Instant) -> Result<Self, StartError> {
        config.check()?;
        let record = local.record()?;

        let mut random = Random::new(seed);
        let identity = Identity::new(record.boot.clone(), first_address(&record));

        // A random offset keeps nodes that start together from exchanging their state at the same time.
        let period_ms = u64::try_from(config.exchange_period.as_millis()).unwrap_or(u64::MAX);
        let exchange_at = now + Duration::from_millis(random.below(period_ms));

        let mut membership = Self {
            boot: record.boot.clone(),
            phase: Phase::Present,
            detector: Detector::new(identity, config.clone(), random.next()),
            roster: Roster::new(record, local.stored.into_records()),
            peers: Peers::default(),
            observations: Observations::default(),
            majority: MajorityWatch::default(),
            outbox: Outbox::default(),
            events: EventQueue::default(),
            random,
            exchange_at,
            remind_at: None,
            evict_at: None,
            roster_changed: true,
            undrained: Standing::Joining,
            revision: 0,
            counters: Counters::default(),
            config,
        };

        membership.spread_own(now);
        membership.after_input(now);
        Ok(membership)
    }

    // Inputs

    /// Handles a datagram from the peer that the link has authenticated as `from`.
    ///
    /// # Errors
    /// Returns a [`DatagramError`] if the datagram was dropped. The error is not fatal, and the caller may
    /// just log it.
    pub fn handle_datagram(
        &mut self,
        now: Instant,
        from: &NodeId,
        datagram: &[u8],
    ) -> Result<(), DatagramError> {
        if self.phase != Phase::Present {
            return Ok(());
        }

        let mut packet = Packet::decode(datagram)?;
        let source = packet.header.src.clone();
        if source.node() != from || *from == self.boot.node {
            return Err(DatagramError::Spoofed { from: from.clone(), claimed: source.node().clone() });
        }

        self.detect_suspension(now);
        self.handle_contact(now, &source, packet.is_reply());
        let result = self.detector.handle_packet(now, &packet).map_err(|rejection| match rejection {
            Rejection::TableFull => DatagramError::Crowded,
            Rejection::Other(reason) => DatagramError::Refused { reason },
        });
        if result.is_ok() {
            if packet.is_feed() && self.detector.has_active(&source) {
                self.peers.handle_feed(from);
            }
            for record in packet.records.drain(..) {
                self.merge_record(now, record);
            }
        }

        self.after_input(now);
        result
    }

    /// Handles a sync message from the peer that the link has authenticated as `from`.
    ///
    /// # Errors
    /// Returns a [`SyncError`] if the message was dropped. The error is not fatal, and the caller may just
    /// log it.
    pub fn handle_sync(&mut self, now: Instant, from: &NodeId, message: &[u8]) -> Result<(), SyncError> {
        if self.phase != Phase::Present {
            return Ok(());
        }

        let message = SyncMessage::decode(message)?;
        let sender = message.sender();
        if sender.node() != from || *from == self.boot.node {
            return Err(SyncError::Spoofed { from: from.clone(), claimed: sender.node().clone() });
        }

        self.detect_suspension(now);
        // Many sync messages are unsolicited. Only one that lists this node as alive shows that the sender
        // receives from it.
        self.handle_contact(now, sender, message.lists_as_alive(self.detector.identity()));

        let result = match message {
            SyncMessage::Exchange(exchange) => self.handle_exchange(now, exchange),
            SyncMessage::Digest { digest, .. } => {
                self.handle_digest(now, from, digest);
                Ok(())
            }
        };

        self.after_input(now);
        result.map_err(|rejection| match rejection {
            Rejection::TableFull => SyncError::Crowded,
            Rejection::Other(reason) => SyncError::Refused { reason },
        })
    }

    /// Handles a new link to another control node. This node announces itself until the peer replies. It also
    /// exchanges its full state with the peer, unless the peer is already known to be alive. If the peer is
    /// suspected of having failed, its suspicion timeout restarts.
    pub fn handle_peer_reachable(&mut self, now: Instant, peer: Boot, address: Option<Address>) {
        if self.phase != Phase::Present || peer.node == self.boot.node {
            return;
        }
        self.detect_suspension(now);
        self.detector.extend_suspicion(now, &peer.node);
        let is_known_alive = self.observations.is_unsuspected(&peer);
        let node = peer.node.clone();
        if self.peers.insert(now, peer, address) && !is_known_alive {
            // The state sent now also serves as the reply to the exchange that the peer is sending.
            self.peers.may_reply(now, &node);
            self.send_full_state(now, &node, true);
        }
        self.after_input(now);
    }

    /// Handles the loss of the link to `node`, and stops announcing this node to that peer.
    ///
    /// If `loss` shows that the peer's process has exited, the peer becomes suspect at once. It is then
    /// declared down after [`Config::suspicion_with_evidence`], unless it refutes the suspicion or a new link
    /// comes up. After any other loss, the failure detector decides whether the peer is down.
    pub fn handle_peer_unreachable(&mut self, now: Instant, node: &NodeId, loss: LinkLoss) {
        let peer = self.peers.remove(node);
        if self.phase != Phase::Present {
            return;
        }
        self.detect_suspension(now);
        if let (LinkLoss::ProcessGone, Some(boot)) = (loss, peer)
            && self.detector.suspect(now, &boot)
        {
            self.counters.links_gone += 1;
        }
        self.after_input(now);
    }

    /// Fires the timers that are due. Call it at the time from [`poll_timeout`](Self::poll_timeout); calling
    /// it early is harmless.
    pub fn handle_timeout(&mut self, now: Instant) {
        match self.phase {
            Phase::Present => {
                self.detect_suspension(now);
                self.detector.handle_timeout(now);
                if self.exchange_at <= now {
                    self.exchange_at = now + self.config.exchange_period;
                    self.exchange(now);
                }
                self.after_input(now);
            }
            Phase::Leaving { rounds_left, next_at } if next_at <= now => {
                self.continue_leaving(now, rounds_left)
            }
            Phase::Leaving { .. } | Phase::Left => {}
        }
    }

    // Commands

    /// Marks the node as ready to own ring partitions, changing `Joining` to `Active`. It has no effect in
    /// other states.
    pub fn activate(&mut self, now: Instant) {
        self.undrained = Standing::Active;
        if self.roster.own().standing == Standing::Joining {
            self.write_own(now, Standing::Active);
        }
    }

    /// Starts to drain the node, changing `Joining` or `Active` to `Draining`.
    pub fn drain(&mut self, now: Instant) {
        if self.roster.own().standing < Standing::Draining {
            self.undrained = self.roster.own().standing;
            self.write_own(now, Standing::Draining);
        }
    }

    /// Undoes [`drain`](Self::drain). It has no effect unless the node is `Draining`.
    pub fn cancel_drain(&mut self, now: Instant) {
        if self.roster.own().standing == Standing::Draining {
            self.write_own(now, self.undrained);
        }
    }

    /// Changes the node's advertised addresses. It has no effect if they would make the roster record too
    /// large, which a full [`AddressList`] can.
    pub fn move_to(&mut self, now: Instant, addresses: AddressList) {
        let fits = Record { addresses: addresses.clone(), ..self.roster.own().clone() }.check().is_ok();
        if fits && self.phase == Phase::Present && self.roster.write_own_addresses(addresses) {
            self.publish_own_record(now);
        }
    }

    /// Starts a graceful leave. The node gossips it a few times, and then [has left](Self::has_left). It
    /// ignores all messages from now on.
    pub fn leave(&mut self, now: Instant) {
        if self.phase != Phase::Present {
            return;
        }
        self.write_own(now, Standing::Left);
        self.start_leaving(now);
    }

    // Outputs

    /// Returns the next message to send. The caller may drop it if there is no link to the recipient.
    #[must_use]
    pub fn poll_transmit(&mut self) -> Option<Transmit> {
        self.outbox.pop()
    }

    /// Returns the oldest unpolled event.
    #[must_use]
    pub fn poll_event(&mut self) -> Option<MemberEvent> {
        self.events.pop()
    }

    /// Returns when [`handle_timeout`](Self::handle_timeout) must be called next, or `None` once the node has
    /// left.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        match self.phase {
            Phase::Present => {
                let detector = self.detector.next_deadline();
                let majority = self.majority.next_deadline(self.config.probe_period);
                let others = [detector, self.peers.next_deadline(), self.remind_at, self.evict_at, majority];
                others.into_iter().flatten().chain([self.exchange_at]).min()
            }
            Phase::Leaving { next_at, .. } => Some(next_at),
            Phase::Left => None,
        }
    }

    /// Returns this node's rating of its own health, from 0 (healthy) to 7. This is the local health score of
    /// Lifeguard, an extension of the SWIM failure detector.
    #[must_use]
    pub fn self_doubt(&self) -> u32 {
        self.detector.health_score()
    }

    /// Stops the failure detector from ignoring stale suspicion timers, so that tests can show why it must
    /// ignore them.
    #[cfg(test)]
    pub(crate) fn open_timer_gate(&mut self) {
        self.detector.gate_open = true;
    }

    fn write_own(&mut self, now: Instant, standing: Standing) {
        if self.phase == Phase::Present && self.roster.write_own(standing) {
            self.publish_own_record(now);
        }
    }

    fn publish_own_record(&mut self, now: Instant) {
        self.roster_changed = true;
        self.spread_own(now);
        self.after_input(now);
    }

    /// Begins to leave, after the local record has been marked as gone. The record is sent to each peer on
    /// the sync channel, and gossiped for members without a link.
    fn start_leaving(&mut self, now: Instant) {
        self.send_to_peers(self.roster.own().clone());
        self.continue_leaving(now, LEAVE_ROUNDS);
    }

    fn continue_leaving(&mut self, now: Instant, rounds_left: u32) {
        if rounds_left == 0 || self.detector.active() == 0 {
            self.detector.leave(now);
            self.phase = Phase::Left;
        } else {
            self.detector.gossip(now);
            self.phase =
                Phase::Leaving { rounds_left: rounds_left - 1, next_at: now + self.config.gossip_period };
        }
        self.revision += 1;
        self.flush_detector();
    }

    /// Does the follow-up work after any input: announces to peers, emits events, evicts missing nodes and
    /// queues outgoing messages.
    fn after_input(&mut self, now: Instant) {
        let alone = self.detector.active() == 0 && !self.peers.is_announcing();
        if self.detector.poll_rejoin_cause().is_some() || alone {
            self.peers.announce_again(now, &mut self.random);
        }
        while let Some((boot, address)) = self.peers.pop_due(now, &self.config) {
            self.detector.announce(now, Identity::new(boot, address));
        }

        if self.roster_changed {
            self.observations.mark_stale();
        }
        let members_changed =
            self.observations.refresh_members(now, &self.detector, &self.roster, &mut self.events);
        if members_changed || self.roster_changed {
            self.observations.refresh_missing(now, &self.roster);
            self.revision += 1;
        }

        self.send_declared_down();
        self.detector.tune(now);
        self.watch_majority(now);
        self.remind_suspects(now);
        self.evict_missing(now);

        if std::mem::take(&mut self.roster_changed) {
            // The roster may also have changed since the members were compared above.
            self.observations.mark_stale();
            self.events.push(MemberEvent::Updated(self.roster.view().version()));
        }

        self.flush_detector();
        if self.phase == Phase::Present && self.roster.own().standing == Standing::Removed {
            self.events.push(MemberEvent::Expelled);
            self.start_leaving(now);
        }
    }

    fn flush_detector(&mut self) {
        // An isolated node sends no updates, or members would adopt its false suspicions as soon as they can
        // receive from it again.
        while let Some((to, datagram)) = self.detector.poll_send(!self.is_isolated()) {
            self.outbox.push_datagram(to, datagram);
        }
    }
}

// Read-only accessors and counters of a [`Membership`].

/// Counters of a [`Membership`] since it started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counters {
    /// The number of times that this node rejoined under a new gossip epoch, after it was declared down or
    /// reset.
    pub renewals: u64,
    /// The number of times that this node had to refute a roster record about itself that it had not written.
    pub refutations: u64,
    /// How many times this node reset its failure detector. It does so after it was isolated, or when it
    /// meets the larger side of a network partition. Each reset is also counted in `renewals`.
    pub resets: u64,
    /// The number of times that timers fired far too late, because the process or the machine was suspended
    /// or overloaded.
    pub pauses: u64,
    /// The number of links that were lost in a way that indicated that the member's process had exited.
    pub links_gone: u64,
    /// The number of outgoing messages dropped because the caller did not poll them.
    pub transmits_dropped: u64,
    /// The number of roster records rejected because the roster was full.
    pub records_refused: u64,
    /// The number of internal errors of the failure detector. Any value but 0 indicates a bug in this
    /// library.
    pub complaints: u64,
}

/// # Getters
impl Membership {
    /// Returns the name and generation of the local node.
    #[must_use]
    pub fn local(&self) -> &Boot {
        &self.boot
    }

    /// Returns the roster: the replicated list of control nodes.
    #[must_use]
    pub fn roster(&self) -> RosterView {
        self.roster.view()
    }

    /// Returns the liveness of a control node. An unknown node counts as down.
    #[must_use]
    pub fn liveness(&self, node: &NodeId) -> Liveness {
        if *node == self.boot.node {
            return self.own_liveness();
        }
        let left = |record: &Record| record.standing == Standing::Left;
        let unseen = || match self.roster.record(node).is_some_and(left) {
            true => Liveness::Left,
            false => Liveness::Down,
        };
        self.observations.liveness(node).unwrap_or_else(unseen)
    }

    /// Returns every control node in the roster or the failure detector, including the local one, sorted by
    /// node ID.
    #[must_use]
    pub fn members(&self) -> Vec<MemberView> {
        let mut members = self.observations.members(&self.roster);
        let own = MemberView {
            boot: self.boot.clone(),
            address: first_address(self.roster.own()),
            role: Role::Control,
            liveness: self.own_liveness(),
        };
        members.insert(self.boot.node.clone(), own);
        members.into_values().collect()
    }

    /// Returns whether this node sees more than half of the roster alive. In a cluster of two, one is enough.
    /// A node whose last five probes all failed is isolated and has no majority, even before it has declared
    /// its peers down.
    #[must_use]
    pub fn has_majority(&self) -> bool {
        !self.is_isolated() && self.roster.has_majority(|node| self.observations.is_alive(node))
    }

    /// Returns a snapshot of the roster, the members and the majority.
    #[must_use]
    pub fn view(&self) -> ClusterView {
        ClusterView {
            local: self.boot.clone(),
            roster: self.roster.view(),
            members: self.members(),
            majority: self.has_majority(),
            snapshot: self.snapshot(),
        }
    }

    /// Returns the roster in the form to persist, so that the node finds its peers after a restart.
    #[must_use]
    pub fn snapshot(&self) -> RosterSnapshot {
        let mut records: Vec<Record> = self.roster.records().cloned().collect();
        records.shared_sort_by(|a, b| a.boot.node.cmp(&b.boot.node));
        RosterSnapshot::new(records)
    }

    /// Returns a counter that increases whenever [`view`](Self::view) changes.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns whether the node has finished leaving, after which it produces no further output.
    #[must_use]
    pub fn has_left(&self) -> bool {
        self.phase == Phase::Left
    }

    /// Returns the counters since the start.
    #[must_use]
    pub fn counters(&self) -> Counters {
        Counters {
            renewals: u64::from(self.detector.identity().gossip_epoch()),
            transmits_dropped: self.outbox.dropped(),
            complaints: self.detector.internal_errors(),
            ..self.counters
        }
    }

    fn own_liveness(&self) -> Liveness {
        match self.phase {
            Phase::Present => Liveness::Alive,
            Phase::Leaving { .. } | Phase::Left => Liveness::Left,
        }
    }
}

// Lets a node rejoin after a network partition or a suspension without disturbing the other members.
impl Membership {
    /// Detects that the node was suspended or starved of CPU time. All its timers are then overdue, so it
    /// would suspect members whose acks are waiting unread. To prevent that, the node continues as if no time
    /// had passed, restarts the suspicion timeouts, and starts an anti-entropy exchange at once.
    fn detect_suspension(&mut self, now: Instant) {
        let Some(due) = self.poll_timeout() else { return };
        let paused = now.saturating_duration_since(due);
        if paused <= self.config.timer_lateness_max() {
            return;
        }
        tracing::debug!(?paused, "timers fired far too late; the process was suspended or overloaded");
        self.counters.pauses += 1;
        self.detector.resume(now, paused);
        self.observations.resume(paused);
        self.evict_at = None;
        self.exchange_at = now;
        self.peers.announce_again(now, &mut self.random);
    }

    /// Resets the failure detector, if needed, before a message from `sender` is handled. `answered` is
    /// whether the message shows that the sender also receives this node's messages.
    ///
    /// When a network partition heals, each side has the other marked as down. Without a reset, those stale
    /// claims would circulate, and every member would have to rejoin repeatedly under a new gossip epoch. The
    /// smaller side therefore forgets which members it declared down before it can spread that. It then
    /// rejoins the larger side, which stays unchanged.
    fn handle_contact(&mut self, now: Instant, sender: &Identity, answered: bool) {
        let across = self.detector.is_down(sender) && self.is_smaller_side();
        let isolated = answered && self.is_isolated() && self.detector.has_suspect_or_down();
        if !across && !isolated {
            if answered {
                self.detector.record_reply();
            }
            return;
        }
        self.counters.resets += 1;
        self.observations.keep_down_members(now);
        let seed = self.random.next();
        self.detector.restart(now, seed, answered);
        // The restart dropped the updates in the detector's gossip queue.
        if self.peers.may_reply(now, sender.node()) {
            self.send_full_state(now, sender.node(), true);
        }
    }

    /// Emits an event when this node loses or regains contact with a majority of the control nodes.
    fn watch_majority(&mut self, now: Instant) {
        let holds = self.has_majority();
        self.revision += u64::from(holds != self.majority.holds());
        let alone = self.detector.active() == 0;
        let event = self.majority.observe(now, holds, alone, self.config.probe_period);
        if let Some(event) = event {
            self.events.push(event);
        }
    }

    /// Returns whether this node is on the smaller side of a network partition, which is the side that must
    /// reset and rejoin. Members that are only suspected of failure count as being on the other side, because
    /// an unnecessary reset is cheap.
    fn is_smaller_side(&self) -> bool {
        let is_alive = |node: &NodeId| self.observations.liveness(node) == Some(Liveness::Alive);
        self.is_isolated() || self.roster.is_smaller_side(is_alive)
    }

    /// Returns whether no other member replies to this node. This is never true in a cluster of two nodes,
    /// because neither node can know which of them is at fault.
    fn is_isolated(&self) -> bool {
        self.detector.is_isolated() && self.roster.voter_count() > 2
    }
}

// Marks other nodes as gone or removed in the roster, after a timeout or at an operator's request.

/// The error returned when a control node cannot be removed. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RemoveError {
    /// The node is not in the roster.
    #[error("unknown control node {node}; check its name")]
    Unknown {
        /// The name that is not in the roster.
        node: NodeId,
    },
    /// The node to remove is the local node.
    #[error("a node cannot remove itself; make it leave instead")]
    Own,
    /// This node has no majority, so its view of the cluster may be wrong.
    #[error("this node cannot reach a majority of the control nodes; try one that can")]
    Minority,
    /// This node is leaving or has left the cluster.
    #[error("this node is leaving the cluster; try another one")]
    Leaving,
}

impl Membership {
    /// Removes another node permanently. That node no longer counts towards majorities, and
    /// [leaves](crate::MemberEvent::Expelled) if it is running. It can rejoin only after a restart. Removing
    /// it again has no effect.
    ///
    /// # Errors
    /// Returns [`RemoveError`], and changes nothing, if the node is unknown or local, or if this node is
    /// leaving or has no majority.
    pub fn remove(&mut self, now: Instant, node: &NodeId) -> Result<(), RemoveError> {
        if self.phase != Phase::Present {
            return Err(RemoveError::Leaving);
        }
        if *node == self.boot.node {
            return Err(RemoveError::Own);
        }
        if self.roster.record(node).is_none() {
            return Err(RemoveError::Unknown { node: node.clone() });
        }
        if !self.has_majority() {
            return Err(RemoveError::Minority);
        }
        self.expel(now, node);
        Ok(())
    }

    /// Removes the nodes that are down and still count toward a majority, even without one. Returns their names.
    #[cfg(feature = "tokio")]
    pub(crate) fn remove_dead(&mut self, now: Instant) -> Vec<NodeId> {
        let view = self.view();
        let dead = view.members.iter().filter(|member| member.liveness == Liveness::Down);
        let dead: Vec<NodeId> = dead.map(|member| member.boot.node.clone()).collect();
        for node in dead.iter() {
            self.expel(now, node);
        }
        dead
    }

    fn expel(&mut self, now: Instant, node: &NodeId) {
        if let Some(record) = self.roster.write_tombstone(node, Standing::Removed).cloned() {
            self.roster_changed = true;
            // The recipients include the removed node, as long as it still has a link.
            self.send_to_peers(record.clone());
            self.spread(now, record.clone());
            self.detector.handle_left(now, node, record.generation());
            self.after_input(now);
        }
    }

    /// If this node has a majority, marks the nodes that have been down for `gone_after` as gone, and turns
    /// the records of those down for `autoclean_after` into tombstones. All nodes that do this write
    /// identical records, so the roster changes only once.
    fn evict_missing(&mut self, now: Instant) {
        let gone_after = self.config.gone_after;
        let autoclean_after = self.config.autoclean_after;
        let mut written = Vec::new();
        let overdue = self.observations.overdue(now, gone_after.min(autoclean_after));
        if !overdue.is_empty() && self.has_majority() {
            let cleaned = self.observations.overdue(now, autoclean_after);
            written.extend(overdue.iter().filter_map(|node| self.roster.evict(node).cloned()));
            let tombstones = cleaned
                .iter()
                .filter_map(|node| self.roster.write_tombstone(node, Standing::Cleaned).cloned());
            written.extend(tombstones);
        }
        if !written.is_empty() {
            for record in written {
                self.spread(now, record);
            }
            self.roster_changed = true;
            self.observations.refresh_missing(now, &self.roster);
            self.revision += 1;
        }
        self.evict_at = self.observations.next_overdue(now, [gone_after, autoclean_after]);
    }
}
