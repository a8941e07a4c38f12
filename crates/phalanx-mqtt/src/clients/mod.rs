//! The MQTT server state of a node: its clients' connections and sessions.

mod admission;
mod client;
mod cut_off;
mod durable;
mod id_conflict;
mod info;
mod late_retained;
mod mailbox;
pub(crate) mod migration;
mod output;
mod pause;
mod publish;
mod quarantine;
mod refusals;
mod registry;
mod replies;
mod retained;
mod settings;
mod shared;
mod shutdown;
mod subscribe;
mod sys;
mod teardown;
mod wills;
mod window;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use phalanx_base::NodeId;
use phalanx_base::sorted::SortedSet;
use phalanx_topics::{Delivery, Exchange, Now, Qos, Receipt, SubscriberId};

use self::client::Access;
use self::migration::Migrations;
use self::registry::Registry;
use self::replies::{ReplyKind, Waiters};
use self::shutdown::Shutdown;
use crate::access::{Identity, Rules};
use crate::codec::{Malformed, Packet, Reason};

pub use admission::Refused;
pub use durable::{StateWrite, StorageMode, StoredEntry, WriteResult};
pub use id_conflict::Contested;
pub use info::{ClientInfo, ClientsStatus};
pub use migration::ClientQuestion;
pub use refusals::Refusal;
pub use settings::ClientSettings;

/// Identifies a connection. The listener assigns the IDs and must never reuse one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ConnectionId(pub u64);

/// The remote end of a client connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// The client's network address.
    pub address: SocketAddr,
    /// The client's authenticated identity.
    pub identity: Identity,
}

/// An action that the listener must perform on a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// The client has been accepted: start reading its packets. Packets that it sent after its CONNECT must
    /// wait until then.
    Admit(ConnectionId),
    /// Write these bytes, then call [`Clients::written`].
    Send(ConnectionId, Bytes),
    /// Finish any write in progress, write these bytes if there are any, and close the connection.
    /// [`Clients`] has already forgotten it.
    Close(ConnectionId, Bytes),
}

/// The state machine for all MQTT clients of a node.
///
/// After each call, drain [`poll_output`](Self::poll_output) and [`poll_delivery`](Self::poll_delivery), then
/// check [`poll_timeout`](Self::poll_timeout).
#[derive(Debug)]
pub struct Clients {
    settings: ClientSettings,
    seed: u64,
    assigned_ids: u64,
    access: Access,
    registry: Registry,
    /// The clients that have output to send.
    ready: VecDeque<SubscriberId>,
    /// The clients whose search for retained messages is paused. They wait until this node has synced the
    /// retained messages, or until other work has run.
    retained_waiters: VecDeque<SubscriberId>,
    /// The number of retained topics that may still be examined before yielding to other work.
    scan_budget: usize,
    resume_scan_at: Option<Instant>,
    /// For a short time after it subscribes, a client still accepts retained messages that arrive late from
    /// other nodes. This is when the last of those periods ends.
    late_retained_until: Option<Instant>,
    closing: VecDeque<Output>,
    timers: SortedSet<(Instant, SubscriberId)>,
    waiting: Waiters,
    /// The share group members whose capacity may have changed.
    members: Vec<SubscriberId>,
    /// The subscribers that belong to share groups, but are denied access to at least one of those groups.
    denied_members: Vec<SubscriberId>,
    /// Deliveries for subscribers that are not MQTT clients.
    others: VecDeque<Delivery>,
    /// A scratch buffer that is reused for each message.
    deliveries: Vec<Delivery>,
    encoded: Option<output::Encoded>,
    counters: ClientsStatus,
    migrations: Migrations,
    cut_off: cut_off::CutOff,
    pauses: pause::PauseDetector,
    quarantine: quarantine::Quarantine,
    /// The durable sessions, on a node that has access to the cluster state.
    durable: Option<Box<durable::Durable>>,
    /// Whether the node cannot write the retained messages to its disk.
    is_store_failing: bool,
    wills: wills::Wills,
    id_conflicts: VecDeque<Contested>,
    refusals: refusals::Refusals,
    sys: sys::Sys,
    shutdown: Option<Shutdown>,
}

