//! The inputs of the topics service, and its status report.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use phalanx_mqtt::ClientsStatus;
use phalanx_topics::{ExchangeStatus, Filter, Message, SubscriberId, TopicName};
use tokio::sync::oneshot;

use super::error::TopicPublishError;
use super::mqtt;
use super::queue::Queue;

/// A sender that is notified when the other control nodes have confirmed an operation.
pub(super) type Done = oneshot::Sender<Result<(), TopicPublishError>>;

pub(super) enum Input {
    /// Subscribes an application to a filter. `done` is notified once all live control nodes know of the
    /// subscription.
    Subscribe { id: SubscriberId, filter: Filter, queue: Arc<Queue>, done: Done },
    /// A subscriber has capacity for more retained messages.
    CatchUp(SubscriberId),
    /// A subscriber was dropped.
    Unsubscribe(SubscriberId),
    /// Publishes an application's message. The optional sender is notified once all nodes with subscribers
    /// have it.
    Publish(Message, Option<Done>),
    /// A request from another control node. The reply is `None` if the request cannot be decoded.
    PeerRequest(Bytes, oneshot::Sender<Option<Bytes>>),
    /// Like `PeerRequest`, but about shared subscriptions.
    ShareRequest(Bytes, oneshot::Sender<Option<Bytes>>),
    /// Requests a page of the retained messages that match `filter`, starting after the topic `after`.
    Retained { filter: Filter, after: Option<TopicName>, reply: oneshot::Sender<Vec<Arc<Message>>> },
    /// Requests a status report with at most `filters_max` filters.
    Status { filters_max: usize, reply: oneshot::Sender<TopicsStatus> },
    /// Input concerning MQTT clients.
    Mqtt(mqtt::Input),
    /// Persists the retained messages because the node is about to stop.
    Store(oneshot::Sender<()>),
    /// Persists the retained messages and stops the service.
    End(oneshot::Sender<()>),
}

impl Input {
    /// Returns the number of MQTT packets in this input, or 1 for other input.
    pub(super) fn packets(&self) -> usize {
        match self {
            Self::Mqtt(input) => input.packets(),
            _ => 1,
        }
    }
}

impl From<mqtt::Input> for Input {
    fn from(input: mqtt::Input) -> Self {
        Self::Mqtt(input)
    }
}

/// A control node's topic statistics: its current state, and counters since it started.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct TopicsStatus {
    /// The state of the message exchange with the other control nodes.
    pub exchange: ExchangeStatus,
    /// The number of subscribers (applications and MQTT clients) for each filter on this node. Limited to the
    /// 10,000 filters with the most subscribers.
    pub filters: BTreeMap<Filter, usize>,
    /// The number of messages that applications' subscribers have lost because they read too slowly.
    pub missed: u64,
    /// Statistics about this node's MQTT clients.
    pub clients: ClientsStatus,
}
