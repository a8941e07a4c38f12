//! Handling of PUBLISH packets from clients, and of their acknowledgements for outgoing messages.

use std::mem;
use std::time::Duration;

use phalanx_topics::{Exchange, Message, Now, PublishError, Qos, Receipt, SubscriberId, TopicName};

use super::Clients;
use super::client::{Client, Connection, Received};
use super::replies::{Asked, Waiter};
use super::settings::TOPIC_ALIASES_MAX;
use crate::codec::{Ack, AckKind, Packet, Publish, Reason, Version, ack, ping_response};

impl Clients {
    pub(super) fn publish(&mut self, now: Now, exchange: &mut Exchange, who: SubscriberId, publish: Publish) {
        let Some(client) = self.shelf.get_mut(who) else { return };
        let Some(link) = &mut client.connection else { return };
        let Publish { id, qos, retain, expiry, properties, payload, .. } = publish;
        let topic = match link.topic(publish.topic, publish.alias) {
            Ok(topic) => topic,
            Err(reason) => return self.close(now, exchange, who, reason),
        };
        let kind = if qos == Qos::ExactlyOnce { AckKind::PubRec } else { AckKind::PubAck };
        let connection = link.id;
        if qos != Qos::AtMostOnce {
            // MQTT 3.1.1 has no Receive Maximum, so only the number of packet IDs limits such a client.
            let window = if link.version == Version::V5 { self.settings.window } else { u16::MAX - 1 };
            let known = client.received.get_mut(&id).filter(|_| qos == Qos::ExactlyOnce);
            link.receiving = link.receiving.saturating_add(u16::from(known.is_none()));
            if link.receiving > window || link.acks.len() >= usize::from(window) {
                return self.close(now, exchange, who, Reason::RECEIVE_MAXIMUM_EXCEEDED);
            }
            if let Some(received) = known {
                // This is a duplicate whose PUBREC was lost or is still pending.
                let is_under_way = received.waiting.is_some() && received.connection == connection;
                received.connection = connection;
                let waiting = received.waiting;
                if !is_under_way {
                    self.answer(now, who, kind, id, waiting);
                }
                return;
            }
        }
        if !client.permit.may_publish(&topic) {
            self.counted.denied += 1;
            // MQTT 3.1.1 has no reason codes, so such a client sees a normal acknowledgement.
            if qos != Qos::AtMostOnce {
                client.answer(kind, id, Reason::NOT_AUTHORIZED);
                client.wake(&mut self.ready);
            }
            return;
        }
        self.counted.received += 1;
        let expires_at = expiry.map(|seconds| now.at + Duration::from_secs(u64::from(seconds)));
        let message = Message { topic, payload, qos, retain, expires_at, properties };
        let published = self.exchange(now, exchange, who, message);
        self.counted.refused += u64::from(published.is_err());
        match published {
            _ if qos == Qos::AtMostOnce => {}
            Ok(waiting) => {
                if qos == Qos::ExactlyOnce
                    && let Some(client) = self.shelf.get_mut(who)
                {
                    client.received.insert(id, Received { waiting, connection });
                }
                self.answer(now, who, kind, id, waiting);
            }
            Err(error) => self.refuse(now, exchange, who, (kind, id), &error),
        }
    }

    /// Tells a client that the cluster has rejected its message.
    fn refuse(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        who: SubscriberId,
        (kind, id): (AckKind, u16),
        error: &PublishError,
    ) {
        let Some(client) = self.shelf.get_mut(who) else { return };
        let is_old = client.connection.as_ref().is_some_and(|link| link.version == Version::V311);
        let is_for_now = matches!(error, PublishError::Full { .. });
        if is_for_now && is_old {
            // Closing the connection is the only way to make an MQTT 3.1.1 client resend.
            return self.close(now, exchange, who, Reason::QUOTA_EXCEEDED);
        }
        let reason = if is_for_now { Reason::QUOTA_EXCEEDED } else { Reason::NOT_ACCEPTED };
        client.answer(kind, id, reason);
        client.wake(&mut self.ready);
    }

    /// Publishes a message to the exchange and queues its deliveries to local subscribers.
    pub(super) fn exchange(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        from: SubscriberId,
        message: Message,
    ) -> Result<Option<Receipt>, PublishError> {
        let mut deliveries = mem::take(&mut self.deliveries);
        let published = exchange.publish(now, Some(from), message, &mut deliveries);
        self.deliver(now, &mut deliveries);
        if !deliveries.is_empty() {
            self.others.extend(deliveries.drain(..));
        }
        self.deliveries = deliveries;
        published
    }

    /// Acknowledges a client's message once the receipt `waiting` is settled, or immediately if there is
    /// none.
    fn answer(&mut self, now: Now, who: SubscriberId, kind: AckKind, id: u16, waiting: Option<Receipt>) {
        let Some(client) = self.shelf.get_mut(who) else { return };
        match (waiting, &mut client.connection) {
            (Some(receipt), Some(link)) => {
                let asked = Asked::Publish((kind == AckKind::PubRec).then_some(id));
                let waiter = Waiter { who, connection: link.id, asked, number: link.acks.next() };
                link.acks.push(1, (kind, id, Reason::SUCCESS));
                self.waiting.add(now.at, receipt, waiter);
            }
            _ => {
                client.answer(kind, id, Reason::SUCCESS);
                client.wake(&mut self.ready);
            }
        }
    }
}

impl Connection {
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
            self.keep_shared(*id);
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
                let is_known = self.window.received(id);
                let reason = if is_known { Reason::SUCCESS } else { Reason::PACKET_ID_NOT_FOUND };
                ack(&mut link.out, link.version, AckKind::PubRel, id, reason);
            }
            Packet::PubRel(Ack { id, .. }) => {
                let is_known = self.received.remove(&id).is_some();
                let reason = if is_known { Reason::SUCCESS } else { Reason::PACKET_ID_NOT_FOUND };
                link.ack(AckKind::PubComp, id, reason);
            }
            Packet::PubComp(Ack { id, .. }) => {
                self.window.completed(id);
            }
            Packet::PingReq => ping_response(&mut link.out),
            _ => {}
        }
    }
}
