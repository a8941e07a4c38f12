//! Writes diagnostics and the agent's log to standard error.
//!
//! A failed write never ends the process. A line that cannot be written, because the disk is full or the pipe
//! is closed, is dropped. For that reason this crate avoids `eprintln!`, which would panic.
//!
//! Client commands block on a slow reader, like other programs. The agent must not block, even if its log's
//! reader is stuck and the pipe is full. Its lines therefore go into a bounded buffer, which a dedicated
//! thread writes out. Lines that do not fit are dropped, and a note in their place reports how many.
//!
//! `tracing-appender` has a similar writer. It is not used because its bound counts lines regardless of their
//! length, it does not report dropped lines in the log, and it calls `println!` on shutdown if its reader is
//! stuck.

use std::borrow::Cow;
use std::fmt;
use std::fs::File;
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::os::fd::AsFd;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::Duration;

use clap::builder::Styles;
use tracing::Level;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};

use super::{escape, events};

/// Capacity of the log buffer: several thousand lines, which is more than a node logs in a minute of
/// failures.
const BUFFER_BYTES_MAX: usize = 1 << 20;

/// Timeout for flushing the log buffer when the process exits.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Backoff after a write returns `WouldBlock`, which happens if another program has made the terminal or pipe
/// non-blocking.
const WOULD_BLOCK_BACKOFF: Duration = Duration::from_millis(10);

/// The escape sequence that moves the cursor to the start of the line and clears the line.
const CLEAR_LINE: &str = "\r\u{1b}[K";

/// The agent's buffered log writer. Unset in client commands, which write directly.
static LOG: OnceLock<Log> = OnceLock::new();

/// Prints a line to standard error like `eprintln!`, but does not panic if the write fails.
macro_rules! errln {
    ($($arguments:tt)*) => {
        $crate::output::errors::write(format_args!("{}\n", format_args!($($arguments)*)))
    };
}

/// Writes text to standard error, with terminal control characters escaped. Write errors are ignored.
pub(crate) fn write(text: fmt::Arguments<'_>) {
    write_escaped(&escape::text(&text.to_string()));
}

/// Prints a progress message. On a terminal it replaces the previous one, and elsewhere it gets its own line.
pub(crate) fn print_progress(message: &str, is_last: bool) {
    let message = escape::line(message);
    match io::stderr().is_terminal() {
        true => write_escaped(&format!("{CLEAR_LINE}{message}{}", if is_last { "\n" } else { "" })),
        false => write_escaped(&format!("{message}\n")),
    }
}

/// Prints clap's error for an invalid command line, or the help or version text that was requested.
pub(crate) fn print_usage_error(error: &clap::Error, definition: clap::Command) {
    // Clap quotes the user's arguments, and escape sequences in them cannot be distinguished from clap's own
    // colors. If the uncolored message contains any, print that version, escaped.
    let plain = definition.styles(Styles::plain()).try_get_matches().err();
    let plain = plain.map(|error| error.render().ansi().to_string()).unwrap_or_default();
    match escape::text(&plain) {
        Cow::Owned(shown) if error.use_stderr() => write_escaped(&shown),
        // If this write fails too, the exit code still reports the error.
        _ => _ = error.print(),
    }
}

/// Writes text that is already escaped to standard error, or to the agent's log.
fn write_escaped(text: &str) {
    // Use a single write, so that lines from different processes do not interleave.
    match LOG.get() {
        Some(log) if log.0.is_json => {
            // An agent prints outside its log only to report why it is exiting, so log this as an error.
            text.lines().for_each(|line| log.0.push(events::line(Level::ERROR, line).as_bytes()));
        }
        Some(log) => log.0.push(text.as_bytes()),
        None => _ = io::stderr().write_all(text.as_bytes()),
    }
}

/// Starts the buffered log writer. Afterwards, writes to standard error through this module never block. If
/// `is_json` is set, each line is a JSON object.
///
/// # Errors
/// Fails if standard error cannot be duplicated or the writer thread cannot be spawned.
pub(crate) fn start_log(is_json: bool) -> io::Result<Log> {
    if let Some(log) = LOG.get() {
        return Ok(log.clone());
    }
    // Use a duplicate descriptor, because a blocked write would hold the lock of `io::stderr` and block every
    // other user.
    let log = Log::start(File::from(io::stderr().as_fd().try_clone_to_owned()?), is_json)?;
    Ok(LOG.get_or_init(|| log).clone())
}

