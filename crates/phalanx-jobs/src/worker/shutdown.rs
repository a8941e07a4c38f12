//! A worker's graceful shutdown: which calls it still accepts, and what it has yet to finish.

use std::time::{Duration, Instant};

use phalanx_base::NodeStatus;

use super::{CallKind, WorkerCore};
use crate::class::BUILTIN_PREFIX;
use crate::outcome::{Outcome, Reason};
use crate::wire::{ClassId, OutcomeOf, TaskId, Verb};

/// How long a worker without an owner waits for one, unless it has events that must not be lost. This covers a
/// failover. A longer wait would delay every worker that stops after its control nodes.
const OWNER_WAIT: Duration = Duration::from_secs(5);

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

    /// Returns whether a shutdown refuses the new calls of `class`, and waits for the others.
    pub(super) fn is_awaited(&self, class: &ClassId) -> bool {
        !class.name.starts_with(BUILTIN_PREFIX) && !self.followed_classes.contains(class)
    }

    /// Returns whether a shutdown waits for the transfers of `task`.
    pub(crate) fn awaits_transfers(&self, task: &TaskId) -> bool {
        self.tasks.class(task).is_some_and(|class| self.is_awaited(class))
    }

    /// Advances the shutdown to `stage`.
    pub(crate) fn handle_shutdown(&mut self, stage: ShutdownStage) {
        if stage <= self.shutdown {
            return;
        }

        self.shutdown = stage;
        match stage {
            ShutdownStage::Serving | ShutdownStage::StoppingTasks => {}
            ShutdownStage::FinishingCalls => self.set_status(NodeStatus::Stopping),
            ShutdownStage::Left => self.send_farewell(),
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

    /// Returns the number of running requests that a shutdown waits for.
    pub(crate) fn awaited_requests(&self) -> usize {
        self.running.ids_where(|call| matches!(call.kind, CallKind::Request { is_awaited: true, .. })).len()
    }

    /// Returns the number of unacknowledged entries of ended tasks, unless no owner is expected to take them.
    pub(crate) fn undelivered_entries(&self, now: Instant) -> usize {
        let expects_owner = self.owner_link().is_some()
            || self.orphaned_at.is_some_and(|at| now < at + OWNER_WAIT)
            || self.outbox.has_credits();
        if expects_owner { self.outbox.last_entries() } else { 0 }
    }
}
