//! Handling of PUBLISH packets from clients, and of their acknowledgements for outgoing messages.

use std::mem;
use std::time::Duration;

use phalanx_topics::{Exchange, Message, Now, PublishError, Qos, Receipt, SubscriberId, TopicName};

use super::Clients;
use super::client::{Client, Connection, Received};
use super::refusals::{PUBLISH_DENIED, PUBLISH_REFUSED};
use super::replies::{PendingAck, ReplyKind, Waiter};
use super::settings::TOPIC_ALIASES_MAX;
use crate::codec::{Ack, AckKind, Packet, Publish, Reason, Version, ack, ping_response};

impl Clients {
    pub(super) fn publish(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        subscriber: SubscriberId,
        publish: Publish,
    ) {
        let Some(client) = self.registry.get_mut(subscriber) else { return };
        let Some(link) = &mut client.connection else { return };
        let Publish { id, qos, retain, expiry, properties, payload, .. } = publish;
        let topic = match link.topic(publish.topic, publish.alias) {
            Ok(topic) => topic,
            Err(reason) => return self.close(now, exchange, subscriber, reason),
        };
        let kind = if qos == Qos::ExactlyOnce { AckKind::PubRec } else { AckKind::PubAck };
        let connection = link.id;
        if qos != Qos::AtMostOnce {
            let window = link.receive_maximum(self.settings.window);
            let known = client.received.get_mut(&id).filter(|_| qos == Qos::ExactlyOnce);
            link.receiving = link.receiving.saturating_add(u16::from(known.is_none()));
            if link.receiving > window || link.acks.len() >= usize::from(window) {
                return self.close(now, exchange, subscriber, Reason::RECEIVE_MAXIMUM_EXCEEDED);
            }
            if let Some(received) = known {
                // This is a duplicate whose PUBREC was lost or is still pending.
                let is_ack_pending = received.waiting.is_some() && received.connection == connection;
                received.connection = connection;
                let waiting = received.waiting;
                if !is_ack_pending {
                    self.acknowledge(now, subscriber, kind, id, waiting);
                }
                return;
            }
        }
        if !client.permit.may_publish(&topic) {
            return self.deny(now, subscriber, &topic, (qos != Qos::AtMostOnce).then_some((kind, id)));
        }
        if retain {
            self.wills.handle_retained(client, &topic);
        }
        self.counters.received += 1;
        let expires_at = expiry.map(|seconds| now.at + Duration::from_secs(u64::from(seconds)));
        let message = Message { topic, payload, qos, retain, expires_at, properties };
        let published = self.route(now, exchange, subscriber, Some(id), message);
        self.counters.refused += u64::from(published.is_err());
        match published {
            _ if qos == Qos::AtMostOnce => {}
            Ok(waiting) => {
                if let Some(client) = self.registry.get_mut(subscriber).filter(|_| qos == Qos::ExactlyOnce) {
                    client.received.insert(id, Received { waiting, connection });
                }
                self.acknowledge(now, subscriber, kind, id, waiting);
            }
            Err(error) => self.refuse(now, exchange, subscriber, (kind, id), &error),
        }
    }

    /// Refuses a message that the access rules do not allow.
    fn deny(&mut self, now: Now, subscriber: SubscriberId, topic: &TopicName, ack: Option<(AckKind, u16)>) {
        let Some(client) = self.registry.get_mut(subscriber) else { return };
        self.counters.denied += 1;
        self.refusals.record(now, PUBLISH_DENIED, &client.id, topic);
        // MQTT 3.1.1 has no reason codes, so such a client sees a normal acknowledgement.
        if let Some((kind, id)) = ack {
            client.acknowledge(kind, id, Reason::NOT_AUTHORIZED);
            client.wake(&mut self.ready);
        }
    }

    /// Tells a client that the cluster has rejected its message.
    fn refuse(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        subscriber: SubscriberId,
        (kind, id): (AckKind, u16),
        error: &PublishError,
    ) {
        let Some(client) = self.registry.get_mut(subscriber) else { return };
        let is_v311 = client.connection.as_ref().is_some_and(|link| link.version == Version::V311);
        let is_transient = !matches!(error, PublishError::TooLarge { .. });
        if is_transient && is_v311 {
            // Closing the connection is the only way to refuse an MQTT 3.1.1 client's message.
            return self.close(now, exchange, subscriber, Reason::QUOTA_EXCEEDED);
        }
        let reason = if is_transient { Reason::QUOTA_EXCEEDED } else { Reason::NOT_ACCEPTED };
        client.acknowledge(kind, id, reason);
        client.wake(&mut self.ready);
    }

    /// Publishes a message in a client's name, such as its will.
    pub(super) fn route_message(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        from: SubscriberId,
        message: Message,
    ) -> Result<Option<Receipt>, PublishError> {
        self.route(now, exchange, from, None, message)
    }

