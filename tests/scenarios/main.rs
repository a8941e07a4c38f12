//! Tests of a cluster's guarantees on real sockets. Each file covers one guarantee.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod breakdown;
mod by_hand;
mod calls;
mod choosing;
mod discovering;
mod drain;
mod failures;
mod fetches;
#[cfg(unix)]
mod files;
mod flood;
mod former_names;
mod forwarding;
mod functions;
mod greedy;
mod invited;
mod jobs;
mod joins;
mod kv;
mod labelling;
mod mass_failure;
mod near;
mod news;
mod operations;
mod operators;
mod owner_crash;
#[cfg(target_os = "linux")]
mod process;
mod quorum_reads;
mod ready;
mod refusals;
mod restarts;
mod room;
mod running;
mod stopping;
#[cfg(all(target_os = "linux", feature = "wasm"))]
mod stops;
mod stored;
mod tasks;
mod traces;
mod transfers;
mod unread;
#[cfg(feature = "wasm")]
mod wasm;
mod worker_topics;
