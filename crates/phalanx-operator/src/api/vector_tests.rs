//! Checks the recorded JSON of the operations that run in a node, and that versions 0.1.14 and 0.1.15 added or extended.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    ApiOperation, access, backup_age, batches, cluster, jobs, mqtt, nodes, notifications, schedules, state,
    tasks,
};

/// Each line has an operation's name, and an array of its parameters and its response. Never change a line.
const RECORDED: [&str; 2] = [
    include_str!("../../tests/vectors/operations-0.1.14.txt"),
    include_str!("../../tests/vectors/operations-0.1.15.txt"),
];

/// Returns whether `current` equals `released`, apart from the keys that later versions have added.
fn extends(current: &Value, released: &Value) -> bool {
    match (current, released) {
        (Value::Object(_), Value::Object(released)) => {
            released.iter().all(|(key, value)| extends(&current[key], value))
        }
        (Value::Array(current), Value::Array(released)) => {
            current.len() == released.len()
                && current.iter().zip(released).all(|(new, old)| extends(new, old))
        }
        _ => current == released,
    }
}

fn check<O: ApiOperation>() {
    let name = O::SPEC.name;
    let lines = RECORDED.iter().flat_map(|file| file.lines());
    let recorded = Vec::from_iter(lines.filter_map(|line| line.strip_prefix(name)?.strip_prefix(' ')));
    assert!(!recorded.is_empty(), "{name} has no vector");

    for line in recorded {
        let released: Value = serde_json::from_str(line).unwrap();
        let current = json!(<(O, O::Response)>::deserialize(&released).expect(name));
        assert!(extends(&current, &released), "{name} {released}\n  is now {current}");
    }
}

#[test]
fn operations_match_the_released_vectors() {
    check::<access::AssignUser>();
    check::<access::GetIdentity>();
    check::<access::ListCertificates>();
    check::<access::RevokeAccess>();
    check::<jobs::DescribeJob>();
    check::<jobs::ListJobs>();
    check::<jobs::ShowJob>();
    check::<mqtt::DescribeMqttClient>();
    check::<nodes::DescribeNode>();
    check::<nodes::storage::ListStorageWorkers>();
    check::<nodes::storage::StoreOnNode>();
    check::<state::CheckState>();
    check::<state::CreateState>();
    check::<state::GetStateMetrics>();
    check::<state::KeepState>();
    check::<state::ListStateConflicts>();
    check::<state::ListStateLosses>();
    check::<state::MakeStateStrict>();
    check::<state::snapshots::RestoreSnapshot>();
    check::<tasks::DescribeTask>();
}

#[test]
fn operations_of_version_0_1_15_match_the_released_vectors() {
    check::<access::LimitLogin>();
    check::<access::ListExpiringLogins>();
    check::<access::RenewLogin>();
    check::<access::SetRenewal>();
    check::<backup_age::GetOverdueBackup>();
    check::<backup_age::RecordBackup>();
    check::<batches::ShowBatch>();
    check::<cluster::RemoveControlNode>();
    check::<nodes::ReportEndedWorker>();
    check::<notifications::GetNotifications>();
    check::<notifications::TestNotifications>();
    check::<schedules::ShowSchedule>();
}

#[test]
fn query_for_programs_is_stable() {
    use nodes::programs::AllowedPrograms;
    use phalanx::JobClass;

    assert_eq!((AllowedPrograms::NAME, AllowedPrograms::VERSION), ("process.programs", 1));
}
