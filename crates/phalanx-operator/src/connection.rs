//! The node's side of one operator connection: adapts each released request to a method of [`Service`].

use std::io;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use phalanx::JobSpec;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::batch_service::{IDLE_TIMEOUT, OPEN};
use crate::channel::Channel;
use crate::compat::batch_wire::Peer;
use crate::error::{ApiError, Code};
use crate::message::{Envelope, ReplyV2, RequestV2};
use crate::page::{Page, next_page, pages};
use crate::poll_now::poll_now;
use crate::service::Service;
use crate::tokens::TokenReply;
use crate::topics::{TopicReply, TopicRequest};
use crate::{FailureKind, Nodes, Operated, Reply, Request, ToldMessage};

/// The first wire version that has operations and batches.
pub(crate) const OPERATIONS_SINCE: u16 = 8;

/// The layer of typed operations, which builds on this module.
pub(crate) trait Operations: Send + Sync {
    /// Serves `envelope` if it has an operation that the node runs, and returns whether it has.
    fn serve<'a>(
        &'a self,
        service: &'a Service,
        envelope: &'a Envelope,
        channel: &'a mut Channel,
    ) -> BoxFuture<'a, io::Result<bool>>;
}

/// The result of a request, which determines what the connection does next.
enum Response {
    Replies(Vec<Reply>),
    V2(ReplyV2),
    /// Stream cluster events, starting after this number or else now.
    Events(Option<u64>),
    Messages(BoxStream<'static, ToldMessage>),
    /// Switch to gateway frames, of at most this wire version if the operator has named one.
    Calls(Option<u16>),
    Batches(Peer),
    Leave(CancellationToken),
}

impl Service {
    /// Serves an operator until either end closes the connection.
    pub(crate) async fn serve(self, channel: Channel, operations: Option<Box<dyn Operations>>) {
        let _connected = self.node.operator_counts().connect();
        if let Err(reason) = self.serve_requests(channel, operations.as_deref()).await {
            tracing::debug!(%reason, "operator connection ended");
        }
    }

    /// Handles requests one at a time until the operator disconnects, is idle for too long, or sends an
    /// invalid message.
    async fn serve_requests(
        &self,
        mut owned: Channel,
        operations: Option<&dyn Operations>,
    ) -> io::Result<()> {
        let (channel, mut job_read) = (&mut owned, None);
        while let Some(bytes) = timeout(IDLE_TIMEOUT, channel.receive()).await?? {
            let (request, last_read) = (RequestV2::decode(&bytes), job_read.take());
            if let (Ok(RequestV2::Operation(envelope)), Some(operations)) = (&request, operations)
                && self.node.wire_max() >= OPERATIONS_SINCE
                && operations.serve(self, envelope, channel).await?
            {
                continue;
            }
            let response = match (request, Request::decode(&bytes)) {
                (Ok(request), _) => Box::pin(self.respond_v2(request)).await,
                (_, Ok(request)) => Box::pin(self.respond(request, last_read)).await,
                (_, Err(error)) => Err(ApiError::new(Code::Unsupported, error)),
            };
            match response {
                Ok(Response::Replies(replies)) => {
                    for reply in replies {
                        send(channel, &reply).await?;
                        job_read = if let Reply::Job(job) = reply { Some(job.spec) } else { None };
                    }
                }
                Ok(Response::V2(reply)) => channel.deliver(reply.encode()).await?,
                Ok(Response::Events(since)) => return stream_events(channel, &self.node, since).await,
                Ok(Response::Messages(messages)) => return stream_messages(channel, messages).await,
                Ok(Response::Calls(wire)) => return self.serve_calls(owned, wire).await,
                Ok(Response::Batches(peer)) => return self.serve_batches(owned, peer).await,
                Ok(Response::Leave(leave)) => {
                    send(channel, &Reply::Leaving).await?;
                    leave.cancel();
                    // Keep the connection open: closing it signals that the node has left.
                    return channel.receive().await.map(drop);
                }
                Err(error) => match error.code {
                    // Released clients take every `Failure` to mean that nothing has changed, and a closed
                    // connection to mean that the outcome is unknown.
                    Code::UnknownOutcome => return Err(io::Error::other(error)),
                    Code::Unsupported => return send(channel, &Reply::Failed(error.into())).await,
                    _ => send(channel, &Reply::Failed(error.into())).await?,
                },
            }
        }
        Ok(())
    }

    async fn respond(&self, request: Request, last_read: Option<JobSpec>) -> Result<Response, ApiError> {
        let done = |()| Reply::Done;
        let reply = match request {
            Request::Status => Reply::Status(Box::new(self.status().await?)),
            Request::Node(node) => Reply::Node(Box::new(self.node(node).await?)),
            Request::Join(addresses) => Reply::Joined(self.join(addresses).await?),
            Request::Remove(node) => self.remove(&node, &Default::default()).await.map(drop).map(done)?,
            Request::Forget(node) => self.forget(node).await.map(done)?,
            Request::SetLabels { node, labels } => self.set_labels(node, labels).await.map(done)?,
            Request::Publish { name, payload } => self.publish(&name, payload).await.map(done)?,
            Request::Job(name) => Reply::Job(Box::new(self.job(name).await?)),
            Request::ApplyJob(spec) => Reply::Applied(Box::new(self.apply_job(*spec, last_read).await?)),
            Request::RemoveJob(name) => self.remove_job(name).await.map(done)?,
            Request::Nodes => {
                let Nodes { nodes, silent } = self.nodes().await?;
                let silent = |more| if more { Vec::new() } else { silent.clone() };
                let page = |nodes, more| Reply::Nodes { nodes, silent: silent(more), more };
                return Ok(Response::Replies(pages(nodes, page)));
            }
            Request::Jobs => {
                let page = |jobs, more| Reply::Jobs { jobs, more };
                return Ok(Response::Replies(pages(self.jobs().await?, page)));
            }
            Request::Events { since } => return self.read("events").await.and(Ok(Response::Events(since))),
            Request::Calls => return self.read("calls").await?.control().and(Ok(Response::Calls(None))),
            Request::Leave => return self.leave().await.map(Response::Leave),
        };
        Ok(Response::Replies(vec![reply]))
    }

