//! The trace of a run: a hash of every datagram and history entry. Two runs of a seed are identical if their
//! hashes are equal.
//!
//! If `PHALANX_SIM_TRACE=FILE` is set, each hashed line is also written to that file, which shows where two
//! runs diverge.

use std::fmt::Write as _;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// The environment variable that names the file to which a run's trace is written.
pub const TRACE_FILE: &str = "PHALANX_SIM_TRACE";

struct State {
    hasher: blake3::Hasher,
    line: String,
    file: Option<BufWriter<File>>,
}

/// The trace of one run.
pub(crate) struct Trace(Mutex<State>);

impl Trace {
    pub(crate) fn new() -> Self {
        // Ignore a file that cannot be created. Only the hash is essential.
        let file = std::env::var_os(TRACE_FILE).and_then(|path| File::create(path).ok()).map(BufWriter::new);
        Self(Mutex::new(State { hasher: blake3::Hasher::new(), line: String::new(), file }))
    }

    /// Adds a line to the hash and to the trace file, if there is one.
    pub(crate) fn add(&self, at: Duration, line: std::fmt::Arguments<'_>) {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let State { hasher, line: text, file } = &mut *state;
        text.clear();
        // Writing to a `String` cannot fail.
        let _ = writeln!(text, "{} {line}", at.as_micros());
        hasher.update(text.as_bytes());
        if let Some(file) = file {
            let _ = file.write_all(text.as_bytes());
        }
    }

    /// Flushes the trace file and returns the hash of all lines in hexadecimal.
    pub(crate) fn finish(&self) -> String {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(file) = &mut state.file {
            let _ = file.flush();
        }
        state.hasher.finalize().to_hex()[..32].to_owned()
    }
}
