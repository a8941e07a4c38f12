//! The event loop of a running program's task: turns supervisor reports into events and commands into
//! supervisor requests.

use std::future::pending;
use std::path::PathBuf;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use phalanx_jobs::{CommandReply, OutgoingTransfer, Signal as TaskSignal, TaskContext};
use rustix::process::Signal;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep, sleep_until};

use super::emitter::EventEmitter;
use super::exit::{fail, finish, incomplete_log_message};
use super::health_check::{HealthCheckFuture, HealthChecker};
use super::output_server::refuse;
use super::protocol::{Ended, Report, Request, SupervisorStatus};
use super::supervisor::SupervisorHandle;
use super::terminal::END_OF_INPUT;
use super::usage::sample;
use crate::output::TICKS_PER_SECOND;
use crate::process::class::{
    Finished, InForce, Process, ProcessError, STDIN_WRITES_MAX, Said, Tell, WRITE_BYTES_MAX,
};
use crate::usage::{Reporter, reporter};

/// How long before a task's stop deadline its program is killed. Leaves time to receive the exit status, so
/// that the task still has an output.
const STOP_MARGIN: Duration = Duration::from_millis(500);

/// How long an attached reader has to read the remaining output after the program is killed. Less than
/// `STOP_MARGIN`.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(200);

/// How long a program that failed its health check has to exit before it is killed.
const UNHEALTHY_GRACE: Duration = Duration::from_secs(10);

const OLD_SUPERVISOR: &str =
    "its supervisor program is too old to enforce a timeout: upgrade phalanx-supervise";

/// A future that streams a program's output to an attached reader until all of it is delivered. Dropping the
/// future detaches the reader from the program.
pub(super) type ServeFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The state of the program's standard input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stdin {
    /// Open, with this many writes queued.
    Open(usize),
    Closed,
}

/// The state of a task while its program runs.
pub(super) struct Monitor<'a> {
    cx: &'a TaskContext<Process>,
    supervised: SupervisorHandle,
    stdin: Stdin,
    has_terminal: bool,
    kill_at: Option<Instant>,
    stop_requested: bool,
    must_succeed: bool,
    ticks: Interval,
    emitter: EventEmitter<'a>,
    /// The future that streams the program's output to an attached caller. It is set while the program waits
    /// for that caller, or while the caller is still reading.
    serving: Option<ServeFuture>,
    /// The deadline for sending the program's remaining output to the attached reader.
    serves_until: Option<Instant>,
    /// The program's exit report, held while its output is still being read.
    ended: Option<Ended>,
    /// The health checker, which starts once the program's environment is known.
    checks: Option<HealthChecker>,
    checking: Option<HealthCheckFuture>,
    /// The reason why the program was stopped, if it failed its health check.
    unhealthy: Option<String>,
    /// Reports the program's CPU and memory usage while it runs.
    measuring: Option<Reporter<'a>>,
}

/// The event that woke the task's loop.
enum Wakeup {
    Signal(Option<TaskSignal<Process>>),
    /// The task's lease or stop grace has changed.
    Deadlines,
    Kill,
    Tick,
    Report(std::io::Result<Report>),
    /// The reader has received all of the program's output, or the task has stopped waiting for the reader.
    Served,
    /// The program has failed its health check, for this reason.
    Unhealthy(String),
    Reader(OutgoingTransfer),
}

