//! The event loop of a running program's task: turns supervisor reports into events and commands into
//! supervisor requests.

use std::future::pending;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use phalanx_jobs::{CommandReply, OutgoingTransfer, Signal as TaskSignal, TaskContext};
use rustix::process::Signal;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep, sleep_until};

use super::beginning::{Beginning, Found, Started, Task};
use super::checking::{Checking, Checks};
use super::class::{Finished, Process, ProcessError, STDIN_WRITES_MAX, Said, Tell, WRITE_BYTES_MAX};
use super::ending::{fail, finish, incomplete};
use super::flow::refuse;
use super::protocol::{Ended, Order, Told};
use super::supervisor::Supervised;
use super::telling::Telling;
use super::terminal::END_OF_INPUT;
use crate::output::TICKS_PER_SECOND;

/// How long before a task's stop deadline its program is killed. Leaves time to receive the exit status, so
/// that the task still has an output.
const STOP_MARGIN: Duration = Duration::from_millis(500);

/// How long an attached reader has to read the remaining output after the program is killed. Less than
/// `STOP_MARGIN`.
const REST_TIMEOUT: Duration = Duration::from_millis(200);

/// How long a program that failed its health check has to exit before it is killed.
const UNHEALTHY_GRACE: Duration = Duration::from_secs(10);

const OLD_SUPERVISOR: &str =
    "its supervisor program is too old to enforce a timeout: upgrade phalanx-supervise";

/// A future that serves a program's output until the reader has all of it. Dropping it detaches the program.
pub(super) type Serving = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The state of the program's standard input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stdin {
    /// Open, with this many writes queued.
    Open(usize),
    Closed,
}

/// The state of a task while its program runs.
pub(super) struct Running<'a> {
    cx: &'a TaskContext<Process>,
    supervised: Supervised,
    stdin: Stdin,
    has_terminal: bool,
    kill_at: Option<Instant>,
    was_told_to_stop: bool,
    must_succeed: bool,
    ticks: Interval,
    telling: Telling<'a>,
    /// The future that serves attached output, while the program waits for a reader or the reader is still
    /// reading.
    serving: Option<Serving>,
    /// The deadline for serving the remaining output.
    serves_until: Option<Instant>,
    /// The program's exit report, held while its output is still being read.
    ended: Option<Ended>,
    /// The health checker, which starts once the program's environment is known.
    checks: Option<Checks>,
    checking: Option<Checking>,
    /// The reason why the program was stopped, if it failed its health check.
    unhealthy: Option<String>,
}

/// The event that woke the task's loop.
enum Woken {
    Signal(Option<TaskSignal<Process>>),
    /// The task's lease or stop grace has changed.
    Deadlines,
    Kill,
    Tick,
    Told(std::io::Result<Told>),
    /// The reader has received all output or is no longer waited for.
    Served,
    /// The program has failed its health check, for this reason.
    Unhealthy(String),
    Reader(OutgoingTransfer),
}

