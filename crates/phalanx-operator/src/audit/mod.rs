//! A node's audit log, which records each change and call of an operator before it is carried out.
//!
//! `entry` defines the line format, `rate_limit` decides which events share a line, and `files` stores the
//! lines. Each event also goes to the application's log, under the target `phalanx::audit`.

pub(crate) mod entry;
mod files;
mod rate_limit;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use phalanx::{NodeId, OperatorCounts, SystemWallClock, WallClock};
use phalanx_base::sorted::SortedMap;

pub use entry::{AuditEntry, AuditResult};
pub(crate) use entry::{AuditEvent, AuditPage, AuditQuery};
use entry::{head, tail};
use files::{Files, TailPosition};
use rate_limit::{LineKind, RateKey, RateLimiter, key};

/// The maximum number of shared audit log lines that can still be updated. A shared line stands for several
/// similar events and holds their count.
const SHARED_MAX: usize = 1_024;

/// The log in which a node records operators' changes and calls. Cheap to clone.
#[derive(Clone)]
pub struct AuditLog(Arc<Inner>);

phalanx_base::opaque_debug!(AuditLog);

struct Inner {
    directory: Option<PathBuf>,
    is_required: bool,
    clock: Arc<dyn WallClock>,
    state: Mutex<State>,
    /// The node's metrics, which report failed writes.
    counts: OnceLock<Arc<OperatorCounts>>,
}

#[derive(Default)]
struct State {
    files: Option<Files>,
    limiter: RateLimiter,
    shared: SortedMap<RateKey, Arc<Mutex<Line>>>,
    /// Whether the last write failed, so that the error is logged only once.
    is_broken: bool,
}

/// A line of the audit log. Its count and its result are overwritten in the file when they change.
struct Line {
    written: Option<TailPosition>,
    count: u32,
    result: AuditResult,
}

/// An audited operation in progress. If it is dropped before `end` is called, its result stays `unknown`.
pub(crate) struct PendingEntry {
    pub(crate) event: AuditEvent,
    line: Arc<Mutex<Line>>,
}

impl Default for AuditLog {
    /// Returns an audit log that has no files, and writes only to the application's log.
    fn default() -> Self {
        Self::new(None, false)
    }
}

impl AuditLog {
    fn new(directory: Option<PathBuf>, is_required: bool) -> Self {
        let (clock, state) = (Arc::new(SystemWallClock), Mutex::default());
        Self(Arc::new(Inner { directory, is_required, clock, state, counts: OnceLock::new() }))
    }

    /// Returns whether entries are written to files, which may block.
    pub(crate) fn has_files(&self) -> bool {
        self.0.directory.is_some()
    }

    /// Reports the results of later writes in a node's metrics.
    pub(crate) fn report_to(&self, counts: Arc<OperatorCounts>) {
        self.0.counts.get_or_init(|| counts);
    }

    /// Returns an audit log that keeps the last 64 MiB in a directory, which is created if needed. If an
    /// entry cannot be written, it is lost and the operation proceeds.
    #[must_use]
    pub fn in_folder(directory: impl AsRef<Path>) -> Self {
        Self::new(Some(directory.as_ref().to_owned()), false)
    }

    /// Like [`in_folder`](Self::in_folder), but an operation is refused if its entry cannot be written.
    ///
    /// # Errors
    /// Returns the I/O error if the log cannot be opened for writing in the directory.
    pub fn required_in_folder(directory: impl AsRef<Path>) -> io::Result<Self> {
        let files = Files::open(directory.as_ref())?;
        // A node also starts on a full disk.
        let _ = files::fill_reserve(directory.as_ref());
        let log = Self::new(Some(directory.as_ref().to_owned()), true);
        log.0.state.lock().unwrap_or_else(PoisonError::into_inner).files = Some(files);
        Ok(log)
    }

    /// Records an operation that is about to be carried out.
    ///
    /// # Errors
    /// Returns a message for the operator if the log is required and cannot be written. The operation must
    /// then be refused.
    pub(crate) fn begin(&self, event: AuditEvent) -> Result<PendingEntry, String> {
        let line = self.write(&event, AuditResult::Unknown).map_err(|error| {
            format!(
                "nothing was done: cannot write this node's required audit log: {error}; free space in \
                 its data directory"
            )
        })?;
        Ok(PendingEntry { event, line })
    }

    /// Records an operation that was denied.
    pub(crate) fn record_denied(&self, event: &AuditEvent) {
        // The operation is denied anyway, so a failed write changes nothing.
        let _ = self.write(event, AuditResult::Denied);
        log_event(event, AuditResult::Denied);
    }

