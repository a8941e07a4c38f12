//! Sends requests about topics to other control nodes, one at a time per node.

use std::marker::PhantomData;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::{CallOptions, ControlService, JobClass, Nothing, Reason};
use phalanx_node::internal::builtin_class;
use phalanx_topics::{Answer, Exchange, Now, Question};

builtin_class! {
    /// The class of requests about subscriptions, published messages and retained messages.
    pub(crate) TopicClass = "phalanx.topics"
}

builtin_class! {
    /// The class of requests about shared subscriptions.
    pub(crate) ShareClass = "phalanx.shares"
}

builtin_class! {
    /// The class of requests about MQTT clients: where a client was last connected, and its stored session.
    pub(crate) ClientClass = "phalanx.clients"
}

/// The deadline for another control node's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a request is retried after the link is lost. This is short because the membership protocol soon
/// determines whether the node is dead.
const RETRY_TIMEOUT: Duration = Duration::from_secs(1);

/// The in-flight requests to other control nodes, about topics and about shared subscriptions.
pub(super) struct PeerClient {
    topics: InFlight<TopicClass>,
    shares: InFlight<ShareClass>,
}

/// A control node's response, or its failure to respond.
pub(super) enum PeerResponse {
    Topics(NodeId, Answer),
    Shares(NodeId, Answer),
}

impl PeerResponse {
    pub(super) fn apply(self, now: Now, exchange: &mut Exchange) {
        match self {
            Self::Topics(from, answer) => exchange.handle_answer(now, &from, &answer),
            Self::Shares(from, answer) => exchange.handle_share_answer(now, &from, &answer),
        }
    }
}

impl PeerClient {
    pub(super) fn new(control: ControlService) -> Self {
        Self { topics: InFlight::new(control.clone()), shares: InFlight::new(control) }
    }

    /// Sends all requests that the exchange has queued.
    pub(super) fn send_all(&mut self, now: Now, exchange: &mut Exchange) {
        while let Some(request) = exchange.poll_question(now) {
            self.topics.send(request);
        }
        while let Some(request) = exchange.poll_share_question(now) {
            self.shares.send(request);
        }
    }

    /// Waits for the next response. Returns `None` if no request is in flight. Cancellation safe.
    pub(super) async fn next(&mut self) -> Option<PeerResponse> {
        tokio::select! {
            biased;
            Some((from, answer)) = self.topics.next() => Some(PeerResponse::Topics(from, answer)),
            Some((from, answer)) = self.shares.next() => Some(PeerResponse::Shares(from, answer)),
            else => None,
        }
    }
}

/// The in-flight requests of one job class.
struct InFlight<Class> {
    class: PhantomData<fn() -> Class>,
    control: ControlService,
    pending: FuturesUnordered<BoxFuture<'static, (u64, NodeId, Answer)>>,
    /// The number of the latest request to each node. Only its response counts, because an older request may
    /// still be pending from before that node restarted.
    last: SortedMap<NodeId, u64>,
    sent: u64,
}

impl<Class: JobClass<Request = Bytes, Reply = Bytes, Error = Nothing>> InFlight<Class> {
    fn new(control: ControlService) -> Self {
        Self {
            class: PhantomData,
            control,
            pending: FuturesUnordered::new(),
            last: SortedMap::new(),
            sent: 0,
        }
    }

    fn send(&mut self, request: Question) {
        self.sent += 1;
        let (number, control) = (self.sent, self.control.clone());
        self.last.insert(request.to.clone(), number);
        self.pending.push(Box::pin(async move {
            let Question { to, body } = request;
            let answer = request_peer::<Class>(&control, &to, body).await;
            (number, to, answer)
        }));
    }

    async fn next(&mut self) -> Option<(NodeId, Answer)> {
        loop {
            let (number, from, answer) = self.pending.next().await?;
            if self.last.get(&from) == Some(&number) {
                self.last.remove(&from);
                return Some((from, answer));
            }
        }
    }
}

/// Sends an idempotent request to a control node.
pub(super) async fn request_peer<Class>(control: &ControlService, to: &NodeId, request: Bytes) -> Answer
where
    Class: JobClass<Request = Bytes, Reply = Bytes, Error = Nothing>,
{
    let options = CallOptions { deadline: RESPONSE_TIMEOUT, patience: RETRY_TIMEOUT, idempotent: true };
    match control.worker(to.clone()).with(options).request::<Class>(request).await {
        Ok(answer) => Answer::Reply(answer),
        Err(error) if matches!(error.reason(), Some(Reason::NoSuchClass | Reason::NotSupported)) => {
            Answer::NotSupported
        }
        Err(error) => {
            tracing::debug!(%to, %error, "a request about topics to another control node failed");
            Answer::Failed
        }
    }
}