/// Flushes the log when it is dropped at exit, including during a panic, because the last lines matter most.
pub(crate) struct FlushGuard;

impl Drop for FlushGuard {
    fn drop(&mut self) {
        if let Some(log) = LOG.get() {
            log.0.wait_until_written(FLUSH_TIMEOUT);
        }
    }
}

/// A non-blocking log writer. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Log(Arc<Shared>);

struct Shared {
    buffer: Mutex<Buffer>,
    has_changed: Condvar,
    is_json: bool,
}

#[derive(Default)]
struct Buffer {
    text: Vec<u8>,
    /// The number of lines that were dropped after `text` because the buffer was full.
    lost: u64,
    is_writing: bool,
}

impl Log {
    fn start(out: impl Write + Send + 'static, is_json: bool) -> io::Result<Self> {
        let shared = Arc::new(Shared { buffer: Mutex::default(), has_changed: Condvar::new(), is_json });
        let own = shared.clone();
        thread::Builder::new().name("phalanx-log".into()).spawn(move || own.write_to(out))?;
        Ok(Self(shared))
    }
}

/// Each call to `write` must pass one complete event, as `tracing` does.
impl Write for Log {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event);
        let shown =
            if self.0.is_json { escape::json(text.into_owned()).into() } else { escape::event(&text) };
        self.0.push(shown.as_bytes());
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Shared {
    fn buffer(&self) -> MutexGuard<'_, Buffer> {
        self.buffer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn push(&self, line: &[u8]) {
        let mut buffer = self.buffer();
        // After one line is dropped, drop all further lines until the count has been reported in their place.
        if buffer.lost == 0 && buffer.text.len() + line.len() <= BUFFER_BYTES_MAX {
            buffer.text.extend_from_slice(line);
        } else {
            buffer.lost += 1;
        }
        drop(buffer);
        self.has_changed.notify_all();
    }

    fn wait_until_written(&self, limit: Duration) {
        let is_left = |buffer: &mut Buffer| buffer.is_writing || buffer.lost > 0 || !buffer.text.is_empty();
        // The process is exiting, so a timeout needs no handling.
        drop(self.has_changed.wait_timeout_while(self.buffer(), limit, is_left));
    }

    /// Waits until there is buffered text, and takes it. Also returns the number of later lines that were
    /// dropped instead of being buffered.
    fn take(&self) -> (Vec<u8>, u64) {
        let mut buffer = self.buffer();
        buffer.is_writing = false;
        self.has_changed.notify_all();
        let is_idle = |buffer: &mut Buffer| buffer.lost == 0 && buffer.text.is_empty();
        let mut buffer = self.has_changed.wait_while(buffer, is_idle).unwrap_or_else(PoisonError::into_inner);
        buffer.is_writing = true;
        (std::mem::take(&mut buffer.text), std::mem::take(&mut buffer.lost))
    }

    fn write_to(&self, mut out: impl Write) {
        let mut missing = 0;
        loop {
            let (text, lost) = self.take();
            if self.write_missing(&mut out, &mut missing).is_ok() {
                missing = write_lines(&mut out, &text);
            } else {
                missing += lines_in(&text);
            }
            missing += lost;
            // If the note cannot be written either, it is retried before the next line.
            let _ = self.write_missing(&mut out, &mut missing);
        }
    }

    /// Writes a note with the number of dropped lines, if there are any, and resets `missing`.
    fn write_missing(&self, out: &mut impl Write, missing: &mut u64) -> io::Result<()> {
        if *missing == 0 {
            return Ok(());
        }
        let message = format!(
            "{} dropped here: the log's reader was too slow or disconnected, or the disk was full",
            super::plural(*missing, "line")
        );
        let line = if self.is_json {
            events::line(Level::WARN, &message)
        } else {
            let mut time = String::new();
            // If formatting the time fails, write the line without it.
            let _ = SystemTime.format_time(&mut Writer::new(&mut time));
            format!("{time}  WARN phalanx::log: {message}\n")
        };
        let (_, written) = write_all(out, line.as_bytes());
        written?;
        *missing = 0;
        Ok(())
    }
}

