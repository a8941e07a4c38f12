//! The channel to the topics service. The service starts on the first message, so a node that does not use
//! topics has no thread or task for them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use phalanx_base::Spawn;
use phalanx_mqtt::ConnectionId;
use phalanx_topics::SubscriberId;
use tokio::sync::{OnceCell, mpsc};
use tokio::task::unconstrained;

use super::input::Input;
use super::service::{Service, ServiceContext};

/// The capacity of the service's inbox: enough input for a few iterations of the service's loop. Publishers
/// wait when the inbox is full.
const INBOX_MAX: usize = 1_024;

/// A handle for sending input to a node's topics service. Cheap to clone.
#[derive(Clone)]
pub(super) struct Inbox(Arc<Shared>);

struct Shared {
    context: ServiceContext,
    service: OnceLock<mpsc::Sender<Input>>,
    /// The number of subscribers that applications have created.
    subscribers: AtomicU64,
    /// The number of connections that MQTT clients have opened.
    connections: AtomicU64,
    /// Set once the topics service has loaded the access rules and subscribed to changes to them.
    rules_followed: OnceCell<()>,
}

/// The error returned when the service has stopped because the node is stopping.
pub(super) struct Stopped;

impl Inbox {
    pub(super) fn new(context: ServiceContext) -> Self {
        Self(Arc::new(Shared {
            context,
            service: OnceLock::new(),
            subscribers: AtomicU64::new(0),
            connections: AtomicU64::new(0),
            rules_followed: OnceCell::new(),
        }))
    }

    fn service(&self) -> &mpsc::Sender<Input> {
        self.0.service.get_or_init(|| {
            let (sender, input) = mpsc::channel(INBOX_MAX);
            let context = self.0.context.clone();
            self.0
                .context
                .spawn
                .spawn_topics(Box::pin(async move { Service::new(context, input).run().await }));
            sender
        })
    }

    /// Starts the service for an MQTT listener, unless it runs already.
    pub(super) fn start(&self) {
        self.0.context.has_listener.send_replace(true);
        self.service();
    }

    /// Allocates an odd ID for an application's subscriber. MQTT clients use the even IDs.
    pub(super) fn next_subscriber(&self) -> SubscriberId {
        SubscriberId(self.0.subscribers.fetch_add(1, Ordering::Relaxed) * 2 + 1)
    }

    /// Allocates an ID for an MQTT connection.
    pub(super) fn next_connection(&self) -> ConnectionId {
        ConnectionId(self.0.connections.fetch_add(1, Ordering::Relaxed))
    }

    /// Returns a cell that is set once the topics service has loaded the access rules and subscribed to their
    /// changes.
    pub(super) fn rules_followed(&self) -> &OnceCell<()> {
        &self.0.rules_followed
    }

    /// Waits until the cluster has formed or the node stops. The expected control nodes hold the access
    /// rules.
    pub(super) async fn wait_formed(&self) {
        let _ = self.0.context.formation.clone().wait_for(|formation| formation.is_formed()).await;
    }

    /// Returns the node's components that the service uses.
    pub(super) fn context(&self) -> &ServiceContext {
        &self.0.context
    }

    /// Sends input to the service, waiting for capacity. Cancellation safe.
    ///
    /// The send is exempt from tokio's cooperative scheduling. If one task polls several sends in turn, their
    /// inputs are therefore queued in that order.
    pub(super) async fn send(&self, input: Input) -> Result<(), Stopped> {
        unconstrained(self.service().send(input)).await.map_err(|_| Stopped)
    }

    /// Waits for capacity in the inbox and reserves it. Cancellation safe.
    pub(super) async fn reserve(&self) -> Result<mpsc::Permit<'_, Input>, Stopped> {
        self.service().reserve().await.map_err(|_| Stopped)
    }

    /// Sends input without waiting. If the inbox is full, a background task sends it.
    pub(super) fn send_detached(&self, input: Input) {
        if let Err(mpsc::error::TrySendError::Full(input)) = self.service().try_send(input) {
            let sender = self.service().clone();
            // The input is irrelevant if the service has stopped.
            self.0.context.spawn.spawn_topics(Box::pin(async move { drop(sender.send(input).await) }));
        }
    }

    /// Returns whether the topics service has been started.
    pub(super) fn is_in_use(&self) -> bool {
        self.0.service.get().is_some()
    }
}
