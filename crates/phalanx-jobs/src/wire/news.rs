//! News: small messages that a control node broadcasts to every node on a best-effort basis.

use bytes::Bytes;
use phalanx_base::{Boot, NodeId};
use serde::{Deserialize, Serialize};

/// The maximum size of a news payload in bytes. News goes to every node, so send larger data as a transfer.
pub const NEWS_BYTES_MAX: usize = 64 << 10;

/// The maximum length of a broadcast message's name in bytes.
pub const NEWS_NAME_BYTES_MAX: usize = 128;

/// A news item as sent on the wire, with its origin and sequence number.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Published {
    /// The control node that published the broadcast message.
    pub origin: Boot,
    /// The broadcast message's sequence number. Numbering starts again at 1 each time the publishing node
    /// restarts.
    pub number: u64,
    /// The item's content.
    pub news: News,
}

/// The content of a message that a control node broadcasts to every node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum News {
    /// A news item defined by the application.
    User {
        /// The name of the news item that the application broadcasts, up to [`NEWS_NAME_BYTES_MAX`] bytes.
        name: String,
        /// The item's payload, up to [`NEWS_BYTES_MAX`] bytes.
        payload: Bytes,
    },
    /// A notice to control nodes that a worker will not return.
    Forget {
        /// The worker to forget.
        worker: NodeId,
    },
}

impl Published {
    /// Returns whether the name and the payload are within their length limits, which decoding does not
    /// check.
    #[must_use]
    pub fn is_within_bounds(&self) -> bool {
        match &self.news {
            News::User { name, payload } => {
                (1..=NEWS_NAME_BYTES_MAX).contains(&name.len()) && payload.len() <= NEWS_BYTES_MAX
            }
            News::Forget { .. } => true,
        }
    }
}
