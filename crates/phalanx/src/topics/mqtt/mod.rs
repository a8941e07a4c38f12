//! This node's MQTT broker: authentication, client sockets, and their connection to the topics service.
//!
//! `listener` accepts connections within the limits in `slots`. `connection` serves each one: `incoming`
//! reads it, and `auth` identifies the client. WebSocket connections start in `web`. Clients on `workers`
//! arrive over links instead. `writers` writes to all clients. The protocol logic is in `phalanx-mqtt`, which
//! `broker` drives on the service's task. `admin` is the API for managing clients.

mod certificate;
mod connection;
mod door;
mod incoming;
mod listener;
mod operating;
mod passwords;
mod places;
mod proof;
mod rules;
mod settings;
#[cfg(test)]
mod tests;
mod web;
mod workers;
mod writers;

pub use certificate::MqttCertificate;
pub(super) use door::{Door, Input, News};
use listener::listen;
use passwords::{Holder, Passwords};
pub use rules::RuleChangeError;
pub(crate) use rules::TABLE as RULES;
pub use settings::{Mqtt, MqttError};
pub use web::{WebOrigin, WebOriginError};
