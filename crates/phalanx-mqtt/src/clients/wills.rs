//! Keeps a retained will from standing for a client that is connected.
//!
//! A node publishes the wills of a node that it cannot reach, although that node may only be cut off. A node
//! may also notice a dead connection after its client has reconnected elsewhere. Each retained will is
//! therefore tagged with its connection. When the will reaches a node on which the client is connected, that
//! node publishes the message that the will replaced again. Its write follows the will, so it wins on every
//! node, whatever the clocks show.

use std::collections::BTreeMap;

use bytes::Bytes;
use phalanx_topics::{
    Displaced, Exchange, Message, Now, PublishError, Qos, SubscriberId, TopicName, WillTag,
};

use super::Clients;
use super::client::Client;

/// The connected clients that have a retained will, by the hash of their client ID. The value is whether the
/// client has published a retained message on the will's topic since it connected.
#[derive(Debug, Default)]
pub(super) struct Wills(BTreeMap<u64, (SubscriberId, bool)>);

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
            self.0.insert(client.will_tag().client(), (client.subscriber, false));
        }
    }

    pub(super) fn handle_disconnect(&mut self, client: &Client) {
        if client.retained_will_topic().is_some() {
            self.0.remove(&client.will_tag().client());
        }
    }

    /// Records that a client publishes a retained message on `topic`.
    pub(super) fn handle_retained(&mut self, client: &Client, topic: &TopicName) {
        if client.retained_will_topic() == Some(topic)
            && let Some((_, has_published)) = self.0.get_mut(&client.will_tag().client())
        {
            *has_published = true;
        }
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
        let tag = self.registry.get(subscriber).filter(|_| will.retain).map(Client::will_tag);
        match self.route_message(now, exchange, subscriber, will.clone()) {
            Ok(_) => {
                if let Some(tag) = tag {
                    exchange.tag_will(now, &will.topic, tag);
                    self.migrations.will_time = Some(exchange.retained_time());
                }
                true
            }
            // Nobody can publish the will again, so the current subscribers get it regardless.
            Err(PublishError::NotRetained(_)) => {
                self.route_message(now, exchange, subscriber, Message { retain: false, ..will }).is_ok()
            }
            Err(_) => false,
        }
    }

    /// Undoes the retained wills that other nodes have published for clients that are connected here.
    pub(super) fn revert_false_wills(&mut self, now: Now, exchange: &mut Exchange) {
        while let Some(Displaced { topic, will, previous }) = exchange.poll_displaced() {
            let Some((subscriber, has_published)) = self.wills.0.get(&will.client()).copied() else {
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
            let removal =
                || Message { qos: Qos::AtLeastOnce, retain: true, ..Message::new(topic, Bytes::new()) };
            let message = previous.map_or_else(removal, |previous| Message::clone(&previous));
            if self.route_message(now, exchange, subscriber, message).is_err() {
                self.counters.refused += 1;
            }
        }
    }
}
