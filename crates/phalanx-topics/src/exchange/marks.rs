//! Ordering marks in the message stream from one node to others. Every message that arrives before a mark was
//! published before it.
//!
//! Two nodes that receive the same mark can split the sender's messages at that point without gaps or
//! duplicates.

use std::sync::Arc;

use bytes::Bytes;
use phalanx_base::NodeId;

use super::Exchange;
use crate::message::{Delivery, Message, SubscriberId};
use crate::topic::TopicName;

/// The topic that identifies marks. Marks are not matched against subscribers' filters.
const TOPIC: &str = "$phalanx/mark";

impl Exchange {
    /// Queues a mark for `nodes`, behind every message published here so far. If this node is among them, its
    /// mark is appended to `deliveries`. Returns `false` and queues nothing if any of the nodes is
    /// unreachable.
    pub fn mark(&mut self, mark: Bytes, nodes: &[NodeId], deliveries: &mut Vec<Delivery>) -> bool {
        let Ok(topic) = TopicName::new(TOPIC) else { return false };
        let message = Arc::new(Message::new(topic, mark));
        let can_get = |node: &NodeId| {
            *node == self.me.node || self.peers.get(node).is_some_and(crate::peer::Peer::is_available)
        };
        if !nodes.iter().all(can_get) {
            return false;
        }
        for node in nodes {
            match self.peers.get_mut(node) {
                Some(peer) => peer.outbox.push(message.clone(), None),
                None => deliveries.push(delivery(message.clone())),
            }
        }
        true
    }

    /// Returns the node that sent the messages delivered by the last
    /// [`handle_question`](Self::handle_question).
    #[must_use]
    pub fn last_sender(&self) -> Option<&NodeId> {
        self.last_sender.as_ref()
    }
}

pub(super) fn is_mark(message: &Message) -> bool {
    message.topic.as_str() == TOPIC
}

pub(super) fn delivery(message: Arc<Message>) -> Delivery {
    Delivery { to: SubscriberId::MARKS, qos: message.qos, message, ids: Vec::new(), retain: false }
}
