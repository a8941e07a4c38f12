//! The messages that tunnel MQTT traffic between a worker and its control node.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The maximum number of MQTT bytes in one [`TopicsPiece`].
pub const TOPICS_PIECE_BYTES_MAX: usize = 64 << 10;

/// The initial flow control credit, in bytes, for MQTT data sent to a client on a new connection.
pub const TOPICS_ROOM_BYTES: u32 = 1 << 20;

/// A message between one of a worker's MQTT clients and the worker's control node. All clients of a worker
/// share one stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicsPiece {
    /// The number that identifies the client on its worker.
    pub client: u32,
    /// The message's content.
    pub says: TopicsSays,
}

/// The content of a [`TopicsPiece`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TopicsSays {
    /// The next bytes of the tunnelled MQTT connection, at most [`TOPICS_PIECE_BYTES_MAX`]. Bytes from the
    /// client can also open a new connection.
    Bytes(Bytes),
    /// The sender has closed the tunnelled MQTT connection. From the control node, this is the last message
    /// of that connection, and the client can then start a new one.
    End,
    /// The client can accept this many more bytes.
    Room(u32),
}
