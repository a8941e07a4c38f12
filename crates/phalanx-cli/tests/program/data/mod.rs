//! Tests of replicated object storage on real agents. Workers and a control node are killed during writes,
//! one disk is full, and every acknowledged object must still be readable.

mod cluster;
mod commands;
mod damage;
mod files;
mod ledger;
mod near;
mod policies;

use std::time::Duration;

use cluster::{Cluster, Failures};

/// The short variant for CI, which injects the same failures in quick succession.
#[test]
fn acknowledged_writes_survive_killed_workers_and_a_control_node() {
    let failures = Failures {
        every: Duration::from_secs(3),
        downtime: Duration::from_secs(1),
        count: 4,
        objects: 300,
        replace_after: "3s",
    };
    Cluster::new(failures.replace_after).run(&failures);
}

#[test]
#[ignore = "slow: takes twelve minutes"]
fn acknowledged_writes_survive_ten_minutes_of_failures() {
    let failures = Failures {
        every: Duration::from_secs(20),
        downtime: Duration::from_secs(10),
        count: 30,
        objects: 2_000,
        replace_after: "10s",
    };
    Cluster::new(failures.replace_after).run(&failures);
}
