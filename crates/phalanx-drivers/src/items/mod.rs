//! The parts of running a batch item that programs and containers share: templates, uploads and results.

mod capture;
mod spool;
mod template;

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use phalanx_jobs::items::{Cause, ItemFailure};

pub(crate) use capture::{Capture, FileQuota};
pub(crate) use spool::Spool;
pub(crate) use template::{Invocation, Template};

/// The default size limit of an attempt's files.
pub(crate) const ITEM_BYTES_MAX: u64 = 64 << 30;

/// The time between SIGTERM and SIGKILL for an item that has exceeded its timeout.
pub(crate) const GRACE: Duration = Duration::from_secs(3);

pub(crate) fn not_started(why: impl std::fmt::Display) -> ItemFailure {
    ItemFailure::new(Cause::NotStarted, &why.to_string())
}

pub(crate) fn disk_failure(error: impl std::fmt::Display) -> ItemFailure {
    ItemFailure::new(Cause::Storage, &format!("cannot read or write the item's files on the worker: {error}"))
}

/// Runs file operations on a thread that may block.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, ItemFailure> {
    tokio::task::spawn_blocking(work).await.map_err(disk_failure)?.map_err(disk_failure)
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

/// Returns the last line of `text` that is not blank.
pub(crate) fn last_line(text: &[u8]) -> String {
    let line = text.trim_ascii_end().rsplit(|byte| b"\r\n".contains(byte)).next();
    String::from_utf8_lossy(line.unwrap_or_default()).into_owned()
}
