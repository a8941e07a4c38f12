//! An outgoing frame of a core, with its link and lane.

use phalanx_base::Lane;

use crate::session::LinkNumber;
use crate::wire::Frame;

/// A frame that a state machine asks its I/O driver to send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transmit {
    /// The link to send the frame on.
    pub link: LinkNumber,
    /// The lane to send the frame on.
    pub lane: Lane,
    /// The encoded message.
    pub frame: Frame,
}
