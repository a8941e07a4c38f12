//! The node's side of one operator connection: authorizes, audits and answers its requests.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use phalanx::{ClusterEvents, Control, JobSpec, WireRange};
use tokio::net::UnixStream;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::audit::{AuditLog, PendingEntry};
use crate::batch_service::{BatchService, open_request};
use crate::caller::{CallGuard, Caller};
use crate::channel::Channel;
use crate::handler::{RequestOrigin, Response, all_nodes};
use crate::message::{ReplyV2, RequestV2};
use crate::permissions::{AnyRequest, READ, Requirement};
use crate::poll_now::poll_now;
use crate::quorum::RecordAccess;
use crate::subscription::Subscription;
use crate::wire::WireError;
use crate::{Failure, FailureKind, Nodes, Operated, Reply, Request};

/// How long an operator's connection may be idle before it is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The layer of typed operations, which builds on this module.
pub(crate) trait Operations: Send + Sync {
    /// Serves `message` if it is an operation that the node runs, and returns whether it is.
    fn serve<'a>(
        &'a self,
        service: &'a Service,
        caller: &'a Caller,
        message: &'a [u8],
        channel: &'a mut Channel,
    ) -> BoxFuture<'a, io::Result<bool>>;
}

/// The state that all operator connections share.
#[derive(Clone)]
pub(crate) struct Service {
    pub(crate) node: Operated,
    pub(crate) audit: AuditLog,
    /// The token to cancel when an operator asks the node to leave, or `None` if operators are not allowed to
    /// ask for that.
    leave: Option<CancellationToken>,
}

/// The result of authorizing a request.
#[derive(Default)]
pub(crate) struct Admission {
    /// The audit log entry, if the request makes a change.
    pub(crate) entry: Option<PendingEntry>,
    /// Whether the request reads records that the node could not bring up to date.
    #[cfg_attr(not(feature = "json"), expect(dead_code, reason = "only an operation can report it"))]
    pub(crate) is_stale: bool,
}

impl Service {
    pub(crate) fn new(node: Operated, audit: AuditLog, leave: Option<CancellationToken>) -> Self {
        audit.report_to(node.operator_counts());
        Self { node, audit, leave }
    }

    /// Authorizes the caller, and returns all workers of the cluster without encoding them.
    pub(crate) async fn nodes(&self, caller: &Caller) -> Result<Nodes, Failure> {
        self.admit_change(caller, &READ, RecordAccess::None, None, || "nodes".to_owned()).await?;
        all_nodes(&self.node).await
    }

    pub(crate) fn batches(&self, caller: &Caller) -> BatchService {
        BatchService { node: self.node.clone(), audit: self.audit.clone(), caller: Arc::new(caller.clone()) }
    }

    /// Creates a socket pair, spawns a task that serves one end, and returns the operator's end.
    pub(crate) fn open(&self, caller: &Caller) -> io::Result<Channel> {
        let (near, far) = UnixStream::pair()?;
        // The task ends when the connection closes.
        drop(tokio::spawn(self.clone().serve_as(caller.clone(), Channel::node_end(far), None)));
        Ok(Channel::operator_end(near))
    }

    /// Serves an operator until either end closes the connection.
    pub(crate) async fn serve_as(
        self,
        caller: Caller,
        mut channel: Channel,
        operations: Option<Box<dyn Operations>>,
    ) {
        let _connected = (!caller.is_internal).then(|| self.node.operator_counts().connect());
        match self.serve_requests(&caller, &mut channel, operations.as_deref()).await {
            Ok(Some(control)) => {
                let guard = Arc::new(CallGuard { caller, audit: self.audit.clone() });
                control.serve_gateway_guarded(channel.into_frames(), guard).await;
            }
            Ok(None) => {}
            Err(reason) => tracing::debug!(%reason, "operator connection ended"),
        }
    }

