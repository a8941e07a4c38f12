//! Calls through a node's gateway, with the same typed worker and task handles that a control node has.

mod data;

use std::borrow::Borrow;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use phalanx::{
    Boot, CallOptions, Control, Entropy, Generation, NodeId, Reason, Role, Spawn, SystemEntropy, WireRange,
    WorkerHandle,
};
use phalanx_base::{Lane, TraceParent, Work};
use phalanx_jobs::wire::Frame;
use phalanx_jobs::{Carrier, CarrierLost, FrameSource, Gateway, LinkNumber, OperatorQuestions, Stream};

use crate::client::{AskError, Target};
use crate::message::{ReplyV2, RequestV2};
use crate::mqtt::{MqttReply, MqttRequest};
use crate::service::Service;
use crate::topics::{TopicReply, TopicRequest};
use crate::{Client, EventPage, EventsAsked, Failure, FailureKind, MqttClient, NodeTopics, Reply};

/// The timeout for a request to another control node, in addition to any long-poll time.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a request is retried while the control node is unreachable.
const RETRY_TIMEOUT: Duration = Duration::from_secs(2);

/// A handle for calling any worker of the cluster through the node that a [`Client`] is connected to. Cheap
/// to clone.
///
/// All calls share one connection, and each transfer opens its own. Once the connection to the node is lost,
/// every call fails, and you must create a new `Calls`.
#[derive(Clone)]
pub struct Calls {
    route: Route,
    /// The control node that acts as the gateway.
    node: NodeId,
    wire: u16,
    trace: Option<TraceParent>,
}

phalanx_base::opaque_debug!(Calls);

#[derive(Clone)]
enum Route {
    Gateway(Gateway),
    /// The control node is in this process, and the service guards each call.
    Local(Box<Control>, Arc<Service>),
}

impl Calls {
    /// Connects to the target's gateway, which `transfers` must lead to as well. Must be called within a tokio runtime.
    pub(crate) fn start(target: Target, transfers: Target) -> BoxFuture<'static, Result<Self, AskError>> {
        Box::pin(async move {
            if let Target::InProcess(service) = &target {
                let control =
                    service.read("calls").await.and_then(Service::control).map_err(Failure::from)?;
                let route = Route::Local(Box::new(control.clone()), service.clone());
                return Ok(Self {
                    route,
                    node: control.id().clone(),
                    wire: service.node.wire_max(),
                    trace: None,
                });
            }
            let FrameConnection { stream, node, wire } = open(&target, WireRange::SUPPORTED.max).await?;
            let gateway_node = node.node.clone();
            let carrier =
                OperatorCarrier { target, transfers, node, wire, first: Arc::new(Mutex::new(Some(stream))) };
            // A random name cannot conflict with a worker's.
            let me = Boot {
                node: NodeId::from_bits(SystemEntropy::new().bits128()),
                generation: Generation::from_u64(1),
            };
            let route = Route::Gateway(Gateway::start(me, Arc::new(carrier), &CurrentRuntime));
            Ok(Self { route, node: gateway_node, wire, trace: None })
        })
    }

    /// Returns a handle to the named worker, whichever control node hosts it. Performs no I/O: if the name is
    /// unknown, calls on the handle fail.
    #[must_use]
    pub fn worker(&self, worker: impl Borrow<NodeId>) -> WorkerHandle {
        let worker = match &self.route {
            Route::Gateway(gateway) => gateway.worker(worker.borrow().clone()),
            Route::Local(control, guard) => control.guarded_worker(worker.borrow().clone(), guard.clone()),
        };
        match self.trace {
            None => worker,
            Some(trace) => worker.in_trace(trace),
        }
    }

    /// Sets the trace for the worker handles that are created from this value, so that all their calls become
    /// part of `trace`. A node that is too old to support tracing runs the calls untraced.
    #[must_use]
    pub fn in_trace(self, trace: TraceParent) -> Self {
        Self { trace: Some(trace), ..self }
    }

    /// Returns whether the connection to the gateway is lost, after which every call fails.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        matches!(&self.route, Route::Gateway(gateway) if gateway.is_lost())
    }

    /// Returns one page of the events of any control node. With [`EventsAsked::wait_ms`], waits for a new
    /// event if there is none. Dropping the future cancels the request.
    ///
    /// # Errors
    /// Returns a [`Failure`]. Its kind is [`FailureKind::NotUnderstood`] if that node is too old, or does not
    /// serve operators.
    pub async fn events_of(&self, node: &NodeId, query: EventsAsked) -> Result<EventPage, Failure> {
        match self.request_node(node, &RequestV2::Events(query), query.wait_ms).await? {
            ReplyV2::Events(page) => Ok(page),
            _ => Err(unexpected()),
        }
    }

    /// Sends a forwardable request to any control node. `wait_ms` extends the timeout for a request that
    /// long-polls.
    pub(crate) async fn request_node(
        &self,
        node: &NodeId,
        request: &RequestV2,
        wait_ms: u32,
    ) -> Result<ReplyV2, Failure> {
        let refused = |error: &dyn std::fmt::Display| Failure::new(FailureKind::Refused, error.to_string());
        let deadline = REPLY_TIMEOUT + Duration::from_millis(wait_ms.into());
        // A kick must not be retried: the client may have reconnected, and would then lose its session.
        let idempotent = !matches!(request, RequestV2::Mqtt(MqttRequest::Kick(_)));
        let options = CallOptions { deadline, patience: RETRY_TIMEOUT, idempotent };
        let request = request.encode().map_err(|error| refused(&error))?;
        match self.worker(node).with(options).request::<OperatorQuestions>(request).await {
            Ok(response) => match (ReplyV2::decode(&response), Reply::decode(&response)) {
                (Ok(reply), _) => Ok(reply),
                (_, Ok(Reply::Failed(failure))) => Err(failure),
                _ => Err(unexpected()),
            },
            Err(error) if matches!(error.reason(), Some(Reason::NoSuchClass | Reason::NotSupported)) => {
                let message =
                    "the control node is too old or does not serve operators: connect to it directly";
                Err(Failure::new(FailureKind::NotUnderstood, message))
            }
            Err(error) => match error.reason().and_then(Reason::gateway_refusal) {
                Some(why) => Err(refused(&why)),
                None => Err(refused(&error)),
            },
        }
    }

    /// Returns the highest wire version that both this client and the node support.
    #[must_use]
    pub fn wire(&self) -> u16 {
        self.wire
    }
}

