//! The transport protocols that can carry a link.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The transport protocol that carries a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum TransportKind {
    /// QUIC over UDP.
    Quic,
    /// TLS over TCP.
    Tls,
    /// WebSocket over TLS over TCP.
    WebSocket,
}

impl TransportKind {
    /// All transports, in order of preference.
    pub const ALL: [TransportKind; 3] = [TransportKind::Quic, TransportKind::Tls, TransportKind::WebSocket];

    /// Returns the transport's name as written in an address.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Quic => "quic",
            Self::Tls => "tls",
            Self::WebSocket => "wss",
        }
    }
}

impl fmt::Display for TransportKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}
