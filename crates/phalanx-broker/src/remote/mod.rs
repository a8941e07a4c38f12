//! Topics on a worker. Applications there publish and subscribe through the control node that hosts the
//! worker.
//!
//! A worker acts like an MQTT device, but uses its own link. The modules are:
//! - `service`: the task that owns the worker's clients.
//! - `client`: one MQTT client. Each subscriber has its own, so that none blocks another. All publishers
//!   share one.
//! - `host` and `stream`: the stream to the hosting control node, which all clients share.
//! - `sessions`: which control node holds a client's session.
//! - `publishes`: the messages that await confirmation.

mod client;
mod host;
mod publishes;
mod service;
mod sessions;
mod stream;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use phalanx_base::{NodeId, Spawn};
use phalanx_jobs::WorkerView;
use phalanx_node::internal::{Node, NodeSpawn, SharedLinks, StopPhase};
use phalanx_topics::{Filter, Message, Qos, SubscriberId};
use tokio::sync::{Semaphore, SetOnce, mpsc, oneshot, watch};
use tokio::time::{Instant, timeout, timeout_at};

use self::publishes::PendingPublish;
use self::service::Input;
use self::service::Service;
use super::error::{TopicPublishError, TopicSubscribeError};
use super::inbox::Stopped;
use super::publish::PublishMessage;
use super::queue::Queue;
use super::route::Route;
use super::subscriber::TopicSubscriber;
use super::topic::Topic;

/// How long applications wait for a control node. It is longer than a worker needs to fail over when its host
/// is killed.
const HOST_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum total size of a worker's unconfirmed messages. Publishers wait when it is reached.
const UNCONFIRMED_BYTES_MAX: usize = 16 << 20;

/// The capacity of the service's inbox.
const INBOX_MAX: usize = 1_024;

/// A handle for publishing and subscribing to a cluster's topics from a worker. See
/// `Worker::topics`. Cheap to clone.
///
/// All messages go through the control node that hosts the worker. The worker may publish and subscribe to
/// its own topics, `workers/NAME/#`, and to those that access rules allow. See
/// [`Who::Worker`](phalanx_mqtt::Who::Worker).
#[derive(Clone)]
pub struct WorkerTopics(Route);

phalanx_base::opaque_debug!(WorkerTopics);

impl WorkerTopics {
    /// Subscribes to the topics that match `topic`'s filter, including their retained messages. Returns once
    /// the cluster knows of the subscription. Messages published anywhere after that are delivered.
    ///
    /// ```no_run
    /// # use phalanx_broker::{Topic, WorkerTopics};
    /// # async fn example(topics: WorkerTopics) -> Result<(), Box<dyn std::error::Error>> {
    /// const HEAT: Topic<f32> = Topic::json("plant/+/heat");
    ///
    /// let mut heat = topics.subscribe(&HEAT).await?;
    /// while let Some(message) = heat.next().await {
    ///     println!("{}: {} °C", message.topic(), message.value()?);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// The subscription lasts until the subscriber is dropped, even if the worker moves to another control
    /// node. While the worker is disconnected, up to 1,000 messages are queued for it. If the control node
    /// was killed, the subscriber receives the retained messages again, because it may have missed an update.
    ///
    /// # Errors
    /// Returns [`TopicSubscribeError`] if the subscription fails. A worker without a control node waits up to
    /// 30 seconds for one.
    pub async fn subscribe<T>(&self, topic: &Topic<T>) -> Result<TopicSubscriber<T>, TopicSubscribeError> {
        self.0.subscribe(topic).await
    }

    /// Publishes `value` on the topic `name`, which must match `topic`'s filter. Awaiting the result sends
    /// the message, and completes once all control nodes with subscribers have it.
    ///
    /// ```no_run
    /// # use phalanx_broker::{Topic, WorkerTopics};
    /// # async fn example(topics: WorkerTopics) -> Result<(), Box<dyn std::error::Error>> {
    /// const HEAT: Topic<f32> = Topic::json("plant/+/heat");
    ///
    /// topics.publish("plant/7/heat", &HEAT, &21.5).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// A message is delivered once even if the link is interrupted. If the control node is killed while the
    /// message is in flight, it can be delivered twice. With
    /// [`Qos::ExactlyOnce`](phalanx_topics::Qos::ExactlyOnce), the publisher gets an error in that case and
    /// decides whether to retry.
    ///
    /// # Errors
    /// The [`TopicPublishError`] variant indicates whether subscribers may have received the message. A
    /// worker without a control node waits up to 30 seconds for one.
    pub fn publish<T>(&self, name: &str, topic: &Topic<T>, value: &T) -> PublishMessage {
        PublishMessage::new(self.0.clone(), name, topic, value)
    }
}

/// The worker's components that its topics service uses.
#[derive(Clone)]
pub(crate) struct WorkerContext {
    pub(crate) me: NodeId,
    pub(crate) links: SharedLinks,
    /// The worker's state, which names the control node that hosts it.
    pub(crate) view: watch::Receiver<WorkerView>,
    pub(crate) spawn: Arc<NodeSpawn>,
}

