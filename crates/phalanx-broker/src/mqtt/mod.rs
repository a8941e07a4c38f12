//! This node's MQTT broker: authentication, client sockets, and their connection to the topics service.
//!
//! `listener` accepts connections within the limits in `slots`. `connection` serves each one: `incoming`
//! reads it, and `auth` identifies the client. WebSocket connections start in `web`. Clients on `workers`
//! arrive over links instead. `writers` writes to all clients. The protocol logic is in `phalanx-mqtt`, which
//! `broker` drives on the service's task. `admin` is the API for managing clients.

mod admin;
mod auth;
mod broker;
mod certificate;
mod connection;
mod incoming;
mod listener;
mod passwords;
mod rules;
mod settings;
mod slots;
#[cfg(test)]
mod tests;
mod web;
mod workers;
mod writers;

pub(super) use broker::{Broker, Completion, Input};
pub use certificate::MqttCertificate;
use listener::listen;
use passwords::{Holder, Passwords};
pub use rules::RuleChangeError;
pub(crate) use rules::{RuleObserver, TABLE as RULES};
pub use settings::{Mqtt, MqttError};
pub use web::{WebOrigin, WebOriginError};