    /// Decodes a request. For a version 2 `Calls` request, also returns the highest wire version that both
    /// ends support.
    fn decode_request(&self, bytes: &[u8]) -> Result<(Request, Option<u16>), WireError> {
        let ours = self.node.wire_max();
        match RequestV2::decode(bytes) {
            Ok(RequestV2::Calls { wire }) if ours >= 2 => Ok((Request::Calls, Some(wire.min(ours)))),
            _ => Ok((Request::decode(bytes)?, None)),
        }
    }

    /// Authorizes an encoded request, as [`admit_change`](Self::admit_change) does.
    async fn admit(&self, caller: &Caller, message: &[u8]) -> Result<Admission, Failure> {
        // The handler rejects a request that cannot be decoded.
        let Ok(request) = AnyRequest::decode(message) else { return Ok(Admission::default()) };
        let (required, access) = (request.requirement(), request.record_access());
        self.admit_change(caller, &required, access, request.audit_action(), || request.subject()).await
    }

    /// Authorizes a request, and brings the records up to date if it has `access` to them. If it makes a
    /// `change`, which is an action and its object, records that in the audit log first. A read is recorded only
    /// if it is denied, under `name`.
    pub(crate) async fn admit_change(
        &self,
        caller: &Caller,
        required: &Requirement,
        access: RecordAccess,
        change: Option<(&'static str, String)>,
        name: impl FnOnce() -> String,
    ) -> Result<Admission, Failure> {
        let followed = change.as_ref().map_or(Ok(()), |(action, _)| caller.check_history(action));
        // An operation refreshes the records once for all of its reads, or deliberately not at all.
        let is_inner_read = caller.is_internal && access == RecordAccess::Read;
        // This precedes `authorize`, which looks up a job's class.
        let synced = match caller.check(required) {
            Ok(()) if !is_inner_read && followed.is_ok() => self.node.sync_records(access).await,
            _ => Ok(false),
        };
        let event = change.map(|(action, object)| caller.audit_event(action, object, false));
        if let Err(failure) = caller.authorize(&self.node, required).await.and(followed) {
            self.audit.record_denied(&event.unwrap_or_else(|| caller.audit_event("ask", name(), false)));
            return Err(failure);
        }
        let event = event.filter(|_| !caller.is_recorded);
        let action = event.as_ref().map(|event| event.action);
        let entry = event.map(|event| self.audit.begin(event)).transpose();
        let entry = entry.map_err(|text| Failure::new(FailureKind::Refused, text))?;
        match synced {
            Ok(is_stale) => Ok(Admission { entry, is_stale }),
            Err(failure) => {
                finish_audit(entry, false);
                action.into_iter().for_each(|action| self.node.operator_counts().note(action, false));
                Err(failure)
            }
        }
    }

    async fn handle_v2(&self, caller: &Caller, message: &[u8]) -> Option<Result<Bytes, WireError>> {
        let needs_caller = |request: &_| matches!(request, RequestV2::Passports(_) | RequestV2::Tokens(_));
        let Some(request) = RequestV2::decode(message).ok().filter(needs_caller) else {
            return handle_authorized(&self.node, &self.audit, message, RequestOrigin::Direct).await;
        };
        if self.node.wire_max() < WireRange::SUPPORTED.max {
            return None;
        }
        let reply = match request {
            RequestV2::Passports(request) => {
                self.node.handle_certificates(request, caller).await.map(ReplyV2::Passports)
            }
            RequestV2::Tokens(request) => self.node.handle_tokens(request, caller).await.map(ReplyV2::Tokens),
            _ => return None,
        };
        Some(match reply {
            Ok(reply) => reply.encode(),
            Err(failure) => Reply::Failed(failure).encode(),
        })
    }

    /// Handles a request of protocol version 1, and counts it if it makes a change.
    async fn handle(&self, caller: &Caller, request: Request, last_read: Option<JobSpec>) -> Response {
        let action = request.action().filter(|_| !caller.is_recorded);
        let response = match (&self.node, request) {
            (Operated::Control(control), Request::ApplyJob(spec)) => {
                Response::Replies(vec![caller.apply_job(control, *spec, last_read).await])
            }
            (node, request) => node.handle(request).await,
        };
        let response = match response {
            Response::Leave if self.leave.is_none() => {
                let text = "cannot make this node leave: its application does not let operators stop it; stop \
                     the application instead";
                Response::Replies(vec![Reply::failed(FailureKind::Refused, text)])
            }
            response => response,
        };
        if let Some(action) = action {
            self.node.operator_counts().note(action, response.is_success());
        }
        response
    }

    /// Handles requests one at a time until the operator disconnects, is idle for too long, or sends an
    /// invalid message. Returns the control node if the connection switches to gateway frames.
    async fn serve_requests(
        &self,
        caller: &Caller,
        channel: &mut Channel,
        operations: Option<&dyn Operations>,
    ) -> io::Result<Option<Box<Control>>> {
        let mut job_read = None;
        loop {
            let last_read = job_read.take();
            let received = timeout(IDLE_TIMEOUT, channel.receive()).await;
            let Some(bytes) = received.map_err(io::Error::other)?? else { return Ok(None) };
            if let Some(operations) = operations
                && operations.serve(self, caller, &bytes, channel).await?
            {
                continue;
            }
            let audit_entry = match self.admit(caller, &bytes).await {
                Ok(admission) => admission.entry,
                Err(failure) => {
                    send(channel, &Reply::Failed(failure)).await?;
                    continue;
                }
            };
            if let Some(peer) = open_request(&self.node, &bytes) {
                return self.batches(caller).serve(channel, peer).await.map(|()| None);
            }
            if let Some(subscription) = Subscription::from_request(&self.node, &bytes) {
                return subscription.serve(channel).await.map(|()| None);
            }
            if let Some(response) = self.handle_v2(caller, &bytes).await {
                finish_v2(channel, caller, audit_entry, response).await?;
                continue;
            }
            let (request, wire) = match self.decode_request(&bytes) {
                Ok(decoded) => decoded,
                Err(error) => return reject(channel, &error).await.map(|()| None),
            };
            let response = self.handle(caller, request, last_read).await;
            if let Response::Replies(replies) = &response {
                close_if_unknown(caller, replies)?;
                job_read = spec_in(replies);
            }
            finish_audit(audit_entry, response.is_success());
            match response {
                Response::Replies(replies) => {
                    for reply in replies {
                        send(channel, &caller.redact(reply)).await?;
                    }
                }
                Response::Events { events, from_now } => {
                    return stream_events(channel, &self.node, events, from_now).await.map(|()| None);
                }
                Response::Calls(control) => {
                    return confirm_calls(channel, &control, wire).await.map(|()| Some(control));
                }
                Response::Leave => return self.leave_cluster(channel).await.map(|()| None),
            }
        }
    }

    /// Confirms a request to leave the cluster, and starts the shutdown.
    async fn leave_cluster(&self, channel: &mut Channel) -> io::Result<()> {
        send(channel, &Reply::Leaving).await?;
        self.leave.iter().for_each(CancellationToken::cancel);
        // Keep the connection open: closing it signals that the node has left.
        channel.receive().await?;
        Ok(())
    }
}

/// Answers a request that cannot be decoded.
async fn reject(channel: &mut Channel, error: &WireError) -> io::Result<()> {
    send(channel, &Reply::failed(FailureKind::NotUnderstood, error.to_string())).await
}

/// Records the result of a request in its audit log entry, if it has one.
fn finish_audit(audit_entry: Option<PendingEntry>, is_success: bool) {
    if let Some(audit_entry) = audit_entry {
        audit_entry.end(is_success);
    }
}

/// Ends the connection if a write may or may not have taken effect, which leaves its audit entry at `unknown`.
/// Released clients take every [`Failure`] to mean that nothing has changed, and a closed connection to mean that
/// the outcome is unknown.
fn close_if_unknown(caller: &Caller, replies: &[Reply]) -> io::Result<()> {
    match !caller.is_internal && replies.iter().any(Reply::is_outcome_unknown) {
        true => Err(io::Error::other("the outcome of a write is unknown")),
        false => Ok(()),
    }
}

/// Audits and sends the response to a request of protocol version 2.
async fn finish_v2(
    channel: &mut Channel,
    caller: &Caller,
    audit_entry: Option<PendingEntry>,
    response: Result<Bytes, WireError>,
) -> io::Result<()> {
    // Only a failure is encoded in protocol version 1.
    let failure = response.as_ref().ok().and_then(|response| Reply::decode(response).ok());
    close_if_unknown(caller, failure.as_slice())?;
    finish_audit(audit_entry, response.is_ok() && failure.is_none());
    channel.deliver(response).await
}

fn spec_in(replies: &[Reply]) -> Option<JobSpec> {
    let [Reply::Job(job)] = replies else { return None };
    Some(job.spec.clone())
}

/// Confirms the switch to gateway frames, in the protocol version of the request.
async fn confirm_calls(channel: &mut Channel, control: &Control, wire: Option<u16>) -> io::Result<()> {
    let node = control.boot().clone();
    match wire {
        Some(wire) => channel.deliver(ReplyV2::Calls { node, wire }.encode()).await,
        None => send(channel, &Reply::Calls(node)).await,
    }
}

/// Handles a request of protocol version 2 whose result does not depend on the caller's identity. The request
/// must already be authorized, by this node or by the one that forwarded it.
pub(crate) async fn handle_authorized(
    node: &Operated,
    audit: &AuditLog,
    message: &[u8],
    origin: RequestOrigin,
) -> Option<Result<Bytes, WireError>> {
    let Ok(RequestV2::Audit(request)) = RequestV2::decode(message) else {
        return node.handle_v2(message, origin).await;
    };
    if node.wire_max() < WireRange::SUPPORTED.max {
        return None;
    }
    let (audit, name) = (audit.clone(), node.boot().node.clone());
    let read = tokio::task::spawn_blocking(move || audit.read(name, &request)).await;
    Some(match read.map_err(io::Error::other).flatten() {
        Ok(reply) => ReplyV2::Audit(reply).encode(),
        Err(error) => {
            let text = format!("cannot read the audit log of {}: {error}", node.boot().node);
            Reply::failed(FailureKind::Refused, text).encode()
        }
    })
}

/// Streams events until the operator disconnects or sends a message, or the node stops.
async fn stream_events(
    channel: &mut Channel,
    node: &Operated,
    mut events: ClusterEvents,
    from_now: bool,
) -> io::Result<()> {
    let mut is_caught_up = from_now;
    if from_now {
        send(channel, &Reply::CaughtUp).await?;
    }
    loop {
        let next = if is_caught_up {
            tokio::select! {
                biased;
                _ = channel.receive() => return Ok(()),
                next = events.next_numbered() => next,
            }
        } else {
            match poll_now(events.next_numbered()).await {
                Some(next) => next,
                None => {
                    is_caught_up = true;
                    send(channel, &Reply::CaughtUp).await?;
                    continue;
                }
            }
        };
        let Some(next) = next else { return Ok(()) };
        send(channel, &Reply::Event(node.convert_event(next))).await?;
    }
}

async fn send(channel: &mut Channel, reply: &Reply) -> io::Result<()> {
    let bytes = match reply.encode() {
        Ok(bytes) => bytes,
        // Only a status with absurdly long names exceeds the size limit.
        Err(error) => {
            let text = format!("the reply is too large: {error}");
            Reply::failed(FailureKind::Refused, text).encode().map_err(io::Error::other)?
        }
    };
    channel.deliver(Ok(bytes)).await
}
