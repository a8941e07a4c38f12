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
    /// A stream that carries one lane (traffic class) of the session between a control node and a worker. The
    /// control node opens it.
    Session,
    /// A stream for calls from one control node to another.
    Peer,
    /// A stream for membership messages between control nodes.
    Gossip,
    /// A transfer into a task on the receiving worker.
    Transfer {
        /// The fencing token of the sender's session with the worker.
        fence: Fence,
        /// The generation of the worker process that runs the task.
        generation: Generation,
        /// The task that receives the data.
        task: TaskId,
        /// The transfer's ID.
        transfer: TransferId,
    },
    /// Opens a transfer of data to a task. The task runs on a worker that is hosted by the control node that
    /// receives this frame.
    PeerTransfer {
        /// The worker that runs the task.
        worker: NodeId,
        /// The generation of the worker process that runs the task. It is set by the node at which the
        /// transfer entered the cluster.
        generation: Generation,
        /// The task that receives the data.
        task: TaskId,
        /// The transfer's ID.
        transfer: TransferId,
    },
    /// A stream on which a control node sends broadcast messages to a connected node.
    News,
    /// A stream for the calls of a client that is not a node. Accepted only from operators.
    Gateway,
    /// A stream for metadata replication between control nodes.
    Metadata,
    /// Opens a transfer of data from a task on the worker that receives this frame. Afterwards, the side that
    /// opened the stream only reports what it has received.
    Fetch {
        /// The fencing token of the session between the worker and the node that opens the stream.
        fence: Fence,
        /// The generation of the worker process that runs the task.
        generation: Generation,
        /// The task that sends the data.
        task: TaskId,
        /// The transfer's ID.
        transfer: TransferId,
        /// A description of the requested data, as defined by the task's class. At most
        /// [`FETCH_NOTE_BYTES_MAX`] bytes.
        note: Bytes,
    },
    /// Opens a transfer of data from a task. The control node that receives this frame hosts the task's
    /// worker.
    PeerFetch {
        /// The worker that runs the task.
        worker: NodeId,
        /// The generation of the worker process that runs the task. The node where the transfer was requested
        /// sets this field.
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
