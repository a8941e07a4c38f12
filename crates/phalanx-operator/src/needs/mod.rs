//! The permission that each request requires. This one table applies to the Unix socket, the network and
//! gateway calls.
//!
//! The matches on this crate's requests have no wildcard, so a new request does not compile until it has a
//! permission.

use bytes::Bytes;
use phalanx::{JobClass, JobName, Right};
use phalanx_data::Copies;
use phalanx_data::sets::{SetQuestion, SetRequest};
use phalanx_jobs::{
    DataQuestions, GatewayUse, HealthQuestions, MetricsQuestions, Operation, Operations, OperatorQuestions,
    TaskQuestion, TaskQuestions, TopicQuestions,
};

use crate::Request;
use crate::job::JobRequest;
use crate::message::LaterRequest;
use crate::mqtt::MqttAsked;
use crate::passports::PassportsAsked;
use crate::tokens::TokensAsked;
use crate::topics::TopicsAsked;
use crate::wire::WireError;

/// The name prefix of the built-in job classes. Those not listed below are internal to nodes, and require
/// `admin`.
const BUILT_IN: &str = "phalanx.";

/// The job class that runs programs. Viewing command lines requires it, because they may contain passwords.
const PROGRAMS: &str = "process";

/// The permission that an operator needs for a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Needs {
    /// At least this role.
    Right(Right),
    /// Permission to run this job class.
    Class(String),
    /// Permission to run the current class of the named job.
    Job(JobName),
    /// Permission to run both the current class of the named job and the given new class.
    JobOf(JobName, String),
    /// Authentication with an invitation. No role can substitute for it.
    Invitation,
}

const READ: Needs = Needs::Right(Right::Read);
const ADMIN: Needs = Needs::Right(Right::Admin);

fn class<C: JobClass>() -> Needs {
    Needs::Class(C::NAME.to_owned())
}

/// A request of either protocol version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Asked {
    First(Request),
    Later(LaterRequest),
}

impl Asked {
    pub(crate) fn read(message: &[u8]) -> Result<Self, WireError> {
        match LaterRequest::decode(message) {
            Err(WireError::Version { .. }) => Request::decode(message).map(Self::First),
            later => later.map(Self::Later),
        }
    }

    /// Returns the request's variant name in lowercase, for the audit log.
    pub(crate) fn subject(&self) -> String {
        let text = match self {
            Self::First(request) => format!("{request:?}"),
            Self::Later(request) => format!("{request:?}"),
        };
        text.chars().take_while(|c| c.is_alphanumeric()).collect::<String>().to_lowercase()
    }

    pub(crate) fn needs(&self) -> Needs {
        match self {
            Self::First(request) => of_request(request),
            Self::Later(request) => of_later(request),
        }
    }
}

fn of_request(request: &Request) -> Needs {
    match request {
        // `Calls` needs only `read`, because each call is authorized individually.
        Request::Status | Request::Nodes | Request::Node(_) | Request::Events { .. } | Request::Calls => READ,
        Request::Jobs | Request::Job(_) => READ,
        Request::ApplyJob(spec) => Needs::JobOf(spec.name.clone(), spec.class.name.clone()),
        Request::RemoveJob(name) => Needs::Job(name.clone()),
        Request::Join(_)
        | Request::Leave
        | Request::Remove(_)
        | Request::Forget(_)
        | Request::Publish { .. }
        | Request::SetLabels { .. } => ADMIN,
    }
}

fn of_later(request: &LaterRequest) -> Needs {
    match request {
        LaterRequest::Calls { .. }
        | LaterRequest::Notices
        | LaterRequest::Events(_)
        | LaterRequest::Missing { .. } => READ,
        LaterRequest::Topics(asked) => match asked {
            TopicsAsked::Status { .. } => READ,
            TopicsAsked::Publish(_) | TopicsAsked::Subscribe(_) | TopicsAsked::Retained { .. } => {
                class::<TopicQuestions>()
            }
        },
        LaterRequest::Mqtt(asked) => match asked {
            MqttAsked::Clients { .. } | MqttAsked::Rules { .. } => READ,
            MqttAsked::Kick(_)
            | MqttAsked::Password(_)
            | MqttAsked::UserPassword(_)
            | MqttAsked::Allow(_)
            | MqttAsked::Revoke(_) => ADMIN,
        },
        LaterRequest::Passports(asked) => match asked {
            PassportsAsked::Enrol { .. } => Needs::Invitation,
            PassportsAsked::Invite { .. }
            | PassportsAsked::InviteWorker { .. }
            | PassportsAsked::List { .. }
            | PassportsAsked::Revoke(_) => ADMIN,
        },
        LaterRequest::Job(_, JobRequest::UpdateState) => READ,
        LaterRequest::Job(name, JobRequest::Retry | JobRequest::Restart) => Needs::Job(name.clone()),
        LaterRequest::Audit(_) => ADMIN,
        LaterRequest::Tokens(asked) => match asked {
            // The handler limits the token to the caller's own permissions.
            TokensAsked::Own { .. } => READ,
            TokensAsked::Of { .. } => ADMIN,
        },
    }
}