fn lines_in(text: &[u8]) -> u64 {
    text.iter().filter(|byte| **byte == b'\n').count() as u64
}

/// Writes lines, and returns how many of them could not be written.
fn write_lines(out: &mut impl Write, text: &[u8]) -> u64 {
    match write_all(out, text) {
        (_, Ok(())) => 0,
        (done, Err(_)) => {
            if done > 0 && text[done - 1] != b'\n' {
                // Try to terminate the partial line, so that the next one starts on its own line.
                let _ = write_all(out, b"\n");
            }
            lines_in(&text[done..])
        }
    }
}

/// Like [`Write::write_all`], but also returns the number of bytes written, and retries on `WouldBlock`.
fn write_all(out: &mut impl Write, bytes: &[u8]) -> (usize, io::Result<()>) {
    let mut done = 0;
    while done < bytes.len() {
        match out.write(&bytes[done..]) {
            Ok(0) => return (done, Err(ErrorKind::WriteZero.into())),
            Ok(written) => done += written,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => thread::sleep(WOULD_BLOCK_BACKOFF),
            Err(error) => return (done, Err(error)),
        }
    }
    (done, Ok(()))
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, PipeReader, pipe};

    use super::*;

    /// A timeout far longer than any of these tests takes.
    const TIMEOUT: Duration = Duration::from_secs(30);

    fn lines(reader: PipeReader) -> impl Iterator<Item = String> {
        BufReader::new(reader).lines().map(|line| line.unwrap())
    }

    /// Returns a numbered line of 1 KiB, so that few lines fill the buffer.
    fn long(number: usize) -> Vec<u8> {
        format!("{number:06}{}\n", "-".repeat(1_017)).into_bytes()
    }

    #[test]
    fn stuck_reader_does_not_block_and_dropped_lines_are_counted() {
        let (reader, writer) = pipe().unwrap();
        let mut log = Log::start(writer, false).unwrap();
        // Write several times as much as the pipe, the write in progress and the buffer can hold together.
        let count = 4 * BUFFER_BYTES_MAX / 1_024;
        for number in 0..count {
            log.write_all(&long(number)).unwrap();
        }
        let (mut lines, mut next, mut missing) = (lines(reader), 0, 0);
        while next < count {
            let line = lines.next().unwrap();
            if let Some((before, _)) = line.split_once(" dropped here") {
                let here: usize = before.rsplit(' ').nth(1).unwrap().parse().unwrap();
                (next, missing) = (next + here, missing + here);
            } else {
                assert_eq!(line[..6].parse(), Ok(next), "each line is either in order or counted as dropped");
                next += 1;
            }
        }
        assert!(missing > 0);
        log.write_all(b"again\n").unwrap();
        assert_eq!(lines.next().unwrap(), "again");
    }

    /// A writer that fails while `is_full` is set.
    struct Disk {
        is_full: Arc<Mutex<bool>>,
        file: Arc<Mutex<Vec<u8>>>,
    }

    impl Write for Disk {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            if *self.is_full.lock().unwrap() {
                return Err(ErrorKind::StorageFull.into());
            }
            self.file.lock().unwrap().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn lines_dropped_on_a_full_disk_are_reported_after_it_recovers() {
        let (is_full, file) = (Arc::new(Mutex::new(true)), Arc::default());
        let mut log = Log::start(Disk { is_full: is_full.clone(), file: Arc::clone(&file) }, false).unwrap();
        log.write_all(b"one\ntwo\n").unwrap();
        log.0.wait_until_written(TIMEOUT);
        log.write_all(b"three\n").unwrap();
        log.0.wait_until_written(TIMEOUT);
        *is_full.lock().unwrap() = false;
        log.write_all(b"four\n").unwrap();
        log.0.wait_until_written(TIMEOUT);
        let text = String::from_utf8(file.lock().unwrap().clone()).unwrap();
        let lines: Vec<&str> = text.lines().collect();
        assert!(lines.len() == 2 && lines[0].contains(" 3 lines dropped here"), "{text}");
        assert_eq!(lines[1], "four");
    }
}
