//! Calls between control nodes. Any control node accepts any call and forwards it to the worker's owner.
//!
//! Each control node opens one stream to every other for its requests, and responses return on the same
//! stream. A node therefore has two streams per peer, and the stream determines which side may send requests.
//! Without a direct link, the streams go through a [`relay`].

mod input;
mod pending;
pub(super) mod relay;
mod routes;

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use phalanx_base::{Lane, NodeId, TraceParent};
use tokio::sync::{mpsc, oneshot};

pub(super) use self::input::{ExtendedForward, Input};
use self::pending::PendingRequests;
use self::routes::Routes;
use super::alarm::Alarm;
use super::reply::{Reply, Response, outcome_response};
use super::shards::LocalShards;
use super::streams::{StreamEvent, Streams};
use super::{BURST_MAX, now, shard};
use crate::carrier::Carrier;
use crate::class::JobClass;
use crate::compat::MetricsQuestions;
use crate::control::ProxyCall;
use crate::extensions::Extensions;
use crate::outcome::{Cap, Outcome, Reason};
use crate::session::LinkNumber;
use crate::wire::{
    Forward, Frame, Kind, ListReply, ListRequest, Locate, Located, Message, Opening, TRACES_SINCE,
    TracedFrame, Verb,
};

/// How long past a forwarded call's deadline this node keeps waiting for the worker's owner to report the
/// outcome.
pub(super) const DEADLINE_GRACE: Duration = Duration::from_millis(800);

/// The maximum number of in-flight calls to other control nodes, and of their calls served concurrently.
const PEER_CALLS_MAX: usize = 65_536;

/// The maximum deadline accepted from another control node, the same as for any other call.
const REMAINING_MAX: Duration = Duration::from_secs(24 * 60 * 60);

pub(super) struct Peers {
    local: LocalShards,
    inbox: mpsc::Receiver<Input>,
    /// The streams that this node opened to send requests.
    outbound: Streams,
    /// The streams that other nodes opened, on which this node responds.
    inbound: Streams,
    routes: Routes,
    pending: PendingRequests,
    alarm: Alarm,
    /// The outcomes of calls that other nodes forwarded to this one. Each call in flight reserves a slot in
    /// this channel.
    outcomes: mpsc::Receiver<Response>,
    outcome_sender: mpsc::Sender<Response>,
    /// The pending responses to other control nodes that need more asynchronous work than waiting for a
    /// worker proxy's reply.
    responses: FuturesUnordered<BoxFuture<'static, Response>>,
}

impl Peers {
    pub(super) fn new(local: LocalShards, inbox: mpsc::Receiver<Input>) -> Self {
        let (outcome_sender, outcomes) = mpsc::channel(PEER_CALLS_MAX);
        Self {
            local,
            inbox,
            outbound: Streams::new(Some(Opening::Peer)),
            inbound: Streams::new(None),
            routes: Routes::default(),
            pending: PendingRequests::default(),
            alarm: Alarm::default(),
            outcomes,
            outcome_sender,
            responses: FuturesUnordered::new(),
        }
    }

    pub(super) async fn run(mut self) {
        while self.step().await {}
    }

    async fn step(&mut self) -> bool {
        self.alarm.set(self.pending.poll_timeout());

        let mut completed = None;
        let mut response = None;
        let mut request = None;
        let mut input = None;
        tokio::select! {
            biased;
            Some(first) = self.outcomes.recv() => completed = Some(first),
            Some(first) = self.responses.next() => completed = Some(first),
            event = self.outbound.next() => response = Some(event),
            event = self.inbound.next() => request = Some(event),
            message = self.inbox.recv() => match message {
                Some(message) => input = Some(message),
                None => return false,
            },
            () = self.alarm.wait() => {}
        }

        let are_full = [
            self.take_completed(completed),
            self.take_responses(response),
            self.take_requests(request),
            self.take_inputs(input),
        ];

        // Check on every iteration, because a busy node would never select the alarm branch.
        if self.pending.poll_timeout().is_some_and(|at| at <= now()) {
            self.pending.handle_timeout(now());
        }
        if are_full.contains(&true) {
            self.outbound.flush();
            self.inbound.flush_and_yield().await;
        }

        true
    }

