//! Keeps a retained will from standing for a client that is connected.
//!
//! A node publishes the wills of a node that it cannot reach, although that node may only be cut off. A node
//! may also notice a dead connection after its client has reconnected elsewhere. Each retained will is
//! therefore tagged with its connection. When the will reaches a node on which the client is connected, that
//! node publishes the message that the will replaced again. Its write follows the will, so it wins on every
//! node, whatever the clocks show.
//!
//! A durable session can receive a will last from the log, although it has not replaced the retained message. The
//! client's node then repeats the retained message.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use phalanx_base::sorted::SortedMap;
use phalanx_topics::{
    Displaced, Exchange, Filter, Message, Now, PublishError, Qos, Receipt, SubscriberId, TopicName, WillTag,
};

use super::Clients;
use super::client::Client;

/// How long a client that connects to another node waits for the will of its previous connection.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Wills {
    /// The connected clients that have a retained will, by the hash of their client ID. The value is whether
    /// the client has published a retained message on the will's topic since it connected.
    connected: SortedMap<u64, (SubscriberId, bool)>,
    /// The wills that are not yet delivered or logged, each with the hash of its client ID, and the reverse.
    unsettled: SortedMap<Receipt, u64>,
    receipts: SortedMap<u64, Receipt>,
    /// The replies to claims that wait for a will, in the order of their deadlines.
    delayed: VecDeque<(Instant, Receipt, (u64, Bytes))>,
}

impl Client {
    fn will_tag(&self) -> WillTag {
        WillTag::new(&self.id, self.since_unix_ms)
    }

    fn retained_will_topic(&self) -> Option<&TopicName> {
        self.will.as_ref().filter(|will| will.retain).map(|will| &will.topic)
    }
}

impl Wills {
    pub(super) fn handle_connect(&mut self, client: &Client) {
        if client.retained_will_topic().is_some() {
            self.connected.insert(client.will_tag().client(), (client.subscriber, false));
        }
    }

    pub(super) fn handle_disconnect(&mut self, client: &Client) {
        if client.retained_will_topic().is_some() {
            self.connected.remove(&client.will_tag().client());
        }
    }

    /// Records that a client publishes a retained message on `topic`.
    pub(super) fn handle_retained(&mut self, client: &Client, topic: &TopicName) {
        if client.retained_will_topic() == Some(topic)
            && let Some((_, has_published)) = self.connected.get_mut(&client.will_tag().client())
        {
            *has_published = true;
        }
    }

    /// Returns the connected client with this hash, if it has published on its will's topic.
    pub(super) fn announced(&self, client: u64) -> Option<SubscriberId> {
        self.connected.get(&client).filter(|(_, has_published)| *has_published).map(|(client, _)| *client)
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.delayed.front().map(|(at, ..)| *at)
    }
}

impl Clients {
    /// Publishes the will of a client. Returns whether the cluster accepted it.
    pub(super) fn route_will(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        subscriber: SubscriberId,
        will: Message,
    ) -> bool {
        let tag = self.registry.get(subscriber).map(Client::will_tag);
        match self.route_message(now, exchange, subscriber, will.clone()) {
            Ok(receipt) => {
                if let Some((receipt, tag)) = receipt.zip(tag) {
                    self.wills.unsettled.insert(receipt, tag.client());
                    self.wills.receipts.insert(tag.client(), receipt);
                    self.tag_logged_will(receipt, tag);
                }
                if let Some(tag) = tag.filter(|_| will.retain) {
                    exchange.tag_will(now, &will.topic, tag);
                    self.migrations.retained_time = Some(exchange.retained_time());
                }
                true
            }
            // The client is gone and cannot retry, so deliver the will without retaining it.
            Err(PublishError::NotRetained(_)) => {
                self.route_message(now, exchange, subscriber, Message { retain: false, ..will }).is_ok()
            }
            Err(_) => false,
        }
    }

    /// Holds back the reply to a claim while the will of the ended session is in flight, so that subscribers
    /// receive the will before the messages of the client's next connection.
    pub(super) fn delay_reply_for_will(&mut self, now: Now, request: u64, id: &str) {
        if let Some(receipt) = self.wills.receipts.get(&WillTag::new(id, 0).client()).copied()
            && self.registry.find(id).is_none()
            && let Some(reply) = self.migrations.replies.pop_back_if(|(number, _)| *number == request)
        {
            self.wills.delayed.push_back((now.at + SETTLE_TIMEOUT, receipt, reply));
        }
    }

    pub(super) fn handle_will_settled(&mut self, now: Now, receipt: Receipt) {
        let Some(client) = self.wills.unsettled.remove(&receipt) else { return };
        if self.wills.receipts.get(&client) == Some(&receipt) {
            self.wills.receipts.remove(&client);
        }
        self.release_replies(now);
    }

    pub(super) fn release_replies(&mut self, now: Now) {
        let Wills { delayed, unsettled, .. } = &mut self.wills;
        while let Some((.., reply)) =
            delayed.pop_front_if(|(at, receipt, _)| *at <= now.at || !unsettled.contains_key(receipt))
        {
            self.migrations.replies.push_back(reply);
        }
    }

    /// Publishes the retained message on the topic of a client's will again, because subscribers may have
    /// received an outdated will after it.
    pub(super) fn repeat_retained(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        subscriber: SubscriberId,
        topic: TopicName,
    ) {
        self.revert_false_wills(now, exchange);
        let Ok(filter) = Filter::new(topic.as_str()) else { return };
        if self.registry.get(subscriber).and_then(Client::retained_will_topic) == Some(&topic) {
            let current = exchange.next_retained(now, &filter, None);
            self.republish(now, exchange, subscriber, topic, current.as_deref());
        }
    }

    /// Publishes a retained message, or a removal, with a QoS that lets it follow a will through the log.
    fn republish(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        subscriber: SubscriberId,
        topic: TopicName,
        message: Option<&Message>,
    ) {
        let message = message.cloned().unwrap_or_else(|| Message::new(topic, Bytes::new()));
        let message = Message { qos: message.qos.max(Qos::AtLeastOnce), retain: true, ..message };
        if self.route_message(now, exchange, subscriber, message).is_err() {
            self.counters.refused += 1;
        }
    }

    /// Undoes the retained wills that other nodes have published for clients that are connected here.
    pub(super) fn revert_false_wills(&mut self, now: Now, exchange: &mut Exchange) {
        while let Some(Displaced { topic, will, previous }) = exchange.poll_displaced() {
            let Some((subscriber, has_published)) = self.wills.connected.get(&will.client()).copied() else {
                continue;
            };
            let Some(client) = self.registry.get(subscriber).filter(|it| it.connection.is_some()) else {
                continue;
            };
            // The will of an earlier connection stands until the client publishes something newer.
            let is_false = has_published || client.will_tag() == will;
            if !is_false || client.retained_will_topic() != Some(&topic) {
                continue;
            }
            self.republish(now, exchange, subscriber, topic, previous.as_deref());
        }
    }
}
