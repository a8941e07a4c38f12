//! The supervisor's end of attached output, which writes to a pipe as fast as the worker's process reads it.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::sync::{Mutex, PoisonError};

use rustix::stdio::dup2_stderr;

use super::protocol::Ended;
use crate::process::class::Stream;
use crate::process::flow::End;
use crate::process::flow::record::{Kind, record};

/// The pipe to the worker that carries attached output. It is the supervisor's otherwise unused standard
/// error.
pub(super) struct Outlet(Mutex<Option<File>>);

impl Outlet {
    /// Takes over this process's standard error as the pipe for the program's output. The process's own error
    /// output is redirected to `/dev/null`.
    pub(super) fn take() -> io::Result<Self> {
        let pipe = io::stderr().as_fd().try_clone_to_owned()?;
        dup2_stderr(File::options().write(true).open("/dev/null")?)?;
        Ok(Self(Mutex::new(Some(File::from(pipe)))))
    }

    /// Calls `note` to log the chunk, and then writes the chunk to the pipe. Both steps happen under one
    /// lock, so that stdout and stderr are interleaved in the same order as in the log. Blocks while the pipe
    /// is full, unless the reader is gone.
    pub(super) fn send(&self, stream: Stream, bytes: &[u8], note: impl FnOnce()) {
        let mut pipe = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        note();
        write(&mut pipe, &record(stream.into(), bytes));
    }

    /// Writes the final record, which holds the program's exit status, and closes the pipe.
    pub(super) fn end(&self, ended: &Ended) {
        let &Ended { exit, stdout_bytes, stderr_bytes, .. } = ended;
        let end = postcard::to_vec(&End { exit, stdout_bytes, stderr_bytes }).unwrap_or_default();
        let mut pipe = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        write(&mut pipe, &record(Kind::End, &end));
        *pipe = None;
    }
}

/// Writes to the pipe, and closes it if the reader is gone.
fn write(pipe: &mut Option<File>, bytes: &[u8]) {
    if pipe.as_mut().is_some_and(|pipe| pipe.write_all(bytes).is_err()) {
        *pipe = None;
    }
}
