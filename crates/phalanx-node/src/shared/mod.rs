//! State that all control nodes share: cluster formation, worker ownership, and the replicated metadata
//! tables.
//!
//! Each table has a module that declares it and defines its records. `tables` collects them, and `metadata`
//! replicates them.

pub(crate) mod certificates;
pub(crate) mod cluster;
mod failover_mode;
pub(crate) mod formation;
pub(crate) mod hosted;
pub(crate) mod locations;
pub(crate) mod metadata;
pub(crate) mod owned;
pub(crate) mod owners;
pub(crate) mod state;
pub(crate) mod sync_state;
pub(crate) mod tables;
