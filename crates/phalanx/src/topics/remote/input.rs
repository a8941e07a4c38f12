//! The requests that applications on a worker send to its topics service.

use std::sync::Arc;

use phalanx_topics::{Filter, Message, SubscriberId};
use tokio::sync::oneshot;

use super::client::Subscribing;
use super::publishes::Publish;
use crate::topics::queue::Queue;

pub(super) enum Input {
    Subscribe {
        who: SubscriberId,
        filter: Filter,
        queue: Arc<Queue>,
        done: Subscribing,
    },
    /// A subscriber has emptied its queue.
    CatchUp(SubscriberId),
    Unsubscribe(SubscriberId),
    Publish(Message, Publish),
    /// Stops the service, and makes the control node discard the worker's sessions.
    End(oneshot::Sender<()>),
}