/// Returns the permission that a gateway call requires.
pub(crate) fn of_use(asked: &GatewayUse<'_>) -> Needs {
    match asked {
        GatewayUse::Request { class, body, .. } => of_call(class, body),
        GatewayUse::Start { class, .. } | GatewayUse::Task { class: Some(class), .. } => of_class(class),
        // The class is not looked up for an operator who is not restricted to certain classes.
        GatewayUse::Task { class: None, .. } => Needs::Right(Right::Run),
        // Unknown variants of this non-exhaustive enum require `admin`.
        _ => ADMIN,
    }
}

/// Returns whether a call only fetches extra details for a task list. An operator who may not see them gets
/// the list without them.
pub(crate) fn is_optional(asked: &GatewayUse<'_>) -> bool {
    matches!(asked, GatewayUse::Request { class: TaskQuestions::NAME, .. })
}

/// Returns the operator request that a call forwards to another control node, if it carries one.
pub(crate) fn passed_on(asked: &GatewayUse<'_>) -> Option<Asked> {
    match asked {
        GatewayUse::Request { class: OperatorQuestions::NAME, body, .. } => {
            Asked::read(&postcard::from_bytes::<Bytes>(body).ok()?).ok()
        }
        _ => None,
    }
}

fn of_class(class: &str) -> Needs {
    if class.starts_with(BUILT_IN) { ADMIN } else { Needs::Class(class.to_owned()) }
}

/// Returns the permission for a request call. For built-in classes it depends on the operation in `body`, and
/// an undecodable body requires `admin`.
fn of_call(class: &str, body: &Bytes) -> Needs {
    let message = || postcard::from_bytes::<Bytes>(body).ok();
    let needs = match class {
        Operations::NAME => postcard::from_bytes(body).ok().map(|asked| of_operation(&asked)),
        TaskQuestions::NAME => postcard::from_bytes(body).ok().map(|asked| of_task_question(&asked)),
        MetricsQuestions::NAME | HealthQuestions::NAME => Some(READ),
        OperatorQuestions::NAME => {
            message().and_then(|message| Asked::read(&message).ok()).map(|asked| asked.needs())
        }
        DataQuestions::NAME => message().and_then(|message| match SetQuestion::decode(&message) {
            Some(asked) => Some(of_set_question(&asked)),
            None => SetRequest::decode(&message).map(|request| of_set_request(&request)),
        }),
        class => Some(of_class(class)),
    };
    needs.unwrap_or(ADMIN)
}

fn of_operation(asked: &Operation) -> Needs {
    match asked {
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

fn of_task_question(asked: &TaskQuestion) -> Needs {
    match asked {
        TaskQuestion::Exit(_) => READ,
        TaskQuestion::Note(_) | TaskQuestion::Notes { .. } => Needs::Class(PROGRAMS.to_owned()),
        // Unknown variants of this non-exhaustive enum require `admin`.
        _ => ADMIN,
    }
}

fn of_set_request(request: &SetRequest) -> Needs {
    match request {
        SetRequest::Health(_) | SetRequest::Orphans => READ,
        SetRequest::Adopt { .. } | SetRequest::AcceptLoss(_) => class::<Copies>(),
        _ => ADMIN,
    }
}

fn of_set_question(asked: &SetQuestion) -> Needs {
    match asked {
        SetQuestion::List(_) | SetQuestion::Known(_) | SetQuestion::Status(_) => READ,
        SetQuestion::Create { .. } | SetQuestion::Remove(_) | SetQuestion::Avoid { .. } => class::<Copies>(),
    }
}

#[cfg(test)]
mod tests;
