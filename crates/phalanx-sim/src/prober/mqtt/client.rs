//! A simulated MQTT client. It keeps the session state that the specification demands, and reconnects to random
//! control nodes.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::MqttWorkload;
use super::connection::Connection;
use super::ledger::Outcome;
use super::packet::{FAILURE, KEEP_ALIVE_S, PUBACK, PUBCOMP, PUBREC, PUBREL, Publish, Reply, Request};
use crate::cluster::Cluster;
use crate::properties::name;
use crate::world::random::stream;

/// How long a client waits for any packet before it gives up on a connection.
const SILENCE_MAX: Duration = Duration::from_secs(KEEP_ALIVE_S as u64 * 3 / 2);

const PING_INTERVAL: Duration = Duration::from_secs(KEEP_ALIVE_S as u64 / 2);

/// The limit of a publisher's unacknowledged messages. It is below the broker's Receive Maximum.
const IN_FLIGHT_MAX: usize = 12;

/// The number of retained messages that a publisher sends to one topic before it takes a new one.
const RETAINED_PER_TOPIC: u64 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// Subscribes to `stream/#` with QoS 2, once for each session.
    Subscriber,
    /// Subscribes to all topics with QoS 2, with a clean session.
    Watcher,
    /// Publishes with QoS 1 and 2 under `stream/`, and retained messages under `last/`.
    Publisher,
    /// Has a retained will, and replaces it with a retained birth message after each CONNACK.
    Device,
}

