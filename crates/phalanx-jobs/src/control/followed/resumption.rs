//! Resumption of event logs in a new session, which reconciles the worker's snapshots with this node's
//! cursors.

use phalanx_base::planted;

use super::follow::Follow;
use super::{Followed, Handled};
use crate::class::CLASS_NAME_BYTES_MAX;
use crate::control::allowance::{Excess, TASKS_MAX};
use crate::events::LOGS_MAX;
use crate::session::Violation;
use crate::wire::{Kind, TaskSnapshot, TaskState};

impl Followed {
    /// Drops the queued entries after the session is lost. The worker will resend them.
    pub(crate) fn lose(&mut self) {
        (self.waiting, self.waiting_bytes) = (0, 0);
        self.held_back.clear();
        for follow in self.tasks.values_mut() {
            follow.waiting.clear();
            follow.cursor.lose(follow.in_hand);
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
        (self.closed, self.is_in_excess) = (0, false);
        if self.tasks.len() > TASKS_MAX {
            self.exceed(Excess::Tasks);
            self.retain(|follow| follow.in_hand.is_some());
        }
        for follow in self.tasks.values_mut() {
            follow.confirmed = false;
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
    pub(crate) fn resume(&mut self, snapshot: TaskSnapshot) -> Result<Option<Handled>, Violation> {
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
        let follow = self.tasks.entry(task.clone()).or_insert_with(|| Follow::new(class, instance));
        follow.confirmed = true;
        let acked = if planted!("lost-cursor") && is_new { acked + 1 } else { acked };
        let mut exceeds = false;
        if follow.cursor.resume(acked) || is_new {
            self.states_bytes -= follow.state_bytes();
            follow.kept_by_worker = checkpoint.is_some() || acked == 0;
            // A state is useless without a handler here, and the worker keeps it for the next owner.
            let state = match checkpoint {
                Some(state) => Some(state).filter(|_| self.handled.has(&follow.class)),
                None => self.offered.remove(&task),
            };
            let room = self.states_bytes_max.saturating_sub(self.states_bytes);
            exceeds = state.as_ref().is_some_and(|state| state.len() > room);
            (follow.restore, follow.checkpoint) = (Some(state.filter(|_| !exceeds)), None);
            self.states_bytes += follow.state_bytes();
        }
        let (through, checkpoint) = (follow.cursor.handled(), follow.checkpoint.clone());
        if through > acked {
            // The acknowledgement is sent again, with this checkpoint.
            follow.kept_by_worker = checkpoint.is_some();
        }
        if exceeds {
            self.exceed(Excess::States);
        }
        self.forget_unconfirmed();
        Ok((through > acked).then_some(Handled { task, through, checkpoint, closes: false }))
    }

    /// Once all snapshots have arrived, drops the tasks that had none. Such a task never started, or its log
    /// was completed on another node.
    fn forget_unconfirmed(&mut self) {
        if self.is_resumed() {
            self.offered.clear();
            self.retain(|follow| follow.confirmed || follow.in_hand.is_some());
        }
    }
}
