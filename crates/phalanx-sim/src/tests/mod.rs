//! Tests that need the simulated disks: of stored files, and that the cluster state keeps one history.

mod disk_faults;
mod files;
mod fixture;
mod forks;
mod retention;
mod sequences;
