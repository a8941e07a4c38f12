//! The `$SYS/broker` topics. They describe this node, go only to its own clients, and are computed only while
//! a connected client subscribes to them.

use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use phalanx_base::sorted::SortedSet;
use phalanx_topics::{Delivery, Exchange, Filter, Message, Now, SubscriberId, TopicName};

use super::Clients;
use crate::access::SYS;

/// The interval between updates.
const INTERVAL: Duration = Duration::from_secs(10);

/// The interval at which a new subscriber is checked, until its SUBACK has been sent.
const SUBACK_POLL: Duration = Duration::from_millis(20);

#[derive(Debug, Default)]
pub(super) struct Sys {
    started_at: Option<Instant>,
    update_at: Option<Instant>,
    /// The new subscribers, which are sent the current values as retained messages at `greet_at`.
    new: SortedSet<SubscriberId>,
    greet_at: Option<Instant>,
}

impl Sys {
    /// Schedules the current values and the updates if `filter` is under `$SYS/`.
    pub(super) fn subscribe(&mut self, now: Now, subscriber: SubscriberId, filter: &Filter) {
        if !filter.as_str().starts_with(SYS) {
            return;
        }
        self.new.insert(subscriber);
        self.greet_at.get_or_insert(now.at + SUBACK_POLL);
        self.update_at.get_or_insert(now.at + INTERVAL);
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.update_at.into_iter().chain(self.greet_at).min()
    }
}

impl Clients {
    /// Sets the time from which `$SYS/broker/uptime` counts.
    pub fn set_start(&mut self, at: Instant) {
        self.sys.started_at = Some(at);
    }

    /// Sends the values that are due.
    pub(super) fn publish_sys(&mut self, now: Now, exchange: &Exchange) {
        if self.sys.greet_at.take_if(|at| *at <= now.at).is_some() {
            let (waiting, ready) = mem::take(&mut self.sys.new).into_iter().partition(|subscriber| {
                let link = self.registry.get(*subscriber).and_then(|client| client.connection.as_ref());
                link.is_some_and(|link| !link.subacks.is_empty())
            });
            self.sys.new = waiting;
            self.sys.greet_at = (!self.sys.new.is_empty()).then(|| now.at + SUBACK_POLL);
            if !ready.is_empty() {
                self.send_sys(now, exchange, Some(&ready));
            }
        }
        if self.sys.update_at.take_if(|at| *at <= now.at).is_some() && self.send_sys(now, exchange, None) {
            self.sys.update_at = Some(now.at + INTERVAL);
        }
    }

    /// Sends the current values to the `new` subscribers, or else to all. Returns whether there were any.
    fn send_sys(&mut self, now: Now, exchange: &Exchange, new: Option<&SortedSet<SubscriberId>>) -> bool {
        let (mut deliveries, mut has_subscribers) = (Vec::new(), false);
        for (name, value) in self.sys_values(now, exchange) {
            let topic = TopicName::new(&format!("$SYS/broker/{name}")).expect("the names are valid topics");
            exchange.find_subscribers(&Arc::new(Message::new(topic, value)), &mut deliveries);
        }
        for delivery in deliveries {
            let is_connected = self.registry.get(delivery.to).is_some_and(|it| it.connection.is_some());
            if is_connected && new.is_none_or(|new| new.contains(&delivery.to)) {
                has_subscribers = true;
                self.accept(now, Delivery { retain: new.is_some(), ..delivery });
            }
        }
        has_subscribers
    }

    fn sys_values(&self, now: Now, exchange: &Exchange) -> Vec<(&'static str, String)> {
        let status = self.status();
        let uptime = now.at.saturating_duration_since(self.sys.started_at.unwrap_or(now.at));
        let (mut subscriptions, mut queued) = (0, 0);
        for client in self.registry.after(None) {
            subscriptions += client.subscriptions;
            queued += client.mailbox.len() + client.window.len();
        }
        let retained = exchange.status().retained;
        let counts = [
            ("clients/connected", status.connected as u64),
            ("clients/active", status.connected as u64),
            ("clients/disconnected", status.clients.saturating_sub(status.connected) as u64),
            ("clients/total", status.clients as u64),
            ("messages/received", status.received),
            ("messages/sent", status.sent),
            ("publish/messages/received", status.received),
            ("publish/messages/sent", status.sent),
            ("publish/messages/dropped", status.overflowed + status.oversized),
            ("store/messages/count", queued as u64 + retained),
            ("retained messages/count", retained),
            ("subscriptions/count", subscriptions as u64),
        ];
        let texts = [
            ("version", concat!("phalanx version ", env!("CARGO_PKG_VERSION")).to_owned()),
            ("uptime", format!("{} seconds", uptime.as_secs())),
        ];
        texts.into_iter().chain(counts.map(|(name, count)| (name, count.to_string()))).collect()
    }
}
