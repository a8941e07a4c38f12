//! End-to-end tests of the `phalanx` executable. Agents run as child processes and are driven by CLI
//! commands.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[cfg_attr(
    not(all(feature = "kv", feature = "files", feature = "process")),
    allow(dead_code, reason = "long-running commands are tested only with all drivers enabled")
)]
mod agents;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod artifacts;
#[cfg(feature = "process")]
mod backups;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod batches;
mod browser;
#[cfg(all(feature = "kv", feature = "files", feature = "process", feature = "wasm"))]
mod classes;
mod clients;
mod cluster;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod cluster_view;
mod connection_errors;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod cp;
mod data;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod debug;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod dev;
#[cfg(feature = "process")]
mod differential;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod discarded_attempts;
mod doctor;
#[cfg(feature = "process")]
mod edition;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod escaping;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod exit_codes;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod exit_status;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod hardening;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod health;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod hints;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod http;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod in_place;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod invitations;
mod job_files;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod job_outcomes;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod jobs;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod json_logs;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod kv;
#[cfg(feature = "process")]
mod local_files;
mod logs;
#[cfg(feature = "process")]
mod lost_files;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod manual;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod name_conflicts;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod nodes;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod notifications;
mod operators;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod output_links;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod outputs;
#[cfg(feature = "process")]
mod ownership;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod page;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod permissions;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod pipelines;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod ports;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod programs;
mod prometheus;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod provision;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod quotas;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod reload;
#[cfg(feature = "process")]
mod removal;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod resources;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod result_cache;
mod retained;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod rolling_restart;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod routes;
mod run_command;
#[cfg(feature = "process")]
mod saved_files;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod secret_rotation;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod secrets;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod service_tutorial;
mod standalone;
mod state;
mod state_procedures;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod step_inputs;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod stored;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod submit;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod tables;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod terminals;
mod topics;
#[cfg(all(feature = "kv", feature = "files", feature = "process", feature = "otlp"))]
mod traces;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod unattended;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod variant_calling;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod verdicts;
#[cfg(all(feature = "kv", feature = "files", feature = "process"))]
mod workers;
