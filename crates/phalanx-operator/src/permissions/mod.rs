//! Permissions, and those that calls to workers require. A request or an operation declares its own.

use std::fmt;

use bytes::Bytes;
use phalanx::{JobClass, JobName, OperatorRole, TaskId};
use phalanx_data::sets::{SetQuestion, SetRequest};
use phalanx_data::wire::CopyQuestion;
use phalanx_data::{Copies, SetName, What};
use phalanx_jobs::{
    DataQuestions, GatewayUse, HealthQuestions, MetricsQuestions, Operation, Operations, OperatorQuestions,
    TaskQuestion, TaskQuestions, TaskUse, TopicQuestions,
};

use crate::message::RequestV2;
use crate::mqtt::MqttRequest;
use crate::topics::TopicRequest;

/// The name prefix of the built-in job classes. A built-in class that this module does not list is internal
/// to nodes, and requires the `admin` role.
const BUILT_IN_PREFIX: &str = "phalanx.";

/// The job class that runs programs. Viewing command lines requires permission to run this class, because
/// they can contain passwords.
const PROCESS_CLASS: &str = "process";

/// The job class that runs containers, and the first byte of its request for a container's output.
const DOCKER_CLASS: &str = "docker";
const DOCKER_OUTPUT_REQUEST: u8 = 4;

/// The first byte of the request to run a command in a container. The task's ID follows.
const DOCKER_EXEC_REQUEST: u32 = 0;

/// The permission that an operator needs for a request.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(not(feature = "json"), expect(unreachable_pub, reason = "only the operations export it"))]
pub enum Requirement {
    /// At least this role.
    Role(OperatorRole),
    /// Permission to run this job class.
    Class(String),
    /// Permission to read the output of this job class's tasks: the role `logs`, or permission to run the class.
    Output(String),
    /// Permission to run the job class that the named job currently uses.
    Job(JobName),
    /// Permission to run two job classes: the one that the named job has now, and the new one that is given.
    JobAndClass(JobName, String),
    /// The caller must have authenticated with an invitation or a join token. No role, not even admin,
    /// satisfies this requirement.
    Invitation,
}

pub(crate) const READ: Requirement = Requirement::Role(OperatorRole::Read);
pub(crate) const ADMIN: Requirement = Requirement::Role(OperatorRole::Admin);

pub(crate) fn class<C: JobClass>() -> Requirement {
    Requirement::Class(C::NAME.to_owned())
}

/// Returns the permission to have a request forwarded to another control node, or `None` if it cannot be forwarded.
pub(crate) fn forwarding_requirement(request: &RequestV2) -> Option<Requirement> {
    match request {
        RequestV2::Notices
        | RequestV2::Events(_)
        | RequestV2::Missing { .. }
        | RequestV2::Topics(TopicRequest::Status { .. })
        | RequestV2::Mqtt(
            MqttRequest::Clients { .. } | MqttRequest::Sessions { .. } | MqttRequest::Held { .. },
        ) => Some(READ),
        RequestV2::Topics(TopicRequest::Retained { .. }) => Some(class::<TopicQuestions>()),
        RequestV2::Mqtt(MqttRequest::Kick(_)) | RequestV2::Audit(_) => Some(ADMIN),
        _ => None,
    }
}

/// Returns the permission that a gateway call requires.
pub(crate) fn gateway_requirement(request: &GatewayUse<'_>) -> Requirement {
    match request {
        GatewayUse::Request { class, body, .. } => call_requirement(class, body),
        GatewayUse::Start { class, .. } | GatewayUse::Task { class: Some(class), .. } => {
            class_requirement(class)
        }
        // `class` is `None` for an operator who is not restricted to certain classes, because no lookup is
        // needed then.
        GatewayUse::Task { class: None, .. } => Requirement::Role(OperatorRole::Run),
        // Unknown variants of this non-exhaustive enum require `admin`.
        _ => ADMIN,
    }
}

/// Returns the existing task that a call can change, if any.
pub(crate) fn changed_task(call: &GatewayUse<'_>) -> Option<TaskId> {
    match call {
        GatewayUse::Task { how: TaskUse::Output | TaskUse::Fetch, .. } => None,
        GatewayUse::Task { task, .. } => Some((*task).clone()),
        GatewayUse::Request { class: DOCKER_CLASS, body, .. } => match postcard::from_bytes(body) {
            Ok((DOCKER_EXEC_REQUEST, task)) => Some(task),
            _ => None,
        },
        _ => None,
    }
}

/// A call that can delete stored data.
pub(crate) enum DataRemoval {
    Set(SetName),
    /// A change of the set's policy, which may let its objects expire.
    Policy(SetName),
    Objects(SetName, Vec<String>),
}

impl DataRemoval {
    pub(crate) fn of(call: &GatewayUse<'_>) -> Option<Self> {
        match call {
            GatewayUse::Request { class: DataQuestions::NAME, body, .. } => {
                match SetQuestion::decode(&postcard::from_bytes::<Bytes>(body).ok()?)? {
                    SetQuestion::Remove(set) => Some(Self::Set(set)),
                    SetQuestion::Create { set, may_change: true, .. } => Some(Self::Policy(set)),
                    _ => None,
                }
            }
            GatewayUse::Request { class: Copies::NAME, body, .. } => {
                let Ok(CopyQuestion::Write { of, entries, .. }) = postcard::from_bytes(body) else {
                    return None;
                };
                let removed = entries.iter().filter(|it| it.entry.what == What::Removed);
                let names = Vec::from_iter(removed.map(|it| it.name.to_string()));
                (!names.is_empty()).then_some(Self::Objects(of.set, names))
            }
            _ => None,
        }
    }

