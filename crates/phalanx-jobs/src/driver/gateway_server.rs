//! The server side of a gateway, where calls from clients that are not nodes enter the cluster. The client
//! side is in `gateway`.
//!
//! The control node makes each call on the client's behalf, with its own call ID and retries, so workers need
//! to track only control nodes. One async task serves each stream, reading and writing concurrently.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{AbortHandle, BoxFuture, abortable};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use phalanx_base::sorted::SortedMap;
use phalanx_base::{Generation, NodeId, TraceParent};
use tokio::time::sleep;

use super::call::CallResult;
use super::control::ControlService;
use super::gateway_guard::{AllowAll, Authorizer, GatewayGuard, TaskUse, report_outcome};
use super::now;
use super::splice::{Direction, Route, refuse};
use super::task_handle::ROUND_BACKOFF;
use crate::attempts::{Attempts, CallOptions};
use crate::carrier::{CarrierLost, FrameSink, Stream};
use crate::extensions::Extensions;
use crate::outcome::{Cap, Outcome, Reason};
use crate::transfer::TransferError;
use crate::wire::{
    Frame, GatewayCall, GatewayCancel, GatewayOutcome, Kind, Opening, TracedFrame, Verb, rule,
};

/// The maximum number of in-flight calls per client, enough for a script that addresses many workers.
const CALLS_MAX: usize = 1_024;

/// The maximum deadline accepted from a client, the same as for any other call.
const REMAINING_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// How long a new stream may take to send its opening frame.
const OPENING_TIMEOUT: Duration = Duration::from_secs(5);

type FinishedCall = (u64, Option<Frame>);
type Written = (Box<dyn FrameSink>, Result<(), CarrierLost>);

impl ControlService {
    /// Serves one stream from a client that is not a cluster node. The stream carries either calls or a
    /// transfer. This method checks no permissions, so first verify that the client has full access. Returns
    /// when the stream ends. Dropping the future cancels the stream's calls.
    pub async fn serve_gateway(&self, stream: Stream) {
        self.serve_gateway_guarded(stream, Arc::new(AllowAll)).await;
    }

    /// Serves a stream like [`serve_gateway`](Self::serve_gateway), allowing only what `guard` authorizes.
    pub async fn serve_gateway_guarded(&self, mut stream: Stream, guard: Arc<dyn GatewayGuard>) {
        let authorizer = Authorizer::new(guard);
        let opening = match tokio::time::timeout(OPENING_TIMEOUT, stream.source.next()).await {
            Ok(Ok(Some(frame))) => Opening::from_frame(&frame),
            _ => return,
        };
        match opening {
            Ok(Opening::Gateway) => {
                Calls::new(self.clone(), authorizer, stream.sink).serve(stream.source).await;
            }
            Ok(Opening::PeerTransfer { worker, generation, task, transfer }) => {
                let route = Route { worker, generation, task, transfer, direction: Direction::Into };
                self.relay_guarded(stream, route, &authorizer, TaskUse::Send).await;
            }
            Ok(Opening::PeerFetch { worker, generation, task, transfer, note }) => {
                let route = Route { worker, generation, task, transfer, direction: Direction::From(note) };
                self.relay_guarded(stream, route, &authorizer, TaskUse::Fetch).await;
            }
            _ => tracing::debug!("closing a gateway stream with an unknown opening frame"),
        }
    }

    /// Relays a gateway client's transfer if `authorizer` allows it, and refuses the transfer otherwise.
    async fn relay_guarded(&self, stream: Stream, route: Route, authorizer: &Authorizer, how: TaskUse) {
        match authorizer.begin_with(self, &route.worker, &route.task, how).await {
            Ok(ended) => ended(self.relay_anywhere(stream, route).await),
            Err(reason) => refuse(stream, TransferError::Refused(reason)).await,
        }
    }
}

