//! The destination of a call's outcome.

use std::sync::Arc;

use phalanx_base::{NodeId, TraceParent};
use tokio::sync::{mpsc, oneshot};

use crate::outcome::Outcome;
use crate::session::LinkNumber;
use crate::spans::{Scope, SpanInfo, SpanKind, Tracer, class_of, verb_of};
use crate::wire::{CallId, ForwardOutcome, Frame, Message, Verb};

/// A response frame for another control node, with the link to send it on.
pub(super) type Response = (LinkNumber, Frame);

/// The destination of a call's outcome. Every call is answered unless this node stops. In that case a local
/// caller sees a closed channel, and a control node that forwarded the call sees its link close.
pub(super) enum Reply {
    /// A caller on this node.
    Caller(oneshot::Sender<Outcome>),
    /// The outcome goes to the control node that forwarded the call. A slot in the response queue is reserved
    /// up front, so that no outcome is lost.
    Control(LinkNumber, mpsc::OwnedPermit<Response>),
    /// One of the other variants, wrapped with the span of a call that is being traced.
    Traced(Box<TracedReply>),
}

/// The destination of a traced call's outcome, with the span that covers the round trip to the worker.
pub(super) struct TracedReply {
    trace: TraceParent,
    scope: Option<Scope>,
    reply: Reply,
}

impl Reply {
    /// Attaches the trace context, if one is given, to this destination for a call's outcome.
    pub(super) fn in_trace(self, trace: Option<TraceParent>) -> Self {
        match trace {
            None => self,
            Some(trace) => Self::Traced(Box::new(TracedReply { trace, scope: None, reply: self })),
        }
    }

    /// Starts the tracing span for relaying a call, at the moment when the call is sent to its worker.
    /// Returns the trace context to send with the call.
    pub(super) fn begin_span(
        &mut self,
        tracer: Option<&Arc<dyn Tracer>>,
        worker: &NodeId,
        verb: &Verb,
    ) -> Option<TraceParent> {
        let Self::Traced(traced) = self else { return None };
        let parent = Some(traced.trace);
        let info = SpanInfo {
            parent,
            class: class_of(verb),
            ..SpanInfo::new(SpanKind::Relay, verb_of(verb), worker)
        };
        traced.scope = Scope::begin(tracer, &info);
        traced.scope.as_ref().map(Scope::trace)
    }

    pub(super) fn send(self, id: CallId, outcome: Outcome) {
        match self {
            // The caller may have stopped waiting.
            Self::Caller(caller) => drop(caller.send(outcome)),
            Self::Control(link, permit) => {
                drop(permit.send(outcome_response(link, id, outcome)));
            }
            Self::Traced(traced) => {
                if let Some(scope) = &traced.scope {
                    scope.end_with(&outcome);
                }
                traced.reply.send(id, outcome);
            }
        }
    }
}

/// Builds the response that returns a forwarded call's outcome to another control node.
pub(super) fn outcome_response(link: LinkNumber, id: CallId, outcome: Outcome) -> Response {
    (link, Message::from(ForwardOutcome { id, outcome }).to_frame())
}
