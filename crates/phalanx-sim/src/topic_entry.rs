//! History entries about topic messages, which supplement [`Entry`](crate::Entry).

use phalanx::{TopicFilter, TopicName};
use phalanx_base::Boot;

/// An event in the life of a topic message or a subscriber.
///
/// The simulator records these entries for its built-in publishers and subscribers. Record them with
/// [`History::record_topic`](crate::History::record_topic) to have the topic properties checked for your own
/// clients. Take all numbers from [`Cluster::number`](crate::Cluster::number).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum TopicEntry {
    /// A subscription started: from now on, the subscriber receives the messages that match the filter.
    Subscribed {
        /// The number that identifies the subscription.
        subscriber: u64,
        /// The control node on which the subscriber runs.
        at: Boot,
        /// The filter that was subscribed to.
        filter: TopicFilter,
        /// The other control nodes that already know of the subscription. A control node that starts later
        /// learns of it before deciding which messages to forward.
        known_by: Vec<Boot>,
    },
    /// A subscription ended. Before recording this entry, record every message that the subscriber received.
    Unsubscribed {
        /// The number of the subscription that ended.
        subscriber: u64,
    },
    /// A publisher started to publish a message.
    Published {
        /// The number that identifies the publisher.
        publisher: u64,
        /// The number of the message. Must be higher than that of the publisher's earlier messages.
        number: u64,
        /// The control node on which the publisher runs.
        at: Boot,
        /// The topic of the message.
        topic: TopicName,
    },
    /// A publisher received the acknowledgement that its message reached the subscribers. Callers must record
    /// every message that the subscribers have received before they record this entry.
    Confirmed {
        /// The number of the acknowledged message.
        number: u64,
        /// The other control nodes that the publisher's control node considered alive throughout the call.
        alive: Vec<Boot>,
    },
    /// A publisher received an error: its message was not published, or may not have been.
    Unconfirmed {
        /// The number of the unacknowledged message.
        number: u64,
        /// The error that the publisher received.
        why: String,
    },
    /// A subscriber received a message.
    Got {
        /// The number of the receiving subscription.
        subscriber: u64,
        /// The number of the message's publisher.
        publisher: u64,
        /// The number of the received message.
        number: u64,
        /// Whether the message was delivered as a retained message.
        is_retained: bool,
    },
    /// A control node declared another one dead after it was unreachable for too long. The messages queued
    /// for the dead node are lost.
    GaveUp {
        /// The control node that declared the other one dead.
        by: Boot,
        /// The control node that was declared dead.
        node: Boot,
    },
    /// The faults have ended, and the control nodes report that they know all subscribers and have forwarded
    /// every message to each other.
    Agreed {
        /// All running control nodes.
        controls: Vec<Boot>,
    },
}
