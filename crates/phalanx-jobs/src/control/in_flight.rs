//! The calls that a proxy has sent to its worker and that await an outcome.

use std::time::{Duration, Instant};

use phalanx_base::planted;

use super::{ControlEvent, Effects, LinkEnd};
use crate::call_map::CallMap;
use crate::earliest_deadline::EarliestDeadline;
use crate::outcome::{Outcome, Reason};
use crate::wire::CallId;

/// The maximum number of calls in flight to one worker. It is far above the number that a worker runs
/// concurrently, and bounds the memory that an unresponsive worker can hold.
pub(crate) const CALLS_IN_FLIGHT_MAX: usize = 8_192;

/// How long after its deadline a call is timed out locally. The delay lets the worker's own, more precise
/// outcome arrive first.
const DEADLINE_GRACE: Duration = Duration::from_millis(500);

/// The calls in flight to one worker. Every inserted call gets exactly one reply.
#[derive(Debug, Default)]
pub(crate) struct InFlight {
    calls: CallMap<Instant>,
    earliest: EarliestDeadline,
}

impl InFlight {
    pub(crate) fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.calls.len()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.calls.len() >= CALLS_IN_FLIGHT_MAX
    }

    /// Records a sent call. A retry replaces the entry of the same call.
    pub(crate) fn insert(&mut self, id: CallId, deadline: Instant) {
        let until = deadline + DEADLINE_GRACE;
        self.calls.insert(id, until);
        self.earliest.record(until);
    }

    pub(crate) fn contains(&self, id: &CallId) -> bool {
        self.calls.contains(id)
    }

    pub(crate) fn reply(&mut self, id: &CallId, outcome: Outcome, fx: &mut Effects) {
        if self.calls.remove(id).is_some() {
            fx.event(ControlEvent::Reply(id.clone(), outcome));
        }
    }

    pub(crate) fn ids(&self) -> Vec<CallId> {
        self.calls.ids_where(|_| true)
    }

    /// Fails all calls with an unknown outcome after the link is lost.
    pub(crate) fn lose_all(&mut self, end: LinkEnd, fx: &mut Effects) {
        for (id, _) in self.calls.take() {
            let outcome = match end {
                _ if planted!("lost-is-not-executed") => Outcome::NotExecuted(Reason::LinkLost),
                LinkEnd::Lost | LinkEnd::Renewed => Outcome::Unknown(Reason::LinkLost),
                LinkEnd::Left | LinkEnd::Gone => Outcome::PROCESS_ENDED,
            };
            fx.event(ControlEvent::Reply(id, outcome));
        }
    }

    pub(crate) fn handle_timeout(&mut self, now: Instant, fx: &mut Effects) {
        for id in self.earliest.expired(now, &self.calls, |until| *until) {
            self.reply(&id, Outcome::Unknown(Reason::DeadlineExceeded), fx);
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.earliest.poll_timeout()
    }
}
