//! Runs the demo, and checks its report.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod common;
mod docker;
mod processes;
