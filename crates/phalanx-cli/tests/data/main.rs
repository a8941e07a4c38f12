//! Tests of replicated object storage on real agents. Workers and a control node are killed during writes,
//! one disk is full, and every acknowledged object must still be readable.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "../program/agents.rs"]
#[allow(dead_code, reason = "the CLI tests use more of this module")]
mod agents;
mod commands;
mod damage;
mod files;
mod ledger;
mod near;
mod policies;
mod stage;

use std::time::Duration;

use stage::{Losses, Stage};

/// The short variant for CI, which injects the same failures in quick succession.
#[test]
fn what_was_acknowledged_outlives_workers_and_a_control_node() {
    let losses = Losses {
        every: Duration::from_secs(3),
        for_long: Duration::from_secs(1),
        count: 4,
        objects: 300,
        replace_after: "3s",
    };
    Stage::new(losses.replace_after).run(&losses);
}

#[test]
#[ignore = "takes twelve minutes"]
fn what_was_acknowledged_outlives_ten_minutes_of_losses() {
    let losses = Losses {
        every: Duration::from_secs(20),
        for_long: Duration::from_secs(10),
        count: 30,
        objects: 2_000,
        replace_after: "10s",
    };
    Stage::new(losses.replace_after).run(&losses);
}