impl Clients {
    /// Creates the state for a node without clients. `seed` is used to generate IDs for clients that supply
    /// none, and must be kept secret.
    #[must_use]
    pub fn new(settings: ClientSettings, seed: u64) -> Self {
        Self {
            settings,
            seed,
            assigned_ids: 0,
            access: Access::default(),
            registry: Registry::default(),
            ready: VecDeque::new(),
            retained_waiters: VecDeque::new(),
            scan_budget: settings::SCAN_BUDGET,
            resume_scan_at: None,
            late_retained_until: None,
            closing: VecDeque::new(),
            timers: SortedSet::new(),
            waiting: Waiters::default(),
            members: Vec::new(),
            denied_members: Vec::new(),
            others: VecDeque::new(),
            deliveries: Vec::new(),
            encoded: None,
            counters: ClientsStatus::default(),
            migrations: Migrations::default(),
            cut_off: cut_off::CutOff::default(),
            pauses: pause::PauseDetector::default(),
            quarantine: quarantine::Quarantine::default(),
            durable: None,
            is_store_failing: false,
            wills: wills::Wills::default(),
            id_conflicts: VecDeque::new(),
            refusals: refusals::Refusals::default(),
            sys: sys::Sys::default(),
            shutdown: None,
        }
    }

    /// Reports whether the node's writes to its disk fail. Without other live nodes, it then refuses retained
    /// QoS 1 and QoS 2 messages.
    #[doc(hidden)]
    pub fn set_store_failing(&mut self, is_failing: bool) {
        self.is_store_failing = is_failing;
    }

    /// Resets the Keep Alive timer of an accepted client that has sent part of a packet.
    pub fn heard(&mut self, now: Now, connection: ConnectionId) {
        let Some(client) = self
            .registry
            .find_by_connection(connection)
            .and_then(|subscriber| self.registry.get_mut(subscriber))
        else {
            return;
        };
        if self.migrations.has_abandoned(now, client) {
            return;
        }
        client.grace_until = None;
        if let Some(link) = &mut client.connection {
            self.quarantine.note_input(now, link);
        }
    }

    /// Handles a packet from an accepted client.
    pub fn handle(&mut self, now: Now, exchange: &mut Exchange, connection: ConnectionId, packet: Packet) {
        let Some(subscriber) = self.registry.find_by_connection(connection) else { return };
        let Some(client) = self.registry.get_mut(subscriber) else { return };
        if self.migrations.has_abandoned(now, client) {
            return self.close(now, exchange, subscriber, Reason::KEEP_ALIVE_TIMEOUT);
        }
        client.refresh_permissions(&self.access);
        client.grace_until = None;
        let Some(link) = &mut client.connection else { return };
        self.quarantine.note_input(now, link);
        if self.pauses.is_stale(now, link, &packet) {
            return self.close(now, exchange, subscriber, Reason::SERVER_BUSY);
        }
        if self.quarantine.must_hold(now, link, &packet) {
            if !self.quarantine.hold(now, connection, packet) {
                self.close(now, exchange, subscriber, Reason::SERVER_BUSY);
            }
            return;
        }
        if link.out.len() > settings::REPLIES_BYTES_MAX {
            return self.close(now, exchange, subscriber, Reason::QUOTA_EXCEEDED);
        }
        if client.durable.is_some() {
            self.note_packet(now, subscriber, &packet);
        }
        match packet {
            Packet::Publish(publish) => self.publish(now, exchange, subscriber, publish),
            Packet::PubAck(_)
            | Packet::PubRec(_)
            | Packet::PubRel(_)
            | Packet::PubComp(_)
            | Packet::PingReq => {
                let Some(client) = self.registry.get_mut(subscriber) else { return };
                client.handle_ack(&packet);
                client.mark_capacity_changed(&mut self.members);
                client.wake(&mut self.ready);
                if client.session_expiry > 0 && client.durable.is_none() {
                    self.adopt(now, exchange, subscriber);
                }
            }
            Packet::Subscribe(subscribe) => self.subscribe(now, exchange, subscriber, subscribe),
            Packet::Unsubscribe(unsubscribe) => self.unsubscribe(exchange, subscriber, &unsubscribe),
            Packet::Disconnect(disconnect) => self.disconnect(now, exchange, subscriber, disconnect),
            Packet::Connect(_) | Packet::Auth(_) => {
                self.close(now, exchange, subscriber, Reason::PROTOCOL_ERROR)
            }
        }
    }

    /// Closes the connection of a client that sent a malformed packet. The client need not have been accepted
    /// yet.
    pub fn malformed(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        connection: ConnectionId,
        why: &Malformed,
    ) {
        self.counters.malformed += 1;
        let client = self.registry.find_by_connection(connection).and_then(|it| self.registry.get(it));
        self.refusals.record(now, refusals::MALFORMED, client.map_or("", |client| &client.id), &why.what);
        let staged = match self.registry.find_by_connection(connection) {
            Some(subscriber) => self.detach(now, exchange, subscriber, true),
            None => Some(Bytes::new()),
        };
        let final_bytes = staged.map(|staged| [staged, why.last_words()].concat());
        self.closing.push_back(Output::Close(connection, final_bytes.unwrap_or_default().into()));
    }

