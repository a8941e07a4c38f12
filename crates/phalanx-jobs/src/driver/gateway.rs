//! The client side of a gateway, through which a process that is not a node makes calls via a control node.
//!
//! The client gets the same typed worker and task handles as a control node. The server side is in
//! `gateway_server`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream as ChunkStream;
use phalanx_base::sorted::SortedMap;
use phalanx_base::{Boot, Generation, Lane, NodeId, Spawn};
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;
use tokio::time::timeout_at;

use super::call::CallResult;
use super::fetch::Fetch;
use super::splice::{Direction, Route};
use super::streams::{StreamEvent, Streams};
use super::{BURST_MAX, INBOX_MAX, now, transfers};
use crate::attempts::{Attempts, CallOptions};
use crate::carrier::{Carrier, CarrierLost, Stream};
use crate::outcome::{Outcome, Reason};
use crate::transfer::TransferError;
use crate::wire::{
    CallId, Frame, GatewayCall, GatewayCancel, GatewayOutcome, Kind, Opening, Receipt, TRACES_SINCE, TaskId,
    TransferId, Verb,
};

/// How long after a call's deadline a gateway client waits for the control node to report the outcome. This
/// is slightly longer than the control node itself waits for the worker's owner.
const DEADLINE_GRACE: Duration = Duration::from_millis(1_600);

/// A client for making calls from a process that is not a node. Each call enters the cluster at the control
/// node on the other end of a link, which serves it with
/// [`ControlService::serve_gateway`](crate::ControlService::serve_gateway). Cheap to clone. Once the link is
/// lost, every call fails and a new gateway is needed.
#[derive(Clone)]
pub struct Gateway(Arc<Inner>);

phalanx_base::opaque_debug!(Gateway);

struct Inner {
    me: Boot,
    carrier: Arc<dyn Carrier>,
    inbox: mpsc::Sender<Input>,
    last: AtomicU64,
}

enum Input {
    /// A call's number and frame.
    Call(u64, Frame, oneshot::Sender<GatewayOutcome>),
    Cancel(u64),
}

impl Gateway {
    /// Starts a gateway client on a link to a control node. `me` must be unique among callers.
    #[must_use]
    pub fn start(me: Boot, carrier: Arc<dyn Carrier>, spawn: &dyn Spawn) -> Self {
        let (sender, inbox) = mpsc::channel(INBOX_MAX);
        spawn.spawn(Box::pin(ClientDriver::new(carrier.clone(), inbox).run()));
        Self(Arc::new(Inner { me, carrier, inbox: sender, last: AtomicU64::new(0) }))
    }

    /// Returns whether the link is lost, after which every call fails.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.0.inbox.is_closed()
    }

    pub(super) fn new_id(&self) -> CallId {
        CallId { caller: self.0.me.clone(), sequence: self.0.last.fetch_add(1, Ordering::Relaxed) }
    }

    pub(super) async fn call(
        &self,
        worker: &NodeId,
        verb: &Verb,
        bound: Option<Generation>,
        attempts: &Attempts,
    ) -> CallResult {
        let id = self.new_id();
        let options = attempts.options(now());
        let failed = |outcome| CallResult { id: id.clone(), generation: bound, outcome };
        let frame = match self.encode(id.sequence, worker, verb, bound, &options, attempts) {
            Ok(frame) => frame,
            Err(reason) => return failed(Outcome::NotExecuted(reason)),
        };

        let (reply, response) = oneshot::channel();
        if self.0.inbox.send(Input::Call(id.sequence, frame, reply)).await.is_err() {
            return failed(Outcome::NotExecuted(Reason::LinkLost));
        }

        let mut cancel = CancelOnDrop { gateway: self, number: Some(id.sequence) };
        // Cap the deadline at one day, as the server does, to avoid clock overflow.
        let until = now() + options.deadline.min(Duration::from_secs(24 * 60 * 60)) + DEADLINE_GRACE;
        let received = timeout_at(until.into(), response).await;
        if received.is_ok() {
            cancel.number = None;
        }

        match received {
            Ok(Ok(GatewayOutcome { id, generation, outcome, .. })) => CallResult { id, generation, outcome },
            Ok(Err(_)) => failed(Outcome::Unknown(Reason::LinkLost)),
            Err(_) => failed(Outcome::Unknown(Reason::DeadlineExceeded)),
        }
    }

    /// Encodes a call for the node's wire version. Fails if that version cannot carry a critical extension.
    fn encode(
        &self,
        number: u64,
        worker: &NodeId,
        verb: &Verb,
        bound: Option<Generation>,
        options: &CallOptions,
        attempts: &Attempts,
    ) -> Result<Frame, Reason> {
        let wire = self.0.carrier.wire();
        let (verb, extensions) = attempts.form(verb);
        let suffix = verb.suffix(&extensions, wire)?;
        let call = GatewayCall {
            number,
            worker: worker.clone(),
            bound,
            remaining_ms: crate::wire::remaining_ms(options.deadline),
            patience_ms: crate::wire::remaining_ms(options.patience),
            idempotent: options.idempotent,
            verb,
        };
        let frame = match attempts.trace.get() {
            Some(trace) if wire >= TRACES_SINCE => call.to_traced_frame(&trace),
            _ => call.to_frame(),
        };
        Ok(frame.append(suffix))
    }

    pub(super) async fn send<E: std::fmt::Display>(
        &self,
        worker: &NodeId,
        generation: Generation,
        task: &TaskId,
        chunks: impl ChunkStream<Item = Result<Bytes, E>> + Send,
    ) -> Result<Receipt, TransferError> {
        let (stream, first, _) = self.begin(worker, generation, task, Direction::Into).await?;
        transfers::send(stream, &first, chunks).await
    }

    pub(super) async fn fetch(
        &self,
        worker: &NodeId,
        generation: Generation,
        task: &TaskId,
        note: Bytes,
    ) -> Result<Fetch, TransferError> {
        let (stream, first, transfer) = self.begin(worker, generation, task, Direction::from(note)?).await?;
        Ok(Fetch::new(transfer, stream, Some(first), None))
    }

    /// Opens a transfer through the control node, and returns the stream, the first reply frame and the
    /// transfer's ID. This client does not retry, because the control node already does.
    async fn begin(
        &self,
        worker: &NodeId,
        generation: Generation,
        task: &TaskId,
        direction: Direction,
    ) -> Result<(Stream, Frame, TransferId), TransferError> {
        let transfer = TransferId(self.new_id().sequence);
        let route = Route { worker: worker.clone(), generation, task: task.clone(), transfer, direction };
        let opened = self.0.carrier.open(Lane::Bulk).await;
        let stream = opened.map_err(|CarrierLost| TransferError::LinkLost)?;
        let (stream, first) = transfers::begin(stream, &route.peer_opening()).await?;
        Ok((stream, first, transfer))
    }
}

