//! The state of one client: its session, and its connection if it has one.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;
use phalanx_topics::{Exchange, Filter, Receipt, SubscribedAt, SubscriberId, TopicName};

use super::ConnectionId;
use super::durable::DurableState;
use super::id_conflict::TakeoverStreak;
use super::late_retained::SeenRetained;
use super::mailbox::Mailbox;
use super::migration::{Gate, OutboundMigration};
use super::replies::{PendingAck, Replies};
use super::retained::Cursor;
use super::shared::ShareState;
use super::window::Window;
use crate::access::{Identity, Permit, Readable, Rules};
use crate::codec::{AckKind, Reason, Version, Will, ack, suback};

/// The access rules, with a version that increases on each change.
#[derive(Debug, Clone, Default)]
pub(super) struct Access {
    pub(super) rules: Arc<Rules>,
    pub(super) version: u64,
}

/// A SUBACK that has not been sent yet. It also holds the cursors over the retained messages that are sent
/// after the SUBACK.
#[derive(Debug)]
pub(super) struct PendingSubAck {
    pub(super) id: u16,
    pub(super) reasons: Vec<Reason>,
    pub(super) retained: Vec<(Filter, Cursor)>,
}

/// A QoS 2 message from the client whose packet ID has not been released with PUBREL yet.
#[derive(Debug, Clone, Copy)]
pub(super) struct Received {
    /// Set while the PUBREC to the client is delayed until other nodes confirm that they have the message.
    /// The receipt identifies that confirmation.
    pub(super) waiting: Option<Receipt>,
    /// The connection on which the message last arrived. While `waiting` is set, this connection is still
    /// owed one PUBREC for the message.
    pub(super) connection: ConnectionId,
}

/// The state of a client's current connection.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) id: ConnectionId,
    pub(super) address: SocketAddr,
    pub(super) version: Version,
    /// Encoded control packets to send next.
    pub(super) out: BytesMut,
    /// The payload of the PUBLISH whose header was sent last. It must be sent before anything else.
    pub(super) tail: Option<Bytes>,
    /// Whether a write is in progress.
    pub(super) is_writing: bool,
    /// Whether the CONNACK is held back until the backup node has mirrored the session.
    pub(super) is_held: bool,
    /// The idle time after which the connection is closed: 1.5 times the Keep Alive.
    pub(super) idle_timeout: Option<Duration>,
    pub(super) since_unix_ms: u64,
    pub(super) opened_at: Instant,
    /// Until when input may be a retransmission from a time at which the node was cut off.
    pub(super) in_doubt_until: Instant,
    pub(super) last_received_at: Instant,
    /// The maximum number of QoS 1 and 2 messages in flight to the client.
    pub(super) window: usize,
    pub(super) packet_bytes_max: usize,
    /// The Topic Aliases that the client has defined.
    pub(super) aliases: SortedMap<u16, TopicName>,
    /// The Topic Aliases that the server has defined, at most `outbound_aliases_max`.
    pub(super) outbound_aliases: SortedMap<TopicName, u16>,
    pub(super) outbound_aliases_max: u16,
    /// The number of QoS 1 and 2 messages in flight from the client.
    pub(super) receiving: u16,
    /// The pending acknowledgements of the client's PUBLISH packets. `subacks` holds those of its SUBSCRIBE
    /// packets.
    pub(super) acks: Replies<PendingAck>,
    pub(super) subacks: Replies<PendingSubAck>,
    /// The number of SUBSCRIBE packets that have been replicated to the session's backup node. The SUBACK for
    /// a later SUBSCRIBE is delayed until that packet has been replicated too.
    pub(super) mirrored_subscribes: u64,
    /// The total number of filters in the pending SUBACKs.
    pub(super) pending_filters: usize,
}

