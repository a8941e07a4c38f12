//! The sessions whose records may need a write, in the order in which a node examines them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use phalanx_base::sorted::{SortedMap, SortedSet};

#[derive(Debug, Default)]
pub(super) struct Schedule {
    /// The sessions for which a client waits. They come before all timers.
    urgent: VecDeque<Arc<str>>,
    is_urgent: SortedSet<Arc<str>>,
    timers: SortedSet<(Instant, Arc<str>)>,
    due_at: SortedMap<Arc<str>, Instant>,
}

impl Schedule {
    pub(super) fn urgently(&mut self, id: &Arc<str>) {
        if self.is_urgent.insert(id.clone()) {
            self.urgent.push_back(id.clone());
        }
    }

    /// Schedules a session for `at`, unless it is due earlier.
    pub(super) fn at(&mut self, at: Instant, id: &Arc<str>) {
        if self.due_at.get(id).is_none_or(|due| at < *due) {
            self.cancel(id);
            self.due_at.insert(id.clone(), at);
            self.timers.insert((at, id.clone()));
        }
    }

    /// Removes a session's timer.
    pub(super) fn cancel(&mut self, id: &Arc<str>) {
        if let Some(at) = self.due_at.remove(id) {
            self.timers.remove(&(at, id.clone()));
        }
    }

    pub(super) fn has_urgent(&self) -> bool {
        !self.urgent.is_empty()
    }

    pub(super) fn next_timer(&self) -> Option<Instant> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Removes and returns the next session that is due.
    pub(super) fn pop(&mut self, now: Instant) -> Option<Arc<str>> {
        let due = || self.timers.first().filter(|(at, _)| *at <= now).map(|(_, id)| id.clone());
        let id = self.urgent.pop_front().or_else(due)?;
        self.is_urgent.remove(&id);
        self.cancel(&id);
        Some(id)
    }
}
