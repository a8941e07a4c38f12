//! Tests filters, and the exchange of messages between nodes.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod exchange;
mod paho;
mod shares;