/// The session of a connected or offline client.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) subscriber: SubscriberId,
    pub(super) id: Arc<str>,
    pub(super) identity: Identity,
    pub(super) permit: Permit,
    permit_version: u64,
    /// Whether the client may read every topic of its filters, so that messages need no access check. `None`
    /// if this must be recomputed.
    is_covered: Option<bool>,
    pub(super) connection: Option<Connection>,
    /// The Session Expiry Interval in seconds.
    pub(super) session_expiry: u32,
    pub(super) ends_at: Option<Instant>,
    pub(super) will: Option<Will>,
    pub(super) will_at: Option<Instant>,
    /// When one of the client's deadlines passes, the timeout is handled only after a further grace period.
    /// This is the end of that period.
    pub(super) grace_until: Option<Instant>,
    /// The deadline that serves as this client's key in `Clients::timers`.
    pub(super) timer: Option<Instant>,
    /// Whether the client is in `Clients::ready`.
    pub(super) is_ready: bool,
    /// Whether the client is in `Clients::retained_waiters`.
    pub(super) awaits_retained: bool,
    /// The retained messages that the client has received since its last SUBSCRIBE. Set only for a short time
    /// after that, while retained messages from other nodes may still arrive.
    pub(super) seen_retained: Option<Box<SeenRetained>>,
    /// When the session subscribed on this node.
    pub(super) subscribed: Option<SubscribedAt>,
    /// When the client was first served retained messages, or its subscriptions were restored on this node.
    pub(super) retained_read_at: Option<Instant>,
    pub(super) subscriptions: usize,
    /// One topic filter for each new filter shape that this client has introduced. A shape is defined by the
    /// positions of the `+` wildcards. The list is used to enforce the client's quota of shapes.
    pub(super) shapes: Vec<Filter>,
    pub(super) mailbox: Mailbox,
    pub(super) window: Window,
    /// The share group state, once the client has a shared subscription.
    pub(super) sharing: Option<Box<ShareState>>,
    /// The cursors of the subscriptions that still have retained messages to send.
    pub(super) retained: SortedMap<Filter, Cursor>,
    /// The QoS 2 messages that the client has published and not yet released with a PUBREL, by packet ID.
    pub(super) received: SortedMap<u16, Received>,
    /// When the client last connected, in milliseconds since the Unix epoch.
    pub(super) since_unix_ms: u64,
    /// The recent consecutive takeovers of this session. In a takeover, a new connection with the same client
    /// ID replaces the current one.
    pub(super) takeover_streak: Option<TakeoverStreak>,
    /// Set if the session is stored in the cluster state. Such a client is always connected.
    pub(super) durable: Option<Box<DurableState>>,
    /// The hashes of the last QoS 1 and 2 messages of a session that is about to become durable.
    pub(super) recent: VecDeque<u64>,
    /// The backup node that mirrors the session in case this node fails.
    pub(super) backup: Option<NodeId>,
    /// Set while the session is migrating to another node.
    pub(super) outbound: Option<Box<OutboundMigration>>,
    /// Set while the session is migrating to this node.
    pub(super) gate: Option<Box<Gate>>,
}

impl Client {
    pub(super) fn new(subscriber: SubscriberId, id: Arc<str>, identity: Identity, access: &Access) -> Self {
        Self {
            subscriber,
            permit: access.rules.permit(&id, &identity),
            permit_version: access.version,
            id,
            identity,
            is_covered: Some(true),
            connection: None,
            session_expiry: 0,
            ends_at: None,
            will: None,
            will_at: None,
            grace_until: None,
            timer: None,
            is_ready: false,
            awaits_retained: false,
            seen_retained: None,
            subscribed: None,
            retained_read_at: None,
            subscriptions: 0,
            shapes: Vec::new(),
            mailbox: Mailbox::default(),
            window: Window::default(),
            sharing: None,
            retained: SortedMap::new(),
            received: SortedMap::new(),
            since_unix_ms: 0,
            takeover_streak: None,
            durable: None,
            recent: VecDeque::new(),
            backup: None,
            outbound: None,
            gate: None,
        }
    }

    pub(super) fn note_subscription(&mut self, at: Instant) {
        let first = self.subscribed.map_or(at, |subscribed| subscribed.first);
        self.subscribed = Some(SubscribedAt { first, last: at });
    }

    /// Adds the client to `ready` if it has output to send and its connection can be written to.
    pub(super) fn wake(&mut self, ready: &mut VecDeque<SubscriberId>) {
        let link = self.connection.as_ref().filter(|link| !link.is_writing && !link.is_held);
        let Some(link) = link else { return };
        let has_any = !link.out.is_empty()
            || link.tail.is_some()
            || !self.mailbox.is_empty()
            || !self.retained.is_empty()
            || self.window.has_unsent()
            || self.durable.as_ref().is_some_and(|state| state.has_queued())
            || self.has_shared();
        if has_any && !self.is_ready {
            self.is_ready = true;
            ready.push_back(self.subscriber);
        }
    }