/// The in-flight calls of one gateway client.
struct Calls {
    service: ControlService,
    authorizer: Arc<Authorizer>,
    in_flight: FuturesUnordered<BoxFuture<'static, FinishedCall>>,
    cancels: SortedMap<u64, AbortHandle>,
    /// The stream's sending half, or `None` while a write is in progress.
    sink: Option<Box<dyn FrameSink>>,
    writing: FuturesUnordered<BoxFuture<'static, Written>>,
    /// The outcome frames queued for writing, at most one per call.
    waiting: Vec<Frame>,
}

impl Calls {
    fn new(service: ControlService, authorizer: Authorizer, sink: Box<dyn FrameSink>) -> Self {
        Self {
            service,
            authorizer: Arc::new(authorizer),
            in_flight: FuturesUnordered::new(),
            cancels: SortedMap::new(),
            sink: Some(sink),
            writing: FuturesUnordered::new(),
            waiting: Vec::new(),
        }
    }

    async fn serve(mut self, mut source: Box<dyn crate::carrier::FrameSource>) {
        loop {
            // Apply backpressure: stop reading from a client that does not read its replies.
            let reads = self.in_flight.len() + self.waiting.len() < 2 * CALLS_MAX;
            let writes = self.sink.is_some() && !self.waiting.is_empty();

            tokio::select! {
                biased;
                Some((sink, written)) = self.writing.next() => {
                    if written.is_err() {
                        return;
                    }
                    self.sink = Some(sink);
                }
                Some((number, outcome)) = self.in_flight.next() => {
                    self.cancels.remove(&number);
                    self.waiting.extend(outcome);
                }
                // Write only after all ready outcomes have been collected, so that they share a packet.
                () = ready(()), if writes => self.write(),
                frame = source.next(), if reads => match frame {
                    Ok(Some(frame)) if self.handle(&frame) => {}
                    _ => return,
                },
            }
        }
    }

    fn write(&mut self) {
        let Some(mut sink) = self.sink.take() else { return };
        let frames = std::mem::take(&mut self.waiting);
        self.writing.push(Box::pin(async move {
            let written = sink.send(&frames).await;
            (sink, written)
        }));
    }

    /// Handles a frame from the client. Returns `false` if the frame violates the protocol.
    fn handle(&mut self, frame: &Frame) -> bool {
        if frame.kind == Kind::GatewayCancel as u8 {
            let Ok(GatewayCancel { number }) = GatewayCancel::from_frame(frame) else { return false };
            if let Some(cancel) = self.cancels.remove(&number) {
                cancel.abort();
            }
            return true;
        }

        let traced = (frame.kind == Kind::TracedGatewayCall as u8).then(|| TracedFrame::open(frame));
        let (trace, frame) = match &traced {
            None => (None, frame),
            Some(Ok(traced)) => (Some(traced.trace), &traced.frame),
            Some(Err(_)) => return false,
        };
        let mut extensions = Extensions::default();
        let Ok(call) = GatewayCall::from_extended_frame(frame, &mut extensions) else { return false };
        if self.cancels.contains_key(&call.number) {
            return false;
        }

        if self.in_flight.len() >= CALLS_MAX {
            let outcome = Outcome::NotExecuted(Reason::Busy(Cap::CallsInFlight));
            let number = call.number;
            let id = self.service.new_id();
            self.waiting.push(GatewayOutcome { number, id, generation: None, outcome }.to_frame());
            return true;
        }

        let number = call.number;
        let (work, cancel) =
            abortable(run(self.service.clone(), self.authorizer.clone(), call, extensions, trace));
        self.cancels.insert(number, cancel);
        // An `async` block would store the large future twice.
        self.in_flight.push(Box::pin(work.map(move |frame| (number, frame.ok()))));
        true
    }
}

