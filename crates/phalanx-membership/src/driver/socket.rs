//! The transport interface of the membership driver.

use std::future::Future;

use bytes::Bytes;
use phalanx_base::{Address, Boot, NodeId};

use crate::{Channel, LinkLoss};

/// A transport that carries membership messages between control nodes over authenticated links.
pub trait DatagramSocket: Send + Sync + 'static {
    /// Sends a message without blocking. It is dropped if there is no link to the node or the send queue is
    /// full. A [`Channel::Datagram`] message may be lost in transit. [`Channel::Sync`] messages arrive
    /// complete and in order, unless the link is lost.
    fn send(&self, to: &NodeId, channel: Channel, payload: Bytes);

    /// Waits for the next message or link event. Returns `None` once the socket is closed, which ends the
    /// driver.
    ///
    /// Must be cancellation safe: the driver drops the future whenever another event happens first.
    fn recv(&self) -> impl Future<Output = Option<Incoming>> + Send;
}

/// A message or link event from the transport.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Incoming {
    /// A message on [`Channel::Datagram`].
    Datagram {
        /// The sender, as authenticated by the link.
        from: NodeId,
        /// The encoded datagram.
        bytes: Bytes,
    },
    /// A message on [`Channel::Sync`].
    Sync {
        /// The sender, as authenticated by the link.
        from: NodeId,
        /// The encoded sync message.
        bytes: Bytes,
    },
    /// A link to a control node has been established.
    Reachable {
        /// The name and generation of the peer.
        peer: Boot,
        /// The peer's address, if known.
        address: Option<Address>,
    },
    /// The link to a node has been lost.
    Unreachable {
        /// The node at the other end of the lost link.
        node: NodeId,
        /// The cause of the loss, as far as the transport knows it.
        cause: LinkLoss,
    },
}
