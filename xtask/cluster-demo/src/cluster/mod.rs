//! The parent's view of the cluster, built from the nodes' notices: the current state, the conditions to wait
//! for, and the effect of each membership change.

mod change;
mod condition;
pub(crate) mod ring;
mod samples;
mod state;
mod tally;

#[cfg(test)]
pub(crate) use change::WorkerMoves;
pub(crate) use change::{Change, Changes, Kind, Snapshot};
pub(crate) use condition::{Condition, WAIT_TIMEOUT, Watch};
pub(crate) use samples::Second;
pub(crate) use state::{ClusterState, Counts};
