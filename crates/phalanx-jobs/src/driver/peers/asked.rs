//! This node's pending requests to other control nodes, with the callers that wait for them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use phalanx_base::{NodeId, planted};
use tokio::sync::oneshot;

use super::{DEADLINE_GRACE, PEER_CALLS_MAX, REMAINING_MAX};
use crate::call_map::CallMap;
use crate::driver::now;
use crate::earliest::Earliest;
use crate::outcome::{Cap, Outcome, Reason};
use crate::session::LinkNumber;
use crate::wire::{CallId, ForwardOutcome, Hosting, Listed, Located};

/// The maximum number of worker list pages in flight, enough for a few listings of the largest cluster.
const LISTS_MAX: usize = 1_024;

/// A call that was forwarded to another control node.
struct AskedCall {
    link: LinkNumber,
    reply: oneshot::Sender<Outcome>,
    until: Instant,
}

/// The requests to other control nodes that await a response.
#[derive(Default)]
pub(super) struct Asked {
    calls: CallMap<AskedCall>,
    /// The earliest timeout of any forwarded call.
    earliest: Earliest,
    located: BTreeMap<(LinkNumber, NodeId), Vec<oneshot::Sender<Hosting>>>,
    listed: BTreeMap<(LinkNumber, u64), oneshot::Sender<Listed>>,
}

// Each `register_…` method returns whether the request may be sent.
impl Asked {
    /// Registers a forwarded call. The absolute deadline is passed separately because the message holds only
    /// the remaining time, which would restart the wait for a call that is forwarded again after its
    /// deadline.
    pub(super) fn note_call(
        &mut self,
        link: LinkNumber,
        id: CallId,
        deadline: Instant,
        reply: oneshot::Sender<Outcome>,
    ) -> bool {
        if self.calls.len() >= PEER_CALLS_MAX {
            // Evict callers that went away but could not cancel because the inbox was full.
            for gone in self.calls.ids_where(|asked| asked.reply.is_closed()) {
                self.calls.remove(&gone);
            }
        }
        if self.calls.len() >= PEER_CALLS_MAX {
            drop(reply.send(Outcome::NotExecuted(Reason::Busy(Cap::CallsInFlight))));
            return false;
        }
        let grace = if planted!("late-deadline") { Duration::from_secs(60) } else { DEADLINE_GRACE };
        let until = deadline.min(now() + REMAINING_MAX) + grace;
        self.earliest.note(until);
        self.calls.insert(id, AskedCall { link, reply, until });
        true
    }

    /// Registers a location lookup. Callers that timed out are evicted, so lookups do not pile up for an
    /// unresponsive peer.
    pub(super) fn note_locate(
        &mut self,
        link: LinkNumber,
        worker: NodeId,
        reply: oneshot::Sender<Hosting>,
    ) -> bool {
        if self.located.len() >= PEER_CALLS_MAX {
            self.located.retain(|_, waiting| waiting.iter().any(|reply| !reply.is_closed()));
        }
        if self.located.len() >= PEER_CALLS_MAX {
            return false;
        }
        let waiting = self.located.entry((link, worker)).or_default();
        waiting.retain(|reply| !reply.is_closed());
        waiting.push(reply);
        true
    }

    pub(super) fn note_list(
        &mut self,
        link: LinkNumber,
        question: u64,
        reply: oneshot::Sender<Listed>,
    ) -> bool {
        self.listed.retain(|_, waiting| !waiting.is_closed());
        let has_room = self.listed.len() < LISTS_MAX;
        if has_room {
            self.listed.insert((link, question), reply);
        }
        has_room
    }

    /// Forgets a call whose caller has stopped waiting.
    pub(super) fn cancel(&mut self, id: &CallId) {
        self.calls.remove(id);
    }

    pub(super) fn handle_outcome(&mut self, answer: ForwardOutcome) {
        if let Some(asked) = self.calls.remove(&answer.id) {
            drop(asked.reply.send(answer.outcome));
        }
    }

    pub(super) fn handle_located(&mut self, link: LinkNumber, answer: Located) {
        for reply in self.located.remove(&(link, answer.worker)).unwrap_or_default() {
            let _ = reply.send(answer.hosting);
        }
    }

    pub(super) fn handle_listed(&mut self, link: LinkNumber, answer: Listed) {
        if let Some(reply) = self.listed.remove(&(link, answer.question)) {
            let _ = reply.send(answer);
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.earliest.poll_timeout()
    }

    /// Fails the calls whose peer has not responded by the deadline plus the grace period.
    pub(super) fn handle_timeout(&mut self, now: Instant) {
        for id in self.earliest.passed(now, &self.calls, |asked| asked.until) {
            if let Some(asked) = self.calls.remove(&id) {
                drop(asked.reply.send(Outcome::Unknown(Reason::DeadlineExceeded)));
            }
        }
    }

    /// Returns whether any caller is waiting for a response on `link`.
    pub(super) fn waits_on(&self, link: LinkNumber) -> bool {
        let is_open =
            |waiting: &Vec<oneshot::Sender<Hosting>>| waiting.iter().any(|reply| !reply.is_closed());
        self.located.iter().any(|((of, _), waiting)| *of == link && is_open(waiting))
            || self.listed.iter().any(|((of, _), reply)| *of == link && !reply.is_closed())
            || !self.calls.ids_where(|asked| asked.link == link).is_empty()
    }

    /// Fails all requests that are waiting for a response on `link`.
    pub(super) fn forget_link(&mut self, link: LinkNumber) {
        // Dropping the reply channels notifies the callers of lookups and listings.
        self.located.retain(|(of, _), _| *of != link);
        self.listed.retain(|(of, _), _| *of != link);
        for id in self.calls.ids_where(|asked| asked.link == link) {
            if let Some(asked) = self.calls.remove(&id) {
                drop(asked.reply.send(Outcome::Unknown(Reason::LinkLost)));
            }
        }
    }
}
