//! An MQTT 5 client without I/O, for applications that reach a control node over something other than a
//! socket.
//!
//! The `publishes` module tracks outgoing messages, and `arrivals` detects duplicate incoming ones.

mod arrivals;
mod publishes;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use phalanx_topics::{Filter, Message, Qos, TopicName};

use self::arrivals::Arrivals;
use self::publishes::Publishes;
use crate::codec::{
    Ack, AckKind, ConnAckFields, ConnectFields, Publish, Reason, ServerPacket, Version, ack, connect,
    encode_disconnect, ping, read_from_server, subscribe,
};
use crate::missed;

/// The packet ID of the client's only SUBSCRIBE. PUBLISH packets use lower IDs.
const SUBSCRIBE_ID: u16 = u16::MAX;

/// The number of bytes up to which small packets are batched into one chunk.
const CHUNK_BYTES_MAX: usize = 64 << 10;

/// The client ID, subscription and session settings of a [`ClientEnd`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientEndSettings {
    /// The MQTT client ID.
    pub id: String,
    /// The topic filter to subscribe to, or `None` for a client that only publishes.
    pub filter: Option<Filter>,
    /// The Session Expiry Interval: how many seconds the session outlives a connection.
    pub session_expiry: u32,
    /// The Keep Alive interval in seconds.
    pub keep_alive: u16,
    /// The Receive Maximum: how many unacknowledged QoS 1 and 2 messages the client accepts.
    pub receive_maximum: u16,
}

/// An event that a [`ClientEnd`] reports to its application.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClientEvent {
    /// The server accepted the connection.
    LetIn {
        /// Whether the server resumed an existing session.
        session_present: bool,
    },
    /// The server refused or closed the connection, with this reason code.
    Ended(Reason),
    /// The server acknowledged the subscription, so messages published from now on are delivered. Reported
    /// once per session.
    Subscribed,
    /// The server rejected the subscription, with this reason code.
    NotSubscribed(Reason),
    /// A message arrived. `retain` is set if it is a retained message from before the subscription.
    Message(Message),
    /// The server dropped this many messages at this point in the stream, because the client consumed them
    /// too slowly.
    Missed(u64),
    /// The cluster accepted or rejected the published message with this number.
    Published(u64, Result<(), Reason>),
    /// The session was or may have been lost, so it is unknown whether the cluster received the message with
    /// this number. Resending it could deliver it twice.
    Unconfirmed(u64),
}

/// The state of a message when its publisher stopped waiting; see [`ClientEnd::give_up`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GivenUp {
    /// The message was not sent and never will be.
    Unsent,
    /// The message was sent but has not been acknowledged.
    Unconfirmed,
    /// The message is no longer pending. Its outcome has been, or will be, reported in an event.
    Done,
}

