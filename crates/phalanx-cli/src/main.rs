//! The `phalanx` executable.

use std::process::ExitCode;

/// The global allocator. Calls allocate and free a lot of memory across threads, and take about 10% less time
/// with mimalloc.
#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    phalanx_cli::main()
}
