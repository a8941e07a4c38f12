//! Handshake errors and their wire encoding: a close code and a few bytes from which the peer reconstructs
//! the typed error.
//!
//! Errors sent before the proofs pass between unauthenticated peers. They therefore reveal no more than a
//! hello does, and the receiver may only react by abandoning the dial. A refusal that makes a node change its
//! generation is sent as a verdict, after both proofs.

use std::fmt;

use phalanx_base::{Generation, Role};
use serde::{Deserialize, Serialize};

use super::message::Hello;
use crate::trust::check_name;

/// The inclusive range of wire versions that a node supports. A link uses the highest version that both ends
/// support (see [`Link::wire`](crate::Link::wire)).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireRange {
    /// The lowest supported version.
    pub min: u16,
    /// The highest supported version.
    pub max: u16,
}

impl WireRange {
    /// The wire versions that this release of the crate supports.
    pub const SUPPORTED: Self = Self { min: 1, max: 10 };

    /// Returns the highest version in both ranges, or `None` if they do not overlap.
    #[must_use]
    pub fn common(self, other: Self) -> Option<u16> {
        let highest = self.max.min(other.max);
        (highest >= self.min.max(other.min)).then_some(highest)
    }
}

impl fmt::Display for WireRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}", self.min, self.max)
    }
}

/// The type of a handshake message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// The message that states the sender's identity.
    Hello,
    /// The signature that authenticates the sender.
    Proof,
    /// The acceptor's decision to admit or refuse the dialler.
    Verdict,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Hello => "hello",
            Self::Proof => "proof",
            Self::Verdict => "verdict",
        })
    }
}

/// The reason why a node refuses an authenticated peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// The acceptor knows a higher generation of the dialling node.
    #[error("a later run of this node is known (generation {known}); use a higher generation")]
    Stale {
        /// The latest generation of the dialling node that the acceptor knows.
        known: Generation,
    },
    /// The acceptor is overloaded.
    #[error("the peer is overloaded; try another node or retry later")]
    Busy,
    /// The node has dialled itself.
    #[error("the peer is this node itself")]
    Myself,
    /// The dialler is a worker with the same name as a control node.
    #[error("a control node has this node's name; rename the worker")]
    NameTaken,
}

/// The error message for mismatched secrets. The dialler, the acceptor and operators all see the same text,
/// because neither end knows which secret is correct.
pub(crate) const WRONG_SECRET: &str = "the secret is wrong: the two ends use different secrets; give both this cluster's secret, or give \
     a worker a credential derived from it";

/// The reason why a handshake failed. No link was established, and no other data from the peer was read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeError {
    /// A handshake message could not be decoded.
    #[error("cannot decode the peer's {expected} message")]
    Malformed {
        /// The message that was expected.
        expected: Step,
    },
    /// A handshake message arrived out of order or twice.
    #[error("the peer sent a {found} where a {expected} was expected")]
    OutOfOrder {
        /// The message that was expected.
        expected: Step,
        /// The message that was received.
        found: Step,
    },
    /// The peer reported that this node's messages were malformed or out of order.
    #[error("the peer rejected this node's handshake messages as invalid")]
    CalledInvalid,
    /// The two ends have no wire version in common.
    #[error("no wire version in common: ours {ours}, the peer's {theirs}; upgrade the older node")]
    Version {
        /// The wire versions that this node supports.
        ours: WireRange,
        /// The wire versions that the peer supports.
        theirs: WireRange,
    },
    /// The peer belongs to a cluster with a different name.
    #[error("the peer belongs to the cluster {theirs:?}, not to {ours:?}")]
    WrongCluster {
        /// The name of this node's cluster.
        ours: String,
        /// The cluster name that the peer reported.
        theirs: String,
    },
    /// The two nodes do not have the same secret.
    #[error("{WRONG_SECRET}")]
    WrongSecret,
    /// The node belongs to the cluster, but its credential does not allow the role that it claims.
    #[error("the credential does not allow the role `{claimed}` that was claimed with it")]
    RoleNotProven {
        /// The role that was claimed in the handshake.
        claimed: Role,
    },
    /// Neither end is a control node.
    #[error("neither end is a control node: workers and operators dial control nodes only")]
    NoControl,
    /// The peer has the same name and generation as this node.
    #[error("the peer is this node itself")]
    Myself,
    /// The handshake took too long.
    #[error("the handshake timed out")]
    TimedOut,
    /// Both ends authenticated, but the acceptor refused the dialler.
    #[error(transparent)]
    Refused(Refusal),
}

