//! Tests the files in `deploy/` against the current binary. Each file is parsed the way its consumer parses
//! it, and the systemd units are started in isolated namespaces.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod boot;
mod configurations;
mod files;
mod machine;
mod manifests;
mod metrics;
mod units;
