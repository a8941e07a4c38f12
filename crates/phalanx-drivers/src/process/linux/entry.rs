//! The entry point of the helper processes that a worker starts from its own executable.

use std::sync::atomic::Ordering;

use super::supervisor::{LAUNCH, LIMIT, NO_NEW_PRIVILEGES, SUPERVISE, SUPERVISE_ITEMS, SUPERVISES};
use super::{items, launch, supervision};

/// Enables the calling program to act as a supervisor. Call this first in `main`, before starting a runtime
/// or any thread.
///
/// For each program that it runs, a worker starts another instance of its own executable with a special
/// argument. In such an instance, this function runs the supervisor and never returns. Otherwise it returns
/// immediately.
///
/// The Docker driver starts the watchdogs of containers that have a deadline in the same way.
pub fn supervise_if_asked() {
    #[cfg(feature = "docker")]
    crate::docker::watchdog::watch_if_asked();
    let code = match std::env::args_os().nth(1) {
        Some(argument) if argument == SUPERVISE => {
            let no_new_privileges =
                std::env::args_os().nth(2).is_some_and(|second| second == NO_NEW_PRIVILEGES);
            supervision::run(no_new_privileges)
        }
        Some(argument) if argument == LAUNCH => launch::run(),
        Some(argument) if argument == SUPERVISE_ITEMS => items::supervise(),
        Some(argument) if argument == LIMIT => items::exec_limited(),
        _ => {
            SUPERVISES.store(true, Ordering::Relaxed);
            return;
        }
    };
    std::process::exit(code);
}