/// A guard that cancels a call if its caller is dropped before the outcome arrives.
struct CancelOnDrop<'a> {
    gateway: &'a Gateway,
    number: Option<u64>,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(number) = self.number {
            // If the inbox is full, the call ends at its deadline instead.
            let _ = self.gateway.0.inbox.try_send(Input::Cancel(number));
        }
    }
}

/// The async task that multiplexes a gateway's calls over one stream, until the link is lost or the last
/// handle is dropped.
struct ClientDriver {
    carrier: Arc<dyn Carrier>,
    inbox: mpsc::Receiver<Input>,
    streams: Streams,
    waiting: SortedMap<u64, oneshot::Sender<GatewayOutcome>>,
    /// Whether several calls were in flight after the last burst of inputs.
    has_concurrent_calls: bool,
}

impl ClientDriver {
    fn new(carrier: Arc<dyn Carrier>, inbox: mpsc::Receiver<Input>) -> Self {
        let mut streams = Streams::new(Some(Opening::Gateway));
        streams.add_link(carrier.clone());
        // Open the stream now: the server times out waiting for its opening frame, and the first call may
        // come much later.
        streams.open(carrier.id(), Lane::Request);
        Self { carrier, inbox, streams, waiting: SortedMap::new(), has_concurrent_calls: false }
    }

    async fn run(mut self) {
        while self.step().await {}
        // Waiting callers see the lost link as a closed reply channel.
        self.carrier.close("the gateway has ended");
    }

    /// Handles one outcome or a burst of inputs. Returns `false` when the gateway has ended.
    async fn step(&mut self) -> bool {
        let mut first = tokio::select! {
            biased;
            event = self.streams.next() => return match event {
                StreamEvent::Frame(_, _, frame) => self.handle_outcome(&frame),
                StreamEvent::Lost(_) => false,
            },
            input = self.inbox.recv() => input,
        };
        if first.is_none() {
            return false;
        }

        // Tokio runs a woken task next, ahead of the other callers that are ready. Let them queue their calls,
        // which then share one write. For a lone caller, the yield would only wake another thread.
        if self.inbox.is_empty() && self.has_concurrent_calls {
            yield_now().await;
        }

        for _ in 0..BURST_MAX {
            let Some(input) = first.take().or_else(|| self.inbox.try_recv().ok()) else { break };
            if !self.handle_input(input) {
                return false;
            }
        }
        self.has_concurrent_calls = self.waiting.len() > 1;
        true
    }

    fn handle_input(&mut self, input: Input) -> bool {
        match input {
            Input::Call(number, frame, reply) => {
                self.waiting.insert(number, reply);
                self.push(frame)
            }
            Input::Cancel(number) => {
                self.waiting.remove(&number).is_none() || self.push(GatewayCancel { number }.to_frame())
            }
        }
    }

    fn push(&mut self, frame: Frame) -> bool {
        self.streams.push(self.carrier.id(), Lane::Request, frame)
    }

    fn handle_outcome(&mut self, frame: &Frame) -> bool {
        if frame.kind != Kind::GatewayOutcome as u8 {
            return false;
        }
        let Ok(outcome) = GatewayOutcome::from_frame(frame) else { return false };
        if let Some(reply) = self.waiting.remove(&outcome.number) {
            // A caller that has stopped waiting has already sent a cancellation.
            let _ = reply.send(outcome);
        }
        true
    }
}
