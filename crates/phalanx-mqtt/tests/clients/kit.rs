//! A test node whose clients are driven directly by the tests.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bytes::Bytes;
use phalanx_base::{Boot, Generation, NodeId};
use phalanx_mqtt::*;
use phalanx_topics::{Delivery, Exchange, Filter, Now, Qos, TopicName};

use crate::packets::{ReceivedMessage, ServerPacket, read};

pub(crate) struct Node {
    pub(crate) now: Now,
    pub(crate) exchange: Exchange,
    pub(crate) clients: Clients,
    connections: u64,
    versions: BTreeMap<ConnectionId, Version>,
    unread: BTreeMap<ConnectionId, Vec<u8>>,
    seen: BTreeMap<ConnectionId, Vec<ServerPacket>>,
    pub(crate) chunks: Vec<(ConnectionId, Bytes)>,
    pub(crate) closed: BTreeSet<ConnectionId>,
    /// The connections whose writes never complete. Each therefore receives only one chunk of output.
    pub(crate) stalled: BTreeSet<ConnectionId>,
    pub(crate) others: Vec<Delivery>,
}

#[expect(clippy::disallowed_methods, reason = "the test's manual clock needs a starting instant")]
pub(crate) fn begin() -> Now {
    Now { at: Instant::now(), unix_ms: 1_800_000_000_000 }
}

pub(crate) fn boot(name: &str) -> Boot {
    Boot { node: name.parse::<NodeId>().unwrap(), generation: Generation::from_u64(1) }
}

/// Returns an MQTT 5 CONNECT with Clean Start and no session expiry.
pub(crate) fn transient(id: &str) -> Connect {
    Connect {
        version: Version::V5,
        client_id: id.to_owned(),
        clean_start: true,
        keep_alive: 60,
        session_expiry: 0,
        receive_maximum: u16::MAX,
        maximum_packet_size: None,
        topic_alias_maximum: 0,
        wants_response_information: false,
        authentication_method: None,
        user: None,
        password: None,
        will: None,
    }
}

/// Returns an MQTT 5 CONNECT for a persistent session that expires after an hour.
pub(crate) fn persistent(id: &str) -> Connect {
    Connect { clean_start: false, session_expiry: 3_600, ..transient(id) }
}

/// Returns an MQTT 3.1.1 CONNECT.
pub(crate) fn connect_v311(id: &str, clean_start: bool) -> Connect {
    let session_expiry = if clean_start { 0 } else { u32::MAX };
    Connect { version: Version::V311, clean_start, session_expiry, ..transient(id) }
}

pub(crate) fn message(topic: &str, payload: impl Into<Bytes>) -> Publish {
    Publish {
        id: 0,
        dup: false,
        qos: Qos::AtMostOnce,
        retain: false,
        topic: Some(TopicName::new(topic).unwrap()),
        alias: None,
        expiry: None,
        properties: None,
        payload: payload.into(),
    }
}

/// Returns a PUBLISH with a QoS and a packet ID.
pub(crate) fn numbered(topic: &str, payload: impl Into<Bytes>, qos: Qos, id: u16) -> Publish {
    Publish { id, qos, ..message(topic, payload) }
}

pub(crate) fn wanted(filter: &str, qos: Qos) -> Wanted {
    Wanted {
        filter: Filter::new(filter).map_err(|_| Reason::FILTER_NOT_VALID),
        qos,
        no_local: false,
        retain_as_published: false,
        retain_handling: RetainHandling::Always,
    }
}

pub(crate) fn ack(id: u16) -> Ack {
    Ack { id, reason: Reason::SUCCESS }
}

impl Node {
    pub(crate) fn new() -> Self {
        // Small limits are quick to reach.
        let mut settings = ClientSettings::default();
        (settings.queue_bytes_max, settings.shapes_max) = (4 << 20, 8);
        Self::with(settings)
    }

    pub(crate) fn with(settings: ClientSettings) -> Self {
        Self::named("one", begin(), settings)
    }

    pub(crate) fn named(name: &str, now: Now, settings: ClientSettings) -> Self {
        let me = boot(name);
        let mut exchange = Exchange::new(now, me.clone(), [7; 16], 1);
        exchange.handle_peers(now, std::slice::from_ref(&me), std::slice::from_ref(&me.node));
        Self {
            now,
            exchange,
            clients: Clients::new(settings, 1),
            connections: 0,
            versions: BTreeMap::new(),
            unread: BTreeMap::new(),
            seen: BTreeMap::new(),
            chunks: Vec::new(),
            closed: BTreeSet::new(),
            stalled: BTreeSet::new(),
            others: Vec::new(),
        }
    }

    /// Connects a client that is exempt from access rules.
    pub(crate) fn connect(&mut self, connect: Connect) -> ConnectionId {
        self.connect_as(connect, Identity { user: None, is_open: true })
    }

    pub(crate) fn connect_as(&mut self, connect: Connect, identity: Identity) -> ConnectionId {
        self.connections += 1;
        let connection = ConnectionId(self.connections);
        self.versions.insert(connection, connect.version);
        let from = Peer { address: "127.0.0.1:9".parse().unwrap(), identity };
        self.clients.connect(self.now, &mut self.exchange, connection, from, connect);
        self.pump();
        connection
    }

