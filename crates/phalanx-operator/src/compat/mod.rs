//! Translates between a [`Code`] and the released types and messages that have only text. No other module of this
//! crate interprets a message.

#![cfg_attr(not(feature = "json"), allow(dead_code, reason = "only the operations receive errors"))]

pub(crate) mod batch_wire;
mod denied;

use phalanx::CertificateChangeError;
use phalanx::OperatorRole;
use phalanx_consensus::internal::StateFault;
use phalanx_data::{DataError, Refusal};
use serde::{Deserialize, Serialize};

pub use self::denied::Denied;
use crate::caller::Caller;
use crate::error::{ApiError, Code};
use crate::failure::{Failure, FailureKind};

/// The phrases that stand for a code in a text. Version 0.1.13 sends and parses them, so they never change.
const PHRASES: &[(&str, Code)] = &[
    (denied::INVITATION, Code::Denied),
    (denied::LACKS, Code::Denied),
    (UNKNOWN_OUTCOME, Code::UnknownOutcome),
    ("the cluster state has no quorum", Code::NoQuorum),
    ("the cluster state has no leader", Code::NoQuorum),
    ("instances exceed the limit of", Code::Invalid),
    ("invalid topic filter ", Code::Invalid),
    ("bytes, but must have 1 to ", Code::Invalid),
    ("is not a Phalanx snapshot", Code::Invalid),
    ("the snapshot is truncated", Code::Invalid),
    ("the snapshot is corrupt", Code::Invalid),
    ("the transfer of the snapshot has expired", Code::Expired),
    ("but the broadcast limit is ", Code::TooLarge),
];

const UNKNOWN_OUTCOME: &str =
    "contact with the leader was lost before it confirmed the change; check whether the change took effect";

/// Returns the code of a text. A message states its own reason before it quotes a user's text, so only the first
/// phrase counts, and none after a quotation mark.
fn code_in(text: &str) -> Code {
    let own = text.split('"').next().unwrap_or_default();
    let found = PHRASES.iter().filter_map(|(phrase, code)| Some((own.find(phrase)?, *code)));
    let first = found.min_by_key(|(at, _)| *at).map(|(_, code)| code);
    first.unwrap_or_else(|| ApiError::of_state(StateFault::in_text(own), "").code)
}

/// Converts an error that a released type has only as text.
pub(crate) fn from_text(text: String) -> ApiError {
    ApiError::new(code_in(&text), text)
}

/// Returns the refusal of a change to the work of `owner`, with the phrase by which clients recognize a denial.
pub(crate) fn not_owner(caller: &Caller, owner: &str, change: &str) -> ApiError {
    let login = caller.who();
    let flags = |role| caller.invitation_flags(role, None).unwrap_or_default();
    let (invite, option) = match phalanx::NodeId::new(owner) {
        Ok(_) => (
            format!("if you are {owner}, ask an admin for"),
            format!("--user {owner} {}", flags(OperatorRole::Run)),
        ),
        Err(_) => ("an admin can promote you with".to_owned(), flags(OperatorRole::Admin)),
    };
    let remedy = format!("{invite} {}{login} {option}`", denied::INVITATION);
    ApiError::new(Code::Denied, format!("only its owner {owner} or an admin may {change} ({remedy})"))
}

/// Returns the missing permission that has caused `error`. Ignores the names of objects and files.
pub(crate) fn denial_in(error: &DataError) -> Option<Denied> {
    let among = |all: &[Refusal]| all.iter().find_map(|it| Denied::quoted_in(&it.why));
    match error {
        DataError::NotKnown { why, .. } | DataError::NotHeld { why, .. } => Denied::quoted_in(why),
        DataError::NotFoundYet { silent: all, .. }
        | DataError::Unreadable { failures: all, .. }
        | DataError::NotKept { refused: all, .. } => among(all),
        DataError::Incomplete { shards, .. } => shards.iter().find_map(|(_, all)| among(all)),
        _ => None,
    }
}

/// Returns why an update has failed, without the announcement of the revert that a job's history puts before it.
pub(crate) fn revert_cause(reason: &str) -> &str {
    reason.split_once(": ").map_or(reason, |(_, cause)| cause)
}

impl From<Failure> for ApiError {
    fn from(Failure { kind, message }: Failure) -> Self {
        let code = match kind {
            FailureKind::NotFound => Code::NotFound,
            FailureKind::Busy => Code::Unreachable,
            FailureKind::ControlOnly => Code::ControlOnly,
            FailureKind::NotUnderstood => Code::Unsupported,
            FailureKind::Refused => code_in(&message),
        };
        Self { code, message }
    }
}

/// Whatever the wording, the result has a phrase of the error's code and none of another.
impl From<ApiError> for Failure {
    fn from(ApiError { code, mut message }: ApiError) -> Self {
        let kind = match code {
            Code::NotFound => FailureKind::NotFound,
            Code::Unreachable => FailureKind::Busy,
            Code::ControlOnly => FailureKind::ControlOnly,
            Code::Unsupported => FailureKind::NotUnderstood,
            _ => FailureKind::Refused,
        };
        // No-break spaces read the same, and match no phrase.
        let is_foreign = |(phrase, of): &(&str, Code)| *of != code && message.contains(phrase);
        if PHRASES.iter().any(is_foreign) || ![code, Code::Failed].contains(&code_in(&message)) {
            message = message.replace(' ', "\u{a0}");
        }
        if let Some((phrase, _)) = PHRASES.iter().find(|(_, of)| *of == code && code_in(&message) != code) {
            message = format!("{phrase}: {message}");
        }
        Self { kind, message }
    }
}

impl From<CertificateChangeError> for ApiError {
    fn from(error: CertificateChangeError) -> Self {
        match error.state_fault() {
            None if Denied::is_told_by(&error.to_string()) => Self::new(Code::Denied, error),
            fault => Self::of_state(fault, error),
        }
    }
}

/// An operation's error on the wire.
#[derive(Serialize, Deserialize)]
pub(crate) struct OperationError {
    /// The nearest code that 0.1.13 knows.
    code: Code,
    /// The exact code, which 0.1.13 neither sends nor reads.
    kind: Option<Code>,
    message: String,
}

fn released(code: Code) -> Code {
    match code {
        Code::Invalid | Code::TooLarge | Code::ControlOnly | Code::Unsupported => Code::Failed,
        Code::Expired | Code::UnknownOutcome => Code::Unreachable,
        code => code,
    }
}

impl From<ApiError> for OperationError {
    fn from(ApiError { code, message }: ApiError) -> Self {
        Self { code: released(code), kind: Some(code), message }
    }
}

impl From<OperationError> for ApiError {
    fn from(OperationError { code, kind, message }: OperationError) -> Self {
        let exact = kind.unwrap_or_else(|| code_in(&message));
        Self { code: if released(exact) == code { exact } else { code }, message }
    }
}

#[cfg(test)]
mod tests;
