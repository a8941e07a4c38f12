//! Draining a control node: handing over all its workers by a deadline while reporting what remains and why.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::sync::{oneshot, watch};
use tokio::time::{interval, timeout};

use super::alarm::Alarm;
use super::control::ControlService;
use super::{now, shard};
use crate::config::LINGER;
use crate::control::DrainProgress;

/// Options for draining a control node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DrainOptions {
    /// The time allowed for the drain. Workers that remain afterward are released: they find their owner on
    /// their own, and their unacknowledged events are redelivered there.
    pub deadline: Duration,
}

impl Default for DrainOptions {
    /// Sets the deadline to one minute. That is enough to move 6,000 workers at 100 per second, and to wait
    /// for a worker that is slow to connect to its next owner.
    fn default() -> Self {
        Self { deadline: Duration::from_secs(60) }
    }
}

/// A handle to a drain in progress. Dropping it does not stop the drain.
#[derive(Debug, Clone)]
pub struct Drain {
    progress: watch::Receiver<DrainProgress>,
}

impl Drain {
    /// Returns the drain's progress, which is at most 200 ms old.
    #[must_use]
    pub fn progress(&self) -> DrainProgress {
        self.progress.borrow().clone()
    }

    /// Returns a channel that is notified whenever the progress changes. The waiting times of blocked workers
    /// change every second.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<DrainProgress> {
        self.progress.clone()
    }

    /// Waits for the drain to finish, at most ten seconds after its deadline, and returns the final progress.
    /// If the node stops first, returns the last known progress. Cancellation safe.
    pub async fn finished(&self) -> DrainProgress {
        let mut progress = self.progress.clone();
        match progress.wait_for(|progress| progress.done).await {
            Ok(done) => done.clone(),
            Err(_) => self.progress(),
        }
    }
}

/// The interval at which the shards are polled for their drain progress.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The interval at which a drain's progress is logged, for an operator who wonders why a node has not left.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

impl ControlService {
    /// Starts handing all workers over to other control nodes. Workers that are still here at the deadline
    /// are released without a handover.
    ///
    /// Use this on a node whose [`Owners`](crate::Owners) report that the node is leaving. The drain's
    /// progress is counted from the time of that report.
    ///
    /// The drain runs until it finishes or the service stops, even if the [`Drain`] is dropped. Concurrent
    /// drains count the same workers, and the earliest deadline applies. If the node stops leaving, the drain
    /// finishes at once, and releases no worker.
    #[must_use]
    pub fn drain(&self, options: DrainOptions) -> Drain {
        let (sender, progress) = watch::channel(DrainProgress::default());
        let service = self.clone();
        let mut owners = self.0.owners.subscribe();
        let was_leaving = owners.borrow().is_leaving();
        self.spawn().spawn(Box::pin(async move {
            let cancelled = async { drop(owners.wait_for(|owners| !owners.is_leaving()).await) };
            tokio::select! {
                biased;
                () = cancelled, if was_leaving => sender.send_modify(|progress| progress.done = true),
                () = service.run_drain(options, &sender) => {}
            }
        }));
        Drain { progress }
    }

    async fn run_drain(&self, options: DrainOptions, progress: &watch::Sender<DrainProgress>) {
        // A deadline that overflows the clock means no deadline.
        let deadline = now().checked_add(options.deadline);
        if !self.watch_drain(deadline, progress).await {
            self.release_all().await;
            // Replies to in-flight calls still arrive over the old links.
            let _ = timeout(LINGER, self.handed_over()).await;
        }
        let last = DrainProgress { done: true, ..self.drain_progress().await };
        if last.released > 0 {
            let why: Vec<String> = last.blocked.iter().map(ToString::to_string).collect();
            tracing::warn!(released = last.released, ?why, "not every worker could be handed over in time");
        }
        progress.send_replace(last);
    }

    /// Publishes the progress until all workers are handed over or the deadline passes. Returns whether all
    /// were handed over.
    async fn watch_drain(&self, deadline: Option<Instant>, progress: &watch::Sender<DrainProgress>) -> bool {
        let handed_over = self.handed_over();
        tokio::pin!(handed_over);
        let mut poll = interval(POLL_INTERVAL);
        let mut deadline_alarm = Alarm::default();
        deadline_alarm.set(deadline);
        let mut logged_at = now();

        loop {
            tokio::select! {
                biased;
                () = &mut handed_over => return true,
                () = deadline_alarm.wait() => return false,
                _ = poll.tick() => {}
            }

            let next = self.drain_progress().await;
            if now().saturating_duration_since(logged_at) >= LOG_INTERVAL {
                logged_at = now();
                let DrainProgress { total, moved, left, .. } = next;
                let why = next.blocked.first().map(ToString::to_string);
                tracing::info!(total, moved, left, ?why, "handing workers over");
            }

            progress.send_if_modified(|seen| {
                let changed = *seen != next;
                *seen = next;
                changed
            });
        }
    }

    /// Returns the progress of this node's drain. All counts are zero unless the node is leaving.
    pub async fn drain_progress(&self) -> DrainProgress {
        let requests = self.0.local.shards().map(|shard| async move {
            let (reply, response) = oneshot::channel();
            // A stopped shard has nothing left to hand over.
            shard.send(shard::Input::DrainProgress(reply)).await.ok()?;
            response.await.ok()
        });
        DrainProgress::joined(join_all(requests).await.into_iter().flatten())
    }
}