    // Each of these methods handles a burst from one source and returns whether more may be waiting.

    fn take_completed(&mut self, mut first: Option<Response>) -> bool {
        for _ in 0..BURST_MAX {
            let next = first.take().or_else(|| self.outcomes.try_recv().ok());
            let next = next.or_else(|| self.responses.next().now_or_never().flatten());
            let Some((link, frame)) = next else { return false };
            self.send_response(link, frame);
        }
        true
    }

    fn take_responses(&mut self, mut first: Option<StreamEvent>) -> bool {
        for _ in 0..BURST_MAX {
            let Some(event) = first.take().or_else(|| self.outbound.ready()) else { return false };
            self.handle_response(event);
        }
        true
    }

    fn take_requests(&mut self, mut first: Option<StreamEvent>) -> bool {
        for _ in 0..BURST_MAX {
            let Some(event) = first.take().or_else(|| self.inbound.ready()) else { return false };
            self.handle_request(event);
        }
        true
    }

    fn take_inputs(&mut self, mut first: Option<Input>) -> bool {
        for _ in 0..BURST_MAX {
            let Some(input) = first.take().or_else(|| self.inbox.try_recv().ok()) else { return false };
            self.handle_input(input);
        }
        true
    }

    fn handle_input(&mut self, input: Input) {
        match input {
            Input::Link(carrier) => {
                self.routes.direct.insert(carrier.peer().node.clone(), carrier.id());
                self.outbound.add_link(carrier.clone());
                self.inbound.add_link(carrier);
            }
            Input::LinkLost(link) => self.forget_link(link),
            Input::Stream(link, stream) => self.inbound.insert(link, Lane::Request, stream),
            Input::RelayOpened(carrier, stream) => self.add_outgoing_relay(carrier, stream),
            Input::RelayAccepted(carrier, stream) => self.add_incoming_relay(carrier, stream),
            Input::ReviewRoutes { live, reply } => drop(reply.send(self.review_routes(live))),
            Input::Forward { control, forward, deadline, reply } => {
                if let Some(link) = self.begin_forward(control, &forward, deadline, reply) {
                    self.send_request(link, forward);
                }
            }
            Input::ExtendedForward(call) => self.forward_extended(*call),
            Input::Cancel(control, cancel) => {
                self.pending.cancel(&cancel.id);
                self.send_to_control(&control, cancel);
            }
            Input::Locate { control, worker, reply } => {
                let Some(link) = self.routes.for_request(&control) else { return };
                if self.pending.register_locate(link, worker.clone(), reply) {
                    self.send_request(link, Locate(worker));
                }
            }
            Input::Carrier(control, reply) => {
                drop(reply.send(self.routes.for_request(&control).and_then(|link| self.carrier(link))));
            }
            Input::DirectCarrier(control, reply) => {
                drop(reply.send(self.routes.direct.get(&control).and_then(|link| self.carrier(*link))));
            }
            Input::List(control, request, reply) => {
                let Some(link) = self.routes.for_request(&control) else { return };
                if self.pending.register_list(link, request.0.question, reply) {
                    let wire = self.outbound.carrier(link).map_or(1, |carrier| carrier.wire());
                    self.send_request_frame(link, request.to_frame(wire));
                }
            }
            // An offer is the response to a handover request, so it uses that request's stream.
            Input::Handover(control, offer @ Message::Offer(_)) => {
                let Some(link) = self.routes.for_response(&control) else { return };
                self.send_response(link, offer.to_frame());
            }
            Input::Handover(control, request) => self.send_to_control(&control, request),
        }
    }

    fn forward_extended(&mut self, call: ExtendedForward) {
        let ExtendedForward { control, forward, trace, extensions, deadline, reply } = call;
        let carrier = self.routes.for_request(&control).and_then(|link| self.outbound.carrier(link));
        // Without a route, `begin_forward` reports that the owner is unreachable.
        let wire = carrier.map_or(u16::MAX, |carrier| carrier.wire());
        let suffix = match forward.verb.suffix(&extensions, wire) {
            Ok(suffix) => suffix,
            Err(reason) => return drop(reply.send(Outcome::NotExecuted(reason))),
        };
        let Some(link) = self.begin_forward(control, &forward, deadline, reply) else { return };
        let frame = match trace {
            Some(trace) if wire >= TRACES_SINCE => forward.to_traced_frame(&trace),
            _ => Message::from(forward).to_frame(),
        };
        self.send_request_frame(link, frame.append(suffix));
    }

