//! Resource limits for programs and the mechanisms that enforce them.

use serde::{Deserialize, Serialize};

/// The resource limits of a program and its descendants. `None` means unlimited.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// The memory limit in bytes. With a cgroup it covers all processes together. Otherwise it limits the
    /// address space of each process.
    pub memory_bytes: Option<u64>,
    /// The maximum number of processes and threads. With a cgroup it covers this task. Otherwise it covers
    /// all of the user's processes and does not apply to root.
    pub processes: Option<u64>,
    /// The CPU limit in percent of one core: 150 means one and a half cores. Requires a cgroup.
    pub cpu_percent: Option<u32>,
    /// The CPU time limit of each process in seconds.
    pub cpu_seconds: Option<u64>,
    /// The maximum number of open files per process.
    pub open_files: Option<u64>,
}

impl Limits {
    /// Returns the stricter of the two values for each limit.
    #[must_use]
    pub fn min(self, other: Self) -> Self {
        fn smaller<T: Ord>(one: Option<T>, other: Option<T>) -> Option<T> {
            match (one, other) {
                (Some(one), Some(other)) => Some(one.min(other)),
                (one, other) => one.or(other),
            }
        }
        Self {
            memory_bytes: smaller(self.memory_bytes, other.memory_bytes),
            processes: smaller(self.processes, other.processes),
            cpu_percent: smaller(self.cpu_percent, other.cpu_percent),
            cpu_seconds: smaller(self.cpu_seconds, other.cpu_seconds),
            open_files: smaller(self.open_files, other.open_files),
        }
    }
}

/// The mechanism that enforces a resource limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Means {
    /// The task's own cgroup.
    Cgroup,
    /// A per-process resource limit (rlimit).
    Rlimit,
    /// The kernel does not enforce the limit, because it is unset or needs a cgroup. A worker that isolates programs
    /// still kills one that it finds above its memory or process limit.
    Nothing,
}

/// A program's effective resource limits and how each is enforced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct InForce {
    /// The limits in effect. Each is the limit that the caller requested or the limit in the worker's policy,
    /// whichever is stricter.
    pub limits: Limits,
    /// The mechanism that enforces the memory limit.
    pub memory: Means,
    /// The mechanism that enforces the process limit.
    pub processes: Means,
    /// The mechanism that enforces the CPU percentage.
    pub cpu_percent: Means,
    /// The mechanism that enforces two limits: CPU time and the number of open files.
    pub others: Means,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn smaller_limit_applies() {
        let limits = Limits { memory_bytes: Some(10), open_files: Some(5), ..Limits::default() };
        let requested = Limits { memory_bytes: Some(20), processes: Some(3), ..Limits::default() };
        let both =
            Limits { memory_bytes: Some(10), processes: Some(3), open_files: Some(5), ..Limits::default() };
        assert_eq!(limits.min(requested), both);
    }
}
