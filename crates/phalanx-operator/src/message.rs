//! What an operator asks a node, and what the node answers.
//!
//! One question at a time on a connection; each has one answer, but for lists, which come in pages, and events, which come
//! for as long as the operator listens. An operator that sends anything meanwhile ends the stream of events.

use bytes::Bytes;
use phalanx::{Address, Boot, JobName, JobSpec, Labels, NodeId, UpdateState};
use serde::{Deserialize, Serialize};

use crate::audit::{AuditAsked, AuditTold};
use crate::job::JobRequest;
use crate::mqtt::{MqttAsked, MqttTold};
use crate::passports::{PassportsAsked, PassportsTold};
use crate::tokens::{TokensAsked, TokensTold};
use crate::topics::{TopicsAsked, TopicsTold};
use crate::{
    EventPage, EventsAsked, Failure, FailureKind, JobDetails, JobLine, MissingNode, Node, NodeDetails,
    NodeNotice, Status, ToldEvent,
};

/// What an operator asks. The order of the variants is the wire form: add at the end, take none away.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// How the node is, and how it sees the cluster.
    Status,
    /// Every worker of the cluster, the control nodes' own ones among them.
    Nodes,
    /// One node of the cluster, wherever it is.
    Node(NodeId),
    /// What has happened since an event, and what happens from now on.
    Events {
        /// The number of the last event that the operator has seen: what is remembered after it comes first. `None`: only
        /// what happens from now on.
        since: Option<u64>,
    },
    /// Link the node to those at these addresses.
    Join(Vec<Address>),
    /// Leave the cluster in order, and end.
    Leave,
    /// Remove another control node, such as one that will not come back.
    Remove(NodeId),
    /// Forget a worker that will not come back.
    Forget(NodeId),
    /// Tell all nodes of the cluster something.
    Publish {
        /// What it is called.
        name: String,
        /// What it is.
        payload: Bytes,
    },
    /// From here on this connection carries the frames of a gateway: calls to any worker, or a transfer. See
    /// [`Calls`](crate::Calls).
    Calls,
    /// Every job.
    Jobs,
    /// One job.
    Job(JobName),
    /// Make a job, or change the one of that name to this. The node sets its versions.
    ApplyJob(Box<JobSpec>),
    /// Stop a job's tasks, and forget it.
    RemoveJob(JobName),
    /// Label a worker for good, or take that back.
    SetLabels {
        /// Which worker; it need not be there.
        node: NodeId,
        /// What with. `None`: from its next start on, with what its own configuration says.
        labels: Option<Labels>,
    },
}

impl Request {
    /// What it changes, in a word for those who count; `None` of a question that only shows something.
    pub(crate) fn changes(&self) -> Option<&'static str> {
        match self {
            Self::Join(_) => Some("join"),
            Self::Leave => Some("leave"),
            Self::Remove(_) => Some("remove"),
            Self::Forget(_) => Some("forget"),
            Self::Publish { .. } => Some("publish"),
            Self::ApplyJob(_) => Some("apply_job"),
            Self::RemoveJob(_) => Some("remove_job"),
            Self::SetLabels { .. } => Some("set_labels"),
            Self::Status
            | Self::Nodes
            | Self::Node(_)
            | Self::Events { .. }
            | Self::Calls
            | Self::Jobs
            | Self::Job(_) => None,
        }
    }
}

/// What a node answers. The order of the variants is the wire form: add at the end, take none away.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// It was done.
    Done,
    /// It was not done, or not wholly.
    Failed(Failure),
    /// To [`Request::Status`].
    Status(Box<Status>),
    /// To [`Request::Nodes`]: one page of the list.
    Nodes {
        /// Some of the workers, in the order of their names.
        nodes: Vec<Node>,
        /// The control nodes that did not answer, on the last page: what they host is missing.
        silent: Vec<NodeId>,
        /// Whether another page follows.
        more: bool,
    },
    /// To [`Request::Node`].
    Node(Box<NodeDetails>),
    /// To [`Request::Events`]: one event.
    Event(ToldEvent),
    /// To [`Request::Events`]: everything that is remembered has been sent; what follows is new. Comes once.
    CaughtUp,
    /// To [`Request::Join`]: who answered, in the order of the addresses.
    Joined(Vec<Joined>),
    /// To [`Request::Leave`]: the node is about to leave. The connection ends when it has.
    Leaving,
    /// To [`Request::Calls`]: what follows are frames. By which node they go.
    Calls(Boot),
    /// To [`Request::Jobs`]: one page of the list.
    Jobs {
        /// Some of the jobs, in the order of their names.
        jobs: Vec<JobLine>,
        /// Whether another page follows.
        more: bool,
    },
    /// To [`Request::Job`].
    Job(Box<JobDetails>),
    /// To [`Request::ApplyJob`]: what it is now.
    Applied(Box<JobSpec>),
}

impl Reply {
    pub(crate) fn failed(kind: FailureKind, words: impl Into<String>) -> Self {
        Self::Failed(Failure::new(kind, words))
    }
}

