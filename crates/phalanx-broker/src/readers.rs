//! The service's state for the subscribers of applications on this node.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_topics::{
    Correction, Delivery, Exchange, Filter, Message, Missed, Now, SubscribedAt, SubscriberId, TopicName,
};

use super::queue::{Queue, QueuedMessage};

/// The maximum number of topics tracked per subscriber to avoid duplicates while it catches up on retained
/// messages. Beyond this limit, a message may arrive twice: once live and once as retained.
const SEEN_MAX: usize = 16_384;

/// After a new subscriber has received the stored retained messages, it gets those that arrive late from
/// other nodes for this much longer.
const LATE_MAX: Duration = Duration::from_secs(5);

/// All application subscribers on this node.
#[derive(Default)]
pub(super) struct Readers {
    readers: SortedMap<SubscriberId, Reader>,
    /// The subscribers that recently finished receiving the stored retained messages. Each has a deadline,
    /// until which it also gets retained messages that arrive late from other nodes.
    recent: VecDeque<(Instant, SubscriberId)>,
    /// The number of messages that subscribers have lost because they read too slowly.
    missed: u64,
}

struct Reader {
    filter: Filter,
    queue: Arc<Queue>,
    /// The progress of delivering retained messages to this subscriber. It is kept for [`LATE_MAX`] after the
    /// last of them has been delivered.
    catch_up: Option<CatchUp>,
    subscribed_at: Instant,
    /// When the subscriber was first served retained messages.
    read_at: Option<Instant>,
    has_missed: bool,
}

/// A subscriber's progress in receiving the retained messages that match its filter.
#[derive(Default)]
struct CatchUp {
    after: Option<TopicName>,
    /// The topics whose retained message this subscriber has already received as a newly published message.
    seen: SortedSet<TopicName>,
    /// Whether the reader has received all retained messages that this node has. For a while afterwards, the
    /// reader still receives retained messages that arrive late from other nodes.
    is_done: bool,
}

impl Readers {
    /// Adds a subscriber, which receives live messages from now on. It receives retained messages when it
    /// [catches up](Self::catch_up).
    pub(super) fn add(&mut self, now: Now, id: SubscriberId, filter: Filter, queue: Arc<Queue>) {
        let catch_up = Some(CatchUp::default());
        let reader =
            Reader { filter, queue, catch_up, subscribed_at: now.at, read_at: None, has_missed: false };
        self.readers.insert(id, reader);
    }

    pub(super) fn remove(&mut self, id: SubscriberId) {
        self.readers.remove(&id);
    }

    /// Queues all deliveries for their subscribers, dropping those whose subscriber is gone.
    pub(super) fn deliver(&mut self, deliveries: &mut Vec<Delivery>) {
        for Delivery { to, message, .. } in deliveries.drain(..) {
            let Some(reader) = self.readers.get_mut(&to) else { continue };
            if let Some(catching_up) = &mut reader.catch_up
                && message.retain
                && catching_up.seen.len() < SEEN_MAX
            {
                catching_up.seen.insert(message.topic.clone());
            }
            let missed = reader.queue.push(QueuedMessage { message, is_retained: false });
            self.missed += missed;
            if missed > 0 && !std::mem::replace(&mut reader.has_missed, true) {
                tracing::warn!(
                    filter = %reader.filter,
                    "a subscriber reads too slowly; dropping its oldest messages"
                );
            }
        }
    }

    /// Queues as many retained messages for a subscriber as its queue has capacity for.
    pub(super) fn catch_up(&mut self, now: Now, exchange: &Exchange, id: SubscriberId) {
        let Some(reader) = self.readers.get_mut(&id) else { return };
        let Some(catching_up) = &mut reader.catch_up else { return };
        reader.read_at.get_or_insert(now.at);
        while !catching_up.is_done && reader.queue.has_capacity() {
            let Some(message) = exchange.next_retained(now, &reader.filter, catching_up.after.as_ref())
            else {
                catching_up.is_done = true;
                self.recent.push_back((now.at + LATE_MAX, id));
                break;
            };
            catching_up.after = Some(message.topic.clone());
            if !catching_up.seen.contains(&message.topic) {
                reader.queue.push(QueuedMessage { message, is_retained: true });
            }
        }
        reader.queue.set_more(!catching_up.is_done);
    }

    /// After subscribing, a subscriber still gets retained messages that arrive late, but only for a limited
    /// time. This drops the state for that from the subscribers whose time is up, and returns when the next
    /// one's time ends.
    pub(super) fn expire(&mut self, now: Now) -> Option<Instant> {
        while let Some((_, id)) = self.recent.pop_front_if(|(until, _)| *until <= now.at) {
            if let Some(reader) = self.readers.get_mut(&id) {
                reader.catch_up = None;
            }
        }
        self.recent.front().map(|(until, _)| *until)
    }

    /// Delivers a retained message that arrived late from another node to the readers that subscribed
    /// recently. Skips readers that have already received the topic's retained message when it was published.
    pub(super) fn handle_retained(&mut self, now: Now, message: &Arc<Message>) {
        self.expire(now);
        for (_, id) in &self.recent {
            if let Some(reader) = self.readers.get_mut(id)
                && let Some(catching_up) = &reader.catch_up
                && reader.filter.matches(&message.topic)
                && !catching_up.seen.contains(&message.topic)
            {
                self.missed +=
                    reader.queue.push(QueuedMessage { message: message.clone(), is_retained: true });
            }
        }
    }

    /// Delivers a result of [`Exchange::poll_backfill`] to the readers that lack its message.
    pub(super) fn backfill(&mut self, Correction { message, at, .. }: &Correction) {
        // A recent reader gets new values, but no removals, from `handle_retained`.
        let covered = if message.payload.is_empty() { Duration::ZERO } else { LATE_MAX };

        for reader in self.readers.values().filter(|reader| reader.filter.matches(&message.topic)) {
            let has_other_value = reader.catch_up.as_ref().is_some_and(|it| it.seen.contains(&message.topic));
            if has_other_value || reader.read_at.is_some_and(|read_at| read_at + covered < *at) {
                self.missed +=
                    reader.queue.push(QueuedMessage { message: message.clone(), is_retained: true });
            }
        }
    }

    /// Handles a result of [`Exchange::poll_missed`]. The number of messages is unknown, so they count as one.
    pub(super) fn handle_missed(&mut self, missed: Missed) {
        let Some(reader) = self.readers.get(&missed.subscriber) else { return };

        if missed.affects(SubscribedAt { first: reader.subscribed_at, last: reader.subscribed_at }) {
            reader.queue.add_missed(1);
            tracing::warn!(
                filter = %reader.filter,
                "a subscriber may have missed messages while control nodes could not reach each other"
            );
        }
    }

    /// Returns the number of messages that subscribers have lost because they read too slowly.
    pub(super) fn missed(&self) -> u64 {
        self.missed
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.queue.close();
    }
}
