//! Captures the warnings and errors that all nodes in this process log.

use test_kit::Logs;

/// Returns the captured log of this process, which starts with the first call. Tests run in parallel, so each must
/// filter by the names of its own nodes.
pub fn logs() -> Logs {
    Logs::install("warn");
    Logs::of_process()
}
