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
pub(super) enum Route {
    /// The application runs on a control node.
    Local(Inbox),
    /// The application runs on a worker.
    Remote(Remote),
}

impl Route {
    pub(super) async fn subscribe<T>(
        &self,
        topic: &Topic<T>,
    ) -> Result<TopicSubscriber<T>, TopicSubscribeError> {
        let filter = filter(topic.filter())?;
        let id = match self {
            Self::Local(inbox) => inbox.next_subscriber(),
            Self::Remote(remote) => remote.next_subscriber(),
        };
        let queue = Arc::<Queue>::default();
        // Create the subscriber first, so that dropping this future unsubscribes.
        let subscriber =
            TopicSubscriber { id, queue: queue.clone(), route: self.clone(), decode: topic.decoder() };
        match self {
            Self::Local(inbox) => subscribe_local(inbox, id, filter, queue).await?,
            Self::Remote(remote) => remote.subscribe(id, filter, queue).await?,
        }
        Ok(subscriber)
    }

    /// Publishes a message and waits for the cluster's confirmation, except with QoS 0.
    pub(super) async fn publish(&self, message: Message) -> Result<(), TopicPublishError> {
        let inbox = match self {
            Self::Local(inbox) => inbox,
            Self::Remote(remote) => return remote.publish(message).await,
        };
        if message.qos == Qos::AtMostOnce {
            return Ok(inbox.send(Input::Publish(message, None)).await?);
        }
        let (done, is_done) = oneshot::channel();
        inbox.send(Input::Publish(message, Some(done))).await?;
        is_done.await.map_err(|_| Stopped)?
    }

    /// Requests more messages for a subscriber that has emptied its queue. Cancellation safe.
    pub(super) async fn catch_up(&self, id: SubscriberId, queue: &Queue) -> Result<(), Stopped> {
        match self {
            Self::Local(inbox) => {
                let permit = inbox.reserve().await?;
                queue.set_more(false);
                permit.send(Input::CatchUp(id));
            }
            Self::Remote(remote) => remote.catch_up(id, queue).await?,
        }
        Ok(())
    }

    /// Removes a dropped subscriber.
    pub(super) fn unsubscribe(&self, id: SubscriberId) {
        match self {
            Self::Local(inbox) => inbox.send_detached(Input::Unsubscribe(id)),
            Self::Remote(remote) => remote.unsubscribe(id),
        }
    }
}

async fn subscribe_local(
    inbox: &Inbox,
    id: SubscriberId,
    filter: Filter,
    queue: Arc<Queue>,
) -> Result<(), Stopped> {
    let (done, is_done) = oneshot::channel();
    inbox.send(Input::Subscribe { id, filter, queue, done }).await?;
    // The subscription is in effect even if other nodes have not confirmed it.
    let _ = is_done.await.map_err(|_| Stopped)?;
    inbox.send(Input::CatchUp(id)).await
}
