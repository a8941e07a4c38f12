//! This node's pending requests to other control nodes, with the callers that wait for them.

use std::time::{Duration, Instant};

use phalanx_base::sorted::SortedMap;
use phalanx_base::{NodeId, planted};
use tokio::sync::oneshot;

use super::{DEADLINE_GRACE, PEER_CALLS_MAX, REMAINING_MAX};
use crate::call_map::CallMap;
use crate::driver::now;
use crate::earliest_deadline::EarliestDeadline;
use crate::outcome::{Cap, Outcome, Reason};
use crate::session::LinkNumber;
use crate::wire::{CallId, ForwardOutcome, Hosting, ListReply, Located};

/// The maximum number of worker list pages in flight, enough for a few listings of the largest cluster.
const LISTS_MAX: usize = 1_024;

/// A call that was forwarded to another control node.
struct ForwardedCall {
    link: LinkNumber,
    reply: oneshot::Sender<Outcome>,
    until: Instant,
}

/// The requests to other control nodes that await a response.
#[derive(Default)]
pub(super) struct PendingRequests {
    calls: CallMap<ForwardedCall>,
    /// The earliest timeout of any forwarded call.
    earliest: EarliestDeadline,
    located: SortedMap<(LinkNumber, NodeId), Vec<oneshot::Sender<Hosting>>>,
    listed: SortedMap<(LinkNumber, u64), oneshot::Sender<ListReply>>,
}

// Each `register_…` method returns whether the request may be sent.
impl PendingRequests {
    /// Registers a call that is forwarded to another control node. The absolute deadline is passed
    /// separately, because the call's message holds only the remaining time. If a call were forwarded again
    /// after its deadline, using the remaining time would restart the wait.
    pub(super) fn register_call(
        &mut self,
        link: LinkNumber,
        id: CallId,
        deadline: Instant,
        reply: oneshot::Sender<Outcome>,
    ) -> bool {
        if self.calls.len() >= PEER_CALLS_MAX {
            // Evict callers that went away but could not cancel because the inbox was full.
            for gone in self.calls.ids_where(|call| call.reply.is_closed()) {
                self.calls.remove(&gone);
            }
        }
        if self.calls.len() >= PEER_CALLS_MAX {
            drop(reply.send(Outcome::NotExecuted(Reason::Busy(Cap::CallsInFlight))));
            return false;
        }
        let grace = if planted!("late-deadline") { Duration::from_secs(60) } else { DEADLINE_GRACE };
        let until = deadline.min(now() + REMAINING_MAX) + grace;
        self.earliest.record(until);
        self.calls.insert(id, ForwardedCall { link, reply, until });
        true
    }

    /// Registers a location lookup. Callers that timed out are evicted, so lookups do not pile up for an
    /// unresponsive peer.
    pub(super) fn register_locate(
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

    pub(super) fn register_list(
        &mut self,
        link: LinkNumber,
        request_id: u64,
        reply: oneshot::Sender<ListReply>,
    ) -> bool {
        self.listed.retain(|_, waiting| !waiting.is_closed());
        let has_capacity = self.listed.len() < LISTS_MAX;
        if has_capacity {
            self.listed.insert((link, request_id), reply);
        }
        has_capacity
    }

    /// Forgets a call whose caller has stopped waiting.
    pub(super) fn cancel(&mut self, id: &CallId) {
        self.calls.remove(id);
    }

    pub(super) fn handle_outcome(&mut self, response: ForwardOutcome) {
        if let Some(call) = self.calls.remove(&response.id) {
            drop(call.reply.send(response.outcome));
        }
    }

    pub(super) fn handle_located(&mut self, link: LinkNumber, response: Located) {
        for reply in self.located.remove(&(link, response.worker)).unwrap_or_default() {
            let _ = reply.send(response.hosting);
        }
    }

    pub(super) fn handle_listed(&mut self, link: LinkNumber, response: ListReply) {
        if let Some(reply) = self.listed.remove(&(link, response.page.question)) {
            let _ = reply.send(response);
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.earliest.poll_timeout()
    }

    /// Fails the calls whose peer has not responded by the deadline plus the grace period.
    pub(super) fn handle_timeout(&mut self, now: Instant) {
        for id in self.earliest.expired(now, &self.calls, |call| call.until) {
            if let Some(call) = self.calls.remove(&id) {
                drop(call.reply.send(Outcome::Unknown(Reason::DeadlineExceeded)));
            }
        }
    }

    /// Returns whether any caller is waiting for a response on `link`.
    pub(super) fn waits_on(&self, link: LinkNumber) -> bool {
        let is_open =
            |waiting: &Vec<oneshot::Sender<Hosting>>| waiting.iter().any(|reply| !reply.is_closed());
        self.located.iter().any(|((via, _), waiting)| *via == link && is_open(waiting))
            || self.listed.iter().any(|((via, _), reply)| *via == link && !reply.is_closed())
            || !self.calls.ids_where(|call| call.link == link).is_empty()
    }

    /// Fails all requests that are waiting for a response on `link`.
    pub(super) fn forget_link(&mut self, link: LinkNumber) {
        // Dropping the reply channels notifies the callers of lookups and listings.
        self.located.retain(|(via, _), _| *via != link);
        self.listed.retain(|(via, _), _| *via != link);
        for id in self.calls.ids_where(|call| call.link == link) {
            if let Some(call) = self.calls.remove(&id) {
                drop(call.reply.send(Outcome::Unknown(Reason::LinkLost)));
            }
        }
    }
}
