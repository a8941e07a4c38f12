//! Batch items, run through the launchers with real processes.

#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod batch;
mod cache;
mod fixture;
mod handlers;
mod isolation;
mod pools;
mod processes;
mod security;
mod verdicts;
