//! Handling of SUBSCRIBE and UNSUBSCRIBE packets.

use phalanx_topics::{Exchange, Filter, Now, RetainedPlace, SubscriberId, Subscription};

use super::Clients;
use super::client::{Client, PendingSubAck};
use super::late_retained::SeenRetained;
use super::refusals::Refusals;
use super::replies::{ReplyKind, Waiter};
use super::retained::Cursor;
use super::settings::{ClientSettings, FILTERS_WAITING_MAX};
use crate::access::Readable;
use crate::codec::{Reason, RetainHandling, Subscribe, Unsubscribe, Wanted, unsuback};

const INVALID: &str = "refused a subscription with an invalid filter or packet ID, or with too many levels";
const DENIED: &str = "refused a subscription that the access rules do not allow; see `phalanx topic rules`";
const TOO_MANY: &str = "refused a subscription because the client has too many; raise mqtt-subscriptions-max";
const NO_SPACE: &str = "refused a subscription because the persistent session has no space left to store it";
const TOO_MANY_GROUPS: &str = "refused a shared subscription because the cluster has too many groups";
const TOO_MANY_SHAPES: &str =
    "refused a subscription with a further wildcard pattern; raise mqtt-wildcard-patterns-max";

impl Clients {
    pub(super) fn subscribe(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        subscriber: SubscriberId,
        subscribe: Subscribe,
    ) {
        let Some(client) = self.registry.get_mut(subscriber) else { return };
        let Some(link) = &mut client.connection else { return };
        link.pending_filters += subscribe.filters.len();
        if link.pending_filters > FILTERS_WAITING_MAX {
            return self.close(now, exchange, subscriber, Reason::QUOTA_EXCEEDED);
        }
        let (connection, number) = (link.id, link.subacks.next());
        let is_id_in_use = client.received.contains_key(&subscribe.id);
        let (mut reasons, mut retained, mut receipts) = (Vec::new(), Vec::new(), 0);
        for wanted in subscribe.filters {
            let Wanted { filter, qos, no_local, retain_as_published, retain_handling } = wanted;
            let filter = if is_id_in_use { Err(Reason::PACKET_ID_IN_USE) } else { filter };
            let granted = client.grant(now, exchange, &self.settings, &mut self.refusals, filter);
            let (filter, readable) = match granted {
                Ok(granted) => granted,
                Err(reason) => {
                    self.counters.denied += u64::from(reason == Reason::NOT_AUTHORIZED);
                    reasons.push(reason);
                    continue;
                }
            };
            self.sys.subscribe(now, subscriber, &filter);
            client.record_coverage(&readable);
            let id = subscribe.subscription_id;
            let options = Subscription { qos, id, no_local, retain_as_published };
            let subscribed = exchange.subscribe(now, subscriber, &filter, options);
            client.note_subscription(now.at);
            client.subscriptions += usize::from(subscribed.is_new);
            if let Some(receipt) = subscribed.waiting {
                receipts += 1;
                let waiter = Waiter { subscriber, connection, kind: ReplyKind::Subscribe, number };
                self.waiting.add(now.at, receipt, waiter);
            }
            reasons.push(Reason(qos as u8));
            if filter.shared().is_some() {
                client.enable_sharing(&mut self.members);
            } else if wants_retained(retain_handling, subscribed.is_new) {
                let topics =
                    if let Readable::Partly(allowed) = readable { allowed } else { vec![filter.clone()] };
                retained.push((filter, Cursor { topics, qos, id, place: RetainedPlace::default() }));
            }
        }
        if !retained.is_empty() {
            let seen = SeenRetained::new(now);
            self.late_retained_until = Some(seen.until());
            client.seen_retained = Some(Box::new(seen));
        }
        if let Some(link) = &mut client.connection {
            // The SUBACK also waits for the backup node.
            link.subacks.push(receipts + 1, PendingSubAck { id: subscribe.id, reasons, retained });
        }
        self.schedule_mirror(subscriber);
    }

    pub(super) fn unsubscribe(
        &mut self,
        exchange: &mut Exchange,
        subscriber: SubscriberId,
        unsubscribe: &Unsubscribe,
    ) {
        let Some(client) = self.registry.get_mut(subscriber) else { return };
        let is_id_in_use = client.received.contains_key(&unsubscribe.id);
        let mut reasons = Vec::with_capacity(unsubscribe.filters.len());
        for filter in &unsubscribe.filters {
            reasons.push(match filter {
                _ if is_id_in_use => Reason::PACKET_ID_IN_USE,
                Err(reason) => *reason,
                Ok(filter) if exchange.unsubscribe(subscriber, filter) => {
                    client.subscriptions -= 1;
                    client.retained.remove(filter);
                    client.invalidate_coverage();
                    Reason::SUCCESS
                }
                Ok(_) => Reason::NO_SUBSCRIPTION,
            });
        }
        let Some(link) = &mut client.connection else { return };
        unsuback(&mut link.out, link.version, unsubscribe.id, &reasons);
        client.wake(&mut self.ready);
        self.schedule_mirror(subscriber);
    }
}

impl Client {
    /// Checks a subscription against the client's permissions and quotas. Returns the filter and which of its
    /// topics the client may read.
    fn grant(
        &mut self,
        now: Now,
        exchange: &Exchange,
        settings: &ClientSettings,
        refusals: &mut Refusals,
        filter: Result<Filter, Reason>,
    ) -> Result<(Filter, Readable), Reason> {
        let filter = filter.inspect_err(|_| refusals.record(now, INVALID, &self.id, &""))?;
        let mut refuse = |reason: Reason, text: &'static str, id: &str| {
            refusals.record(now, text, id, &filter);
            Err(reason)
        };
        let readable = self.reads(&filter);
        if readable == Readable::Nothing {
            return refuse(Reason::NOT_AUTHORIZED, DENIED, &self.id);
        }
        let is_full = self.subscriptions >= settings.subscriptions_max;
        if is_full && exchange.subscription(self.subscriber, &filter).is_none() {
            return refuse(Reason::QUOTA_EXCEEDED, TOO_MANY, &self.id);
        }
        if let Some(state) = &mut self.durable
            && exchange.subscription(self.subscriber, &filter).is_none()
            && !state.reserve(&filter)
        {
            return refuse(Reason::QUOTA_EXCEEDED, NO_SPACE, &self.id);
        }
        if !exchange.has_room_for(&filter) {
            return refuse(Reason::QUOTA_EXCEEDED, TOO_MANY_GROUPS, &self.id);
        }
        if exchange.is_new_shape(&filter) {
            // Filter shapes (sets of `+` positions) that are no longer in use do not count against the quota.
            self.shapes.retain(|introduced| !exchange.is_new_shape(introduced));
            if self.shapes.len() >= settings.shapes_max {
                return refuse(Reason::QUOTA_EXCEEDED, TOO_MANY_SHAPES, &self.id);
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
