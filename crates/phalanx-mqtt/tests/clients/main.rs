//! Tests of the MQTT server state machine, without sockets and with manual time.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod access;
mod chaos;
mod cluster;
mod delivery;
mod dying;
mod kit;
mod limits;
mod moving;
mod packets;
mod resuming;
mod retained;
mod sessions;
mod settling;
mod shares;
mod wills;