/// A handle to a worker's topics service, which starts on first use. Cheap to clone.
#[derive(Clone)]
pub struct Remote(Arc<Shared>);

phalanx_base::opaque_debug!(Remote);

struct Shared {
    /// Set when the worker starts. Applications can hold a handle before that.
    context: SetOnce<WorkerContext>,
    service: OnceLock<mpsc::Sender<Input>>,
    subscribers: AtomicU64,
    capacity: Arc<Semaphore>,
}

impl Default for Remote {
    /// Creates the handle for a worker that has not started yet.
    fn default() -> Self {
        Self(Arc::new(Shared {
            context: SetOnce::new(),
            service: OnceLock::new(),
            subscribers: AtomicU64::new(0),
            capacity: Arc::new(Semaphore::new(UNCONFIRMED_BYTES_MAX)),
        }))
    }
}

impl phalanx_node::internal::Service for Remote {
    fn attach(&self, node: &Node) {
        let (me, links, spawn) = (node.boot.node.clone(), node.links.clone(), node.spawn.clone());
        // This is called only once.
        let _ = self.0.context.set(WorkerContext { me, links, view: node.worker.view(), spawn });
    }

    /// Stops the service and makes the control node discard the worker's sessions. Later calls fail with
    /// `Stopped`.
    fn stop(&self, phase: StopPhase) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let (StopPhase::Close, Some(service)) = (phase, self.0.service.get()) else { return };
            let (ended, is_ended) = oneshot::channel();
            if service.send(Input::End(ended)).await.is_ok() {
                // The service may have stopped already.
                let _ = is_ended.await;
            }
        })
    }
}

impl Remote {
    /// Returns the application's handle to the service.
    pub fn topics(&self) -> WorkerTopics {
        WorkerTopics(Route::Remote(self.clone()))
    }

    /// Waits until the worker has started, and returns the service's inbox, starting the service if needed.
    async fn service(&self) -> &mpsc::Sender<Input> {
        let context = self.0.context.wait().await;
        self.0.service.get_or_init(|| {
            let (sender, input) = mpsc::channel(INBOX_MAX);
            let own = context.clone();
            context.spawn.spawn(Box::pin(async move { Service::new(own, input).run().await }));
            sender
        })
    }

    async fn send(&self, input: Input) -> Result<(), Stopped> {
        self.service().await.send(input).await.map_err(|_| Stopped)
    }

    pub(super) fn next_subscriber(&self) -> SubscriberId {
        SubscriberId(self.0.subscribers.fetch_add(1, Ordering::Relaxed))
    }

    pub(super) async fn subscribe(
        &self,
        id: SubscriberId,
        filter: Filter,
        queue: Arc<Queue>,
    ) -> Result<(), TopicSubscribeError> {
        let (done, is_done) = oneshot::channel();
        let sent = timeout(HOST_TIMEOUT, self.send(Input::Subscribe { id, filter, queue, done }));
        sent.await.map_err(|_| TopicSubscribeError::NoHost)??;
        is_done.await.map_err(|_| Stopped)?
    }

    pub(super) async fn publish(&self, message: Message) -> Result<(), TopicPublishError> {
        let (until, bytes) = (Instant::now() + HOST_TIMEOUT, message.bytes());
        let permit = self.0.capacity.clone().acquire_many_owned(u32::try_from(bytes).unwrap_or(u32::MAX));
        let permit = timeout_at(until, permit).await.map_err(|_| TopicPublishError::NotSent)?;
        let _permit = permit.map_err(|_| Stopped)?;
        let (done, is_done) = oneshot::channel();
        let (done, is_done) =
            if message.qos == Qos::AtMostOnce { (None, None) } else { (Some(done), Some(is_done)) };
        let publish = PendingPublish {
            topic: message.topic.clone(),
            bytes: message.size(),
            done,
            until: until.into_std(),
            _permit,
        };
        let sent = timeout_at(until, self.send(Input::Publish(message, publish)));
        sent.await.map_err(|_| TopicPublishError::NotSent)??;
        match is_done {
            Some(is_done) => is_done.await.map_err(|_| Stopped)?,
            None => Ok(()),
        }
    }

    /// Requests more messages for a subscriber that has emptied its queue. Cancellation safe.
    pub(super) async fn catch_up(&self, id: SubscriberId, queue: &Queue) -> Result<(), Stopped> {
        let permit = self.service().await.reserve().await.map_err(|_| Stopped)?;
        queue.set_more(false);
        permit.send(Input::CatchUp(id));
        Ok(())
    }

    /// Unsubscribes without waiting. If the inbox is full, a background task sends the request.
    pub(super) fn unsubscribe(&self, id: SubscriberId) {
        let (Some(sender), Some(context)) = (self.0.service.get(), self.0.context.get()) else { return };
        if let Err(mpsc::error::TrySendError::Full(input)) = sender.try_send(Input::Unsubscribe(id)) {
            let sender = sender.clone();
            // The request is irrelevant if the service has stopped.
            context.spawn.spawn(Box::pin(async move { drop(sender.send(input).await) }));
        }
    }
}
