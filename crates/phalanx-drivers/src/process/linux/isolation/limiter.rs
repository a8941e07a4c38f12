//! Enforces the limits on memory and processes without a cgroup, on a thread of the supervisor.
//!
//! Rlimits do not fit a shared worker: they count reserved address space, and the processes of all its users together.

use std::fmt;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};

use crate::items::lock;
use crate::process::linux::usage::{anonymous_memory, descendants, footprint};

/// The time between two samples, and what each process adds to it, which bounds the cost for a large tree.
const INTERVAL: Duration = Duration::from_millis(200);
const INTERVAL_PER_PROCESS: Duration = Duration::from_millis(2);

/// The limits on all descendants of a supervisor together.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::process) struct SampledLimits {
    pub(in crate::process) memory_bytes: Option<u64>,
    pub(in crate::process) processes: Option<u64>,
}

/// The reason why a limiter has killed a program.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(in crate::process) enum Excess {
    Memory { used: u64, limit: u64 },
    Processes { limit: u64 },
}

impl fmt::Display for Excess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Memory { used, limit } => {
                write!(
                    f,
                    "the program used {} MiB of memory, and its limit is {} MiB",
                    used.div_ceil(1 << 20),
                    limit >> 20
                )
            }
            Self::Processes { limit } => {
                write!(f, "the program exceeded its limit of {limit} processes and threads")
            }
        }
    }
}

impl SampledLimits {
    fn check(self, processes: &[u64]) -> Option<Excess> {
        let (threads, resident) = footprint(processes);
        if let Some(limit) = self.processes.filter(|limit| threads > *limit) {
            return Some(Excess::Processes { limit });
        }
        let limit = self.memory_bytes.filter(|limit| resident > *limit)?;
        let used = anonymous_memory(processes, limit);
        (used > limit).then_some(Excess::Memory { used, limit })
    }
}

#[derive(Debug, Clone, Default)]
pub(in crate::process) struct Limiter(Arc<Mutex<Option<Excess>>>);

impl Limiter {
    /// Starts a thread that kills the descendants of this process whenever they exceed a limit.
    pub(in crate::process) fn start(limits: SampledLimits) -> io::Result<Self> {
        let limiter = Self::default();
        if limits != SampledLimits::default() {
            let shared = limiter.clone();
            std::thread::Builder::new().spawn(move || {
                loop {
                    std::thread::sleep(INTERVAL + INTERVAL_PER_PROCESS * shared.enforce(limits) as u32);
                }
            })?;
        }
        Ok(limiter)
    }

    /// Returns the number of processes.
    fn enforce(&self, limits: SampledLimits) -> usize {
        // The lock keeps the verdict on one item from reaching the slot's next item.
        let mut excess = lock(&self.0);
        let processes = descendants("self");
        *excess = excess.or_else(|| limits.check(&processes));
        if excess.is_some() {
            let pids = processes.iter().filter_map(|pid| Pid::from_raw((*pid).try_into().ok()?));
            pids.for_each(|pid| _ = kill_process(pid, Signal::KILL));
        }
        processes.len()
    }

    /// Returns why a program whose processes are all gone was killed, if it was.
    pub(in crate::process) fn take(&self) -> Option<Excess> {
        lock(&self.0).take()
    }
}
