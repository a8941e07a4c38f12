//! Support for datagrams above the usual Ethernet size on paths that allow them: loopback and networks with
//! jumbo frames. One large datagram replaces about three ordinary ones, so both ends process fewer packets.

use std::net::SocketAddr;
use std::sync::Arc;

use quinn::{ClientConfig, ServerConfig};

use super::socket::Adapter;

/// The maximum size of a large datagram. quinn sends ten datagrams in one system call, and their total must
/// stay within the system's limit of 65,507 bytes.
pub(crate) const LONG_DATAGRAM_BYTES: u16 = 6_400;

/// The maximum UDP payload over IPv4. No physical network carries it unfragmented, so a path that does is
/// local to this machine.
const UDP_PAYLOAD_BYTES_MAX: usize = 65_507;

/// The number of large datagrams needed to fill one receive in which the kernel has merged several datagrams.
/// Such a receive is at most 64 KiB.
pub(crate) const SEGMENTS_MAX: usize = 1 + (1 << 16) / LONG_DATAGRAM_BYTES as usize;

/// The quinn client and server configurations for one initial MTU.
pub(crate) struct ConfigPair {
    pub(crate) client: ClientConfig,
    pub(crate) server: Arc<ServerConfig>,
}

/// The QUIC settings for connections whose path supports large datagrams.
pub(crate) struct LongDatagrams {
    pub(crate) socket: Arc<Adapter>,
    /// The QUIC settings for loopback connections, which use large datagrams from the start. They skip MTU
    /// probing, because the loopback MTU is already known and a probe would cost as much as a handshake.
    pub(crate) loopback: ConfigPair,
    /// The QUIC settings for paths other than loopback. They probe for the largest datagram size, because the
    /// path's MTU can be smaller than that of the first hop.
    pub(crate) probing: ConfigPair,
}

impl LongDatagrams {
    fn configs_for(&self, towards: SocketAddr) -> Option<&ConfigPair> {
        match self.socket.datagram_bytes_max(towards)? {
            UDP_PAYLOAD_BYTES_MAX.. => Some(&self.loopback),
            bytes if bytes >= LONG_DATAGRAM_BYTES.into() => Some(&self.probing),
            _ => None,
        }
    }

    /// Returns the client configuration for dialling `towards`, or `None` if the default one applies.
    pub(crate) fn client(&self, towards: SocketAddr) -> Option<ClientConfig> {
        self.configs_for(towards).map(|configs| configs.client.clone())
    }

    /// Returns the server configuration for a dialler at `towards`, or `None` if the default one applies.
    pub(crate) fn server(&self, towards: SocketAddr) -> Option<Arc<ServerConfig>> {
        self.configs_for(towards).map(|configs| configs.server.clone())
    }
}
