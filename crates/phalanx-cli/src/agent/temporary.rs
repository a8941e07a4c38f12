//! Runs a temporary worker until it is idle, orphaned, out of time, or told to stop.

use std::ops::Range;
use std::pin::pin;
use std::time::Duration;

use phalanx::{Login, Notice, Worker};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::node::Node;
use super::signals::Signals;
use super::traces::Traces;
use super::{allocation, files, log, memory};
use crate::config::Settings;
use crate::credential::NodeCredential;
use crate::exit::{Exit, Failure};
use crate::ignored_signals::is_ignored;

/// How long before its time limit a worker stops, unless that is over a quarter of its time.
const END_MARGIN: Duration = Duration::from_secs(30);

/// The time limit of a shutdown. It exceeds the grace period of items, and is below [`END_MARGIN`].
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(25);

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The conditions on which a temporary worker exits. `Duration::MAX` stands for never.
pub(crate) struct Lifetime {
    pub(crate) idle: Duration,
    pub(crate) orphaned: Duration,
    pub(crate) limit: Option<Duration>,
    pub(crate) ends_with_stdin: bool,
}

/// Runs a worker with the login that `join` yields.
pub(crate) async fn run(
    mut settings: Settings,
    lifetime: Lifetime,
    join: impl Future<Output = Result<Login, Failure>>,
) -> Result<(), Failure> {
    let mut requested = pin!(stop_request(lifetime.ends_with_stdin)?);
    log::start(&settings.log)?;
    memory::protect();
    files::raise_limit();
    let start = async {
        settings.period = lifetime.period().await;
        let credential = NodeCredential::Invited(join.await?.into());
        Node::start(&settings, credential, &Traces::none(), None).await
    };
    let node = tokio::select! {
        biased;
        _ = &mut requested => return Ok(()),
        node = Box::pin(start) => node?,
    };
    let Node::Worker(worker) = &node else { unreachable!("an invited node is a worker") };
    let deadline = settings.period.map(|period| period.end);
    let seconds_left = deadline.map(|deadline| (deadline - Instant::now()).as_secs());
    tracing::info!(node = %worker.id(), cluster = settings.cluster, seconds_left, "temporary worker started");
    let reason = tokio::select! {
        biased;
        reason = requested => Ok(reason),
        () = node.stopped() => return Err(Failure::failed(node.reason().await)),
        reason = lifetime.expiry(worker, deadline) => reason,
    };
    let result = reason.map(|reason| tracing::info!("leaving the cluster, because {reason}"));
    // Batch systems repeat SIGTERM, so only Ctrl-C cuts the shutdown short.
    tokio::select! {
        biased;
        _ = timeout(SHUTDOWN_TIMEOUT, node.shutdown()) => {}
        Ok(()) = tokio::signal::ctrl_c() => {}
    }
    result
}

/// Installs the signal handlers, and returns a future of the reason to stop.
fn stop_request(ends_with_stdin: bool) -> Result<impl Future<Output = &'static str>, Failure> {
    let mut signals = Signals::listen()?;
    let hangup = (!is_ignored(SignalKind::hangup())).then(|| signal(SignalKind::hangup())).transpose()?;
    let (close, closed) = oneshot::channel();
    if ends_with_stdin {
        let read = || close.send(std::io::copy(&mut std::io::stdin(), &mut std::io::sink()));
        std::thread::Builder::new().name("phalanx-stdin".into()).spawn(read)?;
    }
    Ok(async move {
        tokio::select! {
            biased;
            () = signals.next() => "a signal arrived",
            Some(()) = async { hangup?.recv().await } => "the terminal closed",
            Ok(_) = closed => "standard input closed",
        }
    })
}

/// Returns how long a worker that starts now can run items, if `limit` or a Slurm allocation bounds that.
pub(crate) async fn working_time(limit: Option<Duration>) -> Option<Duration> {
    let limit = allocation::time_left().await.into_iter().chain(limit).min()?;
    Some(limit - END_MARGIN.min(limit / 4))
}

impl Lifetime {
    /// Returns the time from now until the worker must stop.
    async fn period(&self) -> Option<Range<Instant>> {
        let start = Instant::now();
        Some(start..start.checked_add(working_time(self.limit).await?)?)
    }

    /// Waits until the worker has a reason of its own to exit.
    async fn expiry(&self, worker: &Worker, deadline: Option<Instant>) -> Result<&'static str, Failure> {
        let (mut busy_at, mut connected_at) = (Instant::now(), Instant::now());
        loop {
            sleep(CHECK_INTERVAL).await;
            let (load, now) = (worker.runner().load().await, Instant::now());
            if worker.owner().is_some() {
                connected_at = now;
            } else if let Some(reason) = refusal(worker) {
                return Err(Failure::new(Exit::Denied, reason));
            }
            // A worker that is not connected cannot know whether items wait.
            let is_busy = load.has_items || worker.task_count() > 0 || connected_at < now;
            busy_at = if is_busy { now } else { load.ended_at.into_iter().fold(busy_at, Instant::max) };
            if deadline.is_some_and(|deadline| deadline <= now) {
                return Ok("the time limit is near");
            } else if now - busy_at > self.idle {
                return Ok("the worker is idle");
            } else if now - connected_at > self.orphaned && (self.ends_with_stdin || !load.has_programs) {
                let message = format!("no control node has answered for {:?}", self.orphaned);
                return Err(Failure::new(Exit::Unreachable, message));
            }
        }
    }
}

/// Returns why the cluster refuses the worker's certificate, if it does.
fn refusal(worker: &Worker) -> Option<String> {
    worker.notices().borrow().iter().find_map(|notice| match notice {
        Notice::NotLetIn { reason, .. } => Some(reason.clone()),
        _ => None,
    })
}
