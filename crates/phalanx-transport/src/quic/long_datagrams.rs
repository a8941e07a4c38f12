//! Support for datagrams above the usual Ethernet size on paths that allow them: loopback and networks with
//! jumbo frames. Both ends then process one packet where they would otherwise process three.

use std::net::SocketAddr;
use std::sync::Arc;

use quinn::{ClientConfig, ServerConfig};

use super::socket::Adapter;

/// The maximum size of a large datagram. quinn sends ten in one call, which must stay within the system's
/// limit of 65,507 bytes.
pub(crate) const LONG_DATAGRAM_BYTES: u16 = 6_400;

/// The maximum UDP payload over IPv4. No physical network carries it unfragmented, so a path that does is
/// local to this machine.
const WHOLE_DATAGRAM_BYTES: usize = 65_507;

/// The number of large datagrams needed to cover one coalesced receive, which is at most 64 KiB.
pub(crate) const SEGMENTS_MAX: usize = 1 + (1 << 16) / LONG_DATAGRAM_BYTES as usize;

/// The quinn client and server configurations for one initial MTU.
pub(crate) struct Ends {
    pub(crate) client: ClientConfig,
    pub(crate) server: Arc<ServerConfig>,
}

/// The QUIC settings for connections whose path supports large datagrams.
pub(crate) struct LongDatagrams {
    pub(crate) socket: Arc<Adapter>,
    /// The settings for loopback, which start at the large size. The MTU is known there, and a probe costs as
    /// much as a handshake.
    pub(crate) at_once: Ends,
    /// The settings for a network, which probe for the size because the path MTU may be smaller than the
    /// first hop's.
    pub(crate) searching: Ends,
}

impl LongDatagrams {
    fn fitting(&self, towards: SocketAddr) -> Option<&Ends> {
        match self.socket.datagram_bytes_max(towards)? {
            WHOLE_DATAGRAM_BYTES.. => Some(&self.at_once),
            bytes if bytes >= LONG_DATAGRAM_BYTES.into() => Some(&self.searching),
            _ => None,
        }
    }

    /// Returns the client configuration for dialling `towards`, or `None` if the default one applies.
    pub(crate) fn client(&self, towards: SocketAddr) -> Option<ClientConfig> {
        self.fitting(towards).map(|ends| ends.client.clone())
    }

    /// Returns the server configuration for a dialler at `towards`, or `None` if the default one applies.
    pub(crate) fn server(&self, towards: SocketAddr) -> Option<Arc<ServerConfig>> {
        self.fitting(towards).map(|ends| ends.server.clone())
    }
}
