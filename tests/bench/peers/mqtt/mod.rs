//! The MQTT brokers under test, and the clients that are used with all of them.

mod broker;
mod clients;
mod packets;
mod traffic;

pub(crate) use broker::{Broker, Clients, RunningBroker};
pub(super) use clients::clients;
