//! What a node wants its people to know, in a form that outlives versions.

use phalanx::Notice;
use serde::{Deserialize, Serialize};

/// Something about a node that its people should know now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeNotice {
    /// What it is about, in a word for programs, such as `store-behind`. Later versions have further words.
    pub kind: String,
    /// Since when it is so, in milliseconds since the Unix epoch by the node's clock.
    pub since_unix_ms: u64,
    /// What is so, and what to do, for people.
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
            // The library and this protocol have one version.
            _ => ("other", 0),
        };
        Self { kind: kind.to_owned(), since_unix_ms, text: notice.to_string() }
    }
}