impl<'a> Running<'a> {
    pub(super) fn new(
        cx: &'a TaskContext<Process>,
        supervised: Supervised,
        task: &Task,
        telling: Telling<'a>,
    ) -> Self {
        let mut ticks = interval(Duration::from_millis(1_000 / TICKS_PER_SECOND));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            cx,
            supervised,
            stdin: task.stdin_waiting.map_or(Stdin::Closed, Stdin::Open),
            has_terminal: task.has_terminal,
            kill_at: None,
            was_told_to_stop: false,
            must_succeed: task.must_succeed,
            ticks,
            telling,
            serving: None,
            serves_until: None,
            ended: None,
            checks: None,
            checking: None,
            unhealthy: None,
        }
    }

    /// Sets the program's health checker.
    pub(super) fn checked(self, checks: Option<Checks>) -> Self {
        Self { checks, ..self }
    }

    /// Sets the future that serves the output of an attached program.
    pub(super) fn serving(self, serving: Option<Serving>) -> Self {
        Self { serving, ..self }
    }

    /// Runs until the program exits. Dropping the future kills the program and its descendants, unless it is
    /// kept.
    pub(super) async fn run(mut self, begin: Beginning) -> Result<Finished, ProcessError> {
        let ended = self.go_on(begin).await;
        if !matches!(ended, Ok(_) | Err(ProcessError::ShuttingDown)) {
            self.supervised.abandon();
        }
        let ended = ended?;
        self.supervised.wait().await;
        if let Some(why) = self.unhealthy.filter(|_| ended.expiry.is_none()) {
            return fail(self.cx, ended, &why).await;
        }
        finish(self.cx, ended, self.must_succeed && !self.was_told_to_stop).await
    }

    async fn go_on(&mut self, begin: Beginning) -> Result<Ended, ProcessError> {
        let mut started = match begin {
            Beginning::Started(started) => Some(started),
            Beginning::Kept(kept) => {
                self.catch_up(kept).await?;
                self.ask_environment().await;
                None
            }
        };
        loop {
            if self.serving.is_none()
                && let Some(ended) = self.ended.take()
            {
                return Ok(ended);
            }
            match self.woken().await {
                Woken::Signal(None) => return Err(ProcessError::ShuttingDown),
                Woken::Signal(Some(TaskSignal::Command(command, reply))) => {
                    self.handle_command(command, reply).await;
                }
                Woken::Signal(Some(TaskSignal::Stop { deadline })) => {
                    let deadline = Instant::from_std(deadline);
                    self.stop(deadline.checked_sub(STOP_MARGIN).unwrap_or(deadline)).await;
                }
                Woken::Signal(Some(TaskSignal::Status(_))) => {}
                Woken::Deadlines => self.supervised.update_deadlines(self.cx).await,
                Woken::Kill => {
                    self.kill_at = None;
                    self.order(&Order::Kill).await;
                    // The sleep is never awaited. It only computes a deadline on the runtime's clock.
                    self.serves_until = Some(sleep(REST_TIMEOUT).deadline());
                }
                Woken::Served => self.serving = None,
                Woken::Unhealthy(why) => self.give_up(why).await,
                Woken::Reader(reader) => refuse(reader).await,
                Woken::Tick => self.telling.grow(),
                Woken::Told(Ok(Told::Ended(ended))) => {
                    self.telling.skipped().await?;
                    self.telling.note_ended(&ended);
                    // The task continues until its output has been read, but it accepts no more input.
                    (self.stdin, self.ended, self.checking) = (Stdin::Closed, Some(ended), None);
                }
                Woken::Told(Ok(Told::Failed(why))) => {
                    return Err(ProcessError::CannotStart(why));
                }
                Woken::Told(Ok(Told::Started { pid, holds_deadlines })) => {
                    if let Some(started) = started.take() {
                        self.handle_started(started, pid, holds_deadlines).await?;
                    }
                }
                Woken::Told(Ok(told)) => self.handle_told(told).await?,
                Woken::Told(Err(error)) => {
                    self.supervised.kill_group();
                    return Err(ProcessError::SupervisorLost(error.to_string()));
                }
            }
        }
    }

    async fn handle_started(
        &mut self,
        started: Started,
        pid: i32,
        holds_deadlines: bool,
    ) -> Result<(), ProcessError> {
        let Started { in_force, folder, has_timeout } = started;
        if has_timeout && !holds_deadlines {
            return Err(ProcessError::CannotStart(OLD_SUPERVISOR.to_owned()));
        }
        self.supervised.update_deadlines(self.cx).await;
        let pid = u32::try_from(pid).unwrap_or_default();
        self.telling.emit(Said::Started { pid, folder, in_force }).await?;
        self.ask_environment().await;
        Ok(())
    }

    /// Reports that the program was kept, and emits the output that the previous worker process may have
    /// missed.
    async fn catch_up(&mut self, kept: Found) -> Result<(), ProcessError> {
        let Found { here, from, folder, is_to_die } = kept;
        if is_to_die {
            self.order(&Order::Kill).await;
        }
        self.telling.emit(Said::Kept { pid: u32::try_from(here.pid).ok(), from }).await?;
        self.telling.catch_up(&folder, from, here.end).await
    }

    async fn woken(&mut self) -> Woken {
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
                    () = serving => Woken::Served,
                    () = enough => Woken::Served,
                },
                // A worker shutdown is reported through the task's signals.
                None => match self.cx.outgoing().await {
                    Some(reader) => Woken::Reader(reader),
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
        tokio::select! {
            biased;
            signal = self.cx.recv() => Woken::Signal(signal),
            () = self.cx.deadlines_changed(), if !has_ended => Woken::Deadlines,
            () = kill => Woken::Kill,
            _ = self.ticks.tick(), if !self.telling.is_at_rest() => Woken::Tick,
            told = self.supervised.next(), if !has_ended => Woken::Told(told),
            served = served => served,
            why = checked => Woken::Unhealthy(why),
        }
    }

    /// Requests the program's environment, which health checks need. For a kept program, only the supervisor
    /// knows it.
    async fn ask_environment(&mut self) {
        if self.checks.is_some() {
            self.order(&Order::TellEnvironment).await;
        }
    }

    /// Stops a program that has failed its health check.
    async fn give_up(&mut self, why: String) {
        tracing::info!(task = %self.cx.id(), why, "stopping an unhealthy program");
        self.telling.note_unhealthy();
        self.unhealthy = Some(why);
        // The sleep is never awaited. It only computes a deadline on the runtime's clock.
        self.stop(sleep(UNHEALTHY_GRACE).deadline()).await;
    }

    /// Sends a request to the supervisor, ignoring errors. A failure means that the supervisor is gone, and
    /// its last report is more informative.
    async fn order(&mut self, request: &Order) {
        let _ = self.supervised.order(request).await;
    }

    async fn handle_told(&mut self, told: Told) -> Result<(), ProcessError> {
        match told {
            Told::Output(chunk) => self.telling.output(chunk).await,
            Told::Logged { end } => {
                self.telling.note_end(end);
                Ok(())
            }
            Told::LogFailed(error) => {
                tracing::warn!(task = %self.cx.id(), error, "cannot write a program's log to disk; the log has a gap");
                self.cx.explain_end(incomplete(&error)).await;
                self.telling.note_trouble(error);
                Ok(())
            }
            Told::StdinTaken => {
                if let Stdin::Open(waiting) = &mut self.stdin {
                    *waiting = waiting.saturating_sub(1);
                }
                Ok(())
            }
            Told::StdinLost if self.stdin != Stdin::Closed => {
                self.stdin = Stdin::Closed;
                self.telling.emit(Said::StdinClosed).await
            }
            Told::Environment(environment) => {
                let checks = self.checks.take().filter(|_| !self.was_told_to_stop);
                self.checking = checks.map(|checks| checks.begin(environment));
                Ok(())
            }
            Told::Expired => {
                (self.checks, self.checking) = (None, None);
                Ok(())
            }
            Told::StdinLost | Told::Started { .. } | Told::Ended(_) | Told::Failed(_) | Told::Here(_) => {
                Ok(())
            }
        }
    }

    async fn handle_command(&mut self, command: Tell, reply: CommandReply<Process>) {
        let answer = match command {
            Tell::Write(bytes) => self.write(bytes).await,
            Tell::CloseStdin if self.has_terminal => self.write(Bytes::from_static(&[END_OF_INPUT])).await,
            Tell::Resize(_) if !self.has_terminal => Err(ProcessError::NoTerminal),
            Tell::Resize(size) => {
                self.order(&Order::Resize(size)).await;
                Ok(())
            }
            Tell::CloseStdin => {
                self.stdin = Stdin::Closed;
                self.order(&Order::CloseStdin).await;
                Ok(())
            }
            Tell::Signal(number) if Signal::from_named_raw(number).is_none() => {
                Err(ProcessError::NoSuchSignal(number))
            }
            Tell::Signal(number) => {
                self.order(&Order::Signal(number)).await;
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
        reply.send(answer).await;
    }

    async fn write(&mut self, bytes: Bytes) -> Result<(), ProcessError> {
        if bytes.len() > WRITE_BYTES_MAX {
            return Err(ProcessError::Invalid(format!("a write of more than {WRITE_BYTES_MAX} bytes")));
        }
        match &mut self.stdin {
            Stdin::Closed => return Err(ProcessError::StdinClosed),
            Stdin::Open(waiting) if *waiting >= STDIN_WRITES_MAX => return Err(ProcessError::StdinFull),
            Stdin::Open(waiting) => *waiting += 1,
        }
        self.order(&Order::Write(bytes)).await;
        Ok(())
    }

    async fn stop(&mut self, kill_at: Instant) {
        (self.was_told_to_stop, self.checking) = (true, None);
        self.kill_at = Some(self.kill_at.map_or(kill_at, |at| at.min(kill_at)));
        self.supervised.note_stopping().await;
        if self.supervised.is_kept() {
            // A program that is being stopped must not outlive the worker.
            self.supervised.let_die().await;
            self.cx.outlive_worker(false).await;
        }
        if self.has_terminal {
            // Send SIGHUP as when a terminal closes, because interactive shells ignore SIGTERM.
            self.order(&Order::Signal(Signal::HUP.as_raw())).await;
        }
        self.order(&Order::Signal(Signal::TERM.as_raw())).await;
    }
}
