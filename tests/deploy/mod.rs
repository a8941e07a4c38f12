//! Tests the files in `deploy/` against the current binary. Each file is parsed the way its consumer parses
//! it, and the systemd units are started in isolated namespaces.

mod boot;
mod configurations;
mod files;
mod machine;
mod manifests;
mod metrics;
mod units;
