//! Checks the recorded JSON of the operations that run in a node, and that version 0.1.14 added or extended.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use serde::Deserialize;
use serde_json::{Value, json};

use super::{ApiOperation, access, jobs, mqtt, nodes, state, tasks};

/// Each line has an operation's name, and an array of its parameters and its response. Never change a line.
const RECORDED: &str = include_str!("../../tests/vectors/operations-0.1.14.txt");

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
    let line = RECORDED.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).expect(name);
    let released: Value = serde_json::from_str(line).unwrap();

    let current = json!(<(O, O::Response)>::deserialize(&released).expect(name));
    assert!(extends(&current, &released), "{name} {released}\n  is now {current}");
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