    /// Sends a message to a control node, or drops it if there is no route.
    fn send_to_control(&mut self, control: &NodeId, message: impl Into<Message>) {
        if let Some(link) = self.routes.for_request(control) {
            self.send_request(link, message);
        }
    }

    fn carrier(&self, link: LinkNumber) -> Option<Arc<dyn Carrier>> {
        self.outbound.carrier(link).cloned()
    }

    /// Registers the caller of a forwarded call. Returns the link to send the call on, or `None` if the call
    /// has already been failed.
    fn begin_forward(
        &mut self,
        control: NodeId,
        forward: &Forward,
        deadline: Instant,
        reply: oneshot::Sender<Outcome>,
    ) -> Option<LinkNumber> {
        let Some(link) = self.routes.for_request(&control) else {
            drop(reply.send(Outcome::NotExecuted(Reason::OwnerUnreachable(control))));
            return None;
        };
        self.pending.register_call(link, forward.id.clone(), deadline, reply).then_some(link)
    }

    fn send_request(&mut self, link: LinkNumber, message: impl Into<Message>) {
        self.send_request_frame(link, message.into().to_frame());
    }

    fn send_request_frame(&mut self, link: LinkNumber, frame: Frame) {
        if !self.outbound.push(link, Lane::Request, frame) {
            self.close_link(link, "the control node is not reading its stream");
        }
    }

    fn send_response(&mut self, link: LinkNumber, frame: Frame) {
        if !self.inbound.push(link, Lane::Request, frame) {
            self.close_link(link, "the control node is not reading its stream");
        }
    }

    /// Handles a response on a stream that this node opened.
    fn handle_response(&mut self, event: StreamEvent) {
        let (link, frame) = match event {
            StreamEvent::Frame(link, _, frame) => (link, frame),
            StreamEvent::Lost(link) => return self.close_link(link, "a stream was lost"),
        };
        if frame.kind == Kind::Listed as u8 {
            let wire = self.outbound.carrier(link).map_or(1, |carrier| carrier.wire());
            let Ok(reply) = ListReply::from_frame(&frame, wire) else { return self.refuse(link, &frame) };
            return self.pending.handle_listed(link, reply);
        }
        match Message::from_frame(&frame) {
            Ok(Message::ForwardOutcome(outcome)) => self.pending.handle_outcome(outcome),
            Ok(Message::Located(located)) => self.pending.handle_located(link, located),
            Ok(Message::Offer(offer)) => {
                let worker = offer.worker.clone();
                self.send_to_shard(link, &worker, |from| shard::Input::Offer(from, offer));
            }
            _ => self.refuse(link, &frame),
        }
    }

    /// Handles a request on a stream that another control node opened.
    fn handle_request(&mut self, event: StreamEvent) {
        let (link, frame) = match event {
            StreamEvent::Frame(link, _, frame) => (link, frame),
            StreamEvent::Lost(link) => return self.close_link(link, "a stream was lost"),
        };
        if frame.kind == Kind::TracedForward as u8 {
            return self.handle_traced_forward(link, &frame);
        }
        if frame.kind == Kind::List as u8 {
            return self.handle_list(link, &frame);
        }

        let mut extensions = Extensions::default();
        match Message::from_extended_frame(&frame, &mut extensions) {
            Ok(Message::Forward(forward)) => self.handle_forward(link, forward, extensions, None),
            // Drop requests beyond the concurrency limit. The peer then treats this node as unreachable.
            Ok(Message::Locate(_)) if self.responses.len() >= PEER_CALLS_MAX => {}
            Ok(Message::ForwardCancel(cancel)) => self.local.cancel(cancel.worker, cancel.id),
            Ok(Message::Wanted(wanted)) => {
                let worker = wanted.worker.clone();
                self.send_to_shard(link, &worker, |by| shard::Input::Wanted(by, wanted));
            }
            Ok(Message::Declined(declined)) => {
                let worker = declined.worker.clone();
                self.send_to_shard(link, &worker, |by| shard::Input::Declined(by, declined));
            }
            Ok(Message::Locate(Locate(worker))) => {
                let local = self.local.clone();
                self.responses.push(Box::pin(async move {
                    let hosting = local.hosting(&worker).await;
                    (link, Message::from(Located { worker, hosting }).to_frame())
                }));
            }
            _ => self.refuse(link, &frame),
        }
    }

