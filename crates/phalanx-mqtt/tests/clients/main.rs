//! Tests of the MQTT server state machine, without sockets and with manual time.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod access;
mod acknowledgements;
mod chaos;
mod cluster;
mod cut_off;
mod delivery;
mod durable;
mod failover;
mod kit;
mod limits;
mod migration;
mod packets;
mod presence;
mod resumption;
mod retained;
mod sessions;
mod shares;
mod stored_groups;
mod wills;
mod world;
