//! Writes a remote program's output locally, either unchanged or as JSON lines.

use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use phalanx_operator::forms::{TaskLogEvent, Utf8Chunks};
use tokio::task::spawn_blocking;

use super::{Chunk, Gap, Stream};
use crate::exit::{Exit, Failure};
use crate::output::{Format, RawOutput, json_line, print_json_line};

pub(crate) use phalanx_operator::forms::Why;

/// Writes a remote program's output to the CLI's standard output and standard error.
#[derive(Debug)]
pub(crate) struct Writer {
    format: Format,
    raw: Arc<Mutex<RawOutput>>,
    /// The number of bytes that were dropped from the log before they were read.
    missing: u64,
    /// Whether any output has been written yet.
    has_begun: bool,
    /// Keeps each JSON line's text valid.
    chunks: Utf8Chunks,
}

impl Writer {
    /// Creates a writer. If `is_raw` is set, output is not escaped even on a terminal. Callers set it if the
    /// user started the program or passed `--raw`.
    pub(crate) fn new(format: Format, is_raw: bool) -> Self {
        // JSON already escapes terminal control characters.
        let raw = RawOutput::new(is_raw || format == Format::Json);
        let chunks = Utf8Chunks::default();
        Self { format, raw: Arc::new(Mutex::new(raw)), missing: 0, has_begun: false, chunks }
    }

    /// Checks that none of the program's output was lost.
    ///
    /// # Errors
    /// Returns a failure that states how many bytes are missing.
    #[cfg(feature = "process")]
    pub(crate) fn check_complete(&self) -> Result<(), Failure> {
        match self.missing {
            0 => Ok(()),
            missing => Err(Failure::failed(format!(
                "{missing} bytes of output are missing: this worker can only send what its log retains; \
                 upgrade the worker, or redirect the output to a file on the worker and copy that"
            ))),
        }
    }

    /// Reports a gap in the log.
    pub(crate) fn gap(&mut self, gap: Gap, reason: &Why) -> Result<(), Failure> {
        self.flush_chunks()?;
        self.missing += gap.to.saturating_sub(gap.from);
        match self.format {
            Format::Json => write_line(&self.raw, &TaskLogEvent::gap(gap, reason)),
            Format::Table => {
                errln!("phalanx: {}", describe_gap(gap, reason, self.has_begun));
                Ok(())
            }
        }
    }

    /// Writes output on a blocking thread, so that a slow reader does not stall other work. If the future is
    /// dropped, the output may or may not be written.
    pub(crate) async fn output(&mut self, mut chunks: Vec<Chunk>) -> Result<(), Failure> {
        if self.format == Format::Json {
            chunks = chunks.into_iter().flat_map(|chunk| self.chunks.push(chunk)).collect();
        }
        if chunks.is_empty() {
            return Ok(());
        }
        self.has_begun = true;
        let (format, raw) = (self.format, self.raw.clone());
        let writing = spawn_blocking(move || chunks.iter().try_for_each(|chunk| write(format, &raw, chunk)));
        writing.await.unwrap_or_else(|error| Err(Failure::failed(error)))
    }

    /// Flushes buffered bytes after the last output.
    pub(crate) fn finish(&mut self) -> Result<(), Failure> {
        self.flush_chunks()?;
        checked(locked(&self.raw).end())
    }

    fn flush_chunks(&mut self) -> Result<(), Failure> {
        self.chunks.flush().iter().try_for_each(|chunk| write(self.format, &self.raw, chunk))
    }

    /// Writes the program's exit code or signal, if the output format is JSON.
    pub(crate) fn end(&mut self, code: Option<i64>, signal: Option<i32>) -> Result<(), Failure> {
        self.flush_chunks()?;
        match self.format {
            Format::Json => print_json_line(&TaskLogEvent::exit(code, signal)),
            Format::Table => Ok(()),
        }
    }
}

fn write(format: Format, raw: &Mutex<RawOutput>, chunk: &Chunk) -> Result<(), Failure> {
    match (format, chunk.stream) {
        (Format::Json, _) => write_line(raw, &TaskLogEvent::chunk(chunk)),
        (Format::Table, Stream::Stdout) => checked(locked(raw).write_out(&chunk.bytes)),
        (Format::Table, Stream::Stderr) => checked(locked(raw).write_err(&chunk.bytes)),
    }
}

fn write_line(raw: &Mutex<RawOutput>, event: &TaskLogEvent) -> Result<(), Failure> {
    checked(locked(raw).write_out(json_line(event).as_bytes()))
}

fn locked(raw: &Mutex<RawOutput>) -> MutexGuard<'_, RawOutput> {
    raw.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Converts a broken pipe on local output into [`Exit::BrokenPipe`]. The caller must handle that error
/// itself, because the remote program does not get SIGPIPE.
fn checked(written: io::Result<()>) -> Result<(), Failure> {
    match written {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Err(Failure::new(Exit::BrokenPipe, "")),
        written => Ok(written?),
    }
}

/// Describes a gap in a log. `has_begun` is whether any output before the gap was read.
fn describe_gap(gap: Gap, reason: &Why, has_begun: bool) -> String {
    let Gap { from, to } = gap;
    let bytes = to.saturating_sub(from);
    match reason {
        Why::Dropped if has_begun => format!(
            "bytes {from} to {to} are no longer in the log: {bytes} bytes were written faster than they \
             were read"
        ),
        Why::Dropped => {
            format!(
                "bytes {from} to {to} are no longer in the log: {bytes} bytes were dropped in favor of \
                 newer output"
            )
        }
        #[cfg(feature = "process")]
        Why::Disk(error) => {
            format!(
                "bytes {from} to {to} are not in the log: the worker could not write {bytes} bytes to \
                 disk ({error})"
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn json_output_is_stable() {
        let chunk = |bytes: &'static [u8]| Chunk {
            offset: 7,
            stream: Stream::Stderr,
            bytes: Bytes::from_static(bytes),
        };
        let views = [
            TaskLogEvent::gap(Gap { from: 0, to: 7 }, &Why::Dropped),
            TaskLogEvent::chunk(&chunk(b"a line\n")),
            TaskLogEvent::chunk(&chunk(b"\xff\x00")),
            TaskLogEvent::exit(Some(3), None),
            TaskLogEvent::exit(None, Some(15)),
        ];
        insta::assert_snapshot!(views.map(|view| serde_json::json!(view).to_string()).join("\n"));
    }

    #[test]
    fn gap_message_includes_length_and_reason() {
        let message = |reason, has_begun| describe_gap(Gap { from: 3, to: 10 }, &reason, has_begun);
        assert_eq!(
            message(Why::Dropped, false),
            "bytes 3 to 10 are no longer in the log: 7 bytes were dropped in favor of newer output"
        );
        assert!(message(Why::Dropped, true).ends_with("7 bytes were written faster than they were read"));
        #[cfg(feature = "process")]
        assert!(
            message(Why::Disk("full".into()), true)
                .ends_with("the worker could not write 7 bytes to disk (full)")
        );
    }
}
