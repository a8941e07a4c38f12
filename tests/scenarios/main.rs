//! Tests of a cluster's guarantees on real sockets. Each file covers one guarantee.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod batch_files;
mod batches;
mod broadcast;
mod calls;
mod capacity;
mod data_locality;
mod deprecated_aliases;
mod discovery;
mod drain;
mod failures;
mod fetches;
#[cfg(unix)]
mod files;
mod flood;
mod forwarding;
mod functions;
mod internal_panics;
mod invitations;
mod jobs;
mod joins;
mod kv;
mod labels;
mod manual_links;
mod mass_failure;
mod mixed_builds;
mod operations;
mod operators;
mod owner_crash;
mod persistence;
mod pipelines;
#[cfg(target_os = "linux")]
mod process;
mod protocol_violations;
mod queues;
mod quorum_reads;
mod ready;
mod refusals;
mod resources;
mod restarts;
mod run_and_map;
mod schedules;
mod scheduling;
mod shutdown;
mod state;
#[cfg(target_os = "linux")]
mod task_stops;
mod tasks;
mod traces;
mod transfers;
mod undecodable_output;
#[cfg(feature = "wasm")]
mod wasm;
mod worker_topics;
