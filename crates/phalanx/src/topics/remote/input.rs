//! The requests that applications on a worker send to its topics service.

use std::sync::Arc;

use phalanx_topics::{Filter, Message, SubscriberId};
use tokio::sync::oneshot;

use super::client::SubscribeReply;
use super::publishes::PendingPublish;
use crate::topics::queue::Queue;

pub(super) enum Input {
    Subscribe {
        id: SubscriberId,
        filter: Filter,
        queue: Arc<Queue>,
        done: SubscribeReply,
    },
    /// A subscriber has emptied its queue.
    CatchUp(SubscriberId),
    Unsubscribe(SubscriberId),
    Publish(Message, PendingPublish),
    /// Stops the service, and makes the control node discard the worker's sessions.
    End(oneshot::Sender<()>),
}
