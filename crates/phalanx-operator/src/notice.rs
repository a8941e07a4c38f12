//! A node's notices for operators, in a form that is stable across versions.

use phalanx::Notice;
use serde::{Deserialize, Serialize};

/// A current condition of a node that operators should know about.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeNotice {
    /// The machine-readable name of the condition, such as `store-behind`. Future versions may add names.
    pub kind: String,
    /// The time when the condition began, in milliseconds since the Unix epoch by the node's clock.
    pub since_unix_ms: u64,
    /// A human-readable description of the condition and its remedy.
    pub text: String,
}

impl From<&Notice> for NodeNotice {
    fn from(notice: &Notice) -> Self {
        let (kind, since_unix_ms) = match notice {
            Notice::StoreBehind { since_unix_ms, .. } => ("store-behind", *since_unix_ms),
            Notice::Unreached { since_unix_ms, .. } => ("unreached", *since_unix_ms),
            Notice::WrongAddress { since_unix_ms, .. } => ("wrong-address", *since_unix_ms),
            Notice::NameTwice { since_unix_ms, .. } => ("name-twice", *since_unix_ms),
            Notice::NotLetIn { since_unix_ms, .. } => ("not-let-in", *since_unix_ms),
            Notice::SecretChanges { since_unix_ms, .. } => ("secret-changes", *since_unix_ms),
            Notice::SecretsUnread { since_unix_ms, .. } => ("secrets-unread", *since_unix_ms),
            Notice::Provisioning { since_unix_ms, .. } => ("provisioning", *since_unix_ms),
            Notice::WorkersRefuse { since_unix_ms, .. } => ("workers-refuse", *since_unix_ms),
            // This arm is never reached: `Notice` is non-exhaustive, but the library is always at the same
            // version as this crate.
            _ => ("other", 0),
        };
        Self { kind: kind.to_owned(), since_unix_ms, text: notice.to_string() }
    }
}
