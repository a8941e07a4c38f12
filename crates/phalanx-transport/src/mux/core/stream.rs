//! The state of one multiplexed stream at one end.

use phalanx_base::Lane;

use crate::mux::windows::{BulkScale, stream_window};
use crate::traffic::StreamKind;

/// The number of bytes, in both directions together, from which a stream counts as a large transfer.
const LARGE_BYTES_MIN: u64 = 256 * 1024;

/// The state of a stream's sending half.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SendState {
    Open,
    /// No more data will be written, and the finish frame has not been sent yet.
    Finishing,
    /// The stream was reset with this code, and the reset frame has not been sent yet.
    Resetting(u32),
    /// The finish or reset frame has been sent.
    Closed,
}

/// The state of a stream's receiving half.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReceiveState {
    Open,
    /// The application has stopped reading, so incoming data is discarded.
    Stopped,
    /// The peer's finish or reset frame has arrived.
    Closed,
}

#[derive(Debug)]
pub(super) struct Stream {
    pub(super) lane: Lane,
    /// Whether this version knows the stream's lane. Data on an unknown lane is not counted for flow control.
    pub(super) is_known: bool,
    pub(super) is_ours: bool,
    /// The kind to announce in the open frame, until that frame is sent.
    pub(super) unannounced: Option<StreamKind>,
    pub(super) sending: SendState,
    /// The number of bytes waiting to be sent.
    pub(super) queued: u64,
    /// The number of additional bytes that the peer will accept.
    pub(super) send_credit: u64,
    pub(super) receiving: ReceiveState,
    /// The number of additional bytes that the peer may send.
    pub(super) receive_credit: u64,
    /// The number of bytes read but not yet returned to the peer as credit.
    pub(super) grant: u32,
    /// The error code of a pending stop frame, which asks the peer to stop sending on this stream.
    pub(super) stop: Option<u32>,
    /// Whether the stream is in the queue of streams with a control frame to send.
    pub(super) is_urgent: bool,
    /// Whether the stream is in its lane's queue of streams with data to send.
    pub(super) is_ready: bool,
    /// The number of bytes written and received.
    carried: u64,
}

impl Stream {
    pub(super) fn new(kind: StreamKind, is_ours: bool, scale: BulkScale) -> Self {
        let lane = kind.lane();
        let window = u64::from(stream_window(lane));
        Self {
            lane,
            is_known: true,
            is_ours,
            unannounced: is_ours.then_some(kind),
            sending: SendState::Open,
            queued: 0,
            send_credit: window,
            receiving: ReceiveState::Open,
            receive_credit: window,
            grant: scale.extra_credit(lane, stream_window(lane)),
            stop: None,
            is_urgent: false,
            is_ready: false,
            carried: 0,
        }
    }

    /// Counts bytes that were written or received. Returns whether they have made the stream large.
    pub(super) fn carry(&mut self, bytes: u64) -> bool {
        let was_large = self.is_large();
        self.carried += bytes;
        !was_large && self.is_large()
    }

    pub(super) fn is_large(&self) -> bool {
        self.carried >= LARGE_BYTES_MIN
    }

    /// Returns whether the stream has queued data and the credit to send some of it.
    pub(super) fn may_send(&self) -> bool {
        self.queued > 0
            && self.send_credit > 0
            && matches!(self.sending, SendState::Open | SendState::Finishing)
    }

    /// Returns whether the stream has a control frame to send. Control frames need no flow-control credit.
    pub(super) fn has_urgent(&self) -> bool {
        let ends = match self.sending {
            SendState::Finishing => self.queued == 0,
            SendState::Resetting(_) => true,
            SendState::Open | SendState::Closed => false,
        };
        self.unannounced.is_some() || self.stop.is_some() || ends || self.has_grant()
    }

    /// Returns whether there is flow-control credit to grant to the peer. The peer needs none after it has
    /// ended the stream.
    pub(super) fn has_grant(&self) -> bool {
        self.grant > 0 && self.receiving == ReceiveState::Open
    }

    /// Returns whether both halves have ended and no control frame remains to be sent.
    pub(super) fn is_closed(&self) -> bool {
        self.sending == SendState::Closed && self.receiving == ReceiveState::Closed && self.stop.is_none()
    }
}
