//! The sockets under an [`Endpoint`]. Implement [`Network`] to replace [`TokioNetwork`].
//!
//! [`Endpoint`]: crate::Endpoint

pub use crate::host_names::HostNames;
pub use crate::network::{
    ByteStream, CongestionMark, Connecting, Network, Received, Tcp, TcpListener, Transmit, UdpSocket,
    Unreachable, Writable,
};
pub use crate::network_tokio::TokioNetwork;
pub use crate::proxy::{FindingProxy, HttpProxy};