impl<'a> Monitor<'a> {
    pub(super) fn new(
        cx: &'a TaskContext<Process>,
        supervised: SupervisorHandle,
        task: &TaskSettings,
        emitter: EventEmitter<'a>,
    ) -> Self {
        let mut ticks = interval(Duration::from_millis(1_000 / TICKS_PER_SECOND));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            cx,
            supervised,
            stdin: task.stdin_waiting.map_or(Stdin::Closed, Stdin::Open),
            has_terminal: task.has_terminal,
            kill_at: None,
            stop_requested: false,
            must_succeed: task.must_succeed,
            ticks,
            emitter,
            serving: None,
            serves_until: None,
            ended: None,
            checks: None,
            checking: None,
            unhealthy: None,
            measuring: None,
        }
    }

    /// Sets the program's health checker.
    pub(super) fn with_health_check(self, checks: Option<HealthChecker>) -> Self {
        Self { checks, ..self }
    }

    /// Sets the future that streams the program's output to an attached reader.
    pub(super) fn serving(self, serving: Option<ServeFuture>) -> Self {
        Self { serving, ..self }
    }

    /// Runs until the program exits. Dropping the future kills the program and its descendants, unless the
    /// program is configured to outlive the worker process.
    pub(super) async fn run(mut self, begin: TaskStart) -> Result<Finished, ProcessError> {
        let ended = self.event_loop(begin).await;
        if !matches!(ended, Ok(_) | Err(ProcessError::ShuttingDown)) {
            self.supervised.abandon();
        }
        let ended = ended?;
        self.supervised.wait().await;
        if let Some(why) = self.unhealthy.filter(|_| ended.expiry.is_none()) {
            return fail(self.cx, ended, &why).await;
        }
        finish(self.cx, ended, self.must_succeed && !self.stop_requested).await
    }

    async fn event_loop(&mut self, begin: TaskStart) -> Result<Ended, ProcessError> {
        let mut started = match begin {
            TaskStart::Started(started) => Some(started),
            TaskStart::Kept(kept) => {
                self.catch_up(kept).await?;
                self.request_environment().await;
                None
            }
        };
        loop {
            if self.serving.is_none()
                && let Some(ended) = self.ended.take()
            {
                return Ok(ended);
            }
            match self.wait_for_wakeup().await {
                Wakeup::Signal(None) => return Err(ProcessError::ShuttingDown),
                Wakeup::Signal(Some(TaskSignal::Command(command, reply))) => {
                    self.handle_command(command, reply).await;
                }
                Wakeup::Signal(Some(TaskSignal::Stop { deadline })) => {
                    let deadline = Instant::from_std(deadline);
                    self.stop(deadline.checked_sub(STOP_MARGIN).unwrap_or(deadline)).await;
                }
                Wakeup::Signal(Some(TaskSignal::Status(_))) => {}
                Wakeup::Deadlines => self.supervised.update_deadlines(self.cx).await,
                Wakeup::Kill => {
                    self.kill_at = None;
                    self.send(&Request::Kill).await;
                    // The sleep is never awaited. It only computes a deadline on the runtime's clock.
                    self.serves_until = Some(sleep(DRAIN_TIMEOUT).deadline());
                }
                Wakeup::Served => self.serving = None,
                Wakeup::Unhealthy(why) => self.stop_unhealthy(why).await,
                Wakeup::Reader(reader) => refuse(reader).await,
                Wakeup::Tick => self.emitter.refill(),
                Wakeup::Report(Ok(Report::Ended(ended))) => {
                    self.emitter.emit_skipped().await?;
                    self.emitter.note_ended(&ended);
                    self.measuring = None;
                    self.cx.note_usage(None);
                    // The task continues until its output has been read, but it accepts no more input.
                    (self.stdin, self.ended, self.checking) = (Stdin::Closed, Some(ended), None);
                }
                Wakeup::Report(Ok(Report::Failed(why))) => {
                    return Err(ProcessError::CannotStart(why));
                }
                Wakeup::Report(Ok(Report::Started { pid, enforces_deadlines })) => {
                    if let Some(started) = started.take() {
                        self.handle_started(started, pid, enforces_deadlines).await?;
                    }
                }
                Wakeup::Report(Ok(report)) => self.handle_report(report).await?,
                Wakeup::Report(Err(error)) => {
                    self.supervised.kill_group();
                    return Err(ProcessError::SupervisorLost(error.to_string()));
                }
            }
        }
    }

    async fn handle_started(
        &mut self,
        started: NewProgram,
        pid: i32,
        enforces_deadlines: bool,
    ) -> Result<(), ProcessError> {
        let NewProgram { in_force, working_directory: directory, has_timeout } = started;
        if has_timeout && !enforces_deadlines {
            return Err(ProcessError::CannotStart(OLD_SUPERVISOR.to_owned()));
        }
        self.supervised.update_deadlines(self.cx).await;
        self.measure(pid);
        let pid = u32::try_from(pid).unwrap_or_default();
        self.emitter.emit(Said::Started { pid, folder: directory, in_force }).await?;
        self.request_environment().await;
        Ok(())
    }

    /// Reports that the program survived a restart of the worker, and emits the output that the previous
    /// worker process may have missed.
    async fn catch_up(&mut self, kept: KeptProgram) -> Result<(), ProcessError> {
        let KeptProgram { status, from, directory, must_kill } = kept;
        if must_kill {
            self.send(&Request::Kill).await;
        }
        self.measure(status.pid);
        self.emitter.emit(Said::Kept { pid: u32::try_from(status.pid).ok(), from }).await?;
        self.emitter.catch_up(&directory, from, status.end).await
    }

    fn measure(&mut self, pid: i32) {
        let (cx, pid) = (self.cx, u64::try_from(pid).unwrap_or_default());
        self.measuring =
            Some(reporter(cx, move || async move { cx.blocking(move || sample(pid)).await.ok()? }));
    }

    async fn wait_for_wakeup(&mut self) -> Wakeup {
        let at = |instant: Option<Instant>| async move {
            match instant {
                Some(instant) => sleep_until(instant).await,
                None => pending().await,
            }
        };
        let (kill, enough) = (at(self.kill_at), at(self.serves_until));
        let has_ended = self.ended.is_some();
        let served = async {
            match &mut self.serving {
                Some(serving) => tokio::select! {
                    biased;
                    () = serving => Wakeup::Served,
                    () = enough => Wakeup::Served,
                },
                // `None` means that the worker is shutting down, which is handled through the task's signals
                // instead.
                None => match self.cx.outgoing().await {
                    Some(reader) => Wakeup::Reader(reader),
                    None => pending().await,
                },
            }
        };
        let checked = async {
            match &mut self.checking {
                Some(checking) => checking.await,
                None => pending().await,
            }
        };
        let measuring = async {
            match &mut self.measuring {
                Some(measuring) => measuring.await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            never = measuring => match never {},
            signal = self.cx.recv() => Wakeup::Signal(signal),
            () = self.cx.deadlines_changed(), if !has_ended => Wakeup::Deadlines,
            () = kill => Wakeup::Kill,
            _ = self.ticks.tick(), if !self.emitter.is_budget_full() => Wakeup::Tick,
            report = self.supervised.next(), if !has_ended => Wakeup::Report(report),
            served = served => served,
            why = checked => Wakeup::Unhealthy(why),
        }
    }

    /// Asks the supervisor for the program's environment variables, which health checks need. If the program
    /// outlived an earlier worker process, only the supervisor knows them.
    async fn request_environment(&mut self) {
        if self.checks.is_some() {
            self.send(&Request::GetEnvironment).await;
        }
    }

    /// Stops a program that has failed its health check.
    async fn stop_unhealthy(&mut self, why: String) {
        tracing::info!(task = %self.cx.id(), why, "stopping an unhealthy program");
        self.emitter.note_unhealthy();
        self.unhealthy = Some(why);
        // The sleep is never awaited. It only computes a deadline on the runtime's clock.
        self.stop(sleep(UNHEALTHY_GRACE).deadline()).await;
    }

    /// Sends a request to the program's supervisor, and ignores errors. Sending fails only if the supervisor
    /// is gone, and then the supervisor's last report says more than the send error.
    async fn send(&mut self, request: &Request) {
        let _ = self.supervised.send(request).await;
    }

    async fn handle_report(&mut self, report: Report) -> Result<(), ProcessError> {
        match report {
            Report::Output(chunk) => self.emitter.output(chunk).await,
            Report::Logged { end } => {
                self.emitter.note_end(end);
                Ok(())
            }
            Report::LogFailed(error) => {
                tracing::warn!(task = %self.cx.id(), error, "cannot write a program's log to disk; the log has a gap");
                self.cx.explain_end(incomplete_log_message(&error)).await;
                self.emitter.note_log_failure(error);
                Ok(())
            }
            Report::StdinTaken => {
                if let Stdin::Open(waiting) = &mut self.stdin {
                    *waiting = waiting.saturating_sub(1);
                }
                Ok(())
            }
            Report::StdinLost if self.stdin != Stdin::Closed => {
                self.stdin = Stdin::Closed;
                self.emitter.emit(Said::StdinClosed).await
            }
            Report::Environment(environment, mask) => {
                let checks = self.checks.take().filter(|_| !self.stop_requested);
                self.checking = checks.map(|checks| checks.start(environment, mask));
                Ok(())
            }
            Report::Expired => {
                (self.checks, self.checking) = (None, None);
                Ok(())
            }
            Report::StdinLost
            | Report::Started { .. }
            | Report::Ended(_)
            | Report::Failed(_)
            | Report::Status(_) => Ok(()),
        }
    }

    async fn handle_command(&mut self, command: Tell, reply: CommandReply<Process>) {
        let result = match command {
            Tell::Write(bytes) => self.write(bytes).await,
            Tell::CloseStdin if self.has_terminal => self.write(Bytes::from_static(&[END_OF_INPUT])).await,
            Tell::Resize(_) if !self.has_terminal => Err(ProcessError::NoTerminal),
            Tell::Resize(size) => {
                self.send(&Request::Resize(size)).await;
                Ok(())
            }
            Tell::CloseStdin => {
                self.stdin = Stdin::Closed;
                self.send(&Request::CloseStdin).await;
                Ok(())
            }
            Tell::Signal(number) if Signal::from_named_raw(number).is_none() => {
                Err(ProcessError::NoSuchSignal(number))
            }
            Tell::Signal(number) => {
                self.send(&Request::Signal(number)).await;
                Ok(())
            }
            Tell::Stop { grace_ms } => {
                self.cx.note_stopping().await;
                // The sleep is never awaited. It only computes a deadline on the runtime's clock.
                let at = sleep(Duration::from_millis(grace_ms)).deadline();
                self.stop(at).await;
                Ok(())
            }
        };
        reply.send(result).await;
    }

    async fn write(&mut self, bytes: Bytes) -> Result<(), ProcessError> {
        if bytes.len() > WRITE_BYTES_MAX {
            return Err(ProcessError::Invalid(format!("the write is larger than {WRITE_BYTES_MAX} bytes")));
        }
        match &mut self.stdin {
            Stdin::Closed => return Err(ProcessError::StdinClosed),
            Stdin::Open(waiting) if *waiting >= STDIN_WRITES_MAX => return Err(ProcessError::StdinFull),
            Stdin::Open(waiting) => *waiting += 1,
        }
        self.send(&Request::Write(bytes)).await;
        Ok(())
    }

    async fn stop(&mut self, kill_at: Instant) {
        (self.stop_requested, self.checking) = (true, None);
        self.kill_at = Some(self.kill_at.map_or(kill_at, |at| at.min(kill_at)));
        self.supervised.note_stopping().await;
        if self.supervised.is_kept() {
            // A program that is being stopped must not outlive the worker.
            self.supervised.stop_keeping().await;
            self.cx.outlive_worker(false).await;
        }
        if self.has_terminal {
            // Send SIGHUP as when a terminal closes, because interactive shells ignore SIGTERM.
            self.send(&Request::Signal(Signal::HUP.as_raw())).await;
        }
        self.send(&Request::Signal(Signal::TERM.as_raw())).await;
    }
}

/// The settings with which a task monitors its program.
pub(super) struct TaskSettings {
    /// The number of queued stdin writes, or `None` if stdin is closed.
    pub(super) stdin_waiting: Option<usize>,
    pub(super) has_terminal: bool,
    pub(super) must_succeed: bool,
}

/// Whether a task starts a new program, or resumes one that survived a restart of the worker.
pub(super) enum TaskStart {
    /// The task is starting a new program.
    Started(NewProgram),
    /// The task resumes a program that survived a worker restart.
    Kept(KeptProgram),
}

/// A running program that survived a worker restart.
pub(super) struct KeptProgram {
    pub(super) status: SupervisorStatus,
    /// The offset from which to emit its output.
    pub(super) from: u64,
    pub(super) directory: PathBuf,
    /// Whether the program must be killed, because the policy no longer allows it to outlive the agent.
    pub(super) must_kill: bool,
}

/// The details needed to report a new program once it has started.
pub(super) struct NewProgram {
    pub(super) in_force: InForce,
    pub(super) working_directory: String,
    pub(super) has_timeout: bool,
}
