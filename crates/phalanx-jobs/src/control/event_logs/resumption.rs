//! Resumption of event logs in a new session, which reconciles the worker's snapshots with this node's
//! cursors.

use phalanx_base::planted;

use super::task_log::TaskEventLog;
use super::{BootLogs, PendingAck};
use crate::class::CLASS_NAME_BYTES_MAX;
use crate::control::limits::{LimitExceeded, TASKS_MAX};
use crate::events::LOGS_MAX;
use crate::session::Violation;
use crate::wire::{Kind, TaskSnapshot, TaskState};

impl BootLogs {
    /// Drops the queued entries after the session is lost. The worker will resend them.
    pub(crate) fn lose(&mut self) {
        (self.waiting, self.waiting_bytes) = (0, 0);
        self.held_back.clear();
        for log in self.tasks.values_mut() {
            log.waiting.clear();
            log.cursor.lose(log.dispatched_through);
        }
    }

    /// Starts a new session that opens with the given number of log snapshots.
    ///
    /// # Errors
    /// Returns [`Violation::Flood`] if `snapshots` exceeds the number of logs that a worker can have.
    pub(crate) fn begin(&mut self, snapshots: u32) -> Result<(), Violation> {
        self.expected = usize::try_from(snapshots).unwrap_or(usize::MAX);
        if self.expected > LOGS_MAX {
            return Err(Violation::Flood);
        }
        (self.closed, self.has_warned) = (0, false);
        if self.tasks.len() > TASKS_MAX {
            self.warn_limit_exceeded(LimitExceeded::Tasks);
            self.retain(|log| log.dispatched_through.is_some());
        }
        for log in self.tasks.values_mut() {
            log.confirmed = false;
        }
        self.forget_unconfirmed();
        Ok(())
    }

    /// Returns whether all snapshots of the current session have arrived, so that events may follow.
    pub(crate) fn is_resumed(&self) -> bool {
        self.expected == 0
    }

    /// Stores the task states that came with the previous owner's handover offer.
    pub(crate) fn expect_states(&mut self, states: Vec<TaskState>) {
        self.offered = states.into_iter().map(|TaskState { task, state }| (task, state)).collect();
    }

    /// Resumes a log from the worker's snapshot. Returns an acknowledgement if this node has handled events
    /// that the worker still considers unacknowledged.
    ///
    /// # Errors
    /// Returns [`Violation::OutOfOrder`] if more snapshots arrive than were announced, or
    /// [`Violation::TooLarge`] if the class name is too long.
    pub(crate) fn resume(&mut self, snapshot: TaskSnapshot) -> Result<Option<PendingAck>, Violation> {
        self.expected = self.expected.checked_sub(1).ok_or(Violation::OutOfOrder(Kind::TaskSnapshot))?;
        let TaskSnapshot { task, class, acked, checkpoint, instance, .. } = snapshot;
        if class.name.len() > CLASS_NAME_BYTES_MAX {
            return Err(Violation::TooLarge(Kind::TaskSnapshot));
        }
        if let Some(ended) = self.ended.iter().find(|ended| ended.task == task) {
            let again = ended.clone();
            self.forget_unconfirmed();
            return Ok(Some(again));
        }
        let is_new = !self.tasks.contains_key(&task);
        let log = self.tasks.entry(task.clone()).or_insert_with(|| TaskEventLog::new(class, instance));
        log.confirmed = true;
        let acked = if planted!("lost-cursor") && is_new { acked + 1 } else { acked };
        let mut exceeds = false;
        if log.cursor.resume(acked) || is_new {
            self.states_bytes -= log.state_bytes();
            log.kept_by_worker = checkpoint.is_some() || acked == 0;
            // A state is useless without a handler here, and the worker keeps it for the next owner.
            let state = match checkpoint {
                Some(state) => Some(state).filter(|_| self.handled.has(&log.class)),
                None => self.offered.remove(&task),
            };
            let budget = self.states_bytes_max.saturating_sub(self.states_bytes);
            exceeds = state.as_ref().is_some_and(|state| state.len() > budget);
            (log.restore, log.checkpoint) = (Some(state.filter(|_| !exceeds)), None);
            self.states_bytes += log.state_bytes();
        }
        let (through, checkpoint) = (log.cursor.handled(), log.checkpoint.clone());
        if through > acked {
            // The acknowledgement is sent again, with this checkpoint.
            log.kept_by_worker = checkpoint.is_some();
        }
        if exceeds {
            self.warn_limit_exceeded(LimitExceeded::States);
        }
        self.forget_unconfirmed();
        Ok((through > acked).then_some(PendingAck { task, through, checkpoint, closes: false }))
    }

    /// Once all snapshots have arrived, drops the tasks that had none. Such a task never started, or its log
    /// was completed on another node.
    fn forget_unconfirmed(&mut self) {
        if self.is_resumed() {
            self.offered.clear();
            self.retain(|log| log.confirmed || log.dispatched_through.is_some());
        }
    }
}
