//! The rules that Phalanx adds to Raft, as pure functions: which group a node belongs to, and which members
//! vote.

pub(crate) mod anchor;
pub(crate) mod announcement;
pub(crate) mod fork;
pub(crate) mod group;
pub(crate) mod handover;
pub(crate) mod history;
pub(crate) mod lifecycle;
pub(crate) mod tally;
pub(crate) mod voters;

#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;
