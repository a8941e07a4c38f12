//! Routes an application's topic operations to the local service on a control node, or through the host on a
//! worker.

use std::sync::Arc;

use phalanx_topics::{Filter, Message, Qos, SubscriberId};
use tokio::sync::oneshot;

use super::error::{TopicPublishError, TopicSubscribeError};
use super::inbox::{Inbox, Stopped};
use super::input::Input;
use super::queue::Queue;
use super::remote::Remote;
use super::{Topic, TopicSubscriber, filter};

/// The route from an application to a topics service. Cheap to clone.
#[derive(Clone)]
pub(super) enum Way {
    /// The application runs on a control node.
    Here(Inbox),
    /// The application runs on a worker.
    Remote(Remote),
}

impl Way {
    pub(super) async fn subscribe<T>(
        &self,
        topic: &Topic<T>,
    ) -> Result<TopicSubscriber<T>, TopicSubscribeError> {
        let filter = filter(topic.filter())?;
        let who = match self {
            Self::Here(inbox) => inbox.next_subscriber(),
            Self::Remote(remote) => remote.next_subscriber(),
        };
        let queue = Arc::<Queue>::default();
        // Create the subscriber first, so that dropping this future unsubscribes.
        let subscriber =
            TopicSubscriber { who, queue: queue.clone(), way: self.clone(), decode: topic.decoder() };
        match self {
            Self::Here(inbox) => subscribe_here(inbox, who, filter, queue).await?,
            Self::Remote(remote) => remote.subscribe(who, filter, queue).await?,
        }
        Ok(subscriber)
    }

    /// Publishes a message and waits for the cluster's confirmation, except with QoS 0.
    pub(super) async fn publish(&self, message: Message) -> Result<(), TopicPublishError> {
        let inbox = match self {
            Self::Here(inbox) => inbox,
            Self::Remote(remote) => return remote.publish(message).await,
        };
        if message.qos == Qos::AtMostOnce {
            return Ok(inbox.tell(Input::Publish(message, None)).await?);
        }
        let (done, is_done) = oneshot::channel();
        inbox.tell(Input::Publish(message, Some(done))).await?;
        is_done.await.map_err(|_| Stopped)?
    }

    /// Requests more messages for a subscriber that has emptied its queue. Cancellation safe.
    pub(super) async fn catch_up(&self, who: SubscriberId, queue: &Queue) -> Result<(), Stopped> {
        match self {
            Self::Here(inbox) => {
                let asks = inbox.reserve().await?;
                queue.set_more(false);
                asks.send(Input::CatchUp(who));
            }
            Self::Remote(remote) => remote.catch_up(who, queue).await?,
        }
        Ok(())
    }

    /// Removes a dropped subscriber.
    pub(super) fn unsubscribe(&self, who: SubscriberId) {
        match self {
            Self::Here(inbox) => inbox.tell_soon(Input::Unsubscribe(who)),
            Self::Remote(remote) => remote.unsubscribe(who),
        }
    }
}

async fn subscribe_here(
    inbox: &Inbox,
    who: SubscriberId,
    filter: Filter,
    queue: Arc<Queue>,
) -> Result<(), Stopped> {
    let (done, is_done) = oneshot::channel();
    inbox.tell(Input::Subscribe { who, filter, queue, done }).await?;
    // The subscription is in effect even if other nodes have not confirmed it.
    let _ = is_done.await.map_err(|_| Stopped)?;
    inbox.tell(Input::CatchUp(who)).await
}