/// The server sent a malformed or unexpected packet. The connection must be closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the server violated the MQTT protocol: {0}")]
pub struct ServerFault(&'static str);

/// An MQTT 5 client state machine whose session continues across reconnections. After each call, drain
/// [`poll_transmit`](Self::poll_transmit) and [`poll_event`](Self::poll_event).
///
/// QoS 1 messages are published with QoS 2, so that a resend does not duplicate them.
#[derive(Debug)]
pub struct ClientEnd {
    settings: ClientEndSettings,
    link: Option<Link>,
    /// Whether the session on the server has the subscription.
    is_subscribed: bool,
    publishes: Publishes,
    arrivals: Arrivals,
    events: VecDeque<ClientEvent>,
}

/// The state of the current connection.
#[derive(Debug)]
struct Link {
    is_accepted: bool,
    unread: BytesMut,
    last_topic: Option<TopicName>,
    /// Complete chunks to send before the contents of `out`.
    chunks: VecDeque<Bytes>,
    out: BytesMut,
    /// The server's Receive Maximum: how many unacknowledged QoS 1 and 2 messages it accepts.
    /// `packet_bytes_max` is its Maximum Packet Size.
    window: usize,
    packet_bytes_max: usize,
    last_sent_at: Instant,
}

impl ClientEnd {
    /// Creates a disconnected client.
    #[must_use]
    pub fn new(settings: ClientEndSettings) -> Self {
        Self {
            arrivals: Arrivals::new(settings.receive_maximum),
            settings,
            link: None,
            is_subscribed: false,
            publishes: Publishes::default(),
            events: VecDeque::new(),
        }
    }

    /// Returns the filter that the client subscribes to, if any.
    #[must_use]
    pub fn filter(&self) -> Option<&Filter> {
        self.settings.filter.as_ref()
    }

    /// Starts a new connection by queuing a CONNECT. With `clean_start`, the server discards any existing
    /// session.
    pub fn connect(&mut self, now: Instant, clean_start: bool) {
        self.arrivals.begin();
        let mut out = BytesMut::new();
        let ClientEndSettings { id, session_expiry, keep_alive, receive_maximum, .. } = &self.settings;
        let (session_expiry, keep_alive, receive_maximum) = (*session_expiry, *keep_alive, *receive_maximum);
        connect(&mut out, &ConnectFields { id, clean_start, keep_alive, session_expiry, receive_maximum });
        self.link = Some(Link {
            is_accepted: false,
            unread: BytesMut::new(),
            last_topic: None,
            chunks: VecDeque::new(),
            out,
            window: 0,
            packet_bytes_max: 0,
            last_sent_at: now,
        });
    }

    /// Records that the connection was lost. Unfinished exchanges resume on the next connection.
    pub fn lost(&mut self) {
        self.link = None;
    }

    /// Stops sending new QoS 1 and 2 messages on this connection. Messages in flight are still completed.
    pub fn rest(&mut self) {
        if let Some(link) = &mut self.link {
            link.window = 0;
        }
    }

    /// Prepares for the case that the server has restored this client's session but lost its in-flight and
    /// queued messages. In-flight QoS 2 messages are then reported as unconfirmed instead of being resent,
    /// and the client subscribes again to get the retained messages.
    pub fn doubt(&mut self) {
        self.is_subscribed = false;
        self.publishes.abandon_qos_2(&mut self.events);
    }

    /// Queues a DISCONNECT. The server discards the session unless `session_stays` is set.
    pub fn leave(&mut self, session_stays: bool) {
        if let Some(link) = &mut self.link {
            encode_disconnect(&mut link.out, session_stays);
            // No message may follow the DISCONNECT.
            link.is_accepted = false;
        }
    }

    /// Queues a message behind the earlier ones. `number` identifies it in later events.
    pub fn publish(&mut self, number: u64, message: Message) {
        self.publishes.push(number, message);
    }

    /// Cancels the message with this number if it has not been sent yet, and returns its state. Call this
    /// when its publisher stops waiting.
    pub fn give_up(&mut self, number: u64) -> GivenUp {
        self.publishes.give_up(number)
    }

    /// Returns whether the server has acknowledged every message sent. If so, starting a new session would
    /// leave no message with an unknown outcome.
    #[must_use]
    pub fn is_at_rest(&self) -> bool {
        self.publishes.is_idle()
    }

    /// Processes bytes received from the server.
    ///
    /// # Errors
    ///
    /// Returns [`ServerFault`] if the server violated the protocol. Close the connection in that case.
    pub fn handle(&mut self, now: Instant, bytes: &[u8]) -> Result<(), ServerFault> {
        let Some(link) = &mut self.link else { return Ok(()) };
        link.unread.extend_from_slice(bytes);
        while let Some(link) = &mut self.link
            && let Some(packet) =
                read_from_server(&mut link.unread, &mut link.last_topic).map_err(ServerFault)?
        {
            match packet {
                ServerPacket::ConnAck(connack) => self.handle_connack(connack),
                ServerPacket::Publish(publish) => self.handle_publish(now, publish)?,
                ServerPacket::Ack(kind, response) => self.handle_ack(kind, response),
                ServerPacket::SubAck(id, reasons) => self.handle_suback(id, &reasons),
                ServerPacket::PingResp => {}
                ServerPacket::Disconnect(reason) => self.end(reason),
            }
        }
        Ok(())
    }

    fn end(&mut self, reason: Reason) {
        self.lost();
        self.events.push_back(ClientEvent::Ended(reason));
    }

    fn handle_connack(&mut self, connack: ConnAckFields) {
        let ConnAckFields { session_present, reason, receive_maximum, packet_bytes_max } = connack;
        if reason.is_failure() {
            return self.end(reason);
        }
        let Some(link) = &mut self.link else { return };
        link.is_accepted = true;
        (link.window, link.packet_bytes_max) = (receive_maximum.into(), packet_bytes_max);
        self.events.push_back(ClientEvent::LetIn { session_present });
        self.publishes.resume(session_present, &mut self.events);
        if !session_present {
            self.arrivals.reset();
            self.is_subscribed = false;
        }
        if let Some(filter) = self.settings.filter.as_ref().filter(|_| !self.is_subscribed) {
            subscribe(&mut link.out, SUBSCRIBE_ID, filter);
        }
    }

    fn handle_suback(&mut self, id: u16, reasons: &[Reason]) {
        if id != SUBSCRIBE_ID {
            return;
        }
        let reason = reasons.first().copied().unwrap_or(Reason::UNSPECIFIED);
        self.is_subscribed = !reason.is_failure();
        self.events.push_back(match self.is_subscribed {
            true => ClientEvent::Subscribed,
            false => ClientEvent::NotSubscribed(reason),
        });
    }

    fn handle_publish(&mut self, now: Instant, publish: Publish) -> Result<(), ServerFault> {
        let (Some(link), Some(topic)) = (&mut self.link, publish.topic.clone()) else {
            return Err(ServerFault("a PUBLISH has no topic name"));
        };
        if let Some(count) = missed::count(&topic, &publish.payload) {
            self.events.push_back(ClientEvent::Missed(count));
            return Ok(());
        }
        let (is_new, kind) = match publish.qos {
            Qos::AtMostOnce => (true, None),
            Qos::AtLeastOnce => (self.arrivals.is_first(publish.id, publish.dup), Some(AckKind::PubAck)),
            Qos::ExactlyOnce => (self.arrivals.accept_qos_2(publish.id, publish.dup), Some(AckKind::PubRec)),
        };
        if let Some(kind) = kind {
            ack(&mut link.out, Version::V5, kind, publish.id, Reason::SUCCESS);
        }
        if is_new {
            let Publish { qos, retain, expiry, properties, payload, .. } = publish;
            let expires_at = expiry.map(|seconds| now + Duration::from_secs(seconds.into()));
            let message = Message { topic, payload, qos, retain, expires_at, properties };
            self.events.push_back(ClientEvent::Message(message));
        }
        Ok(())
    }

    fn handle_ack(&mut self, kind: AckKind, response: Ack) {
        let Some(link) = &mut self.link else { return };
        match kind {
            AckKind::PubRec => {
                if self.publishes.handle_pubrec(response, &mut self.events) {
                    ack(&mut link.out, Version::V5, AckKind::PubRel, response.id, Reason::SUCCESS);
                }
            }
            AckKind::PubComp => self.publishes.handle_pubcomp(response.id),
            AckKind::PubRel => {
                self.arrivals.release(response.id);
                ack(&mut link.out, Version::V5, AckKind::PubComp, response.id, Reason::SUCCESS);
            }
            // This client never publishes with QoS 1.
            AckKind::PubAck => {}
        }
    }

    /// Returns the next bytes to write to the connection.
    pub fn poll_transmit(&mut self, now: Instant) -> Option<Bytes> {
        let link = self.link.as_mut()?;
        if link.is_accepted && link.chunks.is_empty() {
            self.publishes.fill(now, link, &mut self.events);
        }
        let chunk = link.chunks.pop_front().or_else(|| {
            let has_any = !link.out.is_empty();
            has_any.then(|| link.out.split().freeze())
        });
        if chunk.is_some() {
            link.last_sent_at = now;
        }
        chunk
    }

    /// Returns the next event for the application.
    pub fn poll_event(&mut self) -> Option<ClientEvent> {
        self.events.pop_front()
    }

    /// Returns when [`handle_timeout`](Self::handle_timeout) must next be called. Any other call may change
    /// the result.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let ping_interval = Duration::from_secs(self.settings.keep_alive.into()) / 2;
        self.link.as_ref().map(|link| link.last_sent_at + ping_interval)
    }

    /// Queues a PINGREQ if nothing has been sent for half of the Keep Alive interval.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.poll_timeout().is_some_and(|at| at <= now)
            && let Some(link) = &mut self.link
        {
            ping(&mut link.out);
            link.last_sent_at = now;
        }
    }
}
