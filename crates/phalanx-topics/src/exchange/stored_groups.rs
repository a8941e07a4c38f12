//! Share groups whose QoS 1 and 2 messages the caller stores and distributes among the nodes.

use std::sync::Arc;

use super::Exchange;
use crate::filter::Filter;
use crate::message::{Message, Qos, SubscriberId};

#[doc(hidden)]
impl Exchange {
    /// Marks an existing group as stored, or as kept in memory.
    pub fn set_group_stored(&mut self, group: &Filter, is_stored: bool) {
        self.shares.set_stored(group, is_stored);
    }

    /// Returns the matching groups that [`publish`](Self::publish) leaves out, because they are stored.
    #[must_use]
    pub fn stored_groups(&self, message: &Message) -> Vec<Filter> {
        if !self.stores_for_groups(message) {
            return Vec::new();
        }
        self.shares.stored(message)
    }

    /// Returns a name for a group that fits in a key, and that no client can make another group share.
    #[must_use]
    pub fn group_id(group: &Filter) -> Arc<str> {
        blake3::hash(group.as_str().as_bytes()).to_hex()[..32].into()
    }

    pub fn groups_of(&self, subscriber: SubscriberId) -> impl Iterator<Item = &Filter> {
        self.shares.subscriptions_of(subscriber).map(|(group, _)| group)
    }

    /// Returns the number of a group's members that are connected here, and of the messages that they can take.
    #[must_use]
    pub fn local_members(&self, group: &Filter) -> (u32, u32) {
        self.shares.local_members(group)
    }

    /// Assigns a message to a member on this node. Returns `false` if none is ready.
    pub fn assign_locally(&mut self, group: &Filter, message: Arc<Message>) -> bool {
        self.shares.assign_locally(group, message)
    }

    pub(super) fn stores_for_groups(&self, message: &Message) -> bool {
        message.qos > Qos::AtMostOnce && !self.peers.values().any(|peer| peer.is_live && peer.is_outdated)
    }
}