impl HandshakeError {
    /// Returns the close code and detail bytes that report this error to the peer.
    pub(crate) fn encode(&self) -> (u32, Vec<u8>) {
        match self {
            Self::Malformed { .. } | Self::OutOfOrder { .. } | Self::CalledInvalid => (0x10, Vec::new()),
            Self::Version { ours, .. } => (0x11, [ours.min.to_le_bytes(), ours.max.to_le_bytes()].concat()),
            Self::WrongCluster { ours, .. } => (0x12, ours.clone().into_bytes()),
            Self::WrongSecret => (0x13, Vec::new()),
            Self::RoleNotProven { .. } => (0x14, Vec::new()),
            Self::NoControl => (0x15, Vec::new()),
            Self::Myself => (0x16, Vec::new()),
            Self::TimedOut => (0x17, Vec::new()),
            Self::Refused(_) => (0x18, Vec::new()),
        }
    }

    /// Decodes a close received during the handshake into an error from this node's point of view. Returns
    /// `None` for codes outside the handshake's range. Also returns `None` for refusals, which are trusted
    /// only in a verdict message, after both ends have authenticated.
    pub(crate) fn decode(code: u64, detail: &[u8], local: &Hello) -> Option<Self> {
        Some(match (code, detail) {
            (0x10, _) => Self::CalledInvalid,
            (0x11, &[a, b, c, d]) => Self::Version {
                ours: local.wire,
                theirs: WireRange { min: u16::from_le_bytes([a, b]), max: u16::from_le_bytes([c, d]) },
            },
            (0x12, name) => Self::WrongCluster {
                ours: local.cluster.clone(),
                theirs: std::str::from_utf8(name).ok().filter(|name| check_name(name).is_ok())?.to_owned(),
            },
            (0x13, _) => Self::WrongSecret,
            (0x14, _) => Self::RoleNotProven { claimed: local.role },
            (0x15, _) => Self::NoControl,
            (0x16, _) => Self::Myself,
            (0x17, _) => Self::TimedOut,
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::close::{HANDSHAKE_CODE_FIRST, HANDSHAKE_CODE_LAST};
    use crate::handshake::message::tests::hello;
    use proptest::prelude::*;

    #[test]
    fn peer_decodes_the_matching_error() {
        let ours = hello("media", "a", Role::Worker);
        let theirs = hello("video", "b", Role::Control);
        let range = WireRange { min: 3, max: 4 };
        for (seen, decoded) in [
            (HandshakeError::Malformed { expected: Step::Hello }, HandshakeError::CalledInvalid),
            (
                HandshakeError::Version { ours: range, theirs: ours.wire },
                HandshakeError::Version { ours: ours.wire, theirs: range },
            ),
            (
                HandshakeError::WrongCluster { ours: theirs.cluster.clone(), theirs: ours.cluster.clone() },
                HandshakeError::WrongCluster { ours: "media".into(), theirs: "video".into() },
            ),
            (HandshakeError::WrongSecret, HandshakeError::WrongSecret),
            (
                HandshakeError::RoleNotProven { claimed: Role::Worker },
                HandshakeError::RoleNotProven { claimed: Role::Worker },
            ),
            (HandshakeError::NoControl, HandshakeError::NoControl),
            (HandshakeError::Myself, HandshakeError::Myself),
            (HandshakeError::TimedOut, HandshakeError::TimedOut),
        ] {
            let (code, detail) = seen.encode();
            assert!((HANDSHAKE_CODE_FIRST..HANDSHAKE_CODE_LAST).contains(&code.into()));
            assert_eq!(HandshakeError::decode(code.into(), &detail, &ours), Some(decoded));
        }
        let (code, detail) = HandshakeError::Refused(Refusal::Busy).encode();
        assert_eq!(
            HandshakeError::decode(code.into(), &detail, &ours),
            None,
            "a refusal is only valid in a verdict"
        );
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_close_does_not_panic(code: u64, detail: Vec<u8>) {
            let _ = HandshakeError::decode(code, &detail, &hello("media", "a", Role::Worker));
        }

        #[test]
        fn highest_common_version_is_chosen(a in 0_u16..6, b in 0_u16..6, c in 0_u16..6, d in 0_u16..6) {
            let ours = WireRange { min: a, max: b };
            let theirs = WireRange { min: c, max: d };
            let supports = |range: WireRange, v| (range.min..=range.max).contains(&v);
            let expected = (0..6).rev().find(|v| supports(ours, *v) && supports(theirs, *v));
            prop_assert_eq!(ours.common(theirs), expected);
            prop_assert_eq!(theirs.common(ours), expected);
        }
    }
}
