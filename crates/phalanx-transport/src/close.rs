//! The reasons for closing or losing a link, and their wire encoding.
//!
//! A QUIC close carries a code and a few bytes of detail. The codes below are part of the wire format. `0x10`
//! to `0x1f` are reserved for the handshake (see `handshake/error.rs`).

use std::fmt;

/// The first close code reserved for the handshake.
pub(crate) const HANDSHAKE_CODE_FIRST: u64 = 0x10;
/// The last close code reserved for the handshake.
pub(crate) const HANDSHAKE_CODE_LAST: u64 = 0x1f;
/// The offset added to application close codes, so that they never collide with the transport's codes.
const APPLICATION_CODE_BASE: u64 = 0x1_0000;

/// The reason why a node closes a link or its endpoint. The reason is sent to the peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CloseReason {
    /// The node no longer uses the link: its last handle and its last stream were dropped.
    Dropped,
    /// The node is shutting down.
    Shutdown,
    /// Another link to the same peer is kept instead of this one.
    Duplicate,
    /// The peer violated the protocol, for example by sending a frame above its size limit.
    Violation,
    /// The handshake was refused after one end had already considered it complete.
    NotProven,
    /// The closing node presumed the peer dead, because the peer's host reported a closed port and the peer
    /// answered no ping. A node that receives this reason was wrongly presumed dead.
    PresumedGone,
    /// A reason defined by the application.
    Application {
        /// The application's close code.
        code: u16,
        /// A human-readable description, truncated to [`CloseReason::DETAIL_BYTES_MAX`] on the wire.
        detail: String,
    },
    /// A close code that this version does not recognize.
    Unknown {
        /// The close code as received.
        code: u64,
    },
}

impl CloseReason {
    /// The maximum number of detail bytes sent. A close must fit into one minimum-size packet along with its
    /// headers.
    pub const DETAIL_BYTES_MAX: usize = 256;

    /// Returns the close code and detail bytes to send.
    pub(crate) fn encode(&self) -> (u32, &[u8]) {
        match self {
            Self::Dropped => (0, b""),
            Self::Shutdown => (1, b""),
            Self::Duplicate => (2, b""),
            Self::Violation => (3, b""),
            Self::PresumedGone => (4, b""),
            Self::NotProven => (0x1f, b""),
            Self::Application { code, detail } => {
                let cut = detail.floor_char_boundary(Self::DETAIL_BYTES_MAX);
                (APPLICATION_CODE_BASE as u32 + u32::from(*code), &detail.as_bytes()[..cut])
            }
            Self::Unknown { code } => (u32::try_from(*code).unwrap_or(u32::MAX), b""),
        }
    }

    /// Decodes the close code and detail bytes received from a peer.
    pub(crate) fn decode(code: u64, detail: &[u8]) -> Self {
        match code {
            0 => Self::Dropped,
            1 => Self::Shutdown,
            2 => Self::Duplicate,
            3 => Self::Violation,
            4 => Self::PresumedGone,
            HANDSHAKE_CODE_FIRST..=HANDSHAKE_CODE_LAST => Self::NotProven,
            _ => match code.checked_sub(APPLICATION_CODE_BASE).map(u16::try_from) {
                Some(Ok(code)) => Self::Application { code, detail: sanitize(detail) },
                _ => Self::Unknown { code },
            },
        }
    }
}

/// Makes text from a peer safe to log by truncating it and replacing control characters.
pub(crate) fn sanitize(detail: &[u8]) -> String {
    let truncated = detail.get(..CloseReason::DETAIL_BYTES_MAX).unwrap_or(detail);
    String::from_utf8_lossy(truncated).chars().map(|c| if c.is_control() { '\u{fffd}' } else { c }).collect()
}

impl fmt::Display for CloseReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Dropped => f.write_str("the node no longer uses the link"),
            Self::Shutdown => f.write_str("the node is shutting down"),
            Self::Duplicate => f.write_str("the link duplicates another link to the same peer"),
            Self::Violation => f.write_str("protocol violation"),
            Self::NotProven => f.write_str("the handshake was refused"),
            Self::PresumedGone => {
                f.write_str("the peer considers this process dead because it answered no ping")
            }
            Self::Application { code, detail } => write!(f, "{detail} (code {code})"),
            Self::Unknown { code } => {
                write!(f, "unknown reason, possibly from a newer version (code {code:#x})")
            }
        }
    }
}

/// The reason why a link ended. Data that was sent but not answered may not have arrived.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LinkLost {
    /// This node closed the link.
    #[error("this node closed the link: {0}")]
    ClosedHere(CloseReason),
    /// The peer closed the link.
    #[error("the peer closed the link: {0}")]
    ClosedByPeer(CloseReason),
    /// Nothing was received from the peer within the idle timeout.
    #[error("the peer sent nothing within the idle timeout; reconnect")]
    TimedOut,
    /// The peer's process is dead: its host reported that the port is closed, and it has answered no ping
    /// since.
    #[error("the peer's host reports that no process listens on its port any more; reconnect")]
    ProcessGone,
    /// The peer has restarted and no longer knows the link.
    #[error("the peer has restarted and does not know this link; reconnect")]
    Reset,
    /// The underlying connection failed, for example with a QUIC, TLS or TCP error.
    #[error("the underlying connection failed: {0}")]
    Carrier(String),
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn close_reasons_round_trip() {
        let application = CloseReason::Application { code: 65_535, detail: "moved".into() };
        for reason in [
            CloseReason::Dropped,
            CloseReason::Shutdown,
            CloseReason::Duplicate,
            CloseReason::Violation,
            CloseReason::PresumedGone,
            CloseReason::NotProven,
            CloseReason::Unknown { code: 9 },
            application,
        ] {
            let (code, detail) = reason.encode();
            assert_eq!(CloseReason::decode(code.into(), detail), reason);
        }
    }

    proptest! {
        #[test]
        fn decoded_close_reason_has_no_control_characters(code: u64, detail: Vec<u8>) {
            let shown = CloseReason::decode(code, &detail).to_string();
            prop_assert!(!shown.contains(char::is_control));
        }

        #[test]
        fn long_detail_is_truncated_at_char_boundary(detail in ".{0,400}") {
            let reason = CloseReason::Application { code: 1, detail: detail.clone() };
            let (_, bytes) = reason.encode();
            prop_assert!(bytes.len() <= CloseReason::DETAIL_BYTES_MAX);
            prop_assert!(detail.as_bytes().starts_with(bytes));
            prop_assert!(std::str::from_utf8(bytes).is_ok());
        }
    }
}