/// What an operator asks since version 2 of the protocol, beside each [`Request`]. The order of the variants is the wire form:
/// add at the end, and nothing to those that are there. A node that does not know a question refuses it as
/// [`FailureKind::NotUnderstood`] and ends the connection: ask anew, in an older way.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LaterRequest {
    /// As [`Request::Calls`], from an operator that knows the frames up to this version of the nodes' wire.
    Calls {
        /// The version.
        wire: u16,
    },
    /// What the node wants its people to know now.
    Notices,
    /// What has happened, a page of it. It may come through another control node, as a call of the class `phalanx.operator`.
    Events(EventsAsked),
    /// The workers that are missing.
    Missing {
        /// Only this one.
        worker: Option<NodeId>,
        /// Those after this one, in the order of their names.
        after: Option<NodeId>,
    },
    /// Something about topics.
    Topics(TopicsAsked),
    /// Something about MQTT clients.
    Mqtt(MqttAsked),
    /// Something about passports.
    Passports(PassportsAsked),
    /// What operators have done.
    Audit(AuditAsked),
    /// Something about tokens for HTTP.
    Tokens(TokensAsked),
    /// A request about one job.
    Job(JobName, JobRequest),
}

impl LaterRequest {
    /// What it changes, in a word, and on what; `None` of a question that only shows something.
    pub(crate) fn changes(&self) -> Option<(&'static str, String)> {
        let (action, object) = match self {
            Self::Calls { .. }
            | Self::Notices
            | Self::Events(_)
            | Self::Missing { .. }
            | Self::Audit(_)
            | Self::Job(_, JobRequest::UpdateState)
            | Self::Topics(
                TopicsAsked::Subscribe(_) | TopicsAsked::Status { .. } | TopicsAsked::Retained { .. },
            )
            | Self::Mqtt(MqttAsked::Clients { .. } | MqttAsked::Rules { .. })
            | Self::Passports(PassportsAsked::List { .. }) => return None,
            Self::Topics(TopicsAsked::Publish(publication)) => {
                ("publish_topic", publication.topic.to_string())
            }
            Self::Job(name, JobRequest::Retry) => ("retry_job", name.to_string()),
            Self::Job(name, JobRequest::Restart) => ("restart_job", name.to_string()),
            Self::Mqtt(MqttAsked::Kick(client)) => ("kick_client", client.clone()),
            Self::Mqtt(MqttAsked::Password(client)) => ("show_password", client.clone()),
            Self::Mqtt(MqttAsked::UserPassword(user)) => ("show_user_password", user.clone()),
            Self::Mqtt(MqttAsked::Allow(rule)) => ("allow_topics", rule.to_string()),
            Self::Mqtt(MqttAsked::Revoke(rule)) => ("revoke_topics", rule.to_string()),
            Self::Passports(PassportsAsked::Invite { name, rights, .. }) => {
                ("invite", format!("{name} {rights}"))
            }
            Self::Passports(PassportsAsked::InviteWorker { name, .. }) => {
                ("invite", format!("{name} worker"))
            }
            Self::Passports(PassportsAsked::Enrol { .. }) => ("login", String::new()),
            Self::Tokens(TokensAsked::Own { .. }) => ("create_token", String::new()),
            Self::Tokens(TokensAsked::Of { name, rights, .. }) => {
                ("create_token", format!("{name} {rights}"))
            }
            Self::Passports(PassportsAsked::Revoke(name)) => ("revoke", name.to_string()),
        };
        Some((action, object))
    }
}

/// What a node answers to a [`LaterRequest`], unless by [`Reply::Failed`]. The order of the variants is the wire form.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LaterReply {
    /// To [`LaterRequest::Calls`]: what follows are frames.
    Calls {
        /// By which node they go.
        node: Boot,
        /// Up to which version of the nodes' wire both ends know them.
        wire: u16,
    },
    /// To [`LaterRequest::Notices`].
    Notices(Vec<NodeNotice>),
    /// To [`LaterRequest::Events`].
    Events(EventPage),
    /// To [`LaterRequest::Missing`].
    Missing {
        /// Some of them, in the order of their names.
        workers: Vec<MissingNode>,
        /// Whether there are more after the last one.
        more: bool,
    },
    /// To [`LaterRequest::Topics`].
    Topics(TopicsTold),
    /// To [`LaterRequest::Mqtt`].
    Mqtt(MqttTold),
    /// To [`LaterRequest::Passports`].
    Passports(PassportsTold),
    /// To [`LaterRequest::Audit`].
    Audit(AuditTold),
    /// To [`LaterRequest::Tokens`].
    Tokens(TokensTold),
    /// To [`JobRequest::UpdateState`].
    UpdateState(Option<UpdateState>),
    /// To [`JobRequest::Retry`] and [`JobRequest::Restart`]: the job's new spec.
    JobChanged(Box<JobSpec>),
}

/// What came of one address of [`Request::Join`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Joined {
    /// The address.
    pub address: Address,
    /// Who answered there, or why there is no link.
    pub outcome: Result<NodeId, String>,
}
/// A question of the second version as this one writes it, if it is one that fits: for the fuzz target.
#[must_use]
pub fn rewritten_request(bytes: &[u8]) -> Option<Vec<u8>> {
    Some(LaterRequest::decode(bytes).ok()?.encode().ok()?.to_vec())
}

/// The same for an answer.
#[must_use]
pub fn rewritten_reply(bytes: &[u8]) -> Option<Vec<u8>> {
    Some(LaterReply::decode(bytes).ok()?.encode().ok()?.to_vec())
}