impl Role {
    fn filter(self) -> Option<&'static str> {
        match self {
            Self::Subscriber => Some("stream/#"),
            Self::Watcher => Some("#"),
            Self::Publisher | Self::Device => None,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Profile {
    pub(super) id: &'static str,
    pub(super) role: Role,
    pub(super) is_persistent: bool,
    /// Whether the client drops working connections while faults are injected.
    pub(super) roams: bool,
}

/// A message whose exchange is incomplete.
struct Outgoing {
    number: u64,
    packet: Publish,
    /// Whether PUBREC has arrived, so that only PUBREL may be resent.
    is_released: bool,
}

pub(super) struct Client {
    cluster: Cluster,
    workload: Arc<MqttWorkload>,
    profile: Profile,
    is_v5: bool,
    random: fastrand::Rng,
    /// Whether the broker has accepted a persistent session.
    has_session: bool,
    is_subscribed: bool,
    outgoing: Vec<Outgoing>,
    /// The packet IDs of received QoS 2 messages that wait for PUBREL.
    incoming: BTreeSet<u16>,
    last_id: u16,
    retained_count: u64,
}

impl Client {
    pub(super) fn new(cluster: &Cluster, workload: &Arc<MqttWorkload>, profile: Profile) -> Self {
        let mut random = stream(cluster.world.seed, profile.id);
        Self {
            cluster: cluster.clone(),
            workload: workload.clone(),
            profile,
            is_v5: random.bool(),
            random,
            has_session: false,
            is_subscribed: false,
            outgoing: Vec::new(),
            incoming: BTreeSet::new(),
            last_id: 0,
            retained_count: 0,
        }
    }

    fn millis(&mut self, range: Range<u64>) -> Duration {
        Duration::from_millis(self.random.u64(range))
    }

    fn is_roaming(&self) -> bool {
        self.profile.roams && !self.cluster.operators.is_stopping()
    }

    /// Connects again and again, for as long as the simulation runs.
    pub(super) async fn run(mut self) {
        loop {
            let nodes = self.workload.nodes();
            let connection = (self.random.choice(nodes))
                .and_then(|node| self.workload.connect(&self.cluster, &node, self.profile.id, self.is_v5));
            let Some(mut connection) = connection else {
                sleep(self.millis(50..500)).await;
                continue;
            };
            self.converse(&mut connection).await;
            self.workload.ledger().idle.remove(self.profile.id);
            self.workload.ledger().watchers.remove(self.profile.id);
            // As after a change of networks, the broker may learn only later that the client is gone.
            let half_open = if self.random.bool() { self.millis(0..20_000) } else { Duration::ZERO };
            connection.trace(format_args!("gives up the connection, which closes in {half_open:?}"));
            tokio::spawn(async move {
                sleep(half_open).await;
                drop(connection);
            });
            let is_away = self.profile.role == Role::Subscriber && self.is_roaming();
            let longest = if is_away { 15_000 } else { [5, 500][self.random.usize(..2)] };
            sleep(self.millis(1..longest)).await;
        }
    }

    /// Uses a connection until it fails or the client moves on.
    async fn converse(&mut self, connection: &mut Connection) -> Option<()> {
        self.resume(connection).await?;
        let mut heard_at = Instant::now();
        let (mut ping_at, mut publish_at) = (heard_at + PING_INTERVAL, heard_at);
        let move_at = heard_at + self.millis(500..20_000);
        loop {
            if self.outgoing.is_empty() && self.is_subscribed == self.profile.role.filter().is_some() {
                self.workload.ledger().idle.insert(self.profile.id);
            } else {
                self.workload.ledger().idle.remove(self.profile.id);
            }
            let publishes = self.profile.role == Role::Publisher && !self.cluster.operators.is_stopping();
            tokio::select! {
                biased;
                reply = connection.receive() => {
                    heard_at = Instant::now();
                    // Moving just as a packet arrives loses that packet, at any step of an exchange.
                    if self.is_roaming() && heard_at >= move_at && self.random.u8(..3) == 0 {
                        return None;
                    }
                    // The round trip to the client, during which the node may fail.
                    sleep(self.millis(0..4)).await;
                    self.handle(connection, reply?).await?;
                }
                () = sleep_until(heard_at + SILENCE_MAX) => return None,
                () = sleep_until(ping_at) => {
                    ping_at += PING_INTERVAL;
                    connection.send(Request::Ping).await;
                }
                () = sleep_until(publish_at), if publishes => {
                    publish_at = Instant::now() + self.millis(20..1_500);
                    self.publish_burst(connection).await;
                }
            }
        }
    }

    fn status_topic(&self) -> Option<String> {
        (self.profile.role == Role::Device).then(|| format!("last/{}", self.profile.id))
    }

    /// Exchanges CONNECT and CONNACK, and then continues the session or starts a new one.
    async fn resume(&mut self, connection: &mut Connection) -> Option<()> {
        let (Profile { id: client, is_persistent, .. }, will) = (self.profile, self.status_topic());
        connection.send(Request::Connect { client, is_persistent, will: will.as_deref() }).await;
        let reply = timeout(SILENCE_MAX, connection.receive()).await.ok()??;
        let Reply::ConnAck { is_present, reason: 0 } = reply else { return None };
        if self.has_session && !is_present {
            self.cluster.history().violated(name::MQTT_SESSION_KEPT, format!("{client} lost its session"));
        }
        self.has_session = is_persistent;
        if !is_present {
            self.is_subscribed = false;
            self.incoming.clear();
            for message in self.outgoing.drain(..) {
                self.workload.ledger().settle(message.number, Outcome::Abandoned);
            }
        }
        for Outgoing { packet, is_released, .. } in &mut self.outgoing {
            packet.dup = true;
            let release = Request::Ack { kind: PUBREL, id: packet.id };
            connection.send(if *is_released { release } else { Request::Publish(packet) }).await;
        }
        if let Some(filter) = self.profile.role.filter()
            && !self.is_subscribed
        {
            connection.send(Request::Subscribe { filter, qos: 2 }).await;
        }
        if let Some(topic) = will {
            self.publish(connection, topic, 1, true).await;
        }
        Some(())
    }

    async fn publish_burst(&mut self, connection: &mut Connection) {
        for _ in 0..self.random.usize(1..=4).min(IN_FLIGHT_MAX - self.outgoing.len()) {
            let (id, qos, retain) = (self.profile.id, self.random.u8(1..=2), self.random.u8(..4) == 0);
            let topic = if retain {
                self.retained_count += 1;
                format!("last/{id}/{}", self.retained_count / RETAINED_PER_TOPIC)
            } else {
                format!("stream/{id}/{qos}")
            };
            self.publish(connection, topic, if retain { 1 } else { qos }, retain).await;
        }
    }

    async fn publish(&mut self, connection: &mut Connection, topic: String, qos: u8, retain: bool) {
        // Reuse packet IDs soon, so that an ID that the broker wrongly remembers swallows a message.
        loop {
            self.last_id = self.last_id % 64 + 1;
            if self.outgoing.len() >= 64 {
                return;
            } else if self.outgoing.iter().all(|message| message.packet.id != self.last_id) {
                break;
            }
        }
        let number = self.cluster.number();
        let packet =
            Publish { id: self.last_id, qos, dup: false, retain, topic, payload: number.to_string() };
        self.workload.ledger().publish(number, &packet);
        connection.send(Request::Publish(&packet)).await;
        self.outgoing.push(Outgoing { number, packet, is_released: false });
    }

    /// Handles a packet. Returns `None` if the client must reconnect.
    async fn handle(&mut self, connection: &mut Connection, reply: Reply) -> Option<()> {
        match reply {
            Reply::Publish(packet) => {
                if self.profile.role == Role::Watcher {
                    self.workload.ledger().watchers.entry(self.profile.id).or_default().receive(&packet);
                } else if (packet.qos < 2 || self.incoming.insert(packet.id))
                    && let Err((property, what)) = self.workload.ledger().receive(self.profile.id, &packet)
                {
                    self.cluster.history().violated(property, what);
                }
                let kind = if packet.qos == 2 { PUBREC } else { PUBACK };
                connection.send(Request::Ack { kind, id: packet.id }).await;
            }
            Reply::Ack { kind: PUBREL, id, .. } => {
                self.incoming.remove(&id);
                connection.send(Request::Ack { kind: PUBCOMP, id }).await;
            }
            Reply::Ack { kind, id, reason } => {
                let index = self.outgoing.iter().position(|message| message.packet.id == id)?;
                let outcome = if reason < FAILURE { Outcome::Acknowledged } else { Outcome::Abandoned };
                self.workload.ledger().settle(self.outgoing[index].number, outcome);
                if kind == PUBREC && reason < FAILURE {
                    self.outgoing[index].is_released = true;
                    connection.send(Request::Ack { kind: PUBREL, id }).await;
                } else {
                    self.outgoing.remove(index);
                }
                // A device whose birth message was refused starts over.
                return (reason < FAILURE || self.profile.role != Role::Device).then_some(());
            }
            Reply::SubAck { reason: 2 } => {
                self.is_subscribed = true;
                let mut ledger = self.workload.ledger();
                if self.profile.role == Role::Watcher {
                    ledger.watchers.entry(self.profile.id).or_default().since = Some(self.cluster.number());
                } else {
                    ledger.subscribers.insert(self.profile.id);
                }
            }
            Reply::Pong => {}
            Reply::SubAck { .. } | Reply::ConnAck { .. } | Reply::Disconnect(_) => return None,
        }
        Some(())
    }
}
