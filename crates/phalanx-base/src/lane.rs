//! Priority classes of the streams on a link.

use serde::{Deserialize, Serialize};

/// A priority class of streams on a link. Separate priorities keep large transfers from delaying small
/// messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Lane {
    /// One bidirectional stream for heartbeats, status, fences and acknowledgements.
    Control,
    /// A few framed streams for small requests, commands and their outcomes.
    Request,
    /// Ordered events from a worker to a control node.
    Event,
    /// Large transfers, with one stream each.
    Bulk,
}

impl Lane {
    /// All lanes, highest priority first.
    pub const ALL: [Lane; 4] = [Lane::Control, Lane::Request, Lane::Event, Lane::Bulk];

    /// Returns the byte that identifies this lane on the wire.
    #[must_use]
    pub fn code(self) -> u8 {
        match self {
            Lane::Control => 1,
            Lane::Request => 2,
            Lane::Event => 3,
            Lane::Bulk => 4,
        }
    }

    /// Returns the lane that `code` identifies on the wire, or `None` if the code is unknown.
    #[must_use]
    pub fn from_code(code: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|lane| lane.code() == code)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lane_codes_decode() {
        for code in 0..=u8::MAX {
            assert_eq!(Lane::from_code(code).map(Lane::code), (1..=4).contains(&code).then_some(code));
        }
    }
}
