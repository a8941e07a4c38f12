//! The record of what the MQTT clients have sent and received, and the checks on it.

use std::collections::{BTreeMap, BTreeSet};

use super::packet::{OFFLINE, Publish};
use crate::properties::name;

/// A violated property, and the details.
pub(super) type Finding = (&'static str, String);

/// The publisher's knowledge of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    InFlight,
    Acknowledged,
    /// The message was refused, or its session ended first. It may arrive at any time, or never.
    Abandoned,
}

struct Message {
    topic: String,
    qos: u8,
    retain: bool,
    outcome: Outcome,
    /// The subscribers that had their SUBACK before the message was first sent.
    owed_to: BTreeSet<&'static str>,
    received_by: BTreeSet<&'static str>,
}

/// The messages that a subscriber with a clean session has received on its current connection.
#[derive(Default)]
pub(super) struct Watcher {
    /// Once the SUBACK has arrived, a number below that of every later message.
    pub(super) since: Option<u64>,
    received: BTreeSet<u64>,
    /// The last payload, by topic.
    latest: BTreeMap<String, String>,
}

impl Watcher {
    pub(super) fn receive(&mut self, packet: &Publish) {
        self.received.extend(packet.payload.parse::<u64>());
        self.latest.insert(packet.topic.clone(), packet.payload.clone());
    }
}

/// Messages are identified by their payload, a number that rises over the run. Each topic has one publisher.
#[derive(Default)]
pub(super) struct Ledger {
    messages: BTreeMap<u64, Message>,
    pub(super) subscribers: BTreeSet<&'static str>,
    pub(super) watchers: BTreeMap<&'static str, Watcher>,
    /// The clients that are connected and wait for no acknowledgement.
    pub(super) idle: BTreeSet<&'static str>,
    /// The highest number received, by subscriber and topic.
    latest: BTreeMap<(&'static str, String), u64>,
}

impl Ledger {
    pub(super) fn publish(&mut self, number: u64, packet: &Publish) {
        let message = Message {
            topic: packet.topic.clone(),
            qos: packet.qos,
            retain: packet.retain,
            outcome: Outcome::InFlight,
            owed_to: if packet.retain { BTreeSet::new() } else { self.subscribers.clone() },
            received_by: BTreeSet::new(),
        };
        self.messages.insert(number, message);
    }

    /// Records the first outcome of a message.
    pub(super) fn settle(&mut self, number: u64, outcome: Outcome) {
        if let Some(message) = self.messages.get_mut(&number).filter(|it| it.outcome == Outcome::InFlight) {
            message.outcome = outcome;
        }
    }

    /// Records that a subscriber has passed a message to its application.
    pub(super) fn receive(&mut self, subscriber: &'static str, packet: &Publish) -> Result<(), Finding> {
        let (number, topic) = (packet.payload.parse().unwrap_or(u64::MAX), &packet.topic);
        let is_intact = |message: &&mut Message| message.topic == *topic && message.qos == packet.qos;
        let Some(message) = self.messages.get_mut(&number).filter(is_intact) else {
            return Err((
                name::MQTT_PROTOCOL,
                format!("{subscriber} received {packet:?}, which no client sent"),
            ));
        };
        let what = format!("{subscriber} received message {number} on {topic}");
        if !message.received_by.insert(subscriber) {
            return if message.qos == 2 { Err((name::MQTT_EXACTLY_ONCE, what + " twice")) } else { Ok(()) };
        }
        let latest = self.latest.entry((subscriber, topic.clone())).or_default();
        *latest = number.max(*latest);
        // A new subscription may take effect between two attempts to publish a message.
        if number < *latest && message.outcome != Outcome::Abandoned && message.owed_to.contains(subscriber) {
            return Err((name::MQTT_IN_ORDER, format!("{what} after message {latest}")));
        }
        Ok(())
    }

    /// Returns the number of acknowledged messages that subscribers must receive.
    pub(super) fn owed(&self) -> usize {
        self.acknowledged().filter(|(_, message)| !message.owed_to.is_empty()).count()
    }

    fn acknowledged(&self) -> impl Iterator<Item = (&u64, &Message)> {
        self.messages.iter().filter(|(_, message)| message.outcome == Outcome::Acknowledged)
    }

    /// Checks that the subscribers have received every acknowledged message.
    pub(super) fn check_arrived(&self) -> Result<(), Finding> {
        let mut missing = self.acknowledged().flat_map(|(number, message)| {
            message.owed_to.difference(&message.received_by).map(move |client| (number, message, client))
        });
        let Some((number, message, subscriber)) = missing.next() else { return Ok(()) };
        let (topic, more) = (&message.topic, missing.count());
        Err((
            name::MQTT_ARRIVES,
            format!("{subscriber} lacks message {number} on {topic}; {more} more are missing"),
        ))
    }

    /// Checks that each connected watcher has the messages since its subscription, and the latest retained values.
    pub(super) fn check_watchers(&self) -> Result<(), Finding> {
        for (id, Watcher { since, received, latest }) in &self.watchers {
            let Some(since) = since else { continue };
            let mut owed = self.acknowledged().filter(|(number, _)| *number > since);

            if let Some((number, message)) = owed.find(|(number, _)| !received.contains(number)) {
                let what = format!("{id} is connected, but lacks message {number} on {}", message.topic);
                return Err((name::MQTT_NO_SILENT_LOSS, what));
            }
            self.check_retained(id, latest)?;
        }
        Ok(())
    }

    /// Checks the retained payloads, by topic, that `holder` has: a watcher, or the node of a new subscriber.
    pub(super) fn check_retained(
        &self,
        holder: &str,
        found: &BTreeMap<String, String>,
    ) -> Result<(), Finding> {
        let retained = self.acknowledged().filter(|(_, message)| message.retain);
        let expected: BTreeMap<_, _> = retained.map(|(number, message)| (&message.topic, *number)).collect();
        for (topic, last) in expected {
            let payload = found.get(topic).map_or("nothing", String::as_str);
            let is_valid = payload.parse().is_ok_and(|number: u64| {
                number >= last
                    || self.messages.get(&number).is_some_and(|it| it.outcome == Outcome::Abandoned)
            });
            if !is_valid {
                let property = if payload == OFFLINE { name::MQTT_ONLINE } else { name::MQTT_RETAINED };
                return Err((property, format!("{holder} retains {payload} on {topic} instead of {last}")));
            }
        }
        Ok(())
    }
}
