//! Lets a node rejoin after a network partition or a suspension without disturbing the other members.

use std::time::Instant;

use phalanx_base::NodeId;

use super::Membership;
use crate::identity::Identity;
use crate::view::Liveness;

impl Membership {
    /// Detects that the node was suspended or starved of CPU time. All its timers are then overdue, and it
    /// would suspect members whose acks are waiting unread. It continues as if no time had passed instead,
    /// restarts the suspicion timeouts, and starts an exchange at once.
    pub(super) fn detect_suspension(&mut self, now: Instant) {
        let Some(due) = self.poll_timeout() else { return };
        let paused = now.saturating_duration_since(due);
        if paused <= self.config.timer_lateness_max() {
            return;
        }
        tracing::debug!(?paused, "timers fired far too late; the process was suspended or overloaded");
        self.counters.pauses += 1;
        self.detector.resume(now, paused);
        self.observations.resume(paused);
        self.evict_at = None;
        self.exchange_at = now;
        self.peers.announce_again(now, &mut self.random);
    }

    /// Resets the detector, if needed, before a message from `sender` is handled. `answered` is whether the
    /// message shows that the sender also receives from this node.
    ///
    /// When a network partition heals, each side has the other marked as down. Every member would have to
    /// rejoin under a new gossip epoch, repeatedly, while old down declarations circulate. The smaller side
    /// therefore forgets its declarations before it can spread them, and rejoins a larger side that does not
    /// have to change.
    pub(super) fn handle_contact(&mut self, now: Instant, sender: &Identity, answered: bool) {
        let across = self.detector.is_down(sender) && self.is_smaller_side();
        let isolated = answered && self.is_isolated() && self.detector.has_suspect_or_down();
        if !across && !isolated {
            if answered {
                self.detector.record_reply();
            }
            return;
        }
        self.counters.resets += 1;
        self.observations.keep_down_members(now);
        let seed = self.random.next();
        self.detector.restart(now, seed, answered);
        // The restart dropped the updates in the detector's gossip queue.
        if self.peers.may_reply(now, sender.node()) {
            self.send_full_state(now, sender.node(), true);
        }
    }

    /// Emits an event when the majority is lost or regained. The majority is recomputed only if something has
    /// `changed`.
    pub(super) fn watch_majority(&mut self, now: Instant, changed: bool) {
        let isolated = self.is_isolated();
        let changed = changed || isolated != std::mem::replace(&mut self.was_isolated, isolated);
        let holds = if changed { self.has_majority() } else { self.majority.holds() };
        self.revision += u64::from(holds != self.majority.holds());
        let alone = self.detector.active() == 0;
        let event = self.majority.observe(now, holds, alone, self.config.probe_period);
        event.into_iter().for_each(|event| self.events.push(event));
    }

    /// Returns whether this node is on the side of a partition that must reset and rejoin. Suspects count as
    /// being on the other side, because an unnecessary reset is cheap.
    pub(super) fn is_smaller_side(&self) -> bool {
        let is_alive = |node: &NodeId| self.observations.liveness(node) == Some(Liveness::Alive);
        self.is_isolated() || self.roster.is_smaller_side(is_alive)
    }

    /// Returns whether no member replies to this node. This is never true in a cluster of two, where neither
    /// can know which one is at fault.
    pub(super) fn is_isolated(&self) -> bool {
        self.detector.is_isolated() && self.roster.voter_count() > 2
    }
}
