//! Tests of which operations wait for consensus.

use phalanx::StateError;

use super::RefreshRecords;
use super::operation::{ApiOperation, RECORD_ROUTES, record_access};
use crate::api::cluster::{GetStatus, ListFindings};
use crate::api::jobs::{ApplyJob, DiffJob, ListJobs};
use crate::api::nodes::ListNodes;
use crate::api::operations;
use crate::forms::ApiError;
use crate::forms::Code;
use crate::quorum::RecordAccess;
use crate::{Failure, FailureKind};

#[test]
fn only_operations_on_records_wait_for_consensus() {
    assert_eq!(record_access(&ApplyJob { if_version: None }), RecordAccess::Write);
    assert_eq!(record_access(&DiffJob { if_version: None }), RecordAccess::Read);
    assert_eq!(record_access(&ListJobs::default()), RecordAccess::None, "it refreshes the records itself");
    assert_eq!(record_access(&GetStatus {}), RecordAccess::None);
    assert_eq!(record_access(&ListFindings {}), RecordAccess::None);
    assert_eq!(record_access(&ListNodes::default()), RecordAccess::None);
    for prefix in RECORD_ROUTES.iter().filter(|prefix| **prefix != RefreshRecords::SPEC.path) {
        assert!(operations().any(|entry| entry.spec.path.starts_with(prefix)), "no route {prefix}");
    }
}

#[test]
fn unknown_outcome_is_not_reported_as_a_refusal() {
    let text = phalanx::JobChangeError::NotWritten(StateError::Unknown.to_string()).to_string();
    assert_eq!(ApiError::failed(&text).code, Code::Unreachable);
    assert_eq!(ApiError::from(Failure::new(FailureKind::Refused, text)).code, Code::Unreachable);
}
