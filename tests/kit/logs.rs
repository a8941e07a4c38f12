//! Captures the warnings and errors that all nodes in this process log.

use std::io::{self, Write};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;

/// The maximum size of the captured log, which exceeds the output of all tests together.
const BYTES_MAX: usize = 8 << 20;

/// The captured log of this process. Tests run in parallel, so each must filter by the names of its own
/// nodes.
#[derive(Debug, Clone, Default)]
pub struct Logs(Arc<Mutex<Vec<u8>>>);

static LOGS: OnceLock<Logs> = OnceLock::new();

impl Logs {
    /// Returns the log. The first call installs the subscriber that captures it.
    pub fn get() -> Self {
        let begin = || {
            let logs = Self::default();
            let subscriber = tracing_subscriber::fmt()
                .with_env_filter(EnvFilter::new("warn"))
                .with_ansi(false)
                .with_writer(logs.clone())
                .finish();
            // If another subscriber is already installed, nothing is captured.
            let _ = tracing::subscriber::set_global_default(subscriber);
            logs
        };
        LOGS.get_or_init(begin).clone()
    }

    /// Returns all lines logged so far.
    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        let bytes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        String::from_utf8_lossy(&bytes).lines().map(str::to_owned).collect()
    }

    /// Returns the lines that contain all of `texts`.
    #[must_use]
    pub fn with(&self, texts: &[&str]) -> Vec<String> {
        self.lines().into_iter().filter(|line| texts.iter().all(|text| line.contains(text))).collect()
    }
}

impl Write for Logs {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if kept.len() + bytes.len() <= BYTES_MAX {
            kept.extend_from_slice(bytes);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for Logs {
    type Writer = Self;
    fn make_writer(&'a self) -> Self {
        self.clone()
    }
}
