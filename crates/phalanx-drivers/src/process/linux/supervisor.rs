//! The worker's handle to a supervisor: starts it or reconnects to it, exchanges messages, and has the
//! program killed when the task is dropped.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use phalanx_jobs::TaskContext;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::process::{Child, ChildStderr, Command};

use super::deadlines::in_boot_time;
use super::policy::{Policy, PolicyError};
use super::protocol::{Deadlines, Report, Request, StartSpec, SupervisorStatus, encode, take};
use super::record::Record;
use super::task_dir;
use crate::process::class::Process;
use crate::timeout::milliseconds;

/// The path of the current process's executable, valid even if the file was replaced or removed.
pub(super) const OWN_PROGRAM: &str = "/proc/self/exe";

/// The first command-line argument of a process that is to run as a supervisor. The launcher gets `LAUNCH`
/// instead.
pub(super) const SUPERVISE: &str = "--phalanx-supervise";
pub(super) const LAUNCH: &str = "--phalanx-launch";

/// The first command-line argument of the supervisor of batch items, and of the process that sets an item's
/// rlimits.
pub(super) const SUPERVISE_ITEMS: &str = "--phalanx-supervise-items";
pub(super) const LIMIT: &str = "--phalanx-limit";

/// The optional second command-line argument of a supervisor. It prevents the supervisor and its program from
/// gaining privileges.
pub(super) const NO_NEW_PRIVILEGES: &str = "--no-new-privileges";

/// Whether this process has called [`supervise_if_asked`](super::supervise_if_asked).
pub(super) static SUPERVISES: AtomicBool = AtomicBool::new(false);

/// The executable that supervises programs on behalf of a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Supervisor {
    /// The worker's own executable, which must call [`supervise_if_asked`](super::supervise_if_asked) first
    /// in `main`.
    ThisProgram,
    /// The absolute path of another executable that calls [`supervise_if_asked`](super::supervise_if_asked),
    /// such as this crate's `phalanx-supervise`.
    Program(PathBuf),
}

impl Supervisor {
    pub(super) fn check(&self) -> Result<(), PolicyError> {
        match self {
            Self::ThisProgram if SUPERVISES.load(Ordering::Relaxed) => Ok(()),
            Self::ThisProgram => Err(PolicyError::Supervisor),
            Self::Program(path) if path.is_absolute() && path.is_file() => Ok(()),
            Self::Program(path) => Err(PolicyError::NoSupervisor(path.clone())),
        }
    }

    pub(super) fn program(&self) -> &Path {
        match self {
            Self::ThisProgram => Path::new(OWN_PROGRAM),
            Self::Program(path) => path,
        }
    }
}

/// The context of a task whose program outlives the worker's process. It is used to check whether the task
/// was asked to stop.
pub(super) type KeptTask = Arc<TaskContext<Process>>;

/// Returns a task's deadlines in the supervisor's format.
pub(super) fn deadlines(cx: &TaskContext<Process>, timeout: Option<Duration>) -> Deadlines {
    Deadlines {
        lease: cx.lease().map(in_boot_time),
        timeout_ms: timeout.map(milliseconds),
        grace_ms: cx.stop_grace().map(milliseconds),
    }
}

/// A handle to the running supervisor process of a program. Dropping the handle before the supervisor's final
/// report kills the program and its descendants. The exception is a program that is set to outlive the
/// worker: it keeps running unless its task was asked to stop.
pub(super) struct SupervisorHandle {
    /// The supervisor's process, if it is a child of this process.
    process: Option<Child>,
    requests: Box<dyn AsyncWrite + Send + Unpin>,
    reports: Box<dyn AsyncRead + Send + Unpin>,
    /// The program's output pipe, if the program is attached.
    output: Option<ChildStderr>,
    buffer: BytesMut,
    directory: PathBuf,
    pid: Option<i32>,
    is_finished: bool,
    enforces_deadlines: bool,
    kept_task: Option<KeptTask>,
}

impl SupervisorHandle {
    /// Spawns a supervisor and sends it its instructions.
    pub(super) async fn start(
        policy: &Policy,
        begin: StartSpec,
        kept_task: Option<KeptTask>,
    ) -> io::Result<Self> {
        // The supervisor may outlive the worker, so it must not inherit a stream that others wait on.
        let errors = if begin.is_attached { Stdio::piped() } else { Stdio::null() };
        let mut process = Command::new(policy.supervisor.program())
            .arg0("phalanx-supervise")
            .arg(SUPERVISE)
            .args(policy.no_new_privileges.then_some(NO_NEW_PRIVILEGES))
            .env_clear()
            .current_dir("/")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(errors)
            // A separate process group shields it from signals sent by the worker's terminal.
            .process_group(0)
            .spawn()?;
        let pipes = process.stdin.take().zip(process.stdout.take());
        let (requests, reports) = pipes.ok_or_else(|| io::Error::other("the new process has no pipes"))?;
        let (directory, output) = (begin.directory.clone(), process.stderr.take());
        let mut supervised = Self {
            process: Some(process),
            output,
            requests: Box::new(requests),
            reports: Box::new(reports),
            buffer: BytesMut::new(),
            directory,
            pid: None,
            is_finished: false,
            enforces_deadlines: false,
            kept_task,
        };
        supervised.send(&Request::Start(Box::new(begin))).await?;
        Ok(supervised)
    }

