//! Tests of whole groups in virtual time, on a simulated network and simulated disks.

mod api;
mod backups;
mod cluster;
mod disks;
mod encodings;
mod faults;
mod history;
mod modes;
mod strict;
pub(crate) mod world;
