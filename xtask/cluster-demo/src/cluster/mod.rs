//! The parent's view of the cluster, built from the nodes' notices: the current state, the conditions to wait
//! for, and the effect of each membership change.

mod awaited;
mod board;
mod change;
mod samples;
mod tally;

pub(crate) use awaited::{Awaited, PATIENCE, Watch};
pub(crate) use board::{Board, Counts};
#[cfg(test)]
pub(crate) use change::WorkerMoves;
pub(crate) use change::{Change, Changes, Kind, Snapshot};
pub(crate) use samples::Second;