    /// Removes the deliveries for MQTT clients from `deliveries` and queues them. MQTT clients have even
    /// subscriber IDs, and all other subscribers have odd ones.
    pub fn deliver(&mut self, now: Now, deliveries: &mut Vec<Delivery>) {
        for delivery in deliveries.extract_if(.., |delivery| delivery.to.0.is_multiple_of(2)) {
            if delivery.qos == Qos::AtMostOnce || !self.awaits_log(now, &delivery) {
                self.accept(now, delivery);
            }
        }
    }

    /// Does the same as [`deliver`](Self::deliver) for messages from the control node `sender`.
    pub fn deliver_from(&mut self, now: Now, sender: &NodeId, deliveries: &mut Vec<Delivery>) {
        if deliveries.is_empty() {
            return;
        }
        self.migrations.sender = Some(sender.clone());
        self.deliver(now, deliveries);
        self.migrations.sender = None;
    }

    fn accept(&mut self, now: Now, delivery: Delivery) {
        let Some(client) = self.registry.get_mut(delivery.to) else {
            if delivery.to == SubscriberId::MARKS {
                self.handle_mark(&delivery.message.payload);
            }
            return;
        };
        if client.outbound.is_none() {
            // Skip this during a migration, where queued messages must keep their positions.
            client.refresh_permissions(&self.access);
        }
        if !client.may_get(&delivery.message.topic) {
            self.counters.denied += 1;
            return;
        }
        let messages_max = match client.connection {
            Some(_) => usize::MAX,
            None if delivery.qos == Qos::AtMostOnce => {
                self.counters.away += 1;
                return;
            }
            None => self.settings.queue_messages_max,
        };
        if delivery.message.expires_at.is_some_and(|at| at <= now.at) {
            self.counters.expired += 1;
            self.refusals.record(now, refusals::EXPIRED, &client.id, &"");
            return;
        }
        if delivery.message.retain {
            client.seen_retained = client.seen_retained.take().filter(|seen| seen.until() > now.at);
            if let Some(seen) = &mut client.seen_retained {
                seen.add(&delivery.message);
            }
        }
        let (bytes_max, overflowed) = (self.settings.queue_bytes_for(&client.id), self.counters.overflowed);
        let caps = (messages_max, bytes_max);
        self.counters.overflowed += match (&mut client.gate, &mut client.outbound, self.migrations.sender()) {
            (Some(gate), _, Some(sender)) => gate.buffer(sender, delivery, caps),
            (None, Some(leaving), Some(sender)) if leaving.has_mark(sender) => leaving.buffer(delivery, caps),
            _ => client.mailbox.push(delivery, messages_max, bytes_max),
        };
        if self.counters.overflowed > overflowed {
            self.refusals.record(now, refusals::QUEUE_FULL, &client.id, &"");
        }
        client.mark_capacity_changed(&mut self.members);
        client.wake(&mut self.ready);
    }

    /// Returns the next message that an MQTT client published and that must be delivered to a non-MQTT
    /// subscriber. After each call that takes an [`Exchange`], call this until it returns `None`.
    pub fn poll_delivery(&mut self) -> Option<Delivery> {
        self.others.pop_front()
    }

    /// Handles the confirmation that other nodes have received the message or subscription that `receipt`
    /// stands for. The acknowledgements to clients that waited for this confirmation can then be sent.
    pub fn settled(&mut self, now: Now, receipt: Receipt) {
        self.handle_will_settled(now, receipt);
        self.handle_routes_announced(receipt);
        self.handle_durable_routes(receipt);
        while let Some(waiter) = self.waiting.take(receipt) {
            let Some(client) = self.registry.get_mut(waiter.subscriber) else { continue };
            if let ReplyKind::Publish(Some(id)) = waiter.kind
                && let Some(received) = client.received.get_mut(&id)
                && received.waiting == Some(receipt)
            {
                received.waiting = None;
            }
            let link = client.connection.as_mut().filter(|link| link.id == waiter.connection);
            let Some(link) = link else { continue };
            match waiter.kind {
                ReplyKind::Publish(_) => link.acks.settle(waiter.number),
                ReplyKind::Subscribe => link.subacks.settle(waiter.number),
            }
            client.release();
            client.wake(&mut self.ready);
        }
    }

    /// Replaces the access rules. They take effect immediately, including for queued messages.
    pub fn set_rules(&mut self, rules: Arc<Rules>) {
        self.access = Access { rules, version: self.access.version + 1 };
        for subscriber in std::mem::take(&mut self.denied_members) {
            if let Some(client) = self.registry.get_mut(subscriber) {
                client.mark_capacity_changed(&mut self.members);
            }
        }
    }
}
