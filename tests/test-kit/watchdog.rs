//! Ends a test executable in which a test hangs. libtest has no timeout of its own.

use std::cell::OnceCell;
use std::io::Write;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

thread_local! {
    /// Dropped when the test's thread exits, which ends the watchdog.
    static RUNNING: OnceCell<SyncSender<()>> = const { OnceCell::new() };
}

/// Returns the timeout of a whole test. The slowest tests take about a minute on an idle machine, and the slowest
/// ignored tests take twelve.
pub(crate) fn test_timeout() -> Duration {
    let runs_ignored = std::env::args_os().any(|word| word == "--ignored" || word == "--include-ignored");
    Duration::from_secs(if runs_ignored { 40 * 60 } else { 15 * 60 })
}

/// Reports the current test and exits the process, unless the test ends in time. Fixtures call this function to
/// cover the waits that have no deadline of their own. It has no effect on a thread that does not run a test.
pub fn start_watchdog() {
    // libtest names a thread after its test, and the thread names of tokio and Phalanx contain a hyphen.
    let thread = std::thread::current();
    let Some(test) = thread.name().filter(|name| *name != "main" && !name.contains('-')) else { return };

    let start = || {
        let (running, ended) = sync_channel(0);
        let timeout = test_timeout();
        let report = format!("test {test} has not ended within {timeout:?}; exiting\n");
        std::thread::spawn(move || {
            if ended.recv_timeout(timeout) == Err(RecvTimeoutError::Timeout) {
                // libtest would capture the output of `eprintln!`.
                let _ = std::io::stderr().write_all(report.as_bytes());
                std::process::exit(101);
            }
        });
        running
    };
    RUNNING.with(|running| {
        running.get_or_init(start);
    });
}
