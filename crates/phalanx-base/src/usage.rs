//! The resource utilization that a worker reports.

use serde::{Deserialize, Serialize};

/// A worker's resource utilization, in percent from 0 (idle) to 100 (full). A value is `None` if the worker
/// does not report it.
///
/// Values are whole percentages, because finer detail would be noise and a report is sent only when a value
/// changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Usage {
    /// The percentage of memory in use.
    pub memory_percent: Option<u8>,
    /// The percentage of CPU time in use.
    pub cpu_percent: Option<u8>,
    /// The load average per CPU as a percentage, capped at 100.
    pub load_percent: Option<u8>,
    /// The percentage of disk space in use.
    pub disk_percent: Option<u8>,
}

impl Usage {
    /// Returns whether `other` is too similar to be worth reporting: both have the same values present, and
    /// each differs by less than `percent`.
    #[must_use]
    pub fn is_near(&self, other: &Self, percent: u8) -> bool {
        let near = |one: Option<u8>, other: Option<u8>| match (one, other) {
            (Some(one), Some(other)) => one.abs_diff(other) < percent,
            (None, None) => true,
            _ => false,
        };
        near(self.memory_percent, other.memory_percent)
            && near(self.cpu_percent, other.cpu_percent)
            && near(self.load_percent, other.load_percent)
            && near(self.disk_percent, other.disk_percent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_changes_count_as_near() {
        let usage = |cpu| Usage { cpu_percent: cpu, ..Usage::default() };
        assert!(usage(Some(50)).is_near(&usage(Some(54)), 5));
        assert!(!usage(Some(50)).is_near(&usage(Some(45)), 5));
        assert!(!usage(Some(50)).is_near(&usage(None), 5));
        assert!(usage(None).is_near(&usage(None), 5));
    }
}
