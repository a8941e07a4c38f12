//! Tests that the cluster state keeps one history while control nodes stop, hang, and lose or restore their disks.

mod fixture;
mod forks;
mod sequences;
