//! The signals by which version 0.1.14 is distinguished from 0.1.13.

use phalanx_base::release::Release;
use phalanx_consensus::internal::Consensus;
use phalanx_node::internal::builtin_class;

builtin_class! {
    /// A second name of the runner's class. Nodes and clients of 0.1.14 take a node without it for 0.1.13.
    pub(crate) FieldsRunnerClass = "phalanx.batch-runner-fields"
}

/// Returns the oldest release that can still be a control node of this cluster. The first epoch excludes 0.1.13.
pub(crate) fn committed_release(state: &Consensus) -> Release {
    if state.local_status().has_epochs { Release::V0_1_14 } else { Release::V0_1_13 }
}
