//! A helper process that enforces one container's timeout and lease while the worker is frozen or dead.
//!
//! The worker writes the current [`Deadlines`] to the watchdog's standard input. The watchdog exits once that
//! pipe is closed and the container has ended.

#![cfg_attr(
    not(all(feature = "process", target_os = "linux")),
    allow(dead_code, reason = "the process driver has the entry point of helper processes")
)]

use std::future::pending;
use std::io::{self, Read};
use std::path::Path;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bollard::models::ContainerStateStatusEnum as Status;
use phalanx_jobs::{DISCONNECT_GRACE, TaskContext};
use tokio::io::AsyncWriteExt;
use tokio::process::{ChildStdin, Command};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::class::Docker;
use super::control::{ContainerControl, REQUEST_TIMEOUT};
use super::daemon::{connect, inspect, is_not_found};
use super::error::DockerError;
use crate::timeout::{DEFAULT_GRACE, boot_time_ms, milliseconds, now_ms};

/// The first command-line argument of a watchdog. The daemon's socket and the container's name follow.
const ARGUMENT: &str = "--phalanx-watch-container";

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long a watchdog without a worker keeps trying to reach the daemon after the last deadline.
const RETRY_MS_MAX: u64 = 3_600_000;

/// Whether this executable can run as a watchdog.
static IS_AVAILABLE: AtomicBool = AtomicBool::new(false);

/// The times, on the clock of [`now_ms`], for a container's stop signal and for SIGKILL.
#[derive(Debug, Clone, Copy)]
struct Deadlines {
    stop_ms: u64,
    kill_ms: u64,
}

impl Deadlines {
    fn new(stop_ms: Option<u64>, grace: Duration) -> Self {
        let stop_ms = stop_ms.unwrap_or(u64::MAX);
        Self { stop_ms, kill_ms: stop_ms.saturating_add(milliseconds(grace)) }
    }

    fn read() -> io::Result<Self> {
        let mut times = [[0_u8; 8]; 2];
        io::stdin().read_exact(times.as_flattened_mut())?;
        let [stop_ms, kill_ms] = times.map(u64::from_le_bytes);
        Ok(Self { stop_ms, kill_ms })
    }
}

/// The worker's handle to a watchdog. A container without deadlines needs no process.
pub(super) struct Watchdog<'a> {
    pipe: Option<ChildStdin>,
    /// The container's task, or `None` for a batch item.
    task: Option<&'a TaskContext<Docker>>,
    time_limit: Option<Duration>,
}

impl<'a> Watchdog<'a> {
    pub(super) fn new(task: Option<&'a TaskContext<Docker>>, time_limit: Option<Duration>) -> Self {
        Self { pipe: None, task, time_limit }
    }

    /// Starts the process. Call this before starting the container, because the worker can die at any time.
    pub(super) async fn start(&mut self, socket: &Path, container: &str) -> Result<(), DockerError> {
        let has_deadline = self.time_limit.is_some() || self.task.is_some_and(|cx| cx.lease().is_some());
        if !has_deadline || !IS_AVAILABLE.load(Ordering::Relaxed) {
            return Ok(());
        }
        let failed = |error| DockerError::Invalid(format!("cannot start the container's watchdog: {error}"));
        let mut command = Command::new("/proc/self/exe");
        command.arg0("phalanx-watchdog").arg(ARGUMENT).arg(socket).arg(container).env_clear();
        // A separate process group shields the watchdog from signals sent by the worker's terminal.
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
        self.pipe = command.spawn().map_err(failed)?.stdin.take();
        self.send(now_ms()).await.map_err(failed)
    }

    /// Counts the timeout from now, and forwards each renewal of the lease.
    pub(super) async fn follow(&mut self) -> ! {
        let started_ms = now_ms();
        loop {
            match (self.send(started_ms).await, self.task) {
                (Ok(()), Some(cx)) => cx.deadlines_changed().await,
                (Ok(()), None) => break,
                (Err(error), _) => {
                    tracing::warn!(%error, "a container's watchdog has exited; only this worker enforces its deadlines");
                    break;
                }
            }
        }
        pending().await
    }

    async fn send(&mut self, started_ms: u64) -> io::Result<()> {
        let Some(pipe) = &mut self.pipe else { return Ok(()) };
        let grace = self.task.and_then(TaskContext::stop_grace).unwrap_or(DEFAULT_GRACE);
        let limit = self.time_limit.map(|limit| started_ms.saturating_add(milliseconds(limit)));
        // The extra interval lets a healthy worker act first, even without a grace period.
        let limit = Deadlines::new(limit, grace.saturating_add(POLL_INTERVAL));
        let lease = self.task.and_then(TaskContext::lease).map(|lease| boot_time_ms(lease.expires_at));
        let lease = Deadlines::new(lease, DISCONNECT_GRACE);
        let times = [limit.stop_ms.min(lease.stop_ms), limit.kill_ms.min(lease.kill_ms)];
        pipe.write_all(times.map(u64::to_le_bytes).as_flattened()).await
    }
}

/// Runs as a watchdog and exits, if this process was started as one.
pub(crate) fn watch_if_asked() {
    match &std::env::args_os().skip(1).take(3).collect::<Vec<_>>()[..] {
        [argument, socket, container] if argument == ARGUMENT => {
            std::process::exit(run(Path::new(socket), &container.to_string_lossy()).is_err().into())
        }
        _ => IS_AVAILABLE.store(true, Ordering::Relaxed),
    }
}

fn run(socket: &Path, container: &str) -> io::Result<()> {
    let (sender, deadlines) = watch::channel(Deadlines::read()?);
    std::thread::Builder::new().spawn(move || {
        while let Ok(deadlines) = Deadlines::read() {
            sender.send_replace(deadlines);
        }
    })?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let mut is_stopping = false;
        loop {
            let (is_orphan, now) = (deadlines.has_changed().is_err(), now_ms());
            let current = *deadlines.borrow();
            // A worker that is alive sends the stop signal itself, and many programs abort at a second one.
            if is_orphan || now >= current.kill_ms {
                let enforced = Box::pin(enforce(socket, container, current, &mut is_stopping));
                let has_ended = timeout(REQUEST_TIMEOUT, enforced).await.unwrap_or(false);
                if is_orphan && (has_ended || now.saturating_sub(current.kill_ms) > RETRY_MS_MAX) {
                    return Ok(());
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    })
}

/// Sends the signal that is due. Returns whether the container is known to have ended.
async fn enforce(socket: &Path, container: &str, deadlines: Deadlines, is_stopping: &mut bool) -> bool {
    // A daemon whose directory is gone is not merely restarting.
    let Ok(api) = connect(socket).await else { return !socket.with_file_name(".").exists() };
    let inspected = match inspect(&api, container).await {
        Ok(inspected) => inspected,
        Err(error) => return is_not_found(&error),
    };
    let control = ContainerControl::new(&api, container, inspected.config);
    if now_ms() >= deadlines.kill_ms {
        let _ = control.kill("SIGKILL").await;
    } else if now_ms() >= deadlines.stop_ms && !*is_stopping {
        *is_stopping = control.kill(&control.stop_signal).await.is_ok();
    }
    matches!(inspected.state.and_then(|state| state.status), Some(Status::EXITED | Status::DEAD))
}
