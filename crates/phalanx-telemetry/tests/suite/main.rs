//! Tests the export of a node's spans.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod away;
mod contexts;
