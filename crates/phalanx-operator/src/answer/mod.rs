//! Handlers for operators' requests, which translate each request into calls to the `phalanx` library.

mod events;
mod jobs;
mod missing;
mod mqtt;
mod nodes;
mod passports;
mod status;
mod tokens;
mod topics;

use bytes::Bytes;
use phalanx::{ClusterEvent, ClusterEvents, Control, NumberedEvent, SystemWallClock, WallClock, Worker};

use crate::message::{LaterReply, LaterRequest};
use crate::wire::WireError;
use crate::{Failure, FailureKind, Nodes, Operated, Reply, Request, ToldEvent, tell};

/// The route by which an operator's request reached this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Asker {
    /// The operator is connected to this node.
    Connected,
    /// The operator is connected to another control node, which forwarded the request.
    Elsewhere,
}

/// The result of handling a request, which determines what the connection does next.
pub(crate) enum Answer {
    /// Send these replies.
    Replies(Vec<Reply>),
    /// Stream cluster events to the operator.
    Events {
        /// The subscription that yields the events.
        events: ClusterEvents,
        /// Whether the subscription starts now and replays no past events.
        from_now: bool,
    },
    /// Make the node leave the cluster.
    Leave,
    /// Switch the connection to gateway frames.
    Calls(Box<Control>),
}

impl Answer {
    /// Returns whether the request has succeeded or is in progress.
    pub(crate) fn is_done(&self) -> bool {
        !matches!(self, Self::Replies(replies) if replies.iter().any(|reply| matches!(reply, Reply::Failed(_))))
    }
}

impl Operated {
    /// Handles a version 2 request that has a single reply. Returns `None` for any other message, and for a
    /// request that this node does not support.
    pub(crate) async fn answer_later(
        &self,
        message: &[u8],
        asker: Asker,
    ) -> Option<Result<Bytes, WireError>> {
        let is_later = self.wire_max() >= 2;
        let reply = match (self, LaterRequest::decode(message).ok()?) {
            (_, LaterRequest::Notices) => LaterReply::Notices(self.notices()),
            (_, LaterRequest::Events(asked)) if is_later => {
                LaterReply::Events(self.event_page(asked, SystemWallClock.unix_ms()).await)
            }
            (Self::Control(control), LaterRequest::Missing { worker, after }) if is_later => {
                missing::list(control, worker.as_ref(), after.as_ref())
            }
            (_, LaterRequest::Job(name, request)) if is_later && asker == Asker::Connected => {
                let answer = match self {
                    Self::Control(control) => jobs::answer(control, &name, request).await,
                    Self::Worker { worker, .. } => Err(Reply::Failed(control_only(worker))),
                };
                match answer {
                    Ok(reply) => reply,
                    Err(failure) => return Some(failure.encode()),
                }
            }
            (_, LaterRequest::Topics(asked))
                if is_later && (asker == Asker::Connected || asked.may_be_passed_on()) =>
            {
                match self.answer_about_topics(asked).await {
                    Ok(told) => LaterReply::Topics(told),
                    Err(failure) => return Some(Reply::Failed(failure).encode()),
                }
            }
            (_, LaterRequest::Mqtt(asked))
                if is_later && (asker == Asker::Connected || asked.may_be_passed_on()) =>
            {
                match self.answer_about_mqtt(asked).await {
                    Ok(told) => LaterReply::Mqtt(told),
                    Err(failure) => return Some(Reply::Failed(failure).encode()),
                }
            }
            _ => return None,
        };
        Some(reply.encode())
    }

    pub(crate) async fn answer(&self, request: Request) -> Answer {
        let worker = match (self, request) {
            (_, Request::Leave) => return Answer::Leave,
            (_, Request::Status) => {
                return Answer::Replies(vec![Reply::Status(Box::new(self.status().await))]);
            }
            (_, Request::Events { since }) => {
                return Answer::Events { events: self.subscribe(since), from_now: since.is_none() };
            }
            (Self::Control(control), Request::Calls) => return Answer::Calls(Box::new(control.clone())),
            (Self::Control(control), request) => return of_control(control, request).await,
            (Self::Worker { worker, .. }, _) => worker,
        };
        Answer::Replies(vec![Reply::Failed(control_only(worker))])
    }

    /// Converts an event to its protocol form. A task-stopped event includes the exit status that the worker
    /// reported.
    pub(crate) fn tell(&self, event: NumberedEvent) -> ToldEvent {
        let ending = match (self, &event.event) {
            (Self::Control(control), ClusterEvent::TaskStopped { worker, task, .. }) => {
                control.task_ending(worker, task)
            }
            _ => None,
        };
        tell::event(event, ending)
    }
}

/// Lists all workers for an in-process operator, which avoids encoding and decoding thousands of entries.
pub(crate) async fn all_nodes(node: &Operated) -> Result<Nodes, Failure> {
    match node {
        Operated::Control(control) => Ok(nodes::all(control).await),
        Operated::Worker { worker, .. } => Err(control_only(worker)),
    }
}

fn control_only(worker: &Worker) -> Failure {
    Failure::new(
        FailureKind::ControlOnly,
        format!("{} is a worker: connect to a control node for this request", worker.id()),
    )
}

async fn of_control(control: &Control, request: Request) -> Answer {
    let reply = match request {
        Request::Nodes => return Answer::Replies(nodes::list(control).await),
        Request::Node(node) => nodes::describe(control, node).await,
        Request::Join(addresses) => nodes::join(control, addresses).await,
        Request::Remove(node) => nodes::remove(control, node).await,
        Request::Forget(node) => nodes::forget(control, node).await,
        Request::SetLabels { node, labels } => nodes::set_labels(control, &node, labels).await,
        Request::Publish { name, payload } => match control.publish(&name, payload) {
            Ok(()) => Reply::Done,
            Err(error) => Reply::failed(FailureKind::Refused, error.to_string()),
        },
        Request::Jobs => return Answer::Replies(jobs::list(control).await),
        Request::Job(name) => jobs::describe(control, name).await,
        Request::ApplyJob(spec) => jobs::apply(control, *spec).await,
        Request::RemoveJob(name) => jobs::remove(control, &name).await,
        // `Operated::handle` has already handled these, for both node roles.
        Request::Status | Request::Events { .. } | Request::Leave | Request::Calls => {
            Reply::failed(FailureKind::NotUnderstood, "internal error: the request reached the wrong handler")
        }
    };
    Answer::Replies(vec![reply])
}
