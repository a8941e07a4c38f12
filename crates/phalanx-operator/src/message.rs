//! The requests that an operator sends to a node, and the node's replies.
//!
//! A connection carries one request at a time. Each has one reply, except that lists come in pages and events
//! are streamed. Any message from the operator ends an event stream.

use bytes::Bytes;
use phalanx::{Address, Boot, JobName, JobSpec, Labels, NodeId};
use serde::{Deserialize, Serialize};

use crate::audit::{AuditPage, AuditQuery};
use crate::certificates::{CertificateReply, CertificateRequest};
use crate::mqtt::{MqttReply, MqttRequest};
use crate::tokens::{TokenReply, TokenRequest};
use crate::topics::{TopicReply, TopicRequest};
use crate::{
    EventPage, EventsAsked, Failure, FailureKind, JobDetails, JobLine, MissingNode, Node, NodeDetails,
    NodeNotice, Status, ToldEvent,
};

/// A request from an operator to a node. Variants are encoded by their position, so add new ones only at the
/// end, and never remove one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Get the node's status and its view of the cluster.
    Status,
    /// List all workers of the cluster, including the control nodes' built-in workers.
    Nodes,
    /// Get the details of any node of the cluster.
    Node(NodeId),
    /// Stream the node's events, optionally starting with past ones.
    Events {
        /// The number of the last event that the operator has seen. Retained events after it are sent first.
        /// `None` requests only new events.
        since: Option<u64>,
    },
    /// Make the node connect to the nodes at these addresses.
    Join(Vec<Address>),
    /// Make the node leave the cluster gracefully and exit.
    Leave,
    /// Remove another control node from the cluster, for example one that has failed permanently.
    Remove(NodeId),
    /// Forget a disconnected worker that will not return.
    Forget(NodeId),
    /// Broadcast a named message to all nodes of the cluster.
    Publish {
        /// The name of the message.
        name: String,
        /// The body of the message.
        payload: Bytes,
    },
    /// Switch this connection to gateway frames, which carry calls to any worker, or one transfer. See
    /// [`Calls`](crate::Calls).
    Calls,
    /// List all jobs.
    Jobs,
    /// Get the details of a job.
    Job(JobName),
    /// Create a job, or update the job of the same name. The node assigns the spec's version numbers.
    ///
    /// If the connection's previous request read this job, and the spec still has the version that was read, the
    /// node refuses the request if the job has changed since.
    ApplyJob(Box<JobSpec>),
    /// Stop a job's tasks and remove the job.
    RemoveJob(JobName),
    /// Set a worker's labels permanently, or remove that override.
    SetLabels {
        /// The worker, which need not be connected.
        node: NodeId,
        /// The new labels. With `None`, the worker uses its configured labels from its next start.
        labels: Option<Labels>,
    },
}

/// A node's reply to a [`Request`]. The variant order is the wire format: only append variants, and never
/// remove one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The request succeeded, and has no result.
    Done,
    /// The request failed, entirely or in part.
    Failed(Failure),
    /// The reply to [`Request::Status`].
    Status(Box<Status>),
    /// One page of the reply to [`Request::Nodes`].
    Nodes {
        /// The workers on this page, sorted by name.
        nodes: Vec<Node>,
        /// The control nodes that did not respond, so that their workers are absent from the list. Set only
        /// on the last page.
        silent: Vec<NodeId>,
        /// Whether another page follows.
        more: bool,
    },
    /// The reply to [`Request::Node`].
    Node(Box<NodeDetails>),
    /// One event of the stream that [`Request::Events`] starts.
    Event(ToldEvent),
    /// Marks the end of the past events in the reply to [`Request::Events`]. Sent once, and followed by live
    /// events.
    CaughtUp,
    /// The reply to [`Request::Join`]: one outcome per address, in request order.
    Joined(Vec<Joined>),
    /// The reply to [`Request::Leave`]: the node is about to leave, and closes the connection when it has.
    Leaving,
    /// The reply to [`Request::Calls`], with the identity of the gateway node. Gateway frames follow.
    Calls(Boot),
    /// One page of the reply to [`Request::Jobs`].
    Jobs {
        /// The jobs on this page, sorted by name.
        jobs: Vec<JobLine>,
        /// Whether another page follows.
        more: bool,
    },
    /// The reply to [`Request::Job`].
    Job(Box<JobDetails>),
    /// The reply to [`Request::ApplyJob`]: the spec as it was stored.
    Applied(Box<JobSpec>),
}

