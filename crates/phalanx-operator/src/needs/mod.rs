//! What each question needs: the one table of rights, for those who come by the socket, over the network, and through a gateway.
//!
//! No `match` here has a wildcard, so that a question without a right does not compile.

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

/// What the names of built-in classes begin with. Those that are not named below are for nodes.
const BUILT_IN: &str = "phalanx.";

/// The class of programs: what stands on their command lines may be a password.
const PROGRAMS: &str = "process";

/// What an operator needs who asks something.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Needs {
    /// A right.
    Right(Right),
    /// The right to run work of this class.
    Class(String),
    /// The same for the class of the job that has this name now.
    Job(JobName),
    /// The same for both.
    JobOf(JobName, String),
    /// An invitation, and nothing else.
    Invitation,
}

const READ: Needs = Needs::Right(Right::Read);
const ADMIN: Needs = Needs::Right(Right::Admin);

fn class<C: JobClass>() -> Needs {
    Needs::Class(C::NAME.to_owned())
}

/// A question of either version of the protocol.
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

    /// What is asked for, in a word.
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
        // Each call is looked at by itself.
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
            // It allows no more than the operator may do who asks.
            TokensAsked::Own { .. } => READ,
            TokensAsked::Of { .. } => ADMIN,
        },
    }
}

/// What a call through a gateway needs.
pub(crate) fn of_use(asked: &GatewayUse<'_>) -> Needs {
    match asked {
        GatewayUse::Request { class, body, .. } => of_call(class, body),
        GatewayUse::Start { class, .. } | GatewayUse::Task { class: Some(class), .. } => of_class(class),
        // An operator who may run work of any class.
        GatewayUse::Task { class: None, .. } => Needs::Right(Right::Run),
        // A later version of the crate below knows more.
        _ => ADMIN,
    }
}

/// Whether a call asks for what stands beside a list of tasks: an operator who may not see that gets the list without it.
pub(crate) fn is_optional(asked: &GatewayUse<'_>) -> bool {
    matches!(asked, GatewayUse::Request { class: TaskQuestions::NAME, .. })
}

/// The question of an operator that a call carries to another control node.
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

/// The built-in classes tell and change different things. What cannot be read is for those who may do anything.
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
        // A later version of the crate below knows more.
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
