//! Serializes a session into pages that each fit in one call.

use std::sync::Arc;
use std::time::Instant;

use phalanx_topics::{Delivery, Exchange, Message, Now, SubscriberId};

use super::wire::{Item, WireDelivery};
use crate::clients::client::Client;

/// The target size of a page in bytes, unless a single message is larger. It stays below the limit of one
/// megabyte per call.
const PAGE_BYTES_MAX: usize = 512 << 10;

/// The maximum number of Subscription Identifiers migrated with a message. A message rarely matches that many
/// filters of one client.
const IDS_MAX: usize = 256;

impl Client {
    /// Returns one page of the session's state for a migration, starting at position `from`, and the position
    /// of the next page. The message queue comes last. The items before it do not change while the client is
    /// disconnected.
    pub(super) fn items(&self, now: Now, exchange: &Exchange, from: u64) -> (Vec<Item>, u64) {
        let fixed = self.fixed_len();
        let (mut position, mut items, mut bytes) = (from, Vec::new(), 0);
        let begin = usize::try_from(from).unwrap_or(usize::MAX);
        for item in self.fixed(now, exchange).take(fixed).skip(begin) {
            if bytes > PAGE_BYTES_MAX {
                return (items, position);
            }
            (position, bytes) = (position + 1, bytes + size(&item));
            items.push(item);
        }
        let (before, queue) = self.mailbox.after(position.saturating_sub(fixed as u64));
        position = position.max(fixed as u64 + before);
        for delivery in queue {
            // A message that does not fit starts the next page, where it is sent whatever its size.
            let next = delivery.message.bytes();
            if !items.is_empty() && bytes + next > PAGE_BYTES_MAX {
                break;
            }
            (position, bytes) = (position + 1, bytes + next);
            items.push(Item::Queued(WireDelivery::new(now, delivery)));
        }
        (items, position)
    }

    /// Returns whether the session has no items at or after `position`.
    pub(super) fn is_end(&self, position: u64) -> bool {
        let fixed = self.fixed_len();
        position >= fixed as u64 + self.mailbox.end()
    }

    fn fixed_len(&self) -> usize {
        let will = usize::from(self.will.is_some());
        1 + will + self.subscriptions + self.received.len() + self.window.len()
    }

    /// Returns the parts of an MQTT session that a backup node needs to restore it: its settings, its Will
    /// Message and its subscriptions.
    pub(super) fn mirror_items(&self, now: Now, exchange: &Exchange) -> impl Iterator<Item = Item> {
        let seconds_until = |at: Instant| {
            let left = at.saturating_duration_since(now.at).as_millis().div_ceil(1_000);
            u32::try_from(left).unwrap_or(u32::MAX)
        };
        let session = Item::Session {
            user: self.identity.user.clone(),
            is_open: self.identity.is_open,
            expiry: self.session_expiry,
            left: self.ends_at.map(seconds_until),
            unix_ms: self.since_unix_ms,
        };
        let will = self.will.as_ref().map(|will| Item::Will {
            message: will.message().to_bytes(now),
            delay: self.will_at.map_or(will.delay, seconds_until),
            expiry: will.expiry,
        });
        let subscriptions =
            exchange.subscriptions(self.subscriber).map(|(filter, options)| Item::Subscription {
                filter: filter.as_str().to_owned(),
                qos: options.qos,
                id: options.id,
                no_local: options.no_local,
                retain_as_published: options.retain_as_published,
                wants_retained: self.retained.contains_key(filter),
            });
        [session].into_iter().chain(will).chain(subscriptions)
    }

    fn fixed(&self, now: Now, exchange: &Exchange) -> impl Iterator<Item = Item> {
        let received = self.received.keys().map(|id| Item::Received(*id));
        let in_flight = self.window.iter().map(move |(id, delivery)| Item::InFlight {
            id,
            message: delivery.map(|delivery| WireDelivery::new(now, delivery)),
        });
        self.mirror_items(now, exchange).chain(received).chain(in_flight)
    }
}

pub(super) fn size(item: &Item) -> usize {
    match item {
        Item::Subscription { filter, .. } => filter.len() + size_of::<Item>(),
        Item::Will { message, .. } => message.len() + size_of::<Item>(),
        Item::Session { .. } | Item::Received(_) | Item::InFlight { message: None, .. } => size_of::<Item>(),
        Item::InFlight { message: Some(delivery), .. } | Item::Queued(delivery) => {
            delivery.message.len() + size_of::<Item>()
        }
    }
}

impl WireDelivery {
    fn new(now: Now, delivery: &Delivery) -> Self {
        let Delivery { message, qos, ids, retain, .. } = delivery;
        let ids = ids.iter().copied().take(IDS_MAX).collect();
        Self { message: message.to_bytes(now), qos: *qos, ids, retain: *retain }
    }

    /// Decodes the message into a delivery for the local subscriber `to`. Returns `None` if it is malformed.
    pub(super) fn into_delivery(self, now: Now, to: SubscriberId) -> Option<Delivery> {
        let Self { message, qos, ids, retain } = self;
        let message = Arc::new(Message::from_bytes(now, &message)?);
        Some(Delivery { to, message, qos, ids, retain })
    }
}
