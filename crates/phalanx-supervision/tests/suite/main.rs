//! Tests of the job supervisor against simulated workers that fail.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod codec;
mod common;
mod health;
mod losses;
mod moves;
mod outcomes;
mod properties;
mod room;
mod stories;
mod updates;
