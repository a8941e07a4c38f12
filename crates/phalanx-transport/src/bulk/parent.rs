//! What a bulk connection needs from the link to which it belongs.

use std::time::Duration;

use futures_util::future::BoxFuture;

use super::{BulkSlot, SignalStream};
use crate::bulk::auth::{KEY_BYTES, Name};
use crate::close::LinkLost;
use crate::link_error::StreamError;
use crate::mux::carrier::Route;

/// A link that can have a bulk connection. The futures that it returns do not keep the link open.
pub(crate) trait ParentLink: Send + Sync {
    fn bulk(&self) -> &BulkSlot;

    /// Returns the address and the transport with which the bulk connection is dialled.
    fn bulk_route(&self) -> Route;

    /// Derives the key for the bulk connection `name`. Only the two ends of the link can derive it.
    fn bulk_key(&self, name: &Name) -> Option<[u8; KEY_BYTES]>;

    /// Opens a signal stream. Returns `None` if the link is lost.
    fn open_signal(&self) -> BoxFuture<'static, Option<SignalStream>>;

    fn round_trip(&self) -> Duration;

    fn ping(&self);

    /// Returns whether this end has closed the link or is closing it.
    fn is_closing(&self) -> bool;

    fn close_reason(&self) -> Option<LinkLost>;

    /// Completes when the link has ended.
    fn ended(&self) -> BoxFuture<'static, ()>;

    /// Converts an error of a stream on the bulk connection for the caller, distinguishing the loss of the
    /// link from the loss of the bulk connection alone.
    fn bulk_error(&self, error: StreamError) -> StreamError {
        match (error, self.close_reason()) {
            (StreamError::Link(_), Some(lost)) => StreamError::Link(lost),
            // The peer is closing the link, and the close arrived on the bulk connection first.
            (StreamError::Link(lost @ LinkLost::ClosedByPeer(_)), None) => StreamError::Link(lost),
            (StreamError::Link(_), None) => StreamError::AnnexLost,
            (error, _) => error,
        }
    }
}
