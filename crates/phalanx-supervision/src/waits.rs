//! Marks in its record that an instance waits for a full worker, so that every control node can report it.
//!
//! The record format has no field for this. The marker is an entry of `ended` with attempt 0 and no worker; views hide it.

use crate::name::Attempt;
use crate::record::{EndedAttempt, InstanceRecord};
use crate::state::InstanceState;
use crate::text;

impl EndedAttempt {
    /// Whether it has run nowhere: its worker did not take it, or no worker had room for it.
    #[must_use]
    pub fn was_refused(&self) -> bool {
        self.state == InstanceState::Failed && !self.counts && !self.was_asked && !self.may_run
    }

    /// Whether it only says that no worker had room.
    #[must_use]
    pub fn found_no_room(&self) -> bool {
        self.was_refused() && self.node.is_none()
    }
}

impl InstanceRecord {
    /// Which workers have no room for it, in words, while it waits for that.
    #[must_use]
    pub fn waits_for(&self) -> Option<&str> {
        let ended = self.ended.last().filter(|_| self.state == InstanceState::Pending)?;
        ended.found_no_room().then_some(ended.reason.as_str())
    }

    /// Notes that no worker has room, once for as long as it is the same. Whether that is new.
    pub(crate) fn note_no_room(&mut self, reason: &str) -> bool {
        if self.state != InstanceState::Pending || self.waits_for() == Some(reason) {
            return false;
        }
        self.forget_no_room();
        self.push(EndedAttempt {
            attempt: Attempt(0),
            task_version: self.task_version,
            node: None,
            state: InstanceState::Failed,
            was_asked: false,
            counts: false,
            may_run: false,
            reason: text::reason(reason.to_owned()),
            last_lines: Vec::new(),
        });
        true
    }

    /// There is room. What else is kept of the instance is worth more than that there was none.
    pub(crate) fn forget_no_room(&mut self) {
        self.ended.retain(|ended| !ended.found_no_room());
    }
}
