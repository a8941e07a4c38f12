//! Tests of clusters of metadata replicas in virtual time.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod clocks;
mod common;
mod convergence;
mod figures;
mod restore;
