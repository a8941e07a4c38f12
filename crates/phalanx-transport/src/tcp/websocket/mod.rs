//! WebSocket (RFC 6455) as a byte stream. It is used for links through networks that allow only web traffic,
//! and for MQTT clients in browsers.
//!
//! This is implemented here because both uses need only the upgrade and binary frames, without message
//! boundaries. Libraries buffer complete messages, and do not take their masks from the endpoint's entropy
//! source.
//!
//! `frame` encodes and parses headers, `decoder` decodes frames without I/O, `stream` performs the I/O, and
//! `upgrade` handles the HTTP handshake.

mod decoder;
mod frame;
mod stream;
mod upgrade;

use std::io;

pub(super) use stream::Side;
pub use stream::WebSocketStream;
pub(super) use upgrade::{Resource, accept, request};
pub use upgrade::{UpgradeError, UpgradeRequest, refusal};

fn protocol_error(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("WebSocket: {why}"))
}
