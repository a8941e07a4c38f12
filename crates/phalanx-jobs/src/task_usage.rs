//! The CPU time and memory that a running task uses.

use serde::{Deserialize, Serialize};

/// The latest measurement of a task's processes. The fields define the wire format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskUsage {
    /// The total user and system CPU time in milliseconds.
    pub cpu_ms: u64,
    /// The CPU usage since the previous measurement, in thousandths of a core. `None` if there was none.
    pub millicores: Option<u32>,
    /// The resident memory in bytes.
    pub memory_bytes: u64,
}
