//! The target of a dial: a socket address, optionally restricted to one transport.

use std::fmt;
use std::net::SocketAddr;

use phalanx_base::{Address, TransportKind};
use phalanx_transport::{DialError, Endpoint, Link};
use tokio::sync::SetOnce;

/// A socket address to dial, and the transport to use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DialTarget {
    pub(crate) socket: SocketAddr,
    /// The only transport to try, or `None` for whichever works.
    pub(crate) transport: Option<TransportKind>,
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
