//! Tests of the job supervisor against simulated workers that fail.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod capacity;
mod codec;
mod common;
mod health;
mod losses;
mod moves;
mod outcomes;
mod properties;
mod rules;
mod updates;