    /// Connects a client and consumes its CONNACK.
    pub(crate) fn join(&mut self, connect: Connect) -> ConnectionId {
        let connection = self.connect(connect);
        self.take_connack(connection);
        connection
    }

    /// Consumes a successful CONNACK and returns its Session Present flag.
    pub(crate) fn take_connack(&mut self, connection: ConnectionId) -> bool {
        let seen = self.seen.get_mut(&connection).expect("the server has sent a packet");
        let ServerPacket::ConnAck { session, reason: 0, .. } = seen.remove(0) else {
            panic!("expected a successful CONNACK")
        };
        session
    }

    /// Handles a packet from a client and processes all resulting output.
    pub(crate) fn send(&mut self, from: ConnectionId, packet: Packet) {
        self.clients.handle(self.now, &mut self.exchange, from, packet);
        self.pump();
    }

    pub(crate) fn publish(&mut self, from: ConnectionId, publish: Publish) {
        self.send(from, Packet::Publish(publish));
    }

    /// Subscribes and returns the reason codes of the SUBACK.
    pub(crate) fn subscribe(&mut self, connection: ConnectionId, filters: Vec<Wanted>) -> Vec<u8> {
        self.send(connection, Packet::Subscribe(Subscribe { id: 9, subscription_id: None, filters }));
        let seen = self.seen.get_mut(&connection).expect("the server has sent a packet");
        let ServerPacket::SubAck(9, codes) = seen.remove(0) else { panic!("no SUBACK") };
        codes
    }

    /// Gives up a connection before its CONNACK.
    pub(crate) fn abandon(&mut self, connection: ConnectionId, id: &str) {
        self.clients.cancel_connect(self.now, connection, id);
        self.pump();
    }

    pub(crate) fn lose(&mut self, connection: ConnectionId) {
        self.clients.lost(self.now, &mut self.exchange, connection);
        self.pump();
    }

    /// Advances time, running each timer at its deadline.
    pub(crate) fn advance_secs(&mut self, seconds: u64) {
        let end = self.now.at + Duration::from_secs(seconds);
        while let Some(at) = self.clients.poll_timeout().filter(|at| *at <= end) {
            self.set_time(at);
            self.clients.handle_timeout(self.now, &mut self.exchange);
        }
        self.set_time(end);
        self.pump();
    }

    /// Jumps ahead in time without running timers in between, as if the machine had been paused.
    pub(crate) fn pause_machine(&mut self, seconds: u64) {
        self.set_time(self.now.at + Duration::from_secs(seconds));
        self.clients.handle_timeout(self.now, &mut self.exchange);
        self.pump();
    }

    fn set_time(&mut self, at: Instant) {
        let passed = at.saturating_duration_since(self.now.at);
        self.now.at += passed;
        self.now.unix_ms += passed.as_millis() as u64;
    }

    /// Processes the node's output until none is left, as the MQTT listener would in a real node.
    pub(crate) fn pump(&mut self) {
        while let Some(message) = self.exchange.poll_retained() {
            self.clients.hear_retained(self.now, &self.exchange, &message);
        }
        while let Some(correction) = self.exchange.poll_backfill(self.now) {
            self.clients.backfill(self.now, &self.exchange, &correction);
        }
        while let Some(missed) = self.exchange.poll_missed() {
            self.clients.handle_missed(self.now, &mut self.exchange, missed);
        }
        while let Some(receipt) = self.exchange.poll_settled() {
            self.clients.settled(self.now, receipt);
        }
        while let Some(output) = self.clients.poll_output(self.now, &mut self.exchange) {
            let (Output::Send(to, bytes) | Output::Close(to, bytes)) = &output else { continue };
            let is_v5 = self.versions[to] == Version::V5;
            let unread = self.unread.entry(*to).or_default();
            unread.extend_from_slice(bytes);
            self.seen.entry(*to).or_default().extend(read(unread, is_v5));
            if let Output::Close(..) = output {
                self.closed.insert(*to);
            } else {
                self.chunks.push((*to, bytes.clone()));
                if !self.stalled.contains(to) {
                    self.clients.written(*to);
                }
            }
        }
        self.others.extend(std::iter::from_fn(|| self.clients.poll_delivery()));
    }

    /// Completes a stalled connection's write, and lets later writes complete too.
    pub(crate) fn resume(&mut self, connection: ConnectionId) {
        self.stalled.remove(&connection);
        self.clients.written(connection);
        self.pump();
    }

    /// Returns the packets sent to a client since the last call.
    pub(crate) fn seen(&mut self, connection: ConnectionId) -> Vec<ServerPacket> {
        self.seen.remove(&connection).unwrap_or_default()
    }

    /// Returns the messages sent to a client since the last call. Panics on any other packet.
    pub(crate) fn messages(&mut self, connection: ConnectionId) -> Vec<ReceivedMessage> {
        let seen = self.seen(connection).into_iter();
        seen.map(|seen| {
            if let ServerPacket::Publish(messages) = seen {
                messages
            } else {
                panic!("expected a PUBLISH, got {seen:?}")
            }
        })
        .collect()
    }

    pub(crate) fn texts(&mut self, connection: ConnectionId) -> Vec<String> {
        self.messages(connection).iter().map(ReceivedMessage::text).collect()
    }
}
