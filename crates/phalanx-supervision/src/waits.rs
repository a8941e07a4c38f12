//! Records that an instance is waiting for worker capacity, so that every control node can report it.
//!
//! The record format has no field for this. The marker is an entry of `ended` with attempt 0 and no worker; views hide it.

use crate::name::Attempt;
use crate::record::{EndedAttempt, InstanceRecord};
use crate::state::InstanceState;
use crate::text;

impl EndedAttempt {
    /// Returns whether the attempt never ran, because its worker refused it or no worker had capacity.
    #[must_use]
    pub fn was_refused(&self) -> bool {
        self.state == InstanceState::Failed && !self.counts && !self.was_asked && !self.may_run
    }

    /// Returns whether this entry is only a marker that no worker had capacity.
    #[must_use]
    pub fn found_no_room(&self) -> bool {
        self.was_refused() && self.node.is_none()
    }
}

impl InstanceRecord {
    /// Returns a description of the full workers, if the instance is waiting for capacity.
    #[must_use]
    pub fn waits_for(&self) -> Option<&str> {
        let ended = self.ended.last().filter(|_| self.state == InstanceState::Pending)?;
        ended.found_no_room().then_some(ended.reason.as_str())
    }

    /// Adds or updates the marker that no worker has capacity. Returns whether the record changed.
    pub(crate) fn mark_no_capacity(&mut self, reason: &str) -> bool {
        if self.state != InstanceState::Pending || self.waits_for() == Some(reason) {
            return false;
        }
        self.clear_no_capacity();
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

    /// Removes the marker that no worker has capacity, so that it does not displace real attempts from the
    /// history.
    pub(crate) fn clear_no_capacity(&mut self) {
        self.ended.retain(|ended| !ended.found_no_room());
    }
}