    /// Returns the set, if the call can delete the files of the batches in it.
    pub(crate) fn affected_set(&self) -> Option<&SetName> {
        match self {
            Self::Set(set) | Self::Policy(set) => Some(set),
            Self::Objects(set, names) => names.iter().any(|name| name.starts_with("batches/")).then_some(set),
        }
    }
}

impl fmt::Display for DataRemoval {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Set(set) => write!(f, "remove data set {set}"),
            Self::Policy(set) => write!(f, "change the policy of data set {set}"),
            Self::Objects(set, names) => match &names[..] {
                [first, _, ..] => {
                    write!(f, "remove {first} and {} more from data set {set}", names.len() - 1)
                }
                _ => write!(f, "remove {} from data set {set}", names.concat()),
            },
        }
    }
}

/// Returns whether a call only fetches extra details for a task list. An operator without permission to see
/// those details gets the list without them.
pub(crate) fn is_optional(request: &GatewayUse<'_>) -> bool {
    matches!(request, GatewayUse::Request { class: TaskQuestions::NAME, .. })
}

/// Returns the operator request that a call forwards to another control node, if it carries one.
pub(crate) fn forwarded_request(request: &GatewayUse<'_>) -> Option<RequestV2> {
    match request {
        GatewayUse::Request { class: OperatorQuestions::NAME, body, .. } => {
            RequestV2::decode(&postcard::from_bytes::<Bytes>(body).ok()?).ok()
        }
        _ => None,
    }
}

fn class_requirement(class: &str) -> Requirement {
    if class.starts_with(BUILT_IN_PREFIX) { ADMIN } else { Requirement::Class(class.to_owned()) }
}

/// Returns the permission needed to send a request to the job class `class`. For built-in classes, it depends
/// on the operation encoded in `body`. If that body cannot be decoded, `admin` is required.
fn call_requirement(class: &str, body: &Bytes) -> Requirement {
    let message = || postcard::from_bytes::<Bytes>(body).ok();
    let required = match class {
        Operations::NAME => postcard::from_bytes(body).ok().map(|request| operation_requirement(&request)),
        TaskQuestions::NAME => {
            postcard::from_bytes(body).ok().map(|request| task_query_requirement(&request))
        }
        MetricsQuestions::NAME | HealthQuestions::NAME => Some(READ),
        OperatorQuestions::NAME => {
            message().and_then(|message| forwarding_requirement(&RequestV2::decode(&message).ok()?))
        }
        DataQuestions::NAME => message().and_then(|message| match SetQuestion::decode(&message) {
            Some(request) => Some(set_query_requirement(&request)),
            None => SetRequest::decode(&message).map(|request| set_request_requirement(&request)),
        }),
        // The only request of this class reads a program's log.
        PROCESS_CLASS => Some(Requirement::Output(class.to_owned())),
        DOCKER_CLASS if body.first() == Some(&DOCKER_OUTPUT_REQUEST) => {
            Some(Requirement::Output(class.to_owned()))
        }
        class => Some(class_requirement(class)),
    };
    required.unwrap_or(ADMIN)
}

fn operation_requirement(request: &Operation) -> Requirement {
    match request {
        Operation::Info
        | Operation::Status
        | Operation::Tasks { .. }
        | Operation::Labels
        | Operation::Stopping
        | Operation::Task { .. }
        | Operation::EndedTasks { .. } => READ,
        Operation::SetLabels(_) | Operation::Ready | Operation::Standby | Operation::Stop { .. } => ADMIN,
    }
}

fn task_query_requirement(request: &TaskQuestion) -> Requirement {
    match request {
        TaskQuestion::Exit(_)
        | TaskQuestion::Resources
        | TaskQuestion::Usage(_)
        | TaskQuestion::Users(_)
        | TaskQuestion::Names(_) => READ,
        TaskQuestion::Note(_) | TaskQuestion::Notes { .. } => Requirement::Class(PROCESS_CLASS.to_owned()),
        // Unknown variants of this non-exhaustive enum require `admin`.
        _ => ADMIN,
    }
}

fn set_request_requirement(request: &SetRequest) -> Requirement {
    match request {
        SetRequest::Health(_) | SetRequest::Orphans => READ,
        SetRequest::Adopt { .. } | SetRequest::AcceptLoss(_) => class::<Copies>(),
        _ => ADMIN,
    }
}

fn set_query_requirement(request: &SetQuestion) -> Requirement {
    match request {
        SetQuestion::List(_) | SetQuestion::Known(_) | SetQuestion::Status(_) => READ,
        SetQuestion::Create { .. } | SetQuestion::Remove(_) | SetQuestion::Avoid { .. } => class::<Copies>(),
    }
}

#[cfg(test)]
mod tests;
