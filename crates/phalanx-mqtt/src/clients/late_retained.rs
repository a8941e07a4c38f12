//! Delivery of retained messages that are replicated to this node just after a client has subscribed.

use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use phalanx_base::sorted::SortedMap;
use phalanx_topics::{Correction, Delivery, Exchange, Message, Now, Qos, SubscriberId, TopicName};

use super::Clients;

/// How long after a SUBSCRIBE a client is still sent retained messages that arrive late from other nodes.
const LATE_MAX: Duration = Duration::from_secs(5);

/// The maximum number of topics per client that are tracked to suppress duplicates. On any further topic, a
/// message might be delivered twice: once live and once as a retained message.
const SEEN_MAX: usize = 1_000;

/// Tracks which retained messages a client has received since its recent SUBSCRIBE.
#[derive(Debug)]
pub(super) struct SeenRetained {
    until: Instant,
    /// The topics on which the client already has a retained message, each with the last one's content hash.
    topics: SortedMap<TopicName, u64>,
}

impl SeenRetained {
    pub(super) fn new(now: Now) -> Self {
        Self { until: now.at + LATE_MAX, topics: SortedMap::new() }
    }

    pub(super) fn until(&self) -> Instant {
        self.until
    }

    pub(super) fn add(&mut self, message: &Message) {
        if self.topics.len() < SEEN_MAX || self.has(&message.topic) {
            self.topics.insert(message.topic.clone(), message.content_hash());
        }
    }

    pub(super) fn has(&self, topic: &TopicName) -> bool {
        self.topics.contains_key(topic)
    }
}

impl Clients {
    /// Handles a retained message from another node, as returned by [`Exchange::poll_retained`]. Delivers it
    /// to recent subscribers that do not have the topic's retained message yet.
    pub fn hear_retained(&mut self, now: Now, exchange: &Exchange, message: &Arc<Message>) {
        // Until the initial sync is done, subscribers wait and then get all retained messages.
        if self.late_retained_until.is_none_or(|until| until <= now.at) || !exchange.knows_retained() {
            return;
        }
        let mut deliveries = mem::take(&mut self.deliveries);
        exchange.find_subscribers(message, &mut deliveries);
        for delivery in deliveries.drain(..).filter(|delivery| delivery.to.0.is_multiple_of(2)) {
            // The SUBACK of a durable session waits for earlier messages, and later ones are in the log.
            let client = self.registry.get(delivery.to).filter(|client| client.durable.is_none());
            // A pending subscription reads the retained messages after its SUBACK, when they are complete.
            let client =
                client.filter(|it| it.connection.as_ref().is_none_or(|link| link.subacks.is_empty()));
            let seen = client.and_then(|client| client.seen_retained.as_ref());
            if seen.is_some_and(|seen| seen.until > now.at && !seen.has(&message.topic)) {
                self.accept(now, Delivery { retain: true, ..delivery });
            }
        }
        self.deliveries = deliveries;
    }

    /// Queues the current retained message after each outdated one that another copy of a session has added to its
    /// queue, from `position` on.
    pub(super) fn correct_merged(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        subscriber: SubscriberId,
        position: u64,
    ) {
        let Some(client) = self.registry.get(subscriber) else { return };
        let retained = client.mailbox.after(position).1.filter(|delivery| delivery.message.retain);
        let last: SortedMap<TopicName, Delivery> =
            retained.map(|delivery| (delivery.message.topic.clone(), delivery.clone())).collect();

        for (topic, merged) in last {
            // This node may not have the latest value yet, even if its other subscribers have received it.
            exchange.forget_delivered(&topic);

            let message = exchange.current_retained(now, topic);
            if message.payload != merged.message.payload {
                self.accept(now, Delivery { message, retain: true, ..merged });
            }
        }
    }

    /// Delivers a result of [`Exchange::poll_backfill`] to the clients that lack its message.
    #[doc(hidden)]
    pub fn backfill(&mut self, now: Now, exchange: &Exchange, correction: &Correction) {
        let Correction { message, at, is_first_sync } = correction;
        let mut deliveries = Vec::new();
        exchange.find_subscribers(message, &mut deliveries);

        // A first sync can also bring a message that was logged before a session subscribed.
        let is_logged = !is_first_sync && self.durable.as_ref().is_some_and(|it| it.has_logged(message));

        for delivery in deliveries {
            let Some(client) = self.registry.get(delivery.to) else { continue };
            if is_logged && client.durable.is_some() && delivery.qos > Qos::AtMostOnce {
                continue;
            }

            let seen = client.seen_retained.as_ref().filter(|seen| seen.until > *at);
            let lacks_message = match seen.and_then(|seen| seen.topics.get(&message.topic)) {
                Some(hash) => *hash != message.content_hash(),
                None => client.retained_read_at.is_some_and(|read_at| read_at < *at),
            };
            if lacks_message {
                self.accept(now, Delivery { retain: true, ..delivery });
            }
        }
    }
}
