//! Tests that codes survive the released types, and that no wording changes them.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use phalanx::{JobChangeError, OperatorRole, PublishError, SpecError, StateError};
use phalanx_consensus::internal::{Obstacle, SnapshotError};
use serde_json::{from_value, json};

use super::*;

/// Each code's name, its name in 0.1.13, its exit code and its HTTP status.
const CODES: [(&str, &str, u8, u16); 12] = [
    ("failed", "failed", 1, 409),
    ("control-only", "failed", 1, 409),
    ("unsupported", "failed", 1, 409),
    ("invalid", "failed", 1, 400),
    ("too-large", "failed", 1, 413),
    ("no-quorum", "no-quorum", 1, 503),
    ("usage", "usage", 2, 400),
    ("not-found", "not-found", 3, 404),
    ("expired", "unreachable", 4, 404),
    ("unreachable", "unreachable", 4, 503),
    ("unknown-outcome", "unreachable", 4, 503),
    ("denied", "denied", 5, 403),
];

fn receive(line: serde_json::Value) -> ApiError {
    from_value::<OperationError>(line).unwrap().into()
}

#[test]
fn every_code_round_trips_with_any_message() {
    let phrases = PHRASES.iter().flat_map(|(it, _)| [format!("job {it}"), format!("job {it:?}")]);
    for message in phrases.chain(["reworded".to_owned(), Obstacle::Rivals.to_string()]) {
        for (kind, old, exit, status) in CODES {
            let error = ApiError::new(from_value(json!(kind)).unwrap(), &message);
            assert_eq!((error.code.number(), error.code.http_status()), (exit, status));
            let line = json!(OperationError::from(error.clone()));
            assert_eq!(line, json!({"code": old, "kind": kind, "message": message}));
            assert_eq!(receive(line), error);
            // No released request reports a usage error.
            let code = if error.code == Code::Usage { Code::Failed } else { error.code };
            let failure = Failure::from(error);
            assert!(PHRASES.iter().all(|(it, of)| *of == code || !failure.message.contains(it)), "{failure}");
            assert_eq!(ApiError::from(failure).code, code, "{message}");
        }
    }
}

#[test]
fn current_messages_have_the_released_phrases() {
    let unknown = ApiError::from(JobChangeError::NotWritten(StateError::Unknown.to_string()));
    assert_eq!(unknown.code, Code::UnknownOutcome);
    for error in [
        unknown,
        JobChangeError::Spec(SpecError::Count { count: u32::MAX }).into(),
        ApiError::new(Code::Denied, Denied::new("anna", OperatorRole::Run, Some("process"))),
        ApiError::new(Code::Invalid, PublishError::Name { bytes: 0 }),
        ApiError::new(Code::TooLarge, PublishError::TooLarge { bytes: 1 }),
        ApiError::new(Code::Invalid, SnapshotError::NotASnapshot),
        ApiError::new(Code::Invalid, SnapshotError::Truncated),
        ApiError::new(Code::Invalid, SnapshotError::Corrupt("hash")),
        ApiError::new(Code::Expired, SnapshotError::Interrupted),
    ] {
        assert_eq!(Failure::from(error.clone()).message, error.message);
        assert_eq!(receive(json!({"code": released(error.code), "message": error.message})), error);
    }
}

#[test]
fn quoted_text_and_later_kinds_keep_the_code() {
    assert_eq!(code_in("no client \"the cluster state has no quorum\""), Code::Failed);
    assert_eq!(receive(json!({"code": "denied", "kind": "later", "message": ""})).code, Code::Denied);
}
