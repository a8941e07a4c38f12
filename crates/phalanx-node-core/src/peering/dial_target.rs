//! The target of a dial: a socket address, optionally restricted to one transport.

use std::fmt;
use std::net::SocketAddr;

use phalanx_base::{Address, Host, TransportKind};
use phalanx_discovery::Resolver;
use phalanx_transport::{DialError, Endpoint, Link};
use tokio::sync::SetOnce;

/// The maximum number of sockets that are dialled for one address.
const SOCKETS_PER_ADDRESS_MAX: usize = 8;

/// A socket address to dial, and the transport to use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DialTarget {
    pub(crate) socket: SocketAddr,
    /// The only transport to try, or `None` for whichever works.
    pub(crate) transport: Option<TransportKind>,
}

/// Returns the dial target of an address if its host is an IP address.
pub(crate) fn ip_target(address: &Address) -> Option<DialTarget> {
    address.socket_addr().map(|socket| DialTarget { socket, transport: address.transport() })
}

/// Resolves an address to its dial targets. Returns none if the name does not resolve.
pub(crate) async fn resolve_targets(address: &Address, resolver: &dyn Resolver) -> Vec<DialTarget> {
    let dial_target = |ip| {
        let socket = SocketAddr::new(ip, address.port());
        DialTarget { socket, transport: address.transport() }
    };
    match address.host() {
        Host::Ip(ip) => vec![dial_target(*ip)],
        Host::Name(name) => match resolver.resolve(name).await {
            Ok(discovered) => discovered.into_iter().take(SOCKETS_PER_ADDRESS_MAX).map(dial_target).collect(),
            Err(error) => {
                tracing::warn!(%address, %error, "cannot resolve an address");
                Vec::new()
            }
        },
    }
}

impl DialTarget {
    /// Dials this target. Sets `answered` as soon as a node responds.
    pub(crate) async fn dial(self, endpoint: &Endpoint, answered: &SetOnce<()>) -> Result<Link, DialError> {
        endpoint.dial_answered(self.socket, self.transport, answered).await
    }
}

impl From<SocketAddr> for DialTarget {
    fn from(socket: SocketAddr) -> Self {
        Self { socket, transport: None }
    }
}

impl From<DialTarget> for Address {
    fn from(target: DialTarget) -> Self {
        let address = Address::from(target.socket);
        match target.transport {
            None => address,
            Some(transport) => address.with_transport(transport),
        }
    }
}

impl fmt::Display for DialTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.transport {
            None => self.socket.fmt(f),
            Some(transport) => write!(f, "{} over {transport}", self.socket),
        }
    }
}
