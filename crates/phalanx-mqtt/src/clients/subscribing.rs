//! Handling of SUBSCRIBE and UNSUBSCRIBE packets.

use phalanx_topics::{Exchange, Filter, Now, RetainedPlace, SubscriberId, Subscription};

use super::Clients;
use super::client::{Client, Granted};
use super::latecomers::Heard;
use super::replies::{Asked, Waiter};
use super::retained::Cursor;
use super::settings::{ClientSettings, FILTERS_WAITING_MAX};
use crate::access::Readable;
use crate::codec::{Reason, RetainHandling, Subscribe, Unsubscribe, Wanted, unsuback};

impl Clients {
    pub(super) fn subscribe(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        who: SubscriberId,
        subscribe: Subscribe,
    ) {
        let Some(client) = self.shelf.get_mut(who) else { return };
        let Some(link) = &mut client.connection else { return };
        link.granting += subscribe.filters.len();
        if link.granting > FILTERS_WAITING_MAX {
            return self.close(now, exchange, who, Reason::QUOTA_EXCEEDED);
        }
        let (connection, number) = (link.id, link.granted.next());
        let is_taken = client.received.contains_key(&subscribe.id);
        let (mut reasons, mut retained, mut receipts) = (Vec::new(), Vec::new(), 0);
        for wanted in subscribe.filters {
            let Wanted { filter, qos, no_local, retain_as_published, retain_handling } = wanted;
            let filter = if is_taken { Err(Reason::PACKET_ID_IN_USE) } else { filter };
            let settings = &self.settings;
            let (filter, readable) = match filter.and_then(|filter| client.grant(exchange, settings, filter))
            {
                Ok(granted) => granted,
                Err(reason) => {
                    self.counted.denied += u64::from(reason == Reason::NOT_AUTHORIZED);
                    reasons.push(reason);
                    continue;
                }
            };
            client.covers(&readable);
            let id = subscribe.subscription_id;
            let how = Subscription { qos, id, no_local, retain_as_published };
            let subscribed = exchange.subscribe(now, who, &filter, how);
            client.subscriptions += usize::from(subscribed.is_new);
            if let Some(receipt) = subscribed.waiting {
                receipts += 1;
                let waiter = Waiter { who, connection, asked: Asked::Subscribe, number };
                self.waiting.add(now.at, receipt, waiter);
            }
            reasons.push(Reason(qos as u8));
            if filter.shared().is_some() {
                client.share(&mut self.members);
            } else if wants_retained(retain_handling, subscribed.is_new) {
                let topics =
                    if let Readable::Partly(parts) = readable { parts } else { vec![filter.clone()] };
                retained.push((filter, Cursor { topics, qos, id, place: RetainedPlace::default() }));
            }
        }
        if !retained.is_empty() {
            let heard = Heard::new(now);
            self.heard_until = Some(heard.until());
            client.heard = Some(Box::new(heard));
        }
        if let Some(link) = &mut client.connection {
            // The SUBACK also waits for the backup node.
            link.granted.push(receipts + 1, Granted { id: subscribe.id, reasons, retained });
        }
        self.tell_guard(who);
    }

    pub(super) fn unsubscribe(
        &mut self,
        exchange: &mut Exchange,
        who: SubscriberId,
        unsubscribe: &Unsubscribe,
    ) {
        let Some(client) = self.shelf.get_mut(who) else { return };
        let is_taken = client.received.contains_key(&unsubscribe.id);
        let mut reasons = Vec::with_capacity(unsubscribe.filters.len());
        for filter in &unsubscribe.filters {
            reasons.push(match filter {
                _ if is_taken => Reason::PACKET_ID_IN_USE,
                Err(reason) => *reason,
                Ok(filter) if exchange.unsubscribe(who, filter) => {
                    client.subscriptions -= 1;
                    client.retained.remove(filter);
                    client.forget_cover();
                    Reason::SUCCESS
                }
                Ok(_) => Reason::NO_SUBSCRIPTION,
            });
        }
        let Some(link) = &mut client.connection else { return };
        unsuback(&mut link.out, link.version, unsubscribe.id, &reasons);
        client.wake(&mut self.ready);
        self.tell_guard(who);
    }
}

impl Client {
    /// Checks a subscription against the client's permissions and quotas. Returns the filter and which of its
    /// topics the client may read.
    fn grant(
        &mut self,
        exchange: &Exchange,
        settings: &ClientSettings,
        filter: Filter,
    ) -> Result<(Filter, Readable), Reason> {
        let readable = self.reads(&filter);
        if readable == Readable::Nothing {
            return Err(Reason::NOT_AUTHORIZED);
        }
        let is_full = self.subscriptions >= settings.subscriptions_max;
        if is_full && exchange.subscription(self.who, &filter).is_none() || !exchange.has_room_for(&filter) {
            return Err(Reason::QUOTA_EXCEEDED);
        }
        if exchange.is_new_shape(&filter) {
            // Shapes that are no longer in use do not count against the quota.
            self.shapes.retain(|brought| !exchange.is_new_shape(brought));
            if self.shapes.len() >= settings.shapes_max {
                return Err(Reason::QUOTA_EXCEEDED);
            }
            self.shapes.push(filter.clone());
        }
        Ok((filter, readable))
    }
}

fn wants_retained(handling: RetainHandling, is_new: bool) -> bool {
    match handling {
        RetainHandling::Always => true,
        RetainHandling::WhenNew => is_new,
        RetainHandling::Never => false,
    }
}
