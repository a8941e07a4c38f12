//! The CLI's commands, with one module per noun.

pub(crate) mod audit;
pub(crate) mod backup;
pub(crate) mod batch;
pub(crate) mod call;
pub(crate) mod certificate;
pub(crate) mod change;
#[cfg(feature = "wasm")]
pub(crate) mod class;
mod common;
pub(crate) mod completion;
pub(crate) mod config;
#[cfg(feature = "files")]
pub(crate) mod cp;
pub(crate) mod data;
pub(crate) mod debug;
pub(crate) mod dev;
pub(crate) mod discover;
#[cfg(feature = "docker")]
pub(crate) mod docker;
pub(crate) mod doctor;
pub(crate) mod events;
#[cfg(feature = "process")]
pub(crate) mod exec;
mod hosts;
pub(crate) mod init;
mod input;
mod interrupts;
pub(crate) mod invite;
pub(crate) mod job;
mod join_line;
#[cfg(feature = "kv")]
pub(crate) mod kv;
pub(crate) mod man;
pub(crate) mod mqtt;
pub(crate) mod node;
mod placement;
#[cfg(feature = "process")]
mod program;
mod progress;
pub(crate) mod quota;
#[cfg(any(feature = "process", feature = "docker"))]
mod remote;
pub(crate) mod schedule;
pub(crate) mod secret;
pub(crate) mod service;
pub(crate) mod snapshot;
pub(crate) mod state;
pub(crate) mod status;
pub(crate) mod task;
#[cfg(feature = "process")]
mod terminal;
pub(crate) mod token;
pub(crate) mod top;
pub(crate) mod topic;
pub(crate) mod ui;
pub(crate) mod vault;
pub(crate) mod version;
pub(crate) mod worker;
