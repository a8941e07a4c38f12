//! A simulated machine: the state that outlives the processes on it.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering};

use phalanx_base::Role;

use super::clock::{Clock, SimWallClock};
use super::disk::Disk;
use super::dns::SimResolver;

pub(crate) struct Machine {
    pub(crate) role: Role,
    pub(crate) ip: IpAddr,
    pub(crate) disk: Arc<Disk>,
    pub(crate) time: Arc<SimWallClock>,
    pub(crate) resolver: Arc<SimResolver>,
    boots: AtomicU64,
    lost_disks: AtomicUsize,
    /// The number of graceful stops that have begun.
    leaves: AtomicUsize,
    /// The number of active faults that keep this machine's node from starting.
    holds: AtomicU32,
}

impl Machine {
    pub(crate) fn new(role: Role, ip: IpAddr, clock: Clock, resolver: Arc<SimResolver>) -> Self {
        Self {
            role,
            ip,
            disk: Arc::default(),
            time: Arc::new(SimWallClock::new(clock)),
            resolver,
            boots: AtomicU64::new(0),
            lost_disks: AtomicUsize::new(0),
            leaves: AtomicUsize::new(0),
            holds: AtomicU32::new(0),
        }
    }

    pub(crate) fn next_boot(&self) -> u64 {
        self.boots.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn lose_disk(&self) {
        self.disk.wipe();
        self.lost_disks.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn lost_disks(&self) -> usize {
        self.lost_disks.load(Ordering::Relaxed)
    }

    pub(crate) fn count_leave(&self) {
        self.leaves.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn leaves(&self) -> usize {
        self.leaves.load(Ordering::Relaxed)
    }

    /// Prevents the node from starting until [`release`](Self::release) has been called once for each hold.
    pub(crate) fn hold(&self) {
        self.holds.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn release(&self) {
        self.holds.fetch_sub(1, Ordering::Relaxed);
    }

    pub(crate) fn is_held(&self) -> bool {
        self.holds.load(Ordering::Relaxed) > 0
    }
}
