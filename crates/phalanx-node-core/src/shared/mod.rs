//! State that all control nodes share: cluster formation, worker ownership, the gossiped `metadata` with its
//! `tables`, and the durable `records`, which live in the cluster `state`.

pub(crate) mod certificates;
pub(crate) mod cluster;
pub(crate) mod formation;
pub(crate) mod hosted;
pub(crate) mod locations;
pub(crate) mod metadata;
pub(crate) mod owned;
pub(crate) mod owners;
mod quota_floor;
pub(crate) mod records;
pub(crate) mod releases;
pub(crate) mod state;
pub(crate) mod sync_state;
pub(crate) mod tables;
