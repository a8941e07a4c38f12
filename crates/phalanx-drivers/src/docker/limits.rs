//! Resource limits for containers.

use serde::{Deserialize, Serialize};

/// A container's resource limits. `None` means unlimited.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// The memory limit in bytes for all of the container's processes. No additional swap is allowed.
    pub memory_bytes: Option<u64>,
    /// The CPU limit in percent of one core: 150 means one and a half cores.
    pub cpu_percent: Option<u32>,
    /// The maximum number of processes and threads.
    pub processes: Option<u32>,
}

impl Limits {
    /// Returns whether any limit is 0, which the daemon would treat as unlimited.
    pub(super) fn has_zero(self) -> bool {
        self.memory_bytes == Some(0) || self.cpu_percent == Some(0) || self.processes == Some(0)
    }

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
            cpu_percent: smaller(self.cpu_percent, other.cpu_percent),
            processes: smaller(self.processes, other.processes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn smaller_limit_applies() {
        let policy = Limits { memory_bytes: Some(10), processes: Some(5), cpu_percent: None };
        let requested = Limits { memory_bytes: Some(20), processes: Some(3), cpu_percent: Some(50) };
        let both = Limits { memory_bytes: Some(10), processes: Some(3), cpu_percent: Some(50) };
        assert_eq!(policy.min(requested), both);
        assert_eq!(requested.min(policy), both);
    }
}
