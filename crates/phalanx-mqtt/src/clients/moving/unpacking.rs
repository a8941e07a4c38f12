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
    Whole,
    /// Apply only the queued messages, because the rest of the session is already here.
    Messages,
}

impl Clients {
    /// Applies session items to `subscriber`. If that is `None`, the leading `Session` item creates the
    /// session. Returns the session, and a receipt that is settled once other nodes know its subscriptions.
    pub(super) fn unpack(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        who: Option<SubscriberId>,
        id: &str,
        scope: Scope,
        items: Vec<Item>,
    ) -> (Option<SubscriberId>, Option<Receipt>) {
        let (mut who, mut known) = (who, None);
        for item in items {
            if let (Item::Session { .. }, None) = (&item, who) {
                who = Some(self.reopen(now, exchange, id, &item));
                continue;
            }
            let Some(client) = who.and_then(|who| self.shelf.get_mut(who)) else { continue };
            match item {
                Item::Waiting(letter) => {
                    if let Some(delivery) = letter.open(now, client.who)
                        && client.permit.may_read(&delivery.message.topic)
                    {
                        let bytes_max = self.settings.queue_bytes_max;
                        self.counted.overflowed += client.mailbox.push(delivery, usize::MAX, bytes_max);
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
                Item::UnderWay { id, message } => {
                    let delivery = message.map(|letter| letter.open(now, client.who));
                    if !matches!(delivery, Some(None)) {
                        client.window.restore(id, delivery.flatten());
                    }
                }
                Item::Subscription { filter, qos, id, no_local, retain_as_published, wants_retained } => {
                    let Ok(filter) = Filter::new(&filter) else { continue };
                    let how = Subscription { qos, id, no_local, retain_as_published };
                    known = client.resume(now, exchange, filter, how, wants_retained).or(known);
                }
            }
        }
        if let Some(client) = who.and_then(|who| self.shelf.get_mut(who)) {
            client.wake(&mut self.ready);
            let who = client.who;
            self.arm(who);
        }
        (who, known)
    }

    /// Creates an offline session from a `Session` item.
    fn reopen(&mut self, now: Now, exchange: &mut Exchange, id: &str, session: &Item) -> SubscriberId {
        // Discard any stale session with the same client ID.
        if let Some(left_behind) = self.shelf.find(id) {
            self.forget(now, exchange, left_behind);
        }
        let mut identity = Identity::default();
        if let Item::Session { user, is_open, .. } = session {
            (identity.user, identity.is_open) = (user.clone(), *is_open);
        }
        let who = self.shelf.insert(|who| Client::new(who, Arc::from(id), identity, &self.access));
        if let Some(client) = self.shelf.get_mut(who)
            && let Item::Session { expiry, unix_ms, left, .. } = session
        {
            client.window.begin_anew(now.unix_ms);
            let left = left.unwrap_or(*expiry);
            (client.session_expiry, client.since_unix_ms) = (*expiry, *unix_ms);
            client.ends_at = Some(now.at + Duration::from_secs(u64::from(left)));
        }
        who
    }
}

fn will(message: Message, delay: u32, expiry: Option<u32>) -> Will {
    let Message { topic, payload, qos, retain, expires_at: _, properties } = message;
    Will { topic, payload, qos, retain, delay, expiry, properties }
}

impl Client {
    /// Restores a subscription from another node. Quotas are not checked again.
    fn resume(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        filter: Filter,
        how: Subscription,
        wants_retained: bool,
    ) -> Option<Receipt> {
        let readable = self.reads(&filter);
        if readable == Readable::Nothing {
            return None;
        }
        self.covers(&readable);
        let subscribed = exchange.subscribe(now, self.who, &filter, how);
        self.subscriptions += usize::from(subscribed.is_new);
        if filter.shared().is_some() {
            self.sharing.get_or_insert_default();
        }
        if wants_retained {
            let topics = if let Readable::Partly(parts) = readable { parts } else { vec![filter.clone()] };
            let cursor = Cursor { topics, qos: how.qos, id: how.id, place: RetainedPlace::default() };
            self.retained.insert(filter, cursor);
        }
        subscribed.waiting
    }
}
