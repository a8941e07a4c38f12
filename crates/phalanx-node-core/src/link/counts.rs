//! Counts the outcomes of dials, handshakes and links by reason, for metrics.

use phalanx_transport::{CloseReason, DialError, HandshakeError, LinkLost};

use crate::runtime::tally::Tally;

/// A node's counters of lost links, dials and failed handshakes.
pub(crate) struct LinkCounts {
    /// Lost links, by reason.
    pub(crate) lost: Tally,
    /// Outgoing dials, by result.
    pub(crate) dialled: Tally,
    /// Failed incoming handshakes, by reason.
    pub(crate) refused: Tally,
}

const LOST: &[&str] = &[
    "closed_here",
    "peer_stopped",
    "closed_by_peer",
    "timed_out",
    "process_gone",
    "peer_restarted",
    "carrier_failed",
];

const DIALLED: &[&str] = &[
    "linked",
    "unreachable",
    "timed_out",
    "busy",
    "wrong_cluster",
    "wrong_secret",
    "myself",
    "refused",
    "other_version",
    "failed",
];

const REFUSED: &[&str] = &[
    "malformed",
    "other_version",
    "wrong_cluster",
    "wrong_secret",
    "role_not_proven",
    "timed_out",
    "refused",
];

impl Default for LinkCounts {
    fn default() -> Self {
        Self { lost: Tally::new(LOST), dialled: Tally::new(DIALLED), refused: Tally::new(REFUSED) }
    }
}

impl LinkCounts {
    pub(crate) fn note_lost(&self, lost: &LinkLost) {
        self.lost.increment(match lost {
            LinkLost::ClosedHere(_) => "closed_here",
            LinkLost::ClosedByPeer(CloseReason::Shutdown) => "peer_stopped",
            LinkLost::ClosedByPeer(_) => "closed_by_peer",
            LinkLost::TimedOut => "timed_out",
            LinkLost::ProcessGone => "process_gone",
            LinkLost::Reset => "peer_restarted",
            LinkLost::Carrier(_) => "carrier_failed",
        });
    }

    pub(crate) fn note_dialled<T>(&self, dialled: &Result<T, DialError>) {
        self.dialled.increment(match dialled {
            Ok(_) => "linked",
            Err(DialError::Unreachable { .. }) => "unreachable",
            Err(DialError::TimedOut) => "timed_out",
            Err(DialError::Busy) => "busy",
            Err(DialError::WrongCluster { .. }) => "wrong_cluster",
            Err(DialError::WrongSecret) => "wrong_secret",
            Err(DialError::Myself) => "myself",
            Err(DialError::Version { .. }) => "other_version",
            Err(
                DialError::Refused(_)
                | DialError::RoleNotProven { .. }
                | DialError::NoControl
                | DialError::Stale { .. }
                | DialError::NameTaken,
            ) => "refused",
            Err(DialError::Closed | DialError::Protocol(_) | DialError::Lost(_)) => "failed",
        });
    }

    pub(crate) fn note_refused(&self, error: &HandshakeError) {
        self.refused.increment(match error {
            HandshakeError::Malformed { .. }
            | HandshakeError::OutOfOrder { .. }
            | HandshakeError::CalledInvalid => "malformed",
            HandshakeError::Version { .. } => "other_version",
            HandshakeError::WrongCluster { .. } => "wrong_cluster",
            HandshakeError::WrongSecret => "wrong_secret",
            HandshakeError::RoleNotProven { .. } => "role_not_proven",
            HandshakeError::TimedOut => "timed_out",
            // A list of all nodes includes this one, so dialling itself is expected.
            HandshakeError::Myself => return,
            HandshakeError::NoControl | HandshakeError::Refused(_) => "refused",
        });
    }
}
