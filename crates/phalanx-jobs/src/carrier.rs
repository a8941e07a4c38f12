//! The interface that the I/O drivers need from a link: streams of frames, and closing. This crate is
//! independent of the transport.

use futures_util::future::BoxFuture;
use phalanx_base::{Boot, Lane, Role};

use crate::session::LinkNumber;
use crate::wire::Frame;

/// The error returned when a link or one of its streams is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the link is lost")]
pub struct CarrierLost;

/// One bidirectional stream of frames.
pub struct Stream {
    /// The sending half of the stream.
    pub sink: Box<dyn FrameSink>,
    /// The receiving half of the stream.
    pub source: Box<dyn FrameSource>,
}

phalanx_base::opaque_debug!(Stream);

/// The sending half of a stream.
pub trait FrameSink: Send {
    /// Sends frames in order and waits until the transport has accepted them. If the future is dropped, some
    /// of them may have been sent.
    fn send<'a>(&'a mut self, frames: &'a [Frame]) -> BoxFuture<'a, Result<(), CarrierLost>>;
    /// Closes the sending half, signaling that no more frames follow.
    fn finish(&mut self);
}

/// The receiving half of a stream.
pub trait FrameSource: Send {
    /// Receives the next frame, enforcing the size limit of its kind. Returns `None` at the end of the
    /// stream. Cancellation safe.
    fn next(&mut self) -> BoxFuture<'_, Result<Option<Frame>, CarrierLost>>;
    /// Returns the next frame if it is already buffered, without waiting or reading. An invalid frame yields
    /// `None`, and the following call to [`next`](Self::next) reports the error.
    fn ready(&mut self) -> Option<Frame> {
        None
    }
}

/// An authenticated link.
pub trait Carrier: Send + Sync + 'static {
    /// Returns the link's number.
    fn id(&self) -> LinkNumber;
    /// Returns the authenticated identity of the peer.
    fn peer(&self) -> &Boot;
    /// Returns the authenticated role of the peer.
    fn role(&self) -> Role;
    /// Returns the negotiated wire version. Do not send a frame or stream header that was introduced in a
    /// later version, because the peer would close the link.
    fn wire(&self) -> u16 {
        1
    }
    /// Returns the number of link-level acknowledgements received from the peer's process itself. While the
    /// number grows, the process is alive. Returns `None` if something else acknowledges on the process's
    /// behalf, as the kernel does for TCP.
    fn acknowledged(&self) -> Option<u64> {
        None
    }
    /// Returns whether the peer, a control node, may claim this node's worker and call the workers that it hosts.
    #[doc(hidden)]
    fn is_trusted(&self) -> bool {
        true
    }
    /// Opens a stream on the given lane (traffic class) of the link.
    fn open(&self, lane: Lane) -> BoxFuture<'static, Result<Stream, CarrierLost>>;
    /// Hints that either end will soon open a stream on [`Lane::Bulk`].
    fn prepare_bulk(&self) {}
    /// Closes the link and all its streams.
    fn close(&self, why: &str);
}
