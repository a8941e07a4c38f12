//! A cluster's identity: its configured name and the ID that nodes derive.

use std::fmt;

use phalanx_base::{Boot, Role};

use super::secret::{KEY_BYTES, expand};
use super::text::base32;

/// The reason why a cluster name is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClusterNameError {
    /// The cluster name is empty.
    #[error("the cluster name is empty; use 1 to {} characters", CLUSTER_NAME_BYTES_MAX)]
    Empty,
    /// The cluster name is longer than [`CLUSTER_NAME_BYTES_MAX`] bytes.
    #[error("a cluster name of {length} bytes is longer than {}", CLUSTER_NAME_BYTES_MAX)]
    TooLong {
        /// The length of the name in bytes.
        length: usize,
    },
    /// The cluster name contains a character that is not allowed.
    #[error("{found:?} at byte {at} of a cluster name: only a-z, A-Z, 0-9, '.', '_' and '-' are allowed")]
    Forbidden {
        /// The invalid character.
        found: char,
        /// The byte offset of the character in the name.
        at: usize,
    },
}

/// The maximum length of a cluster name, which is sent in every handshake.
pub const CLUSTER_NAME_BYTES_MAX: usize = 64;

/// Checks that a cluster name has 1 to 64 characters from `a-z A-Z 0-9 . _ -`, like a node ID. A name from an
/// unauthenticated peer is then safe to log.
pub(crate) fn check_name(name: &str) -> Result<(), ClusterNameError> {
    if name.is_empty() {
        return Err(ClusterNameError::Empty);
    }
    if name.len() > CLUSTER_NAME_BYTES_MAX {
        return Err(ClusterNameError::TooLong { length: name.len() });
    }
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    match name.char_indices().find(|(_, c)| !allowed(*c)) {
        Some((at, found)) => Err(ClusterNameError::Forbidden { found, at }),
        None => Ok(()),
    }
}

/// The identity that this node presents to every peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalNode {
    /// The cluster name: 1 to 64 characters from `a-z A-Z 0-9 . _ -`, checked by
    /// [`Endpoint::bind`](crate::Endpoint::bind).
    pub cluster: String,
    /// This node's name and generation.
    pub boot: Boot,
    /// This node's role, which its credential must permit.
    pub role: Role,
}

/// The ID of a cluster. It is derived from the cluster name and the control nodes' public key rather than
/// generated, so nodes that start separately belong to the same cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId([u8; ClusterId::BYTES]);

impl ClusterId {
    /// The length of a cluster ID in bytes.
    pub const BYTES: usize = 16;

    pub(super) fn from_public_key(
        cluster: &str,
        control_public: &[u8; KEY_BYTES],
    ) -> Result<Self, ClusterNameError> {
        check_name(cluster)?;
        Ok(Self(*expand(b"phalanx/1 cluster id", control_public, cluster.as_bytes())))
    }

    /// Returns the ID's bytes, for storage.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8; Self::BYTES] {
        &self.0
    }

    /// Creates an ID from stored bytes.
    #[must_use]
    pub fn from_bytes(bytes: [u8; Self::BYTES]) -> Self {
        Self(bytes)
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&base32(&self.0))
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Credential, Secret, SystemEntropy};

    #[test]
    fn the_id_depends_on_name_and_secret_only() {
        let secret = Secret::generate(&SystemEntropy::new());
        let other = Secret::generate(&SystemEntropy::new());
        let id = ClusterId::derive("media", &Credential::from(&secret)).unwrap();
        assert_eq!(ClusterId::derive("media", &Credential::from(secret.worker_credential())), Ok(id));
        assert_ne!(ClusterId::derive("video", &Credential::from(&secret)), Ok(id));
        assert_ne!(ClusterId::derive("media", &Credential::from(&other)), Ok(id));
        assert_eq!(ClusterId::from_bytes(*id.as_bytes()), id);
        assert_eq!(id.to_string().len(), 26);
    }

    #[test]
    fn names_are_checked() {
        assert_eq!(check_name(""), Err(ClusterNameError::Empty));
        assert_eq!(check_name(&"x".repeat(65)), Err(ClusterNameError::TooLong { length: 65 }));
        assert_eq!(check_name("a\nb"), Err(ClusterNameError::Forbidden { found: '\n', at: 1 }));
        assert_eq!(check_name("media-2.eu_west"), Ok(()));
    }
}