pub(crate) fn unexpected() -> Failure {
    Failure::new(FailureKind::NotUnderstood, AskError::Unexpected.to_string())
}

/// A connection that has switched to gateway frames.
struct FrameConnection {
    stream: Stream,
    node: Boot,
    /// The highest wire version that both ends support.
    wire: u16,
}

/// Opens a connection for gateway frames, offering wire versions up to `wire`.
///
/// The local socket has no handshake, so the `Calls` request negotiates the version.
async fn open(target: &Target, wire: u16) -> Result<FrameConnection, AskError> {
    let mut client = connect(target).await?;
    match client.request_v2(&RequestV2::Calls { wire }).await? {
        ReplyV2::Calls { node, wire } => Ok(FrameConnection { stream: client.into_frames(), node, wire }),
        _ => Err(AskError::Unexpected),
    }
}

async fn connect(target: &Target) -> Result<Client, AskError> {
    Client::connect(target.clone()).await.map_err(|error| match error {
        crate::ConnectError::Lost(error) => AskError::Broken(error),
        error => AskError::Broken(std::io::Error::other(error)),
    })
}

/// A gateway carrier that opens one operator connection per stream.
struct OperatorCarrier {
    target: Target,
    transfers: Target,
    node: Boot,
    wire: u16,
    /// The connection that was opened first, to verify that the node accepts calls. It is reused for the
    /// first request stream.
    first: Arc<Mutex<Option<Stream>>>,
}

impl Carrier for OperatorCarrier {
    fn id(&self) -> LinkNumber {
        LinkNumber(0)
    }

    fn peer(&self) -> &Boot {
        &self.node
    }

    fn role(&self) -> Role {
        Role::Control
    }

    fn wire(&self) -> u16 {
        self.wire
    }

    fn open(&self, lane: Lane) -> BoxFuture<'static, Result<Stream, CarrierLost>> {
        let target = if lane == Lane::Bulk { &self.transfers } else { &self.target };
        let (target, wire, first) = (target.clone(), self.wire, self.first.clone());
        async move {
            let first = match lane {
                Lane::Request => first.lock().unwrap_or_else(PoisonError::into_inner).take(),
                _ => None,
            };
            let Stream { sink, source } = match first {
                Some(stream) => stream,
                None => open(&target, wire).await.map_err(|_| CarrierLost)?.stream,
            };
            Ok(Stream { sink, source: Box::new(EofAsLost(source)) })
        }
        .boxed()
    }

    fn close(&self, why: &str) {
        // Each connection closes when the owner of its stream drops it.
        tracing::debug!(why, "gateway carrier closed");
    }
}

