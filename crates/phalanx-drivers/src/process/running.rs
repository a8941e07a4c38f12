//! A task while its program runs: what the supervisor tells becomes events, what the task is told becomes orders.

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

/// How long before the deadline of a task that is to stop its program is killed: time enough to hear of the end, so that the
/// task has an output.
const STOP_MARGIN: Duration = Duration::from_millis(500);

/// How long the reader of its output has for the rest once a program was killed: a part of that margin.
const REST_TIMEOUT: Duration = Duration::from_millis(200);

/// How long a program has to end by itself that has failed its health check.
const UNHEALTHY_GRACE: Duration = Duration::from_secs(10);

const OLD_SUPERVISOR: &str =
    "its supervisor program is too old to enforce a timeout: upgrade phalanx-supervise";

/// Gives the output of a program to its reader, until that has all of it. Dropping it ends the waiting for a reader.
pub(super) type Serving = Pin<Box<dyn Future<Output = ()> + Send>>;

/// What the program's standard input is like.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stdin {
    /// So many writes wait.
    Open(usize),
    Closed,
}

/// A program that runs, as its task sees it.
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
    /// While the program waits for its reader, or that still reads.
    serving: Option<Serving>,
    /// When that ends in any case.
    serves_until: Option<Instant>,
    /// How the program has ended, while its output is still read.
    ended: Option<Ended>,
    /// What looks at the program once its environment is known.
    checks: Option<Checks>,
    checking: Option<Checking>,
    /// Why it was stopped, if it has failed its health check.
    unhealthy: Option<String>,
}

/// What woke the task.
enum Woken {
    Signal(Option<TaskSignal<Process>>),
    /// The task's lease or stop grace has changed.
    Deadlines,
    Kill,
    Tick,
    Told(std::io::Result<Told>),
    /// The reader has all, or is not waited for any more.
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

    /// It is looked at whether the program does its work.
    pub(super) fn checked(self, checks: Option<Checks>) -> Self {
        Self { checks, ..self }
    }

    /// The program waits for the reader of its output, who is served by this.
    pub(super) fn serving(self, serving: Option<Serving>) -> Self {
        Self { serving, ..self }
    }

    /// Goes on until the program has ended. Dropping the future kills it with all that it has started, unless it is kept.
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
                    // The instant at which such a sleep would end; it never sleeps.
                    self.serves_until = Some(sleep(REST_TIMEOUT).deadline());
                }
                Woken::Served => self.serving = None,
                Woken::Unhealthy(why) => self.give_up(why).await,
                Woken::Reader(reader) => refuse(reader).await,
                Woken::Tick => self.telling.grow(),
                Woken::Told(Ok(Told::Ended(ended))) => {
                    self.telling.skipped().await?;
                    self.telling.note_ended(&ended);
                    // The task goes on until its output is read, and nothing reads its input.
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

    /// Tells that the program was kept, and what it has written since.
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
                // A worker that shuts down says so elsewhere.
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

    /// The checks run as the program does: only its supervisor knows the variables of one that was kept.
    async fn ask_environment(&mut self) {
        if self.checks.is_some() {
            self.order(&Order::TellEnvironment).await;
        }
    }

    /// The program has failed its check: it is stopped.
    async fn give_up(&mut self, why: String) {
        tracing::info!(task = %self.cx.id(), why, "a program is stopped");
        self.telling.note_unhealthy();
        self.unhealthy = Some(why);
        // The instant at which such a sleep would end; it never sleeps.
        self.stop(sleep(UNHEALTHY_GRACE).deadline()).await;
    }

    /// A supervisor that takes no order has gone, and what it told last says more.
    async fn order(&mut self, order: &Order) {
        let _ = self.supervised.order(order).await;
    }

    async fn handle_told(&mut self, told: Told) -> Result<(), ProcessError> {
        match told {
            Told::Output(chunk) => self.telling.output(chunk).await,
            Told::Logged { end } => {
                self.telling.note_end(end);
                Ok(())
            }
            Told::LogFailed(error) => {
                tracing::warn!(task = %self.cx.id(), error, "the log of a program has a gap: the disk did not take it");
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
                // The instant at which such a sleep would end; it never sleeps.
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
            // What must end does not go on behind a worker's back.
            self.supervised.let_die().await;
            self.cx.outlive_worker(false).await;
        }
        if self.has_terminal {
            // As when a terminal is closed: a shell that a user talks to does not heed the other one.
            self.order(&Order::Signal(Signal::HUP.as_raw())).await;
        }
        self.order(&Order::Signal(Signal::TERM.as_raw())).await;
    }
}