    fn handle_list(&mut self, link: LinkNumber, frame: &Frame) {
        let Ok(request) = ListRequest::from_frame(frame) else { return self.refuse(link, frame) };
        if self.responses.len() < PEER_CALLS_MAX {
            let local = self.local.clone();
            let wire = self.inbound.carrier(link).map_or(1, |carrier| carrier.wire());
            self.responses.push(Box::pin(async move { (link, local.list(request).await.to_frame(wire)) }));
        }
    }

    fn handle_traced_forward(&mut self, link: LinkNumber, frame: &Frame) {
        let Ok(traced) = TracedFrame::open(frame) else { return self.refuse(link, frame) };
        let mut extensions = Extensions::default();
        match Message::from_extended_frame(&traced.frame, &mut extensions) {
            Ok(Message::Forward(forward)) => {
                self.handle_forward(link, forward, extensions, Some(traced.trace))
            }
            _ => self.refuse(link, frame),
        }
    }

    fn handle_forward(
        &mut self,
        link: LinkNumber,
        forward: Forward,
        extensions: Extensions,
        trace: Option<TraceParent>,
    ) {
        let Forward { worker, id, generation, remaining_ms, verb } = forward;
        // `doctor` reads the metrics of all nodes, whichever history they have.
        let is_diagnosis =
            || matches!(&verb, Verb::Request { class, .. } if class.name == MetricsQuestions::NAME);
        if self.inbound.carrier(link).is_some_and(|carrier| !carrier.is_trusted()) && !is_diagnosis() {
            let (link, frame) = outcome_response(link, id, Outcome::NotExecuted(Reason::NotHosted));
            return self.send_response(link, frame);
        }

        let has_capacity = self.responses.len() < PEER_CALLS_MAX;
        let permit = if has_capacity { self.outcome_sender.clone().try_reserve_owned().ok() } else { None };
        let Some(permit) = permit else {
            let outcome = Outcome::NotExecuted(Reason::Busy(Cap::CallsInFlight));
            let (link, frame) = outcome_response(link, id, outcome);
            return self.send_response(link, frame);
        };

        let deadline = now() + Duration::from_millis(remaining_ms).min(REMAINING_MAX);
        let call = ProxyCall { id, generation, deadline, verb };
        let reply = Reply::Control(link, permit).in_trace(trace);
        if let Err(refused) = self.local.begin_call(&worker, call, extensions, reply) {
            let local = self.local.clone();
            self.responses.push(Box::pin(async move {
                let (call, extensions) = *refused;
                let id = call.id.clone();
                let outcome = local.call(&worker, call, extensions, trace).await;
                outcome_response(link, id, outcome)
            }));
        }
    }

    /// Passes a handover message to the worker's shard. If the inbox is full, the message is dropped and the
    /// peer repeats it.
    fn send_to_shard(&self, link: LinkNumber, worker: &NodeId, input: impl FnOnce(NodeId) -> shard::Input) {
        if let Some(carrier) = self.outbound.carrier(link) {
            self.local.try_send(worker, input(carrier.peer().node.clone()));
        }
    }

    fn refuse(&mut self, link: LinkNumber, frame: &Frame) {
        tracing::warn!(kind = frame.kind, "closing the link to a control node that breaks the protocol");
        self.close_link(link, "the control node broke the protocol");
    }

    fn close_link(&mut self, link: LinkNumber, why: &str) {
        if let Some(carrier) = self.outbound.carrier(link) {
            carrier.close(why);
        }
        self.forget_link(link);
    }

    fn forget_link(&mut self, link: LinkNumber) {
        self.outbound.remove_link(link);
        self.inbound.remove_link(link);
        self.routes.remove(link);
        self.pending.forget_link(link);
    }
}

#[cfg(test)]
mod tests;
