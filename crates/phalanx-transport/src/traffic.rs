//! The limits that apply to a link on every transport: stream counts, lane priorities and datagram buffers.

use phalanx_base::{Lane, Role};

/// The size of a datagram send or receive buffer, about fifty gossip packets. On overflow, the oldest
/// datagrams are dropped.
pub(crate) const DATAGRAM_BUFFER_BYTES: usize = 64 * 1024;

/// The error code of a stream that the application reset or stopped.
pub(crate) const ABORTED: u32 = 0;
/// The error code of a stream that was stopped because one of its frames was rejected.
pub(crate) const FRAME_REFUSED: u32 = 2;

/// The first wire version in which an operator may have more than 16 streams open.
const MORE_OPERATOR_STREAMS_SINCE: u16 = 8;

/// The code of a signal stream, which is sent in place of a lane code.
const SIGNAL: u8 = 0x40;

/// The kind of a stream, which its opener announces in one byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StreamKind {
    /// A stream of the application.
    Lane(Lane),
    /// A stream on which the two ends negotiate a [bulk connection](crate::bulk).
    Signal,
}

impl StreamKind {
    pub(crate) fn code(self) -> u8 {
        match self {
            Self::Lane(lane) => lane.code(),
            Self::Signal => SIGNAL,
        }
    }

    /// Returns `None` if this version does not know `code`.
    pub(crate) fn from_code(code: u8) -> Option<Self> {
        if code == SIGNAL { Some(Self::Signal) } else { Lane::from_code(code).map(Self::Lane) }
    }

    /// Returns the lane whose priority and flow control apply to the stream.
    pub(crate) fn lane(self) -> Lane {
        match self {
            Self::Lane(lane) => lane,
            Self::Signal => Lane::Control,
        }
    }
}

impl From<Lane> for StreamKind {
    fn from(lane: Lane) -> Self {
        Self::Lane(lane)
    }
}

/// Returns the priority of a lane's streams. Higher values are sent first.
pub(crate) fn priority(lane: Lane) -> i32 {
    match lane {
        Lane::Control => 3,
        Lane::Request => 2,
        Lane::Event => 1,
        Lane::Bulk => 0,
    }
}

/// The maximum number of streams that each end of a link may have open.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StreamsMax {
    pub(crate) ours: u16,
    pub(crate) theirs: u16,
}

impl StreamsMax {
    pub(crate) fn between(ours: Role, theirs: Role, wire: u16) -> Self {
        Self { ours: opened_max(theirs, ours, wire), theirs: opened_max(ours, theirs, wire) }
    }
}

/// Returns how many streams a peer with the role `theirs` may have open at a node with the role `ours`.
///
/// The limits are kept low because QUIC allocates state for each allowed stream, used or not: 86 kB per link
/// end for 1,024 streams, 21 kB for 256, and 1.4 kB for 24. Workers get few streams, because a control node
/// has thousands of links to them and they open only their session's lanes. Control nodes get more, because
/// there are only about a hundred of them.
fn opened_max(ours: Role, theirs: Role, wire: u16) -> u16 {
    match (ours, theirs) {
        (Role::Control, Role::Control) => 1024,
        (Role::Control, Role::Worker) => 24,
        (Role::Worker, _) | (_, Role::Worker) => 256,
        // Over TCP, the limit is not negotiated, and exceeding the peer's closes the link.
        (Role::Operator, _) | (_, Role::Operator) if wire < MORE_OPERATOR_STREAMS_SINCE => 16,
        // A client of batches has up to 32 requests in flight, besides its calls and transfers.
        (Role::Operator, _) | (_, Role::Operator) => 64,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operator_link_to_a_released_version_keeps_its_stream_limit() {
        for (ours, theirs) in [(Role::Operator, Role::Control), (Role::Control, Role::Operator)] {
            let limits = StreamsMax::between(ours, theirs, 7);
            assert_eq!((limits.ours, limits.theirs), (16, 16));
        }
    }
}