    fn write(&self, event: &AuditEvent, result: AuditResult) -> io::Result<Arc<Mutex<Line>>> {
        let Some(directory) = &self.0.directory else {
            return Ok(Arc::new(Mutex::new(Line::unwritten(result))));
        };
        let now = self.0.clock.unix_ms();
        let mut state = self.0.state.lock().unwrap_or_else(PoisonError::into_inner);
        let written = state.write(directory, now, event, result);
        if let Some(counts) = self.0.counts.get() {
            counts.note_audit_write(written.is_ok());
        }
        match written {
            Ok(line) => {
                state.is_broken = false;
                Ok(line)
            }
            Err(error) => {
                // Reopen on the next write: the directory may have been replaced by then.
                state.files = None;
                if !std::mem::replace(&mut state.is_broken, true) {
                    tracing::error!(folder = %directory.display(), %error, "cannot write the audit log");
                }
                if self.0.is_required {
                    Err(error)
                } else {
                    Ok(Arc::new(Mutex::new(Line::unwritten(result))))
                }
            }
        }
    }

    /// Reads one page of entries. Blocks on disk I/O.
    pub(crate) fn read(&self, node: NodeId, query: &AuditQuery) -> io::Result<AuditPage> {
        let Some(directory) = &self.0.directory else {
            return Err(io::Error::other(
                "this node keeps no audit log, because it has no data directory (data-dir)",
            ));
        };
        match files::read(directory, query) {
            Ok((entries, next)) => Ok(AuditPage { node, entries, next }),
            // The directory does not exist until the first entry is written.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Ok(AuditPage { node, entries: Vec::new(), next: None })
            }
            Err(error) => Err(error),
        }
    }
}

impl State {
    fn write(
        &mut self,
        directory: &Path,
        now: u64,
        event: &AuditEvent,
        result: AuditResult,
    ) -> io::Result<Arc<Mutex<Line>>> {
        let rate_key = key(event);
        let line_kind = self.limiter.take(now, &rate_key);
        if line_kind == LineKind::Shared
            && let Some(line) = self.shared.get(&rate_key)
        {
            line.lock().unwrap_or_else(PoisonError::into_inner).add(result)?;
            return Ok(line.clone());
        }
        let files = match &mut self.files {
            Some(files) => files,
            None => self.files.insert(Files::open(directory)?),
        };
        let written = files.write(&head(now, event, line_kind != LineKind::Own), &tail(1, result))?;
        let line = Arc::new(Mutex::new(Line { written: Some(written), count: 1, result }));
        if line_kind != LineKind::Own {
            if self.shared.len() >= SHARED_MAX {
                self.shared.clear();
            }
            self.shared.insert(rate_key, line.clone());
        }
        Ok(line)
    }
}

impl Line {
    fn unwritten(result: AuditResult) -> Self {
        Self { written: None, count: 1, result }
    }

    /// Adds one more event to a log line that aggregates several events. The line keeps the worst of their
    /// results.
    fn add(&mut self, result: AuditResult) -> io::Result<()> {
        self.count = self.count.saturating_add(1);
        self.result = self.result.max(result);
        self.overwrite()
    }

    fn overwrite(&self) -> io::Result<()> {
        self.written.as_ref().map_or(Ok(()), |written| written.overwrite(&tail(self.count, self.result)))
    }
}

impl PendingEntry {
    /// Records whether the operation succeeded.
    pub(crate) fn end(self, is_success: bool) {
        self.record(if is_success { AuditResult::Done } else { AuditResult::Failed });
    }

    pub(crate) fn record(self, result: AuditResult) {
        let mut line = self.line.lock().unwrap_or_else(PoisonError::into_inner);
        // Most calls share a line that already has their result.
        if result > line.result {
            line.result = result;
            if let Err(error) = line.overwrite() {
                tracing::error!(%error, "cannot record the result of an operation in the audit log");
            }
        }
        log_event(&self.event, result);
    }
}

fn log_event(event: &AuditEvent, result: AuditResult) {
    let AuditEvent { who, from, action, object, is_call } = event;
    let is_quiet = *is_call && result != AuditResult::Denied;
    let result = result.as_str();
    if is_quiet {
        tracing::debug!(target: "phalanx::audit", who, from, action, object, result, "operator call");
    } else {
        tracing::info!(target: "phalanx::audit", who, from, action, object, result, "operator request");
    }
}

#[cfg(test)]
mod tests;
