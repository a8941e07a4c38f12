//! Tests that run nodes and examples as processes of their own. They share one executable to shorten the build.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod deploy;
mod disks;
#[cfg(feature = "docker")]
mod docker;
mod examples;
mod namespaces;
mod stories;
