//! The errors of a link's streams and datagrams.

use crate::close::LinkLost;
use crate::frame::FrameError;

/// The reason why a stream ended abnormally. The link may still be open.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StreamError {
    /// The stream's link has ended.
    #[error(transparent)]
    Link(LinkLost),
    /// The bulk connection that carried this stream was lost. The link is still open, so a new stream can be
    /// opened.
    #[error(
        "the bulk connection that carried this stream was lost, but the link is still open; open \
         another stream"
    )]
    AnnexLost,
    /// The peer reset the stream. The last data that it sent may be missing.
    #[error("the peer reset this stream")]
    Reset,
    /// The peer stopped reading the stream. It may not have read the last data sent.
    #[error("the peer stopped reading this stream")]
    Stopped,
    /// The stream was finished, reset or dropped on this side.
    #[error("this stream was already closed locally")]
    Finished,
    /// The stream ended in the middle of a frame.
    #[error("the stream ended inside a frame")]
    Truncated,
    /// A frame was rejected. When receiving, the rest of the stream is not read. When sending, nothing was
    /// sent.
    #[error(transparent)]
    Frame(#[from] FrameError),
}

/// The reason why a datagram was not sent. A datagram that was sent can still be lost in transit.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DatagramError {
    /// The datagram does not fit into a packet.
    #[error("a datagram of {bytes} bytes exceeds this link's current limit of {bytes_max}")]
    TooLarge {
        /// The length of the datagram.
        bytes: usize,
        /// The link's current maximum datagram size.
        bytes_max: usize,
    },
    /// The peer does not accept datagrams.
    #[error("the peer does not accept datagrams")]
    Unsupported,
    /// The link has ended.
    #[error(transparent)]
    Link(LinkLost),
}
