//! The opening frame that states a stream's purpose, and the frames of a transfer.

use bytes::Bytes;
use phalanx_base::{Fence, Generation, NodeId};
use serde::{Deserialize, Serialize};

use super::encoding::{decode, encode};
use super::{
    DecodeError, Frame, GatewayCall, GatewayCancel, GatewayOutcome, Kind, Published, TaskId, TopicsPiece,
};
use crate::outcome::Reason;

/// The first frame of every stream, which states the stream's purpose.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Opening {
    /// A lane of a session between a control node (the opener) and a worker.
    Session,
    /// A stream for calls from one control node to another.
    Peer,
    /// A stream for membership messages between control nodes.
    Gossip,
    /// A transfer into a task on the receiving worker.
    Transfer {
        /// The fencing token of the sender's session with the worker.
        fence: Fence,
        /// The generation of the worker boot that runs the task.
        generation: Generation,
        /// The task that receives the data.
        task: TaskId,
        /// The transfer's ID.
        transfer: TransferId,
    },
    /// A transfer into a task on a worker that the receiving control node hosts.
    PeerTransfer {
        /// The worker that runs the task.
        worker: NodeId,
        /// The generation of the worker boot that runs the task, set where the transfer entered the cluster.
        generation: Generation,
        /// The task that receives the data.
        task: TaskId,
        /// The transfer's ID.
        transfer: TransferId,
    },
    /// A stream of news from a control node to a connected node.
    News,
    /// A stream for the calls of a client that is not a node. Accepted only from operators.
    Gateway,
    /// A stream for metadata replication between control nodes.
    Metadata,
    /// A transfer from a task on the receiving worker. After this frame, the opener only reports what it has
    /// received.
    Fetch {
        /// The fencing token of the opener's session with the worker.
        fence: Fence,
        /// The generation of the worker boot that runs the task.
        generation: Generation,
        /// The task that sends the data.
        task: TaskId,
        /// The transfer's ID.
        transfer: TransferId,
        /// A description of the requested data, as defined by the task's class. At most
        /// [`FETCH_NOTE_BYTES_MAX`] bytes.
        note: Bytes,
    },
    /// A transfer from a task on a worker that the receiving control node hosts.
    PeerFetch {
        /// The worker that runs the task.
        worker: NodeId,
        /// The generation of the worker boot that runs the task, set where the transfer was requested.
        generation: Generation,
        /// The task that sends the data.
        task: TaskId,
        /// The transfer's ID.
        transfer: TransferId,
        /// A description of the requested data, as defined by the task's class. At most
        /// [`FETCH_NOTE_BYTES_MAX`] bytes.
        note: Bytes,
    },
    /// A stream for a worker's publications and subscriptions. This is the only stream that a worker opens.
    /// Added in wire version 4.
    Topics,
}

/// The maximum size in bytes of a fetch's note, which describes the requested data. Together with the longest
/// names, it fits within the size limit of an opening frame.
pub const FETCH_NOTE_BYTES_MAX: usize = 512;

/// The ID of a transfer to or from one task. It is unique on the control node where the transfer starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TransferId(pub u64);

/// One chunk of a transfer's data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunk(pub Bytes);

/// The sender's final message of a transfer, with the length and hash of the data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferEnd {
    /// The number of bytes sent.
    pub bytes: u64,
    /// The BLAKE3 hash of the bytes sent.
    pub blake3: [u8; 32],
}

/// The length and hash of a transfer's data, as computed by the receiver.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// The number of bytes received.
    pub bytes: u64,
    /// The BLAKE3 hash of the bytes received.
    pub blake3: [u8; 32],
}

/// A status message for a transfer: its acceptance, completion or failure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransferReply {
    /// The receiver has read all the data.
    Received(Receipt),
    /// The worker refuses the transfer for this reason.
    Refused(Reason),
    /// The task dropped the transfer before it was complete.
    Abandoned,
    /// The length or hash of the received data differs from what the sender announced.
    Corrupt,
    /// The sending task failed to read its data, with this (truncated) error message.
    Failed(String),
    /// The worker accepts the transfer. No data is sent before this reply.
    Begun,
}

macro_rules! framed {
    ($($type:ident),*) => {$(
        impl $type {
            /// Encodes this message as a frame.
            #[must_use]
            pub fn to_frame(&self) -> Frame {
                encode(Kind::$type, self)
            }

            /// Decodes this message from a frame.
            ///
            /// # Errors
            ///
            /// Returns a [`DecodeError`] if the frame is of another kind or its body cannot be decoded.
            pub fn from_frame(frame: &Frame) -> Result<Self, DecodeError> {
                if frame.kind != Kind::$type as u8 {
                    return Err(DecodeError::UnknownKind(frame.kind));
                }
                decode(Kind::$type, &frame.body)
            }
        }
    )*};
}

framed!(
    Opening,
    TransferEnd,
    TransferReply,
    Published,
    TopicsPiece,
    GatewayCall,
    GatewayCancel,
    GatewayOutcome
);

impl Chunk {
    /// Wraps this chunk in a frame.
    #[must_use]
    pub fn into_frame(self) -> Frame {
        Frame { kind: Kind::Chunk as u8, body: self.0 }
    }
}