    async fn respond_v2(&self, request: RequestV2) -> Result<Response, ApiError> {
        match request {
            RequestV2::Calls { wire } => {
                self.read("calls").await?.control().and(Ok(Response::Calls(Some(wire))))
            }
            RequestV2::Topics(TopicRequest::Subscribe(filters)) => {
                self.messages(filters).await.map(Response::Messages)
            }
            RequestV2::Operation(open) if open.name == OPEN && self.node.wire_max() >= OPERATIONS_SINCE => {
                self.read("operation").await?;
                Ok(Response::Batches(Peer::from_greeting(open.parameters.as_bytes())))
            }
            request => self.reply_v2(request).await.map(Response::V2),
        }
    }

    /// Answers a request that has a single reply.
    pub(crate) fn reply_v2(&self, request: RequestV2) -> BoxFuture<'_, Result<ReplyV2, ApiError>> {
        Box::pin(async move {
            Ok(match request {
                RequestV2::Notices => ReplyV2::Notices(self.notices().await?),
                RequestV2::Events(query) => {
                    ReplyV2::Events(self.read("events").await?.node.event_page(query).await)
                }
                RequestV2::Missing { worker, after } if self.control().is_ok() => {
                    let mut rest = self.missing().await?;
                    rest.retain(|it| {
                        worker.iter().all(|only| *only == it.node) && Some(&it.node) > after.as_ref()
                    });
                    let Page { items: workers, more } = next_page(&mut rest.into_iter().peekable());
                    ReplyV2::Missing { workers, more }
                }
                RequestV2::Topics(request) => ReplyV2::Topics(self.request_topics(request).await?),
                RequestV2::Mqtt(request) => ReplyV2::Mqtt(self.request_mqtt(request).await?),
                RequestV2::Passports(request) => {
                    ReplyV2::Passports(self.request_certificates(request).await?)
                }
                RequestV2::Audit(query) => ReplyV2::Audit(self.audit_page(query).await?),
                RequestV2::Tokens(request) => {
                    let (text, token) = self.request_token(request).await?;
                    ReplyV2::Tokens(TokenReply::Created { text, token })
                }
                _ => return Err(ApiError::new(Code::Unsupported, "this node does not support the request")),
            })
        })
    }

    /// Confirms the switch to gateway frames, in the protocol version of the request, and serves them.
    async fn serve_calls(&self, mut channel: Channel, wire: Option<u16>) -> io::Result<()> {
        let (control, node) = (self.control().map_err(io::Error::other)?, self.node.boot().clone());
        let reply = match wire {
            Some(wire) => ReplyV2::Calls { node, wire: wire.min(self.node.wire_max()) }.encode(),
            None => Reply::Calls(node).encode(),
        };
        channel.deliver(reply).await?;

        let guard = Arc::new(self.clone());
        control.serve_gateway_beside_links(channel.into_frames(), guard, self.audit.has_files()).await;
        Ok(())
    }
}

/// Confirms a subscription, and streams it until the operator disconnects or sends a message, or the node stops.
async fn stream_messages(channel: &mut Channel, mut messages: BoxStream<'_, ToldMessage>) -> io::Result<()> {
    let mut next = Some(TopicReply::Done);
    while let Some(reply) = next {
        channel.deliver(ReplyV2::Topics(reply).encode()).await?;
        next = tokio::select! {
            biased;
            _ = channel.receive() => None,
            message = messages.next() => message.map(TopicReply::Message),
        };
    }
    Ok(())
}

/// Streams events until the operator disconnects or sends a message, or the node stops.
async fn stream_events(channel: &mut Channel, node: &Operated, since: Option<u64>) -> io::Result<()> {
    let mut events = node.subscribe(since);
    while since.is_some()
        && let Some(past) = poll_now(events.next_numbered()).await
    {
        let Some(past) = past else { return Ok(()) };
        send(channel, &Reply::Event(node.convert_event(past))).await?;
    }
    let mut next = Some(Reply::CaughtUp);
    while let Some(reply) = next {
        send(channel, &reply).await?;
        next = tokio::select! {
            biased;
            _ = channel.receive() => None,
            event = events.next_numbered() => event.map(|event| Reply::Event(node.convert_event(event))),
        };
    }
    Ok(())
}

async fn send(channel: &mut Channel, reply: &Reply) -> io::Result<()> {
    // Only a status with absurdly long names exceeds the size limit.
    let too_large = |error| Reply::failed(FailureKind::Refused, format!("the reply is too large: {error}"));
    channel.deliver(reply.encode().or_else(|error| too_large(error).encode())).await
}
