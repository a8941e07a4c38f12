//! Tests links over real sockets, with honest, malicious and killed peers.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod carriers;
mod killed;
mod refusals;