/// A frame source that treats the end of its connection as the error `CarrierLost`, because the node must
/// never be the first to close the connection.
struct EofAsLost(Box<dyn FrameSource>);

impl FrameSource for EofAsLost {
    fn next(&mut self) -> BoxFuture<'_, Result<Option<Frame>, CarrierLost>> {
        async move { self.0.next().await?.map(Some).ok_or(CarrierLost) }.boxed()
    }

    fn ready(&mut self) -> Option<Frame> {
        self.0.ready()
    }
}

/// Spawns work on the caller's tokio runtime.
pub(crate) struct CurrentRuntime;

impl Spawn for CurrentRuntime {
    fn spawn(&self, work: Work) {
        drop(tokio::spawn(work));
    }

    fn spawn_user(&self, work: Work) {
        drop(tokio::spawn(work));
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        drop(tokio::task::spawn_blocking(work));
    }
}

// Operations on the MQTT clients of any control node.
impl Calls {
    /// Returns the MQTT clients of a control node, sorted by client ID.
    ///
    /// # Errors
    /// Returns a [`Failure`]. Its kind is [`NotUnderstood`](crate::FailureKind::NotUnderstood) if that node
    /// is older than 0.1.4.
    pub async fn mqtt_clients_of(&self, node: &NodeId) -> Result<Vec<MqttClient>, Failure> {
        let mut all: Vec<MqttClient> = Vec::new();
        loop {
            let after = all.last().map(|last| last.id.clone());
            let page = self.clients(node, MqttRequest::Clients { only: None, after }).await?;
            if page.is_empty() {
                return Ok(all);
            }
            all.extend(page);
        }
    }

    /// Returns the MQTT client with this ID, if the given control node has it.
    ///
    /// # Errors
    /// See [`mqtt_clients_of`](Self::mqtt_clients_of).
    pub async fn mqtt_client_of(&self, node: &NodeId, id: &str) -> Result<Option<MqttClient>, Failure> {
        let request = MqttRequest::Clients { only: Some(id.to_owned()), after: None };
        Ok(self.clients(node, request).await?.into_iter().next())
    }

    /// Disconnects an MQTT client from the given control node. If the client is already disconnected,
    /// discards its persistent session. Returns whether the client existed.
    ///
    /// # Errors
    /// See [`mqtt_clients_of`](Self::mqtt_clients_of).
    pub async fn kick_mqtt_client_of(&self, node: &NodeId, id: &str) -> Result<bool, Failure> {
        match self.request_mqtt(node, MqttRequest::Kick(id.to_owned())).await? {
            MqttReply::Removed(existed) => Ok(existed),
            _ => Err(unexpected()),
        }
    }

    async fn clients(&self, node: &NodeId, request: MqttRequest) -> Result<Vec<MqttClient>, Failure> {
        match self.request_mqtt(node, request).await? {
            MqttReply::Clients(clients) => Ok(clients),
            _ => Err(unexpected()),
        }
    }

    pub(crate) async fn request_mqtt(
        &self,
        node: &NodeId,
        request: MqttRequest,
    ) -> Result<MqttReply, Failure> {
        match self.request_node(node, &RequestV2::Mqtt(request), 0).await? {
            ReplyV2::Mqtt(reply) => Ok(reply),
            _ => Err(unexpected()),
        }
    }
}

// Queries for the topic subscriptions and counters of any control node.
impl Calls {
    /// Returns a control node's subscriptions and topic counters.
    ///
    /// # Errors
    /// Returns a [`Failure`]. Its kind is [`NotUnderstood`](crate::FailureKind::NotUnderstood) if that node
    /// is older than 0.1.4.
    pub async fn topics_of(&self, node: &NodeId) -> Result<NodeTopics, Failure> {
        let mut topics = NodeTopics::default();
        loop {
            let after = topics.filters.last_key_value().map(|(filter, _)| filter.clone());
            let TopicReply::Status { filters, more, figures } =
                self.request_topics(node, TopicRequest::Status { after }).await?
            else {
                return Err(unexpected());
            };
            let has_next_page = more && !filters.is_empty();
            topics.filters.extend(filters);
            if !has_next_page {
                return Ok(NodeTopics { figures, ..topics });
            }
        }
    }

    async fn request_topics(&self, node: &NodeId, request: TopicRequest) -> Result<TopicReply, Failure> {
        match self.request_node(node, &RequestV2::Topics(request), 0).await? {
            ReplyV2::Topics(reply) => Ok(reply),
            _ => Err(unexpected()),
        }
    }
}
