//! The wire protocol: its messages, and the table of rules about who may send each kind.
//!
//! The table is the protocol's only access control. A frame is refused before its body is decoded if its kind
//! is not in the table, or if it comes from the wrong end, arrives on the wrong lane or exceeds its size
//! limit.

mod call;
#[cfg(feature = "tokio")]
mod changes;
mod claim;
mod class_name;
mod encoding;
mod event;
mod extended;
mod gateway;
mod handover;
mod heartbeat;
mod ids;
mod instance;
mod listing;
mod location;
mod message;
mod news;
mod opening;
#[cfg(feature = "tokio")]
mod relay;
mod table;
mod topics;
mod traced;

pub(crate) use call::remaining_ms;
pub use call::{Call, Cancel, Forward, ForwardCancel, ForwardOutcome, OnDisconnect, OutcomeOf, Verb};
#[cfg(feature = "tokio")]
pub(crate) use changes::{ChangeCursor, Changes, ListReply, ListRequest, WorkerDetails};
pub use claim::{Attach, Attached, Nack, Redirect, Release, StandDown, Standby, Stranded, TaskSnapshot};
pub(crate) use encoding::to_bytes;
pub(crate) use event::LOG_OPENINGS_SINCE;
pub use event::{Ack, Ending, EventBody, EventEntry};
pub use gateway::{GatewayCall, GatewayCancel, GatewayOutcome};
pub use handover::{
    CursorsDigest, Declined, HandoverToken, OFFER_STATES_BYTES_MAX, Offer, TaskState, Wanted,
};
pub use heartbeat::{Beat, Gauge, Report};
pub use ids::{CallId, CallIdError, ClassId, CommandStream, TaskId};
pub use instance::{INSTANCE_NAME_BYTES_MAX, Instance, InstanceError, JOB_NAME_BYTES_MAX};
pub use listing::{HostedWorker, List, Listed, PAGE_BYTES_MAX};
pub use location::{Hosting, Locate, Located};
pub use message::Message;
pub use news::{NEWS_BYTES_MAX, NEWS_NAME_BYTES_MAX, News, Published};
pub use opening::{Chunk, FETCH_NOTE_BYTES_MAX, Opening, Receipt, TransferEnd, TransferId, TransferReply};
#[cfg(feature = "tokio")]
pub(crate) use relay::{RELAYS_SINCE, RelayHeader};
pub use table::{Direction, FRAME_RULES, FrameRule, Kind, rule};
pub use topics::{TOPICS_PIECE_BYTES_MAX, TOPICS_ROOM_BYTES, TopicsPiece, TopicsSays};
pub(crate) use traced::TRACES_SINCE;
pub use traced::TracedFrame;
/// The former name of [`ClassId`].
#[deprecated(since = "0.1.4", note = "renamed to `ClassId`")]
pub type ClassName = ClassId;
/// The former name of [`EventEntry`].
#[deprecated(since = "0.1.3", note = "renamed to `EventEntry`")]
pub type Event = EventEntry;

use bytes::Bytes;

/// An encoded message: its kind and its body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// The frame's [`Kind`] as a byte.
    pub kind: u8,
    /// The frame's body: postcard or raw bytes, depending on the kind.
    pub body: Bytes,
}

/// Why a frame cannot be decoded as a message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The frame's kind is unknown, or is not one that the decoder expects.
    #[error("unknown message kind {0}: the peer uses a newer protocol version or sent invalid data")]
    UnknownKind(u8),
    /// The frame's body is not a valid encoding for its kind.
    #[error("cannot decode the body of the {0:?} message")]
    Body(Kind),
}

/// The maximum size of a request, reply, task input, command, event or output, in bytes. Larger data must be
/// sent as a transfer. One megabyte takes about 10 ms on a gigabit link, which is about as long as other
/// messages on the same stream can wait.
pub const PAYLOAD_BYTES_MAX: usize = 1 << 20;

/// The maximum size of a transfer chunk in bytes. It is large enough to make the frame header negligible, and
/// small enough to keep a window of chunks cheap.
pub const CHUNK_BYTES_MAX: usize = 256 << 10;

/// The maximum size in bytes of a checkpoint of an event handler's state. A worker stores one checkpoint per
/// task.
pub const CHECKPOINT_BYTES_MAX: usize = 64 << 10;