    /// Publishes a message to the exchange and the log, and queues its deliveries to local subscribers.
    fn route(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        from: SubscriberId,
        packet_id: Option<u16>,
        message: Message,
    ) -> Result<Option<Receipt>, PublishError> {
        let mut deliveries = mem::take(&mut self.deliveries);
        let published =
            self.publish_and_log(now, exchange, Some((from, packet_id)), message, &mut deliveries);
        self.deliver(now, &mut deliveries);
        if !deliveries.is_empty() {
            self.others.extend(deliveries.drain(..));
        }
        self.deliveries = deliveries;
        if let Err(error) = &published {
            let client = self.registry.get(from).map_or("", |client| &client.id);
            self.refusals.record(now, PUBLISH_REFUSED, client, error);
        }
        published
    }

    /// Acknowledges a message that a client published. If `waiting` holds a receipt, the acknowledgement is
    /// delayed until other nodes have confirmed the message. Otherwise, it is sent immediately.
    fn acknowledge(
        &mut self,
        now: Now,
        subscriber: SubscriberId,
        kind: AckKind,
        id: u16,
        waiting: Option<Receipt>,
    ) {
        let Some(client) = self.registry.get_mut(subscriber) else { return };
        match (waiting, &mut client.connection) {
            (Some(receipt), Some(link)) => {
                let reply_kind = ReplyKind::Publish((kind == AckKind::PubRec).then_some(id));
                let waiter =
                    Waiter { subscriber, connection: link.id, kind: reply_kind, number: link.acks.next() };
                link.acks.push(
                    1,
                    PendingAck { kind, id, reason: Reason::SUCCESS, waiting: Some((receipt, now.at)) },
                );
                self.waiting.add(now.at, receipt, waiter);
            }
            _ => {
                client.acknowledge(kind, id, Reason::SUCCESS);
                client.wake(&mut self.ready);
            }
        }
    }
}

impl Connection {
    /// Returns the number of unacknowledged messages above which the client is disconnected.
    ///
    /// Some clients ignore Receive Maximum, which goes unnoticed while acknowledgements are immediate. They
    /// must not be disconnected because the cluster delays acknowledgements. Once that has happened, only the
    /// number of packet IDs limits the connection, as in MQTT 3.1.1.
    fn receive_maximum(&self, announced: u16) -> u16 {
        if self.version == Version::V5 && self.acks.next() == 0 { announced } else { u16::MAX - 1 }
    }

    /// Resolves the topic of a PUBLISH, and records or looks up its Topic Alias.
    fn topic(&mut self, topic: Option<TopicName>, alias: Option<u16>) -> Result<TopicName, Reason> {
        match (topic, alias) {
            (Some(topic), None) => Ok(topic),
            (_, Some(alias)) if alias > TOPIC_ALIASES_MAX => Err(Reason::TOPIC_ALIAS_NOT_VALID),
            (Some(topic), Some(alias)) => {
                self.aliases.insert(alias, topic.clone());
                Ok(topic)
            }
            (None, Some(alias)) => self.aliases.get(&alias).cloned().ok_or(Reason::TOPIC_ALIAS_NOT_VALID),
            (None, None) => Err(Reason::PROTOCOL_ERROR),
        }
    }
}

impl Client {
    /// Handles an acknowledgement or PINGREQ, which affects only this client.
    pub(super) fn handle_ack(&mut self, packet: &Packet) {
        if let Packet::PubAck(Ack { id, .. }) | Packet::PubRec(Ack { id, .. }) = packet {
            self.commit_shared(*id);
        }
        let Some(link) = &mut self.connection else { return };
        match *packet {
            Packet::PubAck(Ack { id, .. }) => {
                self.window.finish(id, Qos::AtLeastOnce);
            }
            Packet::PubRec(Ack { id, reason }) if reason.is_failure() => {
                self.window.finish(id, Qos::ExactlyOnce);
            }
            Packet::PubRec(Ack { id, .. }) => {
                let is_known = self.window.handle_pubrec(id);
                let reason = if is_known { Reason::SUCCESS } else { Reason::PACKET_ID_NOT_FOUND };
                ack(&mut link.out, link.version, AckKind::PubRel, id, reason);
            }
            Packet::PubRel(Ack { id, .. }) => {
                let is_known = self.received.remove(&id).is_some();
                let reason = if is_known { Reason::SUCCESS } else { Reason::PACKET_ID_NOT_FOUND };
                link.ack(AckKind::PubComp, id, reason);
            }
            Packet::PubComp(Ack { id, .. }) => {
                self.window.handle_pubcomp(id);
            }
            Packet::PingReq => ping_response(&mut link.out),
            _ => {}
        }
    }
}
