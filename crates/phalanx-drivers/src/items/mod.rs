//! The parts of running a batch item that programs and containers share: templates, uploads and results.

#![cfg_attr(
    not(all(feature = "process", target_os = "linux")),
    allow(dead_code, reason = "containers have no directory on the worker")
)]

pub(crate) mod artifacts;
mod cache;
mod capture;
pub(crate) mod directory;
mod inputs;
mod output_links;
mod outputs;
mod share;
mod shared_file;
mod source;
mod spool;
pub(crate) mod stage;
mod streams;
mod template;
mod uploads;

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use phalanx_jobs::items::{Cause, ItemFailure, ItemRun};

use crate::fault::Fault;
pub(crate) use cache::Cache;
pub(crate) use capture::Capture;
pub(crate) use inputs::read_inputs;
pub(crate) use output_links::OutputLinks;
pub(crate) use outputs::{Collected, Output, Outputs};
pub(crate) use share::{Share, SharedPaths};
pub(crate) use source::{Scope, Source};
pub(crate) use spool::Spool;
pub(crate) use template::{Invocation, Template};

/// The default size limit of an attempt's files.
pub(crate) const ITEM_BYTES_MAX: u64 = 64 << 30;

/// The run time at which an item's usage is first sampled.
pub(crate) const FIRST_SAMPLE: Duration = Duration::from_millis(100);

/// The time between SIGTERM and SIGKILL for an item that has exceeded its timeout.
pub(crate) const GRACE: Duration = Duration::from_secs(3);

/// How long a background process may outlive the item's program if it has a standard stream or an output file open,
/// and how long otherwise.
pub(crate) const WRITER_WAIT: Duration = Duration::from_secs(20);
pub(crate) const DETACHED_WAIT: Duration = Duration::from_secs(1);

/// The environment variables that size the thread pools of numerical libraries. Most fall back to the first.
pub(crate) const THREAD_VARIABLES: [&str; 8] = [
    "OMP_NUM_THREADS",
    "OPENBLAS_NUM_THREADS",
    "MKL_NUM_THREADS",
    "BLIS_NUM_THREADS",
    "NUMEXPR_NUM_THREADS",
    "NUMBA_NUM_THREADS",
    "POLARS_MAX_THREADS",
    "LOKY_MAX_CPU_COUNT",
];

/// Returns the environment variables to add, so that a command uses only the cores that it needs.
pub(crate) fn thread_limits(run: &ItemRun, is_set: impl Fn(&str) -> bool) -> Vec<(String, String)> {
    if !run.limits_threads || is_set(THREAD_VARIABLES[0]) {
        return Vec::new();
    }
    let unset = THREAD_VARIABLES.into_iter().filter(|name| !is_set(name));
    unset.map(|name| (name.to_owned(), threads(run).to_string())).collect()
}

pub(crate) fn threads(run: &ItemRun) -> u32 {
    run.needs.get("cores").unwrap_or_default().max(1.0) as u32
}

/// Returns whether a path in an attempt's directory belongs to a cache or to settings, and so is not a result.
pub(crate) fn is_incidental(path: &[u8]) -> bool {
    path.starts_with(b".") || path.split(|byte| *byte == b'/').any(|name| name == b"__pycache__")
}

pub(crate) fn killed_writer(process: &str) -> ItemFailure {
    let message = format!(
        "{process} still had the item's output open {WRITER_WAIT:?} after the command had exited, and was killed: \
         make the command wait for it, or redirect its output"
    );
    ItemFailure::new(Cause::Aborted, &message)
}

#[expect(clippy::needless_pass_by_value, reason = "an argument of `map_err`")]
pub(crate) fn not_started(why: impl Fault) -> ItemFailure {
    ItemFailure::new(
        if why.lacks_resources() { Cause::Shortage } else { Cause::NotStarted },
        &why.to_string(),
    )
}

/// Makes a lack of resources a shortage, after which the item waits. The program must not have started.
pub(crate) fn before_start(failure: ItemFailure) -> ItemFailure {
    if failure.lacks_resources { ItemFailure { cause: Cause::Shortage, ..failure } } else { failure }
}

#[expect(clippy::needless_pass_by_value, reason = "an argument of `map_err`")]
pub(crate) fn disk_failure(error: impl Fault) -> ItemFailure {
    let message = format!("cannot read or write the item's files on the worker: {error}");
    ItemFailure { lacks_resources: error.lacks_resources(), ..ItemFailure::new(Cause::Storage, &message) }
}

/// Returns the failure for an entry at `path` in the attempt's directory that cannot be collected.
pub(crate) fn not_a_file(path: &[u8]) -> ItemFailure {
    let message = format!(
        "cannot collect {:.300}, which is a special file: write only regular files and directories",
        String::from_utf8_lossy(path)
    );
    ItemFailure::new(Cause::Aborted, &message)
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[allow(clippy::disallowed_methods, reason = "the times of files come from the real clock")]
fn wall_clock() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// Returns the modification time for staged files. It is in the past, so that a write changes it despite a coarse clock.
pub(crate) fn staging_time() -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(wall_clock().as_secs().saturating_sub(2))
}

/// Runs file operations on a thread that may block.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, ItemFailure> {
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|panic| Err(panic.into())).map_err(disk_failure)
}

/// Returns a file name with `prefix` that `directory` does not contain, and that this process has not used.
pub(crate) fn unused_name(directory: &Path, prefix: &str) -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    loop {
        let name = format!("{prefix}-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        if directory.join(&name).symlink_metadata().is_err() {
            return name;
        }
    }
}

/// Returns the last line of `text` that is not blank. The sequence that resets a terminal's colors counts as blank.
pub(crate) fn last_line(mut text: &[u8]) -> String {
    while let Some(rest) = text.trim_ascii_end().strip_suffix(b"\x1b[0m") {
        text = rest;
    }

    let line = text.trim_ascii_end().rsplit(|byte| b"\r\n".contains(byte)).next();
    String::from_utf8_lossy(line.unwrap_or_default()).into_owned()
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;
    use crate::fault::{described, reported};

    #[test]
    fn last_line_is_not_a_reset_of_colors() {
        assert_eq!(last_line(b"first\nERROR: cannot mount\n\x1b[0m"), "ERROR: cannot mount");
    }

    #[test]
    fn only_a_lack_of_resources_is_a_shortage() {
        assert_eq!(before_start(disk_failure(io::Error::from(Errno::NOSPC))).cause, Cause::Shortage);
        let text = io::Error::from(Errno::AGAIN).to_string();
        assert_eq!(not_started(described("any words".to_owned(), reported(&text))).cause, Cause::Shortage);
        assert_eq!(not_started(format!("invalid file name {text:?}")).cause, Cause::NotStarted);
        assert_eq!(disk_failure(io::Error::from(Errno::NOSPC)).cause, Cause::Storage);
        assert_eq!(not_started(io::Error::from(Errno::MFILE)).cause, Cause::Shortage);
        assert_eq!(not_started(io::Error::from(Errno::NOENT)).cause, Cause::NotStarted);
        assert_eq!(before_start(disk_failure(io::Error::from(Errno::IO))).cause, Cause::Storage);
    }
}
