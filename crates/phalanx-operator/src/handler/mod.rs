//! Handlers for operators' requests, which translate each request into calls to the `phalanx` library.

mod certificates;
mod events;
mod jobs;
mod missing;
mod mqtt;
mod nodes;
mod status;
mod tokens;
mod topics;

use bytes::Bytes;
use phalanx::{ClusterEvent, ClusterEvents, Control, NumberedEvent, SystemWallClock, WallClock, Worker};

use crate::message::{ReplyV2, RequestV2};
use crate::wire::WireError;
use crate::{Failure, FailureKind, Nodes, Operated, Reply, Request, ToldEvent, convert};

/// The route by which an operator's request reached this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestOrigin {
    /// The operator is connected to this node.
    Direct,
    /// The operator is connected to another control node, which forwarded the request.
    Forwarded,
}

/// The result of handling a request, which determines what the connection does next.
pub(crate) enum Response {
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
    /// Switch the connection to the gateway protocol, which carries the operator's calls to workers.
    Calls(Box<Control>),
}

impl Response {
    /// Returns whether the request has succeeded or is in progress.
    pub(crate) fn is_success(&self) -> bool {
        !matches!(self, Self::Replies(replies) if replies.iter().any(|reply| matches!(reply, Reply::Failed(_))))
    }
}

impl Operated {
    /// Handles a version 2 request that has a single reply. Returns `None` for any other message, and for a
    /// request that this node does not support.
    pub(crate) async fn handle_v2(
        &self,
        message: &[u8],
        origin: RequestOrigin,
    ) -> Option<Result<Bytes, WireError>> {
        let supports_v2 = self.wire_max() >= 2;
        let reply = match (self, RequestV2::decode(message).ok()?) {
            (_, RequestV2::Notices) => ReplyV2::Notices(self.notices()),
            (_, RequestV2::Events(query)) if supports_v2 => {
                ReplyV2::Events(self.event_page(query, SystemWallClock.unix_ms()).await)
            }
            (Self::Control(control), RequestV2::Missing { worker, after }) if supports_v2 => {
                missing::list(control, worker.as_ref(), after.as_ref())
            }
            (_, RequestV2::Topics(query))
                if supports_v2 && (origin == RequestOrigin::Direct || query.is_forwardable()) =>
            {
                match self.handle_topics(query).await {
                    Ok(response) => ReplyV2::Topics(response),
                    Err(failure) => return Some(Reply::Failed(failure).encode()),
                }
            }
            (_, RequestV2::Mqtt(query))
                if supports_v2 && (origin == RequestOrigin::Direct || query.is_forwardable()) =>
            {
                match self.handle_mqtt(query).await {
                    Ok(response) => ReplyV2::Mqtt(response),
                    Err(failure) => return Some(Reply::Failed(failure).encode()),
                }
            }
            _ => return None,
        };
        Some(reply.encode())
    }

    pub(crate) async fn handle(&self, request: Request) -> Response {
        let worker = match (self, request) {
            (_, Request::Leave) => return Response::Leave,
            (_, Request::Status) => {
                return Response::Replies(vec![Reply::Status(Box::new(self.status().await))]);
            }
            (_, Request::Events { since }) => {
                return Response::Events { events: self.subscribe(since), from_now: since.is_none() };
            }
            (Self::Control(control), Request::Calls) => return Response::Calls(Box::new(control.clone())),
            (Self::Control(control), request) => return handle_on_control(control, request).await,
            (Self::Worker { worker, .. }, _) => worker,
        };
        Response::Replies(vec![Reply::Failed(control_only(worker))])
    }

    /// Converts an event to its protocol form. A task-stopped event includes the exit status that the worker
    /// reported.
    pub(crate) fn convert_event(&self, event: NumberedEvent) -> ToldEvent {
        let exit_status = match (self, &event.event) {
            (Self::Control(control), ClusterEvent::TaskStopped { worker, task, .. }) => {
                control.task_ending(worker, task)
            }
            _ => None,
        };
        convert::event(event, exit_status)
    }
}

/// Lists all workers for an in-process operator, which avoids encoding and decoding thousands of entries.
pub(crate) async fn all_nodes(node: &Operated) -> Result<Nodes, Failure> {
    match node {
        Operated::Control(control) => Ok(nodes::all(control).await),
        Operated::Worker { worker, .. } => Err(control_only(worker)),
    }
}

pub(crate) fn control_only(worker: &Worker) -> Failure {
    Failure::new(
        FailureKind::ControlOnly,
        format!("{} is a worker: connect to a control node for this request", worker.id()),
    )
}

async fn handle_on_control(control: &Control, request: Request) -> Response {
    let reply = match request {
        Request::Nodes => return Response::Replies(nodes::list(control).await),
        Request::Node(node) => nodes::describe(control, node).await,
        Request::Join(addresses) => nodes::join(control, addresses).await,
        Request::Remove(node) => nodes::remove(control, node).await,
        Request::Forget(node) => nodes::forget(control, node).await,
        Request::SetLabels { node, labels } => nodes::set_labels(control, &node, labels).await,
        Request::Publish { name, payload } => match control.publish(&name, payload) {
            Ok(()) => Reply::Done,
            Err(error) => Reply::failed(FailureKind::Refused, error.to_string()),
        },
        Request::Jobs => return Response::Replies(jobs::list(control).await),
        Request::Job(name) => jobs::describe(control, name).await,
        Request::RemoveJob(name) => jobs::remove(control, &name).await,
        // `Service::handle` and `Operated::handle` have already handled these.
        Request::ApplyJob(_) | Request::Status | Request::Events { .. } | Request::Leave | Request::Calls => {
            Reply::failed(FailureKind::NotUnderstood, "internal error: the request reached the wrong handler")
        }
    };
    Response::Replies(vec![reply])
}
