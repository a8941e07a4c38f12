//! The event loop of a running container's task: turns output into events and commands into daemon requests.
//!
//! Output is read from the container's streams rather than the daemon's log, so it is byte-exact. A container
//! that writes faster than its output is consumed blocks. If the daemon becomes unreachable, the task
//! reconnects. It reattaches if the container survived the daemon's restart, and otherwise learns how the
//! container exited.

use std::future::pending;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bollard::container::LogOutput;
use bollard::errors::Error;
use bollard::models::{ContainerState, ContainerWaitResponse};
use bytes::Bytes;
use futures_util::StreamExt;
use phalanx_jobs::{CommandReply, EmitError, Signal as TaskSignal, TaskContext};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep, sleep_until, timeout};

use super::backlog::Backlog;
use super::class::{CHUNK_BYTES_MAX, Chunk, Docker, Finished, Said, Stream, Tell};
use super::control::{ContainerControl, Exit, Output, REQUEST_TIMEOUT, Reattached};
use super::daemon::{is_not_found, to_docker_error};
use super::error::DockerError;
use super::position::{OutputPosition, stream_of};
use crate::output::{Budget, TICKS_PER_SECOND, Tail};
use crate::timeout::DEFAULT_GRACE;

/// How long before a task's stop deadline its container is killed. Leaves the daemon time to clean up, so
/// that the task still has an output.
const STOP_MARGIN: Duration = Duration::from_secs(2);

/// The interval between repeated kills of a container, and between attempts to reach a lost daemon.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// How long to wait for each remaining piece of output after the container exits.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The exit code of a container killed by SIGKILL.
const KILLED: i64 = 128 + 9;

/// How many times to ask the daemon whether a kill was caused by running out of memory.
const OOM_TRIES: u32 = 4;
const OOM_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The highest valid signal number.
const SIGNAL_MAX: i32 = 64;

/// The state of the connection to the daemon.
enum Daemon {
    Connected { output: Option<Output>, exit: Exit },
    Lost { retry_at: Instant, until: Instant, at_s: i32 },
}

/// A record of the output that a container has written.
#[derive(Default)]
struct Written {
    position: OutputPosition,
    /// The number of lost bytes, which still count toward offsets.
    missing: u64,
    tail: Tail,
}

impl Written {
    /// Returns the offset of the next output byte.
    fn end(&self) -> u64 {
        self.position.bytes(Stream::Stdout) + self.position.bytes(Stream::Stderr) + self.missing
    }
}

/// The outcome of running a container.
pub(super) struct Ended {
    pub(super) finished: Finished,
    /// Whether the container was asked to stop.
    pub(super) stop_requested: bool,
    pub(super) has_timed_out: bool,
}

/// The state of a task while its container runs.
pub(super) struct Monitor<'a> {
    cx: &'a TaskContext<Docker>,
    control: ContainerControl,
    daemon: Daemon,
    reconnect_timeout: Duration,
    kill_at: Option<Instant>,
    /// When the timeout expires; `None` once the container is stopping.
    timeout_at: Option<Instant>,
    has_timed_out: bool,
    ticks: Interval,
    budget: Budget,
    emits_output: bool,
    written: Written,
    backlog: &'a Backlog,
}

/// The event that woke the task's loop.
enum Wakeup {
    Signal(Option<TaskSignal<Docker>>),
    Kill,
    Timeout,
    Tick,
    Output(Option<Result<LogOutput, Error>>),
    Exit(Option<Result<ContainerWaitResponse, Error>>),
    Reconnect,
}

/// Returns the container's next output, after waiting for an attached reader to free backlog space.
/// Cancellation safe.
async fn next(backlog: &Backlog, output: &mut Output) -> Option<Result<LogOutput, Error>> {
    backlog.wait_for_capacity().await;
    output.next().await
}

/// Returns the instant `duration` from now on the runtime's clock, without sleeping.
fn after(duration: Duration) -> Instant {
    sleep(duration).deadline()
}

