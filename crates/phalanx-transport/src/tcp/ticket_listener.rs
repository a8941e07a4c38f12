//! Both ends of the queue of an endpoint's incoming ticket connections.

use std::net::SocketAddr;
use std::sync::Arc;

use rustls::ServerConfig;
use tokio::sync::mpsc;

use crate::network::ByteStream;

/// An authenticated connection, after the claims of its ticket.
type Accepted = (Vec<u8>, Box<dyn ByteStream>);

/// The incoming ticket connections of an endpoint.
pub struct TicketListener {
    /// The address of the TCP socket.
    pub address: SocketAddr,
    /// The random secret with which tickets are issued.
    pub secret: [u8; 32],
    /// The authenticated connections. The receiver must enforce their claims.
    pub connections: mpsc::Receiver<Accepted>,
}

phalanx_base::opaque_debug!(TicketListener);

/// The endpoint's side of a [`TicketListener`].
pub(crate) struct TicketAcceptor {
    pub(crate) server: Arc<ServerConfig>,
    pub(crate) secret: [u8; 32],
    pub(crate) connections: mpsc::Sender<Accepted>,
}