async fn run(
    service: ControlService,
    authorizer: Arc<Authorizer>,
    call: GatewayCall,
    extensions: Extensions,
    trace: Option<TraceParent>,
) -> Frame {
    let GatewayCall { number, worker, bound, remaining_ms, patience_ms, idempotent, verb } = call;
    let ended = match authorizer.begin(&service, &worker, &verb).await {
        Ok(ended) => ended,
        Err(reason) => {
            let id = service.new_id();
            let outcome = Outcome::NotExecuted(reason);
            return outcome_frame(GatewayOutcome { number, id, generation: None, outcome });
        }
    };

    let time = |ms: u64| Duration::from_millis(ms).min(REMAINING_MAX);
    let options = CallOptions { deadline: time(remaining_ms), patience: time(patience_ms), idempotent };
    let is_for_end = matches!(verb, Verb::Output { .. });
    let begin = if is_for_end { Attempts::for_end } else { Attempts::new };
    let mut attempts = begin(now(), &options, bound.is_some());
    if let Some(trace) = trace {
        attempts.trace.set(trace);
    }
    if !extensions.is_empty() {
        attempts.forms.push((verb.clone(), extensions));
    }
    authorizer.add_user(&verb, &mut attempts);

    let mut result = if is_for_end {
        // Boxed to keep the future of a request small.
        Box::pin(query_task_end(&service, &worker, &verb, bound, &options, attempts)).await
    } else {
        service.call_in(&worker, &verb, bound, &mut attempts).await
    };

    if result.outcome == Outcome::NotExecuted(Reason::ShuttingDown) && service.0.activity.is_closed() {
        result.outcome = Outcome::NotExecuted(service.refusal_for_others());
    }
    report_outcome(ended, &result.outcome);
    authorizer.redact(&verb, &mut result.outcome);

    outcome_frame(GatewayOutcome {
        number,
        id: result.id,
        generation: result.generation,
        outcome: result.outcome,
    })
}

/// Waits for a task to end on behalf of a gateway client. The first query to the worker is limited to half of
/// the time until the deadline, which leaves the other half to wait for a disconnected worker. Otherwise the
/// client would time out and send a new query, and the retry state would be lost.
async fn query_task_end(
    service: &ControlService,
    worker: &NodeId,
    verb: &Verb,
    bound: Option<Generation>,
    options: &CallOptions,
    mut attempts: Attempts,
) -> CallResult {
    let until = attempts.deadline();
    attempts.begin_round(now() + options.deadline / 2);
    loop {
        let result = service.call_in(worker, verb, bound, &mut attempts).await;
        let (Outcome::NotExecuted(reason) | Outcome::Unknown(reason)) = &result.outcome else {
            return result;
        };
        if now() >= until || !attempts.waits_for(now(), reason) {
            return result;
        }
        sleep(ROUND_BACKOFF).await;
        attempts.begin_round(until);
    }
}

/// Encodes an outcome for the client. A reply near the maximum size exceeds the frame limit once the
/// gateway's fields are added. Such a reply becomes an error, because an oversized frame would close the
/// stream and fail all other calls.
fn outcome_frame(outcome: GatewayOutcome) -> Frame {
    let frame = outcome.to_frame();
    if rule(frame.kind).is_some_and(|rule| frame.body.len() <= rule.bytes_max) {
        return frame;
    }
    GatewayOutcome { outcome: Outcome::Aborted(Reason::Malformed), ..outcome }.to_frame()
}

#[cfg(test)]
mod tests {
    use phalanx_base::Boot;

    use super::*;
    use crate::wire::CallId;

    #[test]
    fn largest_worker_reply_stays_within_frame_limit() {
        let caller = Boot { node: NodeId::new("a").unwrap(), generation: Generation::from_u64(1) };
        let generation = Some(caller.generation);
        let given = |bytes| {
            let outcome = Outcome::Done(vec![0; bytes].into());
            outcome_frame(GatewayOutcome {
                number: u64::MAX,
                id: CallId { caller: caller.clone(), sequence: 1 },
                generation,
                outcome,
            })
        };
        let longest = rule(Kind::Outcome as u8).unwrap().bytes_max;
        for bytes in [longest - 100, longest] {
            let frame = given(bytes);
            assert!(frame.body.len() <= rule(frame.kind).unwrap().bytes_max);
        }
        let GatewayOutcome { outcome, .. } = GatewayOutcome::from_frame(&given(10)).unwrap();
        assert!(matches!(outcome, Outcome::Done(_)));
    }
}
