//! Rebuilds a local session from the items that another node has sent.

use std::sync::Arc;
use std::time::Duration;

use phalanx_topics::{Exchange, Filter, Message, Now, Receipt, RetainedPlace, SubscriberId, Subscription};

use super::wire::Item;
use crate::access::{Identity, Readable};
use crate::clients::client::{Client, Received};
use crate::clients::retained::Cursor;
use crate::clients::{Clients, ConnectionId};
use crate::codec::Will;

/// Which of the received session items to apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// Apply all items.
    All,
    /// Apply only the queued messages, because the rest of the session is already here.
    Messages,
}

impl Clients {
    /// Applies session items to `subscriber`. If that is `None`, the leading `Session` item creates the
    /// session. Returns the session, and a receipt that is settled once other nodes know its subscriptions.
    pub(super) fn restore_items(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        subscriber: Option<SubscriberId>,
        id: &str,
        scope: Scope,
        items: Vec<Item>,
    ) -> (Option<SubscriberId>, Option<Receipt>) {
        let (mut subscriber, mut receipt) = (subscriber, None);
        for item in items {
            if let (Item::Session { .. }, None) = (&item, subscriber) {
                subscriber = Some(self.restore_session(now, exchange, id, &item));
                continue;
            }
            let Some(client) = subscriber.and_then(|subscriber| self.registry.get_mut(subscriber)) else {
                continue;
            };
            match item {
                Item::Queued(encoded) => {
                    if let Some(delivery) = encoded.into_delivery(now, client.subscriber)
                        && client.permit.may_read(&delivery.message.topic)
                    {
                        let bytes_max = self.settings.queue_bytes_max;
                        self.counters.overflowed += client.mailbox.push(delivery, usize::MAX, bytes_max);
                    }
                }
                _ if scope == Scope::Messages => {}
                Item::Session { .. } => {}
                Item::Will { message, delay, expiry } => {
                    client.will =
                        Message::from_bytes(now, &message).map(|message| will(message, delay, expiry));
                    client.will_at = Some(now.at + Duration::from_secs(u64::from(delay)));
                }
                Item::Received(id) => {
                    let connection = ConnectionId(u64::MAX);
                    client.received.insert(id, Received { waiting: None, connection });
                }
                Item::InFlight { id, message } => {
                    let delivery = message.map(|encoded| encoded.into_delivery(now, client.subscriber));
                    if !matches!(delivery, Some(None)) {
                        client.window.restore(id, delivery.flatten());
                    }
                }
                Item::Subscription { filter, qos, id, no_local, retain_as_published, wants_retained } => {
                    let Ok(filter) = Filter::new(&filter) else { continue };
                    let options = Subscription { qos, id, no_local, retain_as_published };
                    receipt = client
                        .restore_subscription(now, exchange, filter, options, wants_retained)
                        .or(receipt);
                }
            }
        }
        if let Some(client) = subscriber.and_then(|subscriber| self.registry.get_mut(subscriber)) {
            client.wake(&mut self.ready);
            let subscriber = client.subscriber;
            self.arm(subscriber);
        }
        (subscriber, receipt)
    }

    /// Creates an offline session from a `Session` item.
    fn restore_session(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        id: &str,
        session: &Item,
    ) -> SubscriberId {
        // Discard any stale session with the same client ID.
        if let Some(stale) = self.registry.find(id) {
            self.discard_session(now, exchange, stale);
        }
        let mut identity = Identity::default();
        if let Item::Session { user, is_open, .. } = session {
            (identity.user, identity.is_open) = (user.clone(), *is_open);
        }
        let subscriber =
            self.registry.insert(|subscriber| Client::new(subscriber, Arc::from(id), identity, &self.access));
        if let Some(client) = self.registry.get_mut(subscriber)
            && let Item::Session { expiry, unix_ms, left, .. } = session
        {
            client.window.switch_id_block(now.unix_ms);
            let left = left.unwrap_or(*expiry);
            (client.session_expiry, client.since_unix_ms) = (*expiry, *unix_ms);
            client.ends_at = Some(now.at + Duration::from_secs(u64::from(left)));
        }
        subscriber
    }
}

fn will(message: Message, delay: u32, expiry: Option<u32>) -> Will {
    let Message { topic, payload, qos, retain, expires_at: _, properties } = message;
    Will { topic, payload, qos, retain, delay, expiry, properties }
}

impl Client {
    /// Restores a subscription from another node. Quotas are not checked again.
    fn restore_subscription(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        filter: Filter,
        options: Subscription,
        wants_retained: bool,
    ) -> Option<Receipt> {
        let readable = self.reads(&filter);
        if readable == Readable::Nothing {
            return None;
        }
        self.record_coverage(&readable);
        let subscribed = exchange.subscribe(now, self.subscriber, &filter, options);
        self.subscriptions += usize::from(subscribed.is_new);
        if filter.shared().is_some() {
            self.sharing.get_or_insert_default();
        }
        if wants_retained {
            let topics =
                if let Readable::Partly(allowed) = readable { allowed } else { vec![filter.clone()] };
            let cursor = Cursor { topics, qos: options.qos, id: options.id, place: RetainedPlace::default() };
            self.retained.insert(filter, cursor);
        }
        subscribed.waiting
    }
}
