//! The command-line options for a program's resource limits.

use clap::Args;
use phalanx_drivers::process::Limits;

use crate::size::Size;

/// Resource limits of a program, which can only be lower than those in the worker's configuration.
#[derive(Debug, Args)]
pub(crate) struct LimitArguments {
    /// Memory limit, such as 512MiB
    #[arg(long, value_name = "BYTES", help_heading = "Limits")]
    memory: Option<Size>,
    /// Maximum number of processes
    #[arg(long, value_name = "NUMBER", help_heading = "Limits")]
    processes: Option<u64>,
    /// CPU limit in percent; 100 is one core
    #[arg(long, value_name = "NUMBER", help_heading = "Limits")]
    cpu_percent: Option<u32>,
    /// CPU time limit per process, in seconds
    #[arg(long, value_name = "NUMBER", help_heading = "Limits")]
    cpu_seconds: Option<u64>,
    /// Maximum number of open files per process
    #[arg(long, value_name = "NUMBER", help_heading = "Limits")]
    open_files: Option<u64>,
}

impl LimitArguments {
    pub(super) fn limits(&self) -> Limits {
        Limits {
            memory_bytes: self.memory.map(|size| size.0),
            processes: self.processes,
            cpu_percent: self.cpu_percent,
            cpu_seconds: self.cpu_seconds,
            open_files: self.open_files,
        }
    }
}
