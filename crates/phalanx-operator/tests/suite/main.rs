//! Integration tests of the operator protocol: its encoding, its limits, the client and the server.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod batches;
mod calls;
mod mixed;
mod operators;
mod server;
mod stored_files;
mod wire;
