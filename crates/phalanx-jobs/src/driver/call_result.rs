//! The result of a call, independent of where it entered the cluster.

use phalanx_base::Generation;

use crate::outcome::Outcome;
use crate::wire::CallId;

/// A call's outcome, with the call ID and worker generation that were used.
pub(super) struct CallResult {
    pub(super) id: CallId,
    pub(super) generation: Option<Generation>,
    pub(super) outcome: Outcome,
}
