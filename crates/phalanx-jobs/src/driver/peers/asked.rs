//! What this node has asked other control nodes, and who waits for each answer.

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

/// How many pages of workers this node waits for at one time: a few lists of the largest cluster.
const LISTS_MAX: usize = 1_024;

/// A call that another control node was given.
struct AskedCall {
    link: LinkNumber,
    reply: oneshot::Sender<Outcome>,
    until: Instant,
}

/// The questions that have no answer yet.
#[derive(Default)]
pub(super) struct Asked {
    calls: CallMap<AskedCall>,
    /// The first time at which one of them has waited for too long.
    earliest: Earliest,
    located: BTreeMap<(LinkNumber, NodeId), Vec<oneshot::Sender<Hosting>>>,
    listed: BTreeMap<(LinkNumber, u64), oneshot::Sender<Listed>>,
}

// Each `note_…` says whether the question may be sent.
impl Asked {
    /// The deadline is told beside what goes out, which knows only what remains: a call that is forwarded again after its deadline
    /// would be waited for anew.
    pub(super) fn note_call(
        &mut self,
        link: LinkNumber,
        id: CallId,
        deadline: Instant,
        reply: oneshot::Sender<Outcome>,
    ) -> bool {
        if self.calls.len() >= PEER_CALLS_MAX {
            // Callers that went away while the inbox was full could not say so.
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

    /// A caller that gets no answer in time has gone away; a peer that never answers collects no questions.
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

    /// The caller went away.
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

    /// A peer that says nothing, not even that the time is over, is not waited for any longer.
    pub(super) fn handle_timeout(&mut self, now: Instant) {
        for id in self.earliest.passed(now, &self.calls, |asked| asked.until) {
            if let Some(asked) = self.calls.remove(&id) {
                drop(asked.reply.send(Outcome::Unknown(Reason::DeadlineExceeded)));
            }
        }
    }

    /// Whether a caller still waits for an answer over this link.
    pub(super) fn waits_on(&self, link: LinkNumber) -> bool {
        let is_open =
            |waiting: &Vec<oneshot::Sender<Hosting>>| waiting.iter().any(|reply| !reply.is_closed());
        self.located.iter().any(|((of, _), waiting)| *of == link && is_open(waiting))
            || self.listed.iter().any(|((of, _), reply)| *of == link && !reply.is_closed())
            || !self.calls.ids_where(|asked| asked.link == link).is_empty()
    }

    /// No answer comes over this link any more.
    pub(super) fn forget_link(&mut self, link: LinkNumber) {
        // A caller that asked for a location sees that no answer comes.
        self.located.retain(|(of, _), _| *of != link);
        self.listed.retain(|(of, _), _| *of != link);
        for id in self.calls.ids_where(|asked| asked.link == link) {
            if let Some(asked) = self.calls.remove(&id) {
                drop(asked.reply.send(Outcome::Unknown(Reason::LinkLost)));
            }
        }
    }
}
