//! Integration tests that simulate whole clusters through the public API.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod batches;
#[cfg(feature = "cluster-state")]
mod cluster_state;
mod disk_damage;
mod endings;
mod epochs;
mod failover;
mod failures;
mod faults;
mod forming;
mod jobs;
mod keys;
mod leases;
mod losses;
mod mqtt;
mod named;
mod one_seed;
mod probed;
mod provisioning;
mod regressions;
mod relays;
mod schedules;
mod services;
mod topics;
mod users;
