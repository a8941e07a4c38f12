//! End-to-end tests of the `phalanx` executable. Agents run as child processes and are driven by CLI
//! commands.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[cfg_attr(
    not(all(feature = "kv", feature = "files", feature = "process")),
    allow(dead_code, reason = "long-running commands are tested only with all drivers enabled")
)]
mod agents;
mod alone;
#[cfg(all(feature = "kv", feature = "files", feature = "process", feature = "wasm"))]
mod classes;
mod cluster;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod codes;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod copies;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod debug;
mod doctor;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod ends;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod guards;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod health;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod http;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod invited;
mod job_files;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod job_outcomes;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod jobs;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod json_logs;
mod logs;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod manual;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod namesakes;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod new_secret;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod nodes;
mod operators;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod outputs;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod page;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod programs;
mod prometheus;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod provision;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod reload;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod rolling;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod secrets;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod small_data;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod stored;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod tables;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod terminals;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod texts;
mod topics;
#[cfg(all(feature = "kv", feature = "files", feature = "process", feature = "otlp"))]
mod traces;
mod unreached;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod whole;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod workers;
