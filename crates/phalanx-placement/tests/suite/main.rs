//! Integration tests of placement: golden vectors, properties and performance.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod golden;
mod properties;
mod scale;
