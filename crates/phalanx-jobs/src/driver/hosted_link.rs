//! Direct access to a hosted worker's link, for transfers that bypass its proxy.

use std::sync::Arc;

use phalanx_base::{Fence, Generation};

use crate::carrier::Carrier;

/// The link to a hosted worker, with the fence and generation that a transfer's opening frame must carry.
pub(super) struct HostedLink {
    pub(super) carrier: Arc<dyn Carrier>,
    pub(super) fence: Fence,
    pub(super) generation: Generation,
}
