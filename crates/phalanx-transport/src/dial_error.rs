//! The error returned when a dial fails.

use std::net::SocketAddr;

use phalanx_base::{Generation, Role};

use crate::close::{CloseReason, LinkLost};
use crate::handshake::{HandshakeError, Refusal, WRONG_SECRET, WireRange};

/// An error from dialling an address. No resources of the attempt remain allocated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DialError {
    /// The socket cannot send to the address, or the host there reported twice that the port is closed.
    #[error("{address} cannot be reached from this socket: {why}")]
    Unreachable {
        /// The address that was dialled.
        address: SocketAddr,
        /// The reason why the address is unreachable.
        why: String,
    },
    /// No peer answered within the dial timeout.
    #[error("no answer in time")]
    TimedOut,
    /// The local endpoint is closed.
    #[error("this endpoint is closed")]
    Closed,
    /// The peer is overloaded or shutting down. QUIC uses the same refusal for both.
    #[error("the peer is overloaded or shutting down; try another node or retry later")]
    Busy,
    /// The peer belongs to a cluster with a different name.
    #[error("the peer belongs to the cluster {theirs:?}, not to {ours:?}")]
    WrongCluster {
        /// The name of this node's cluster.
        ours: String,
        /// The cluster name that the peer reported.
        theirs: String,
    },
    /// The peer does not have the same secret.
    #[error("{WRONG_SECRET}")]
    WrongSecret,
    /// One end claimed a role that its credential does not allow.
    #[error("the credential does not allow the role `{claimed}` that was claimed with it")]
    RoleNotProven {
        /// The role that was claimed in the handshake.
        claimed: Role,
    },
    /// Neither end is a control node.
    #[error("neither end is a control node: workers and operators dial control nodes only")]
    NoControl,
    /// The dialled address belongs to this node.
    #[error("the address leads back to this node itself")]
    Myself,
    /// The authenticated peer knows a higher generation of this node.
    #[error("the peer knows a later run of this node (generation {known}); use a higher generation")]
    Stale {
        /// The latest generation of this node that the peer knows.
        known: Generation,
    },
    /// This node is a worker, and the peer knows a control node that has the same name as this worker.
    #[error("a control node has this node's name; rename the worker")]
    NameTaken,
    /// The two ends have no wire version in common.
    #[error("no wire version in common: ours {ours}, the peer's {theirs}; upgrade the older node")]
    Version {
        /// The wire versions that this node supports.
        ours: WireRange,
        /// The wire versions that the peer supports.
        theirs: WireRange,
    },
    /// The peer violated the handshake protocol, or reported that this node did.
    #[error("the handshake failed: {0}")]
    Protocol(HandshakeError),
    /// The peer closed the connection for a reason unrelated to the handshake.
    #[error("the peer closed the connection: {0}")]
    Refused(CloseReason),
    /// The connection was lost during the handshake, or the process that answered uses a different protocol.
    #[error(transparent)]
    Lost(LinkLost),
}

impl From<HandshakeError> for DialError {
    fn from(error: HandshakeError) -> Self {
        match error {
            HandshakeError::WrongCluster { ours, theirs } => Self::WrongCluster { ours, theirs },
            HandshakeError::WrongSecret => Self::WrongSecret,
            HandshakeError::RoleNotProven { claimed } => Self::RoleNotProven { claimed },
            HandshakeError::NoControl => Self::NoControl,
            HandshakeError::Myself | HandshakeError::Refused(Refusal::Myself) => Self::Myself,
            HandshakeError::Version { ours, theirs } => Self::Version { ours, theirs },
            HandshakeError::TimedOut => Self::TimedOut,
            HandshakeError::Refused(Refusal::Stale { known }) => Self::Stale { known },
            HandshakeError::Refused(Refusal::Busy) => Self::Busy,
            HandshakeError::Refused(Refusal::NameTaken) => Self::NameTaken,
            error @ (HandshakeError::Malformed { .. }
            | HandshakeError::OutOfOrder { .. }
            | HandshakeError::CalledInvalid) => Self::Protocol(error),
        }
    }
}