/// Returns the Unix time in seconds by the host's clock, which the daemon shares. Used to query the daemon's
/// log.
#[expect(
    clippy::disallowed_methods,
    reason = "the daemon's log has the times of this clock, and of no other one"
)]
fn machine_time_s() -> i32 {
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i32::try_from(since_1970.as_secs()).unwrap_or(i32::MAX)
}

impl<'a> Monitor<'a> {
    pub(super) fn new(
        cx: &'a TaskContext<Docker>,
        control: ContainerControl,
        output: Output,
        backlog: &'a Backlog,
    ) -> Self {
        let mut ticks = interval(Duration::from_millis(1_000 / TICKS_PER_SECOND));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            cx,
            daemon: Daemon::Connected { output: Some(output), exit: control.exit() },
            control,
            reconnect_timeout: Duration::ZERO,
            kill_at: None,
            timeout_at: None,
            has_timed_out: false,
            ticks,
            budget: Budget::new(0),
            emits_output: false,
            written: Written::default(),
            backlog,
        }
    }

    /// Enables output events, limited to the given bytes per second.
    pub(super) fn with_output_events(mut self, event_bytes_per_second_max: u64) -> Self {
        self.emits_output = true;
        self.budget = Budget::new(event_bytes_per_second_max);
        self
    }

    /// Sets how long the daemon may be unreachable.
    pub(super) fn reconnect_timeout(mut self, timeout: Duration) -> Self {
        self.reconnect_timeout = timeout;
        self
    }

    /// Stops the container after this time, counted from now.
    pub(super) fn timeout(mut self, timeout: Option<Duration>) -> Self {
        self.timeout_at = timeout.map(after);
        self
    }

    /// Runs until the container exits. Dropping the future leaves the container running.
    pub(super) async fn run(mut self) -> Result<Ended, DockerError> {
        loop {
            match self.next_wakeup().await {
                Wakeup::Signal(None) => return Err(DockerError::ShuttingDown),
                Wakeup::Signal(Some(TaskSignal::Command(command, reply))) => {
                    self.handle_command(command, reply).await;
                }
                Wakeup::Signal(Some(TaskSignal::Stop { deadline })) => {
                    let deadline = Instant::from_std(deadline);
                    self.stop(deadline.checked_sub(STOP_MARGIN).unwrap_or(deadline)).await;
                }
                Wakeup::Signal(Some(TaskSignal::Status(_))) => {}
                Wakeup::Kill => {
                    // Repeat the kill until the container exits, in case the daemon was unreachable.
                    self.kill_at = Some(after(RETRY_INTERVAL));
                    let _ = self.control.kill("SIGKILL").await;
                }
                Wakeup::Timeout => {
                    self.has_timed_out = true;
                    self.stop(after(self.cx.stop_grace().unwrap_or(DEFAULT_GRACE))).await;
                }
                Wakeup::Tick => self.budget.refill(),
                Wakeup::Output(Some(Ok(output))) => self.handle_output(output).await?,
                Wakeup::Output(_) => self.end_output(),
                Wakeup::Exit(Some(Ok(ended))) => return self.finish(ended.status_code).await,
                Wakeup::Exit(Some(Err(Error::DockerContainerWaitError { code, .. }))) => {
                    return self.finish(code).await;
                }
                Wakeup::Exit(Some(Err(error))) => {
                    self.handle_daemon_lost(&to_docker_error(error).to_string()).await?
                }
                Wakeup::Exit(None) => self.handle_daemon_lost("the response stream ended").await?,
                Wakeup::Reconnect => {
                    if let Some(state) = self.reconnect().await? {
                        return self.finish(state.exit_code.unwrap_or_default()).await;
                    }
                }
            }
        }
    }

    async fn next_wakeup(&mut self) -> Wakeup {
        let at = |instant: Option<Instant>| async move {
            match instant {
                Some(instant) => sleep_until(instant).await,
                None => pending().await,
            }
        };
        // Do not enforce the timeout while the daemon is unreachable, because the container may already have
        // exited within it.
        let timeout_at = self.timeout_at.filter(|_| matches!(self.daemon, Daemon::Connected { .. }));
        let (kill, timed_out) = (at(self.kill_at), at(timeout_at));
        let daemon = async {
            match &mut self.daemon {
                Daemon::Lost { retry_at, .. } => {
                    sleep_until(*retry_at).await;
                    Wakeup::Reconnect
                }
                Daemon::Connected { output: None, exit } => Wakeup::Exit(exit.next().await),
                Daemon::Connected { output: Some(output), exit } => tokio::select! {
                    biased;
                    output = next(self.backlog, output) => Wakeup::Output(output),
                    exit = exit.next() => Wakeup::Exit(exit),
                },
            }
        };
        tokio::select! {
            biased;
            signal = self.cx.recv() => Wakeup::Signal(signal),
            () = kill => Wakeup::Kill,
            () = timed_out => Wakeup::Timeout,
            _ = self.ticks.tick(), if !self.budget.is_full() => Wakeup::Tick,
            wakeup = daemon => wakeup,
        }
    }

    async fn emit(&mut self, event: Said) -> Result<(), DockerError> {
        match self.cx.emit(event).await {
            Ok(()) => Ok(()),
            Err(EmitError::ShuttingDown) => Err(DockerError::ShuttingDown),
            Err(EmitError::Refused(reason)) => Err(DockerError::Invalid(reason.to_string())),
        }
    }

    fn end_output(&mut self) {
        if let Daemon::Connected { output, .. } = &mut self.daemon {
            *output = None;
        }
    }

    async fn handle_daemon_lost(&mut self, why: &str) -> Result<(), DockerError> {
        self.daemon = Daemon::Lost {
            retry_at: after(RETRY_INTERVAL),
            until: after(self.reconnect_timeout),
            at_s: machine_time_s(),
        };
        self.emit(Said::DaemonLost(why.to_owned())).await
    }

    /// Tries to reconnect to a lost daemon. Returns the container's state if it exited in the meantime.
    async fn reconnect(&mut self) -> Result<Option<ContainerState>, DockerError> {
        let Daemon::Lost { until, at_s, .. } = self.daemon else { return Ok(None) };
        match timeout(REQUEST_TIMEOUT, self.control.reattach(&self.written.position, at_s)).await {
            Ok(Ok(Reattached { ended, output, missing })) => {
                let exit = self.control.exit();
                self.daemon = Daemon::Connected { output: Some(output), exit };
                if ended.is_none() {
                    self.emit(Said::DaemonBack).await?;
                }
                self.report_gap(missing).await?;
                return Ok(ended.map(|state| *state));
            }
            Ok(Err(error)) if is_not_found(&error) => return Err(DockerError::ContainerGone),
            Ok(Err(error)) if after(Duration::ZERO) >= until => {
                return Err(DockerError::DaemonLost(to_docker_error(error).to_string()));
            }
            Err(_) if after(Duration::ZERO) >= until => {
                return Err(DockerError::DaemonLost("no response".to_owned()));
            }
            Ok(Err(_)) | Err(_) => {}
        }
        self.daemon = Daemon::Lost { retry_at: after(RETRY_INTERVAL), until, at_s };
        Ok(None)
    }

    /// Records and reports a gap in the output.
    async fn report_gap(&mut self, bytes: u64) -> Result<(), DockerError> {
        if bytes == 0 {
            return Ok(());
        }
        let from = self.written.end();
        self.written.missing += bytes;
        self.backlog.skip(bytes);
        self.emit_skipped().await?;
        self.emit(Said::Skipped { from, to: from + bytes }).await
    }

    async fn handle_output(&mut self, output: LogOutput) -> Result<(), DockerError> {
        let stream = stream_of(&output);
        let mut bytes = output.into_bytes();
        while !bytes.is_empty() {
            let piece = bytes.split_to(bytes.len().min(CHUNK_BYTES_MAX));
            self.handle_chunk(stream, piece).await?;
        }
        Ok(())
    }

    async fn handle_chunk(&mut self, stream: Stream, bytes: Bytes) -> Result<(), DockerError> {
        let written = &mut self.written;
        let offset = written.end();
        let end = offset + bytes.len() as u64;
        written.tail.push(stream, &bytes);
        self.backlog.push(stream, &bytes);
        written.position.push(stream, &bytes);
        if self.emits_output && self.budget.spend(offset, end) {
            self.emit_skipped().await?;
            self.emit(Said::Output(Chunk { offset, stream, bytes })).await?;
        }
        Ok(())
    }

    async fn emit_skipped(&mut self) -> Result<(), DockerError> {
        match self.budget.take_skipped() {
            Some((from, to)) => self.emit(Said::Skipped { from, to }).await,
            None => Ok(()),
        }
    }

    async fn handle_command(&mut self, command: Tell, reply: CommandReply<Docker>) {
        let result = match command {
            Tell::Signal(number) if !(1..=SIGNAL_MAX).contains(&number) => {
                Err(DockerError::NoSuchSignal(number))
            }
            Tell::Signal(number) => self.control.kill(&number.to_string()).await,
            Tell::Stop { grace_ms } => {
                self.cx.note_stopping().await;
                self.stop(after(Duration::from_millis(grace_ms))).await;
                Ok(())
            }
        };
        reply.send(result).await;
    }

    /// Sends the stop signal and schedules a kill for `kill_at`, which happens even if the signal is not
    /// delivered.
    async fn stop(&mut self, kill_at: Instant) {
        self.timeout_at = None;
        self.kill_at = Some(self.kill_at.map_or(kill_at, |at| at.min(kill_at)));
        let _ = self.control.kill(&self.control.stop_signal).await;
    }

    async fn finish(mut self, exit_code: i64) -> Result<Ended, DockerError> {
        if let Daemon::Connected { output: Some(output), .. } = &mut self.daemon {
            let mut rest = std::mem::replace(output, Box::pin(futures_util::stream::empty()));
            // `DRAIN_TIMEOUT` applies only to reading from the daemon. Waiting for a slow attached reader may
            // take longer.
            while let Ok(Some(Ok(piece))) = timeout(DRAIN_TIMEOUT, rest.next()).await {
                self.backlog.wait_for_capacity().await;
                self.handle_output(piece).await?;
            }
        }
        self.emit_skipped().await?;
        let oom_killed = self.was_oom_killed(exit_code).await;
        let Written { position, tail, .. } = self.written;
        let (stdout_bytes, stderr_bytes) = (position.bytes(Stream::Stdout), position.bytes(Stream::Stderr));
        let last_lines = tail.into_lines();
        let finished = Finished { exit_code, oom_killed, last_lines, stdout_bytes, stderr_bytes, kept: None };
        Ok(Ended { finished, stop_requested: self.kill_at.is_some(), has_timed_out: self.has_timed_out })
    }

    /// Returns whether the daemon reports an out-of-memory kill. The daemon learns this separately from the
    /// exit, so an unexplained SIGKILL is queried several times. Returns `false` if the container is already
    /// gone.
    async fn was_oom_killed(&mut self, exit_code: i64) -> bool {
        let is_unexplained = exit_code == KILLED && self.kill_at.is_none();
        for _ in 0..if is_unexplained { OOM_TRIES } else { 1 } {
            match timeout(REQUEST_TIMEOUT, self.control.state()).await {
                Ok(Ok(state)) if state.oom_killed == Some(true) => return true,
                Ok(Ok(_)) if is_unexplained => sleep(OOM_POLL_INTERVAL).await,
                _ => return false,
            }
        }
        false
    }
}
