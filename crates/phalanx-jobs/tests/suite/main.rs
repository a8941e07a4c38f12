//! Tests the cores of the job layer in virtual time, over links that lose and reorder frames.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod calls;
mod claims;
#[cfg(feature = "tokio")]
mod cluster;
mod common;
mod drain;
mod events;
#[cfg(feature = "tokio")]
mod extensions;
#[cfg(feature = "tokio")]
mod gateway;
mod handover;
mod lifecycle;
mod mass_failure;
mod operations;
mod ownership;
mod ownership_model;
mod properties;
mod tokens;
mod traces;
mod wire;
