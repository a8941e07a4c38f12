//! A worker's graceful shutdown: which calls it still accepts, and what it has yet to finish.

use std::time::{Duration, Instant};

use phalanx_base::NodeStatus;

use super::{CallKind, WorkerCore};
use crate::class::BUILTIN_PREFIX;
use crate::outcome::{Outcome, Reason};
use crate::wire::{CallId, ClassId, OutcomeOf, TaskId, Verb};

/// How long a worker without an owner waits for one, unless it has events that must not be lost. This covers the failover
/// from an owner that has exited. A longer wait would delay every worker that stops after its control nodes.
const OWNER_WAIT: Duration = Duration::from_secs(5);

/// The same wait for an owner that has fallen silent. The worker dials that owner twice before it accepts another one.
const SILENT_OWNER_WAIT: Duration = Duration::from_secs(15);

/// The time without a frame after which a lost owner counts as silent. This exceeds the interval of heartbeats.
const SILENCE: Duration = Duration::from_secs(7);

/// The stages of a shutdown, in order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ShutdownStage {
    #[default]
    Serving,
    /// New requests, tasks and transfers are refused. The tasks keep running, because transfers need them.
    FinishingCalls,
    /// The tasks are stopping. They accept transfers again, so that they can deliver their results.
    StoppingTasks,
    /// The worker has answered all calls, and accepts no more.
    Left,
}

impl WorkerCore {
    /// Declares that the requests and transfers of `class` follow the output of its tasks.
    pub(crate) fn add_followed_class(&mut self, class: ClassId) {
        self.followed_classes.insert(class);
    }

    /// Returns whether a shutdown refuses new calls of `class`, and waits for its calls that are already running.
    pub(super) fn is_awaited(&self, class: &ClassId) -> bool {
        !class.name.starts_with(BUILTIN_PREFIX) && !self.followed_classes.contains(class)
    }

    /// Returns whether a shutdown waits for the transfers of `task`.
    pub(crate) fn awaits_transfers(&self, task: &TaskId) -> bool {
        self.tasks.class(task).is_some_and(|class| self.is_awaited(class))
    }

    /// Advances the shutdown to `stage`.
    pub(crate) fn handle_shutdown(&mut self, now: Instant, stage: ShutdownStage) {
        if stage <= self.shutdown {
            return;
        }

        self.shutdown = stage;
        match stage {
            ShutdownStage::Serving | ShutdownStage::StoppingTasks => {}
            ShutdownStage::FinishingCalls => self.set_status(NodeStatus::Stopping),
            ShutdownStage::Left => {
                self.send_farewell();

                let entries = self.outbox.last_entries();
                if entries > 0 && !self.expects_owner(now) {
                    tracing::warn!(
                        entries,
                        "no control node is reachable, so the last events and ends of tasks are lost"
                    );
                }
            }
        }
    }

    /// Answers the remaining calls, and then notifies the owner that its other calls will not be executed.
    fn send_farewell(&mut self) {
        for call in self.running.ids_where(|_| true) {
            self.finish(&call, Outcome::PROCESS_ENDED);
        }
        if let Some(link) = self.owner_link() {
            self.send(link, OutcomeOf::farewell(&self.identity.boot));
        }
    }

    /// Checks whether the stage of the shutdown allows a new call.
    pub(super) fn check_shutdown(&self, verb: &Verb) -> Result<(), Reason> {
        match (self.shutdown, verb) {
            (ShutdownStage::Serving, _) => Ok(()),
            (ShutdownStage::Left, _) => Err(Reason::NotConnected),
            (_, Verb::Request { class, .. }) if self.is_awaited(class) => Err(Reason::ShuttingDown),
            // An operator may have made the worker ready again.
            (_, Verb::Start { .. }) if self.status.takes_tasks() => {
                Err(Reason::NotReady(NodeStatus::Stopping))
            }
            _ => Ok(()),
        }
    }

    /// Like [`check_shutdown`](Self::check_shutdown), for a transfer.
    pub(super) fn check_shutdown_for_transfer(&self, task: &TaskId) -> Result<(), Reason> {
        match self.shutdown {
            ShutdownStage::FinishingCalls if self.awaits_transfers(task) => Err(Reason::ShuttingDown),
            ShutdownStage::Left => Err(Reason::NotConnected),
            _ => Ok(()),
        }
    }

    /// Returns the running requests that a shutdown waits for.
    pub(crate) fn awaited_requests(&self) -> Vec<CallId> {
        self.running.ids_where(|call| matches!(call.kind, CallKind::Request { is_awaited: true, .. }))
    }

    /// Counts the undelivered entries, and the requests that started before the last stop and are still running.
    pub(crate) fn unfinished_since_stop(&self, now: Instant) -> usize {
        let requests = self.requests_at_stop.iter().filter(|call| self.running.get(call).is_some());
        requests.count() + self.undelivered_entries(now)
    }

    /// Records the loss of the owner, from which the last frame came at `last_seen_at`.
    pub(super) fn expect_owner(&mut self, now: Instant, last_seen_at: Instant) {
        let wait = if last_seen_at + SILENCE <= now { SILENT_OWNER_WAIT } else { OWNER_WAIT };
        self.owner_expected_until = Some(now + wait);
    }

    fn expects_owner(&self, now: Instant) -> bool {
        self.owner_link().is_some()
            || self.owner_expected_until.is_some_and(|until| now < until)
            || self.outbox.has_credits()
    }

    /// Returns the number of unacknowledged entries of ended tasks, unless no owner is expected to take them.
    pub(crate) fn undelivered_entries(&self, now: Instant) -> usize {
        if self.expects_owner(now) { self.outbox.last_entries() } else { 0 }
    }
}