    /// Returns the client's next deadline: Keep Alive, migration timeout, will delay or session expiry.
    pub(super) fn due(&self) -> Option<Instant> {
        match (&self.connection, &self.outbound) {
            (Some(link), _) => link.idle_timeout.map(|timeout| link.last_received_at + timeout),
            (None, Some(leaving)) => Some(leaving.due()),
            (None, None) => self.will_at.into_iter().chain(self.ends_at).min(),
        }
    }

    /// Recomputes the client's permissions if the rules have changed, and drops the queued messages that it
    /// may no longer read.
    pub(super) fn refresh_permissions(&mut self, access: &Access) {
        if self.permit_version == access.version {
            return;
        }
        self.permit_version = access.version;
        let permit = access.rules.permit(&self.id, &self.identity);
        if permit != self.permit {
            self.permit = permit;
            self.is_covered = None;
            let permit = &self.permit;
            self.mailbox.retain(|delivery| permit.may_read(&delivery.message.topic));
        }
    }

    /// Adopts the identity of a new connection, and drops the messages that this identity may not read.
    pub(super) fn identify(&mut self, identity: Identity, access: &Access) {
        self.identity = identity;
        self.permit_version = access.version.wrapping_sub(1);
        self.refresh_permissions(access);
        let permit = &self.permit;
        self.window.retain(|delivery| permit.may_read(&delivery.message.topic));
    }

    /// Returns whether the client may receive a message on `topic`, given that the topic matches one of its
    /// filters.
    pub(super) fn may_get(&self, topic: &TopicName) -> bool {
        self.is_covered == Some(true) || self.permit.may_read(topic)
    }

    /// Records whether the client may read every topic that a new subscription matches. If not, messages for
    /// this client need an access check.
    pub(super) fn record_coverage(&mut self, readable: &Readable) {
        if *readable != Readable::Whole {
            self.is_covered = Some(false);
        }
    }

    /// Clears the cached `is_covered` flag after an unsubscribe. The client might have removed its only
    /// filter that matches topics that it cannot read, in which case its messages no longer need access
    /// checks.
    pub(super) fn invalidate_coverage(&mut self) {
        if self.is_covered == Some(false) {
            self.is_covered = None;
        }
    }

    /// Recomputes `is_covered` if it is unknown.
    pub(super) fn update_coverage(&mut self, exchange: &Exchange) {
        if self.is_covered.is_none() {
            let is_readable = |filter: &Filter| self.reads(filter) == Readable::Whole;
            self.is_covered =
                Some(exchange.subscriptions(self.subscriber).all(|(filter, _)| is_readable(filter)));
        }
    }

    /// Acknowledges a message from the client, behind any acknowledgements that are still pending.
    pub(super) fn acknowledge(&mut self, kind: AckKind, id: u16, reason: Reason) {
        let Some(connection) = &mut self.connection else { return };
        if connection.acks.is_empty() {
            connection.ack(kind, id, reason);
        } else {
            connection.acks.push(0, PendingAck { kind, id, reason, waiting: None });
        }
    }

    /// Encodes the delayed acknowledgements and SUBACKs that are now ready to be sent.
    pub(super) fn release(&mut self) {
        let Some(connection) = &mut self.connection else { return };
        while let Some(PendingAck { kind, id, reason, .. }) = connection.acks.pop() {
            connection.ack(kind, id, reason);
        }
        while let Some(pending) = connection.subacks.pop() {
            connection.pending_filters = connection.pending_filters.saturating_sub(pending.reasons.len());
            suback(&mut connection.out, connection.version, pending.id, &pending.reasons);
            self.retained.extend(pending.retained);
        }
    }
}

impl Connection {
    /// Encodes an acknowledgement, and updates the number of messages in flight from the client.
    pub(super) fn ack(&mut self, kind: AckKind, id: u16, reason: Reason) {
        let is_done = match kind {
            AckKind::PubRec => reason.is_failure(),
            // A PUBCOMP for an unknown packet ID completes no message.
            AckKind::PubComp => !reason.is_failure(),
            AckKind::PubAck | AckKind::PubRel => true,
        };
        self.receiving = self.receiving.saturating_sub(u16::from(is_done));
        ack(&mut self.out, self.version, kind, id, reason);
    }
}
