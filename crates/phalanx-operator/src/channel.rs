//! A message-oriented connection between an operator and a node, over a Unix socket or the network.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::{SinkExt, StreamExt};
use phalanx::OperatorStream;
use phalanx_jobs::Stream;
use tokio::net::UnixStream;
use tokio::time::timeout;
use tokio_util::codec::Framed;

use crate::codec::MessageCodec;
use crate::frames;
use crate::limits::{REPLY_BYTES_MAX, REQUEST_BYTES_MAX};
use crate::wire::WireError;

/// How long the node waits for an operator to accept a message.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);

/// One end of a connection between an operator and a node.
pub(crate) enum Channel {
    /// A Unix socket with length-prefixed messages.
    Socket(Box<Framed<UnixStream, MessageCodec>>),
    /// A stream on a network link, which does its own framing.
    Network(Box<OperatorStream>),
}

impl Channel {
    /// Wraps the operator's end of a Unix socket. An oversized message ends the connection, at either end.
    pub(crate) fn operator_end(socket: UnixStream) -> Self {
        Self::from_socket(socket, MessageCodec::new(REPLY_BYTES_MAX, REQUEST_BYTES_MAX))
    }

    /// Wraps the node's end of a Unix socket.
    pub(crate) fn node_end(socket: UnixStream) -> Self {
        Self::from_socket(socket, MessageCodec::new(REQUEST_BYTES_MAX, REPLY_BYTES_MAX))
    }

    fn from_socket(socket: UnixStream, messages: MessageCodec) -> Self {
        let mut framed = Framed::new(socket, messages);
        framed.set_backpressure_boundary(REPLY_BYTES_MAX);
        Self::Socket(Box::new(framed))
    }

    /// Sends a message. Not cancellation safe: if the future is dropped, drop the connection too.
    pub(crate) async fn send(&mut self, message: Bytes) -> io::Result<()> {
        match self {
            Self::Socket(framed) => framed.send(message).await,
            Self::Network(stream) => stream.send(message).await.map_err(io::Error::other),
        }
    }

    /// Sends an encoded reply to the operator. Fails if encoding failed, or after `SEND_TIMEOUT`.
    pub(crate) async fn deliver(&mut self, message: Result<Bytes, WireError>) -> io::Result<()> {
        let message = message.map_err(io::Error::other)?;
        timeout(SEND_TIMEOUT, self.send(message)).await.map_err(io::Error::other)?
    }

    /// Raises the size limit of requests to that of replies, which a network stream always has.
    pub(crate) fn allow_large_requests(&mut self) {
        if let Self::Socket(framed) = self {
            framed.codec_mut().set_bytes_max(REPLY_BYTES_MAX);
        }
    }

    /// Switches the connection to gateway frames. Both ends must have agreed to the switch.
    pub(crate) fn into_frames(self) -> Stream {
        match self {
            Self::Socket(framed) => frames::over_socket(*framed),
            Self::Network(stream) => stream.into_frames(),
        }
    }

    /// Receives the next message, or `None` once the peer has closed the connection. Cancellation safe.
    pub(crate) async fn receive(&mut self) -> io::Result<Option<Bytes>> {
        match self {
            Self::Socket(framed) => framed.next().await.transpose().map(|frame| frame.map(BytesMut::freeze)),
            Self::Network(stream) => stream.recv().await.map_err(io::Error::other),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests {
    use super::*;

    async fn is_delivered(from: &mut Channel, to: &mut Channel, bytes: usize) -> bool {
        let (sent, received) = tokio::join!(from.send(vec![7; bytes].into()), to.receive());
        sent.is_ok() && received.unwrap().is_some_and(|received| received.len() == bytes)
    }

    #[tokio::test]
    async fn requests_and_replies_are_delivered_up_to_their_size_limits() {
        let (near, far) = UnixStream::pair().unwrap();
        let (mut operator, mut node) = (Channel::operator_end(near), Channel::node_end(far));
        assert!(is_delivered(&mut operator, &mut node, REQUEST_BYTES_MAX).await);
        assert!(is_delivered(&mut node, &mut operator, REPLY_BYTES_MAX).await);
        assert!(operator.send(vec![7; REQUEST_BYTES_MAX + 1].into()).await.is_err());
        assert!(node.send(vec![7; REPLY_BYTES_MAX + 1].into()).await.is_err());
    }
}
