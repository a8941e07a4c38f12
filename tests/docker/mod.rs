//! Tests of the Docker driver against real daemons.
//!
//! Each test starts its own daemon, with its data, socket and containerd in a temporary directory. The test
//! image is built locally from Debian's static busybox, so no network access is needed. The host's own daemon
//! is not touched.
//!
//! These tests need Linux, root, and Debian's docker.io and busybox-static packages. One test needs podman.

#![cfg(target_os = "linux")]

mod commands;
mod daemon_loss;
mod exits;
mod fixture;
mod health;
mod images;
mod inside;
mod items;
mod limits;
mod orphans;
mod output;
mod podman;
mod policy;
mod registry;
