//! Tests of clusters of membership cores in virtual time, and of the tokio driver.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod cluster;
mod common;
mod detection;
#[cfg(feature = "tokio")]
mod driver;
mod endurance;
mod eviction;
mod evidence;
mod figures;
mod properties;
mod recovery;
