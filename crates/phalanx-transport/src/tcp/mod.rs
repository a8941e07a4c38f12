//! Links over TCP for networks without UDP: TLS, or WebSocket over TLS, on the same port number as QUIC. The
//! dialler selects one in the TLS handshake (ALPN).

mod carrier;
mod links;
mod read_ahead;
mod side;
mod sockets;
mod ticket_listener;
pub(crate) mod websocket;

pub(crate) use carrier::{TcpArrival, TcpCarrier};
pub(crate) use links::TcpLinks;
pub(crate) use read_ahead::ReadAhead;
pub(crate) use side::{Purpose, TcpSide, export};
pub(crate) use sockets::Sockets;
pub(crate) use ticket_listener::TicketAcceptor;
pub use ticket_listener::TicketListener;

use crate::bulk::auth::LinkSecret;
use crate::handshake::EXPORTER_BYTES;
use crate::mux::carrier::Route;
use crate::network::ByteStream;

/// A connection with an established TLS session, and the keying material exported from that session.
pub(crate) struct Secured {
    pub(crate) io: Box<dyn ByteStream>,
    pub(crate) exporter: Option<[u8; EXPORTER_BYTES]>,
    pub(crate) link_secret: Option<LinkSecret>,
    pub(crate) route: Route,
}
