//! Captures the `tracing` output of the code under test.
//!
//! All tests of an executable share one global subscriber, and a thread-local buffer separates their lines.
//! Thread-local subscribers do not work for this. `tracing` caches for the whole process whether a log statement is
//! enabled. While only one subscriber exists, it takes that answer from the first thread that reaches the
//! statement, so a test without a subscriber disables the statement for all others.

use std::cell::RefCell;
use std::io::{self, Write};
use std::sync::{Arc, LazyLock, Mutex, Once, PoisonError};

use tracing::Dispatch;

/// The maximum size of a captured log, which exceeds the output of all tests together.
const BYTES_MAX: usize = 64 << 20;

static OF_PROCESS: LazyLock<Logs> = LazyLock::new(Logs::default);

thread_local! {
    static OF_THREAD: RefCell<Option<Logs>> = const { RefCell::new(None) };
}

/// Lines that the code under test has logged.
#[derive(Debug, Clone, Default)]
pub struct Logs(Arc<Mutex<Vec<u8>>>);

impl Logs {
    /// Starts to capture the lines that match `filter`. Later calls have no effect, so all tests of an executable
    /// must pass the same filter.
    pub fn install(filter: &str) {
        static INSTALLED: Once = Once::new();
        INSTALLED.call_once(|| {
            // Another test may reach a log statement after the subscriber is created, but before it is the default.
            // With a second subscriber, `tracing` asks both instead of the default, and so keeps the statement.
            let _second = Dispatch::new(tracing_subscriber::fmt().with_env_filter("off").finish());

            let builder = tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false);
            let subscriber = builder.with_writer(|| LogWriter).finish();
            tracing::subscriber::set_global_default(subscriber).expect("no subscriber should be installed");
        });
    }

    /// Returns the log of all threads. Tests run in parallel, so each must filter by the names of its own nodes.
    pub fn of_process() -> Self {
        OF_PROCESS.clone()
    }

    /// Returns a log of the lines that this thread writes from now until its next call of this function.
    pub fn of_thread() -> Self {
        let logs = Self::default();
        OF_THREAD.set(Some(logs.clone()));
        logs
    }

    /// Returns all lines logged so far.
    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        self.with(&[])
    }

    /// Returns the lines that contain all of `texts`.
    #[must_use]
    pub fn with(&self, texts: &[&str]) -> Vec<String> {
        let bytes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let log = String::from_utf8_lossy(&bytes);
        log.lines().filter(|line| texts.iter().all(|text| line.contains(text))).map(str::to_owned).collect()
    }

    fn append(&self, bytes: &[u8]) {
        let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if kept.len() + bytes.len() <= BYTES_MAX {
            kept.extend_from_slice(bytes);
        }
    }
}

/// Appends to the [`Logs`] of the process and of the current thread.
struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        OF_PROCESS.append(bytes);

        // A destructor may log after the thread's own log is gone.
        let _ = OF_THREAD.try_with(|logs| {
            if let Some(logs) = &*logs.borrow() {
                logs.append(bytes);
            }
        });
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statement_that_another_thread_reaches_first_is_captured() {
        let log = |thread: &str| tracing::info!("logged by {thread}");
        Logs::install("info");
        let logs = Logs::of_thread();

        std::thread::spawn(move || log("another thread")).join().unwrap();
        log("this thread");
        assert_eq!((logs.lines().len(), logs.with(&["this thread"]).len()), (1, 1));
        assert_eq!(Logs::of_process().with(&["logged by"]).len(), 2);
    }
}