    /// Reconnects to a supervisor that an earlier worker process started.
    ///
    /// # Errors
    ///
    /// Fails without side effects if no supervisor is listening or it does not report its status.
    pub(super) async fn reconnect(
        directory: &Path,
        kept_task: KeptTask,
    ) -> io::Result<(Self, SupervisorStatus)> {
        let open_directory = std::fs::File::open(directory)?;
        let stream = UnixStream::connect(task_dir::socket(&open_directory)).await?;
        let (reports, requests) = stream.into_split();
        let mut supervised = Self {
            process: None,
            output: None,
            requests: Box::new(requests),
            reports: Box::new(reports),
            buffer: BytesMut::new(),
            directory: directory.to_owned(),
            pid: None,
            // Until the supervisor reports its status, dropping the handle must not kill anything.
            is_finished: true,
            enforces_deadlines: false,
            kept_task: Some(kept_task),
        };
        match supervised.next().await? {
            Report::Status(status) => {
                (supervised.is_finished, supervised.pid) = (false, Some(status.pid));
                supervised.enforces_deadlines = status.enforces_deadlines;
                Ok((supervised, status))
            }
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    /// Takes the output pipe of an attached program. Returns `None` on later calls.
    pub(super) fn take_output(&mut self) -> Option<ChildStderr> {
        self.output.take()
    }

    /// Sends a request. The supervisor reads it immediately, whatever its program is doing. Not cancellation
    /// safe: if the future is dropped, drop the handle too.
    pub(super) async fn send(&mut self, request: &Request) -> io::Result<()> {
        let frame = encode(request)?;
        self.requests.write_all(&frame).await
    }

    /// Returns the supervisor's next report. Cancellation safe.
    ///
    /// # Errors
    ///
    /// Fails if the supervisor exits without a final report.
    pub(super) async fn next(&mut self) -> io::Result<Report> {
        loop {
            if let Some(report) = take(&mut self.buffer)? {
                match report {
                    Report::Started { pid, enforces_deadlines } => {
                        (self.pid, self.enforces_deadlines) = (Some(pid), enforces_deadlines)
                    }
                    Report::Ended(_) | Report::Failed(_) => self.is_finished = true,
                    _ => {}
                }
                return Ok(report);
            }
            if self.reports.read_buf(&mut self.buffer).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// Sends the task's current lease and stop grace period.
    pub(super) async fn update_deadlines(&mut self, cx: &TaskContext<Process>) {
        let Deadlines { lease, grace_ms, .. } = deadlines(cx, None);
        self.send_deadline_request(&Request::Update { lease, grace_ms }).await;
    }

    /// Notifies the supervisor process that the worker is stopping the program.
    pub(super) async fn note_stopping(&mut self) {
        self.send_deadline_request(&Request::Stopping).await;
    }

    /// Sends a request about a deadline to the program's supervisor, but only if that supervisor supports
    /// deadlines. An older supervisor could not decode the request, and would conclude that the worker has
    /// exited.
    async fn send_deadline_request(&mut self, request: &Request) {
        if self.enforces_deadlines {
            // This fails only if the supervisor is gone.
            let _ = self.send(request).await;
        }
    }

    /// Returns whether the program outlives the worker's process.
    pub(super) fn is_kept(&self) -> bool {
        self.kept_task.is_some()
    }

    /// Tells the supervisor that the program must no longer outlive the worker's process. The program is then
    /// killed when that process exits.
    pub(super) async fn stop_keeping(&mut self) {
        if self.kept_task.take().is_some() {
            // This fails only if the supervisor is gone.
            let _ = self.send(&Request::StopKeeping).await;
        }
    }

    /// Makes dropping this handle kill the program, even if the program is set to outlive the agent. Used
    /// when the task ends before its program does.
    pub(super) fn abandon(&mut self) {
        self.kept_task = None;
    }

    /// Waits for the supervisor to exit after its final report.
    pub(super) async fn wait(mut self) {
        match &mut self.process {
            Some(process) => _ = process.wait().await,
            // A supervisor that is not a child of this process has exited when its stream closes.
            None => while self.reports.read_buf(&mut self.buffer).await.is_ok_and(|read| read > 0) {},
        }
    }

    /// Kills the program's process group after the supervisor has died. The program itself died with the
    /// supervisor, but its children did not.
    pub(super) fn kill_group(&mut self) {
        self.is_finished = true;
        if let Some(pid) = self.pid.and_then(Pid::from_raw) {
            let _ = kill_process_group(pid, Signal::KILL);
        }
    }
}

impl Drop for SupervisorHandle {
    fn drop(&mut self) {
        let is_kept = self.kept_task.as_ref().is_some_and(|cx| !cx.is_stop_requested());
        if !self.is_finished && !is_kept {
            // The supervisor checks this marker when its input closes a moment later, to distinguish a
            // dropped task from a dead worker.
            task_dir::abandon(&self.directory);
            // The task has ended and must not be resumed.
            Record::remove(&self.directory);
        }
    }
}
