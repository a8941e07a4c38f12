//! Errors of the multicast strategy.

use super::announcement::ANNOUNCED_MAX;
use super::options::GroupError;

/// An error that prevents a multicast lookup or announcement.
#[derive(Debug, thiserror::Error)]
pub(super) enum MulticastError {
    #[error(
        "multicast discovery needs the cluster's key to verify beacons: give the secret or a worker's \
         credential"
    )]
    NoCluster,
    #[error("no address to announce: give the node an address that other nodes can reach")]
    NoAddress,
    #[error(
        "more than {ANNOUNCED_MAX} announcements use one multicast strategy: give each node its own strategy"
    )]
    TooMany,
    #[error("multicast is unavailable: {0}")]
    Failed(String),
    #[error(transparent)]
    Groups(#[from] GroupError),
}
