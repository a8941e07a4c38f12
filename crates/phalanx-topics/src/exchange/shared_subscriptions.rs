//! Shared subscriptions, such as `$share/workers/plant/#`.

use std::cmp::Reverse;
use std::sync::Arc;

use bytes::Bytes;
use phalanx_base::NodeId;

use super::peers::settle;
use super::{Answer, Exchange, Question, Receipt, Subscribed};
use crate::filter::Filter;
use crate::fingerprint::Levels;
use crate::message::{Message, SubscriberId, Subscription};
use crate::now::Now;
use crate::share::Shared;

impl Exchange {
    /// Returns whether the cluster's limits allow a subscription to `filter`. Only a new share group can
    /// exceed them.
    #[must_use]
    pub fn has_room_for(&self, filter: &Filter) -> bool {
        filter.shared().is_none_or(|topics| self.shares.allows_group(filter, &topics))
    }

    /// Sets how many messages from its share groups a subscriber can accept now. `None`, the initial value,
    /// means that it is disconnected. Call this after every change: [`poll_shared`](Self::poll_shared) never
    /// exceeds the last value.
    pub fn set_room(&mut self, now: Now, subscriber: SubscriberId, capacity: Option<usize>) {
        let capacity = capacity.map(|capacity| u32::try_from(capacity).unwrap_or(u32::MAX));
        self.shares.set_capacity(now, subscriber, capacity);
    }

    /// Sets whether a subscriber is denied read access to a share group's topics. A denied subscriber stays
    /// in the group but receives nothing.
    pub fn bar(&mut self, now: Now, subscriber: SubscriberId, group: &Filter, is_barred: bool) {
        self.shares.set_denied(now, subscriber, group, is_barred);
    }

    /// Returns the next message to deliver to a local member of a share group.
    pub fn poll_shared(&mut self) -> Option<Shared> {
        self.shares.poll_shared()
    }

    /// Requeues the messages that a share group member left unacknowledged when it disconnected, so that
    /// other members receive them. `messages` must be in delivery order.
    pub fn give_back(&mut self, now: Now, messages: Vec<(Filter, Arc<Message>)>) {
        self.shares.requeue(now, messages);
    }

    /// Returns the next request about share groups. These requests use a separate endpoint, which older
    /// versions lack.
    pub fn poll_share_question(&mut self, now: Now) -> Option<Question> {
        self.shares.poll_request(now)
    }

    /// Handles the outcome of the share group request that was sent to `from`.
    pub fn handle_share_answer(&mut self, now: Now, from: &NodeId, answer: &Answer) {
        self.shares.handle_response(now, from, answer);
    }

    /// Handles a share group request from another control node. Returns the response, or `None` if the
    /// request is malformed or in a newer format.
    pub fn handle_share_question(&mut self, now: Now, body: &Bytes) -> Option<Bytes> {
        self.shares.handle_request(now, body)
    }

    pub(super) fn join_group(
        &mut self,
        now: Now,
        subscriber: SubscriberId,
        group: &Filter,
        options: Subscription,
    ) -> Subscribed {
        let is_new = self.shares.join(now, subscriber, group, options);
        let receipt = self.next_receipt();
        let waits = self.shares.wait_until_known(now, group, receipt);
        Subscribed { is_new, waiting: waits.then_some(receipt) }
    }

    /// Passes a message to the matching share groups. Returns the publisher's receipt, which also waits for
    /// any node that the message was assigned to.
    pub(super) fn share(
        &mut self,
        now: Now,
        levels: &Levels,
        message: &Arc<Message>,
        waiting: Option<Receipt>,
    ) -> Option<Receipt> {
        let receipt = waiting.unwrap_or(Receipt(self.receipts + 1));
        let nodes = self.shares.publish(now, levels, message, receipt);
        if nodes == 0 {
            return waiting;
        }
        self.receipts = self.receipts.max(receipt.0);
        *self.publishers.entry(receipt).or_default() += nodes;
        Some(receipt)
    }

    /// Collects the receipts that share groups have settled.
    pub(super) fn settle_shares(&mut self) {
        while let Some(receipt) = self.shares.poll_settled_publish() {
            settle(&mut self.publishers, &mut self.settled, receipt);
        }
        self.settled.extend(std::iter::from_fn(|| self.shares.poll_settled_subscribe()));
    }

    /// Adds the share groups to `filters` and keeps the `max` entries with the most subscribers.
    pub(super) fn with_groups(&self, mut filters: Vec<(Filter, usize)>, max: usize) -> Vec<(Filter, usize)> {
        filters.extend(self.shares.sizes());
        if filters.len() > max {
            filters.sort_by_key(|(_, subscribers)| Reverse(*subscribers));
            filters.truncate(max);
        }
        filters
    }
}
