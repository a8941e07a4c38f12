//! Conversion of quinn's connection errors to this crate's errors.

use quinn::{ConnectionError, TransportErrorCode, VarInt};

use crate::close::{CloseReason, LinkLost, sanitize};
use crate::dial_error::DialError;

/// Converts quinn's connection error to the reason why the link was lost. Use it only for a connection that
/// this end did not close deliberately.
pub(crate) fn link_lost(error: &ConnectionError) -> LinkLost {
    match error {
        ConnectionError::LocallyClosed => LinkLost::ClosedHere(CloseReason::Shutdown),
        ConnectionError::ApplicationClosed(close) => {
            LinkLost::ClosedByPeer(CloseReason::decode(VarInt::into_inner(close.error_code), &close.reason))
        }
        ConnectionError::TimedOut => LinkLost::TimedOut,
        ConnectionError::Reset => LinkLost::Reset,
        // The text includes data from the peer, which may be unauthenticated.
        error => LinkLost::Carrier(sanitize(error.to_string().as_bytes())),
    }
}

impl From<ConnectionError> for DialError {
    fn from(error: ConnectionError) -> Self {
        match &error {
            ConnectionError::TimedOut => Self::TimedOut,
            ConnectionError::LocallyClosed => Self::Closed,
            ConnectionError::ConnectionClosed(close)
                if close.error_code == TransportErrorCode::CONNECTION_REFUSED =>
            {
                Self::Busy
            }
            error => match link_lost(error) {
                LinkLost::ClosedByPeer(reason) => Self::Refused(reason),
                lost => Self::Lost(lost),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn peer_close_reason_cannot_inject_log_lines() {
        let close = quinn::ConnectionClose {
            error_code: TransportErrorCode::NO_ERROR,
            frame_type: None,
            reason: Bytes::from_static(b"x\n2026-01-01 ERROR all is lost\x1b[2J"),
        };
        let shown = link_lost(&ConnectionError::ConnectionClosed(close)).to_string();
        assert!(shown.contains("all is lost") && !shown.contains(char::is_control), "{shown:?}");
    }
}
