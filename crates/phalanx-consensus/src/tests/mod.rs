//! Tests of whole groups in virtual time, on a simulated network and simulated disks.

mod api;
mod cluster;
mod disks;
mod faults;
mod modes;
pub(crate) mod world;
