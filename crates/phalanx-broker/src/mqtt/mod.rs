//! This node's MQTT broker: authentication, client sockets, and their connection to the topics service.
//!
//! `listener` accepts connections within the limits in `slots`. `connection` serves each one: `incoming`
//! reads it, and `auth` identifies the client by a certificate, `passwords` or `accounts`.
//! WebSocket connections start in `web`. Clients on `workers`
//! arrive over links instead. `writers` writes to all clients. The protocol logic is in `phalanx-mqtt`, which
//! `broker` drives on the service's task. `session_store` connects it to the cluster state. `admin` is
//! the API for managing clients.

mod accounts;
mod admin;
mod auth;
mod broker;
mod certificate;
mod connection;
mod hash;
mod incoming;
mod listener;
mod passwords;
mod proxy;
mod rules;
mod session_store;
mod settings;
mod slots;
#[cfg(test)]
mod tests;
mod web;
mod workers;
mod writers;

pub(crate) use accounts::{Accounts, TABLE as ACCOUNTS};
pub use accounts::{MqttAccount, MqttAccountError};
pub(super) use broker::{Broker, Input};
pub use certificate::MqttCertificate;
use listener::listen;
use passwords::{Holder, Passwords};
pub use proxy::{TrustedProxy, TrustedProxyError};
pub use rules::RuleChangeError;
pub(crate) use rules::{REVOCATIONS, RuleObserver, TABLE as RULES};
pub(crate) use session_store::SessionStore;
pub use settings::{Mqtt, MqttError};
pub use web::{WebOrigin, WebOriginError};