impl Reply {
    pub(crate) fn failed(kind: FailureKind, message: impl Into<String>) -> Self {
        Self::Failed(Failure::new(kind, message))
    }
}

/// A request that version 2 of the protocol adds to [`Request`].
///
/// The variant order is the wire format: only append variants, and never change an existing one.
/// A node rejects a request that it does not know with
/// [`FailureKind::NotUnderstood`] and closes the connection, so a fallback request needs a new connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RequestV2 {
    /// Like [`Request::Calls`], but negotiates the wire version of the frames.
    Calls {
        /// The highest wire version that the operator supports.
        wire: u16,
    },
    /// Get the node's current notices.
    Notices,
    /// Get one page of events. Another control node may forward this request as a call of the class
    /// `phalanx.operator`.
    Events(EventsAsked),
    /// List the missing workers.
    Missing {
        /// If set, only this worker is listed.
        worker: Option<NodeId>,
        /// The pagination cursor: only workers whose names sort after this one are listed.
        after: Option<NodeId>,
    },
    /// A request about topics.
    Topics(TopicRequest),
    /// A request about MQTT clients or their access rules.
    Mqtt(MqttRequest),
    /// A request about certificates.
    Passports(CertificateRequest),
    /// Read one page of the audit log.
    Audit(AuditQuery),
    /// Create a token for the HTTP API.
    Tokens(TokenRequest),
    /// Run a typed operation. All later requests are operations, so this enum gains no more variants.
    Operation(Envelope),
}

/// The request to run a typed operation in the node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Envelope {
    pub(crate) name: String,
    /// The operation's parameters, as a JSON object.
    pub(crate) parameters: String,
    /// The W3C trace parent of the operation's calls to workers.
    pub(crate) trace: Option<String>,
    /// The body, if the operation takes one.
    pub(crate) body: Bytes,
}

/// A node's successful reply to a [`RequestV2`]. Failures are sent as [`Reply::Failed`]. The variant order is
/// the wire format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ReplyV2 {
    /// The reply to [`RequestV2::Calls`]. Gateway frames follow.
    Calls {
        /// The identity of the gateway node.
        node: Boot,
        /// The highest wire version that both ends support.
        wire: u16,
    },
    /// The reply to [`RequestV2::Notices`].
    Notices(Vec<NodeNotice>),
    /// The reply to [`RequestV2::Events`].
    Events(EventPage),
    /// One page of the reply to [`RequestV2::Missing`].
    Missing {
        /// The missing workers on this page, sorted by name.
        workers: Vec<MissingNode>,
        /// Whether another page follows.
        more: bool,
    },
    /// The reply to [`RequestV2::Topics`].
    Topics(TopicReply),
    /// The reply to [`RequestV2::Mqtt`].
    Mqtt(MqttReply),
    /// The reply to [`RequestV2::Passports`].
    Passports(CertificateReply),
    /// The reply to [`RequestV2::Audit`].
    Audit(AuditPage),
    /// The reply to [`RequestV2::Tokens`].
    Tokens(TokenReply),
    /// A chunk of the JSON lines that answer [`RequestV2::Operation`]. An empty chunk is a keep-alive.
    Output(Bytes),
}

/// The outcome of [`Request::Join`] for one address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Joined {
    /// The address that the node dialed.
    pub address: Address,
    /// The name of the node that was reached, or the connection error.
    pub outcome: Result<NodeId, String>,
}
/// Decodes a version 2 request and encodes it again, for the fuzz target. Returns `None` if the bytes are not
/// a valid request.
#[must_use]
pub fn rewritten_request(bytes: &[u8]) -> Option<Vec<u8>> {
    Some(RequestV2::decode(bytes).ok()?.encode().ok()?.to_vec())
}

/// Decodes a version 2 reply and encodes it again, for the fuzz target. Returns `None` if the bytes are not a
/// valid reply.
#[must_use]
pub fn rewritten_reply(bytes: &[u8]) -> Option<Vec<u8>> {
    Some(ReplyV2::decode(bytes).ok()?.encode().ok()?.to_vec())
}
