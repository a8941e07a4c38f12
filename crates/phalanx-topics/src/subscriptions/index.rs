//! A set of filters that can be searched by topic, without the routing of an exchange.

use super::Subscriptions;
use crate::filter::Filter;
use crate::fingerprint::Hasher;
use crate::message::{SubscriberId, Subscription};
use crate::topic::TopicName;

/// Finds the subscribers whose filters match a topic.
#[doc(hidden)]
#[derive(Debug)]
pub struct FilterIndex(Subscriptions);

impl FilterIndex {
    /// Creates an empty index. `key` must be kept secret, as for an [`Exchange`](crate::Exchange).
    #[must_use]
    pub fn new(key: [u8; 16]) -> Self {
        Self(Subscriptions::new(Hasher::new(key)))
    }

    /// Adds a subscriber's filter. Returns whether it is new.
    pub fn insert(&mut self, subscriber: SubscriberId, filter: &Filter) -> bool {
        let is_new = self.0.insert(subscriber, filter, Subscription::default());
        // These routes are never sent to peers, so discard their changes.
        self.0.take_changes();
        is_new
    }

    /// Removes a subscriber's filter.
    pub fn remove(&mut self, subscriber: SubscriberId, filter: &Filter) {
        self.0.remove(subscriber, filter);
        self.0.take_changes();
    }

    /// Passes each filter that matches `topic` to `visit`, with its subscriber.
    pub fn for_each_match(&self, topic: &TopicName, mut visit: impl FnMut(SubscriberId, &Filter)) {
        let levels = self.0.levels(topic);
        for group in self.0.matching(&levels, topic).map(|at| &self.0.groups[at]) {
            group.members.iter().for_each(|member| visit(member.subscriber, &group.filter));
        }
    }

    /// Returns whether any filter matches `topic`.
    #[must_use]
    pub fn has_match(&self, topic: &TopicName) -> bool {
        let levels = self.0.levels(topic);
        self.0.matching(&levels, topic).next().is_some()
    }
}
