//! Tests of which operations wait for consensus.

use super::RefreshRecords;
use super::operation::{ApiOperation, ErasedOperation, RECORD_ROUTES};
use crate::api::cluster::{GetStatus, ListFindings};
use crate::api::jobs::{ApplyJob, DiffJob, ListJobs};
use crate::api::nodes::ListNodes;
use crate::api::operations;
use crate::quorum::RecordAccess;

#[test]
fn only_operations_on_records_wait_for_consensus() {
    assert_eq!(ApplyJob { if_version: None }.record_access(), RecordAccess::Write);
    assert_eq!(DiffJob { if_version: None }.record_access(), RecordAccess::Read);
    assert_eq!(ListJobs::default().record_access(), RecordAccess::None, "it refreshes the records itself");
    assert_eq!(GetStatus {}.record_access(), RecordAccess::None);
    assert_eq!(ListFindings {}.record_access(), RecordAccess::None);
    assert_eq!(ListNodes::default().record_access(), RecordAccess::None);
    for prefix in RECORD_ROUTES.iter().filter(|prefix| **prefix != RefreshRecords::SPEC.path) {
        assert!(operations().any(|entry| entry.spec.path.starts_with(prefix)), "no route {prefix}");
    }
}
