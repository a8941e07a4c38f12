//! A long-running child process, such as an agent or a server.

use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, BufReader};
use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::process::{Child, ChildStderr, ChildStdout, Command, ExitStatus, Output, Stdio};
use std::time::Duration;

use crate::output::shell;
use crate::wait::{COMMAND_TIMEOUT, TimedReader, eventually, on_thread, poll};

/// A child process that is killed and reaped on drop. A wrapper such as `ip netns exec` must `exec` the
/// program, so that signals reach it.
#[derive(Debug)]
pub struct Process {
    /// `None` only after [`Self::output`] has consumed the value.
    child: Option<Child>,
    /// The log file, and the offset at which this process's output starts.
    log: Option<(PathBuf, usize)>,
}

impl Process {
    /// Starts `command` with the standard streams that it specifies.
    pub fn spawn(command: &mut Command) -> Result<Self, String> {
        let child = command.spawn();
        let child =
            child.map_err(|error| format!("cannot run {}: {error}", command.get_program().display()))?;
        Ok(Self { child: Some(child), log: None })
    }

    /// Starts `command` without stdin and stdout, and appends its stderr to the file `log`. A test that
    /// panics prints the log, provided that it drops the process before the log's directory.
    pub fn logged(command: &mut Command, log: PathBuf) -> Result<Self, String> {
        let file = File::options().create(true).append(true).open(&log);
        let file = file.map_err(|error| format!("cannot open {}: {error}", log.display()))?;
        let offset = file.metadata().map_or(0, |metadata| metadata.len() as usize);
        let mut process = Self::spawn(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(file))?;
        process.log = Some((log, offset));
        Ok(process)
    }

    /// Returns the log, without the lines that earlier processes wrote to the same file.
    pub fn log(&self) -> String {
        let Some((path, offset)) = &self.log else { return String::new() };
        let bytes = fs::read(path).unwrap_or_default();
        String::from_utf8_lossy(bytes.get(*offset..).unwrap_or_default()).into_owned()
    }

    /// Waits until the log contains `text`, and panics on a timeout.
    #[track_caller]
    pub fn wait_until_logged(&self, text: &str) {
        eventually(&format!("the log contains {text:?}"), || self.log().contains(text));
    }

    /// Sends a signal, given as a number or a name such as `TERM`.
    pub fn signal(&self, signal: impl Display) -> Result<(), String> {
        // The shell's builtin is used, because minimal systems have no `kill` executable.
        shell(&format!("kill -{signal} {}", self.id())).map(drop)
    }

    /// Waits for the process to exit.
    pub fn wait_for_exit(&mut self, timeout: Duration) -> Result<ExitStatus, String> {
        poll(timeout, &format!("process {} exits", self.id()), || {
            self.try_wait().map_err(|error| error.to_string())?.ok_or_else(|| "running".to_owned())
        })
    }

    /// Like [`Child::wait`], but fails after a timeout that only catches hangs.
    pub fn wait(&mut self) -> io::Result<ExitStatus> {
        drop(self.stdin.take());
        self.wait_for_exit(COMMAND_TIMEOUT).map_err(|error| io::Error::new(io::ErrorKind::TimedOut, error))
    }

    /// Waits for the process to exit, and returns the piped output that has not been read yet. Kills a process
    /// that hangs, and fails.
    pub fn output(mut self) -> io::Result<Output> {
        output_within(COMMAND_TIMEOUT, self.child.take().expect("the child is present"))
    }

    /// Takes the piped standard output.
    #[track_caller]
    pub fn take_stdout(&mut self) -> BufReader<TimedReader<ChildStdout>> {
        BufReader::new(TimedReader::new(self.stdout.take().expect("stdout should be piped")))
    }

    /// Takes the piped standard error.
    #[track_caller]
    pub fn take_stderr(&mut self) -> BufReader<TimedReader<ChildStderr>> {
        BufReader::new(TimedReader::new(self.stderr.take().expect("stderr should be piped")))
    }

    /// Kills the process with SIGKILL, unless it has already exited, and reaps it.
    pub fn kill(&mut self) {
        if let Some(child) = &mut self.child {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Like [`Child::wait_with_output`], but kills the child and fails after `timeout`.
pub(crate) fn output_within(timeout: Duration, child: Child) -> io::Result<Output> {
    let id = child.id();
    on_thread(timeout, move || child.wait_with_output()).unwrap_or_else(|| {
        // The ID is still the child's, because the thread reaps it last.
        let _ = shell(&format!("kill -KILL {id}"));
        let message = format!("process {id} has not exited and closed its output within {timeout:?}");
        Err(io::Error::new(io::ErrorKind::TimedOut, message))
    })
}

impl From<Child> for Process {
    fn from(child: Child) -> Self {
        Self { child: Some(child), log: None }
    }
}

impl Deref for Process {
    type Target = Child;

    fn deref(&self) -> &Child {
        self.child.as_ref().expect("the child is present")
    }
}

impl DerefMut for Process {
    fn deref_mut(&mut self) -> &mut Child {
        self.child.as_mut().expect("the child is present")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
        if let Some((path, _)) = self.log.as_ref().filter(|_| std::thread::panicking()) {
            eprintln!("---- {} ----\n{}", path.display(), self.log());
        }
    }
}
