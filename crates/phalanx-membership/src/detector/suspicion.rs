//! SWIM suspicion: raising it, timing it, and lowering the local health when it is refuted.

use std::time::{Duration, Instant};

use foca::State;
use phalanx_base::{Boot, NodeId};

use super::Detector;
use crate::timers::Timer;
use crate::wire::Member;

impl Detector {
    pub(crate) fn suspects(&self) -> impl Iterator<Item = &Member> {
        let suspects = self.foca.iter_membership_state().filter(|member| member.state() == State::Suspect);
        suspects.filter(|member| member.id().node() != self.identity().node())
    }

    /// Handles evidence that the process of `boot` has exited. The member becomes suspect at once, which is
    /// gossiped so that it can refute, and is declared down after a shorter timeout. Returns whether there
    /// was such a member.
    pub(crate) fn suspect(&mut self, now: Instant, boot: &Boot) -> bool {
        let member = self.member(&boot.node);
        let member =
            member.filter(|member| member.id().boot() == boot && member.state() != State::Down).cloned();
        let (Some(member), Some(token)) = (member, self.timers.token()) else { return false };
        if member.state() == State::Alive {
            self.raise_suspicion(now, &member);
            self.gossip(now);
        }
        let (member_id, incarnation) = (member.id().clone(), member.incarnation());
        let time = self.config.suspicion_with_evidence.min(self.config.suspicion_at(self.tuned_for.0));
        self.timers.expedite(now + time, Timer::ChangeSuspectToDown { member_id, incarnation, token });
        true
    }

    /// Gives `node` the full suspicion timeout again, if it is a suspect. Called when a new link to it comes
    /// up.
    pub(crate) fn extend_suspicion(&mut self, now: Instant, node: &NodeId) {
        self.timers.extend_suspicion(node, now + self.suspicion());
    }

    /// Marks an alive member as suspect, and queues that for gossip.
    pub(super) fn raise_suspicion(&mut self, now: Instant, member: &Member) {
        if member.state() == State::Alive {
            let suspect = Member::new(member.id().clone(), member.incarnation(), State::Suspect);
            let result = self.foca.apply_many(std::iter::once(suspect), true, &mut self.runtime);
            self.finish_call(now, result);
        }
    }

    /// Drops this node's own suspicions that have been resolved, and lowers the local health for each one
    /// that was refuted.
    fn resolve_own_suspicions(&mut self) {
        if self.own_suspicions.is_empty() {
            return;
        }
        let mut suspicions = std::mem::take(&mut self.own_suspicions);
        suspicions.retain(|node, (identity, incarnation)| {
            let member = self.member(node).filter(|member| member.id() == identity).cloned();
            let is_refuted = member
                .as_ref()
                .is_some_and(|member| member.state() == State::Alive && member.incarnation() > *incarnation);
            if is_refuted {
                self.health.record_refutation();
            }
            member.is_some_and(|member| member.state() == State::Suspect)
        });
        self.own_suspicions = suspicions;
    }

    /// Adapts the suspicion timeout and the retransmit limit to the cluster size and the local health.
    pub(crate) fn tune(&mut self, now: Instant) {
        self.resolve_own_suspicions();
        let (size, multiplier) = (self.active() + 1, self.health.multiplier());
        if (size, multiplier) != self.tuned_for {
            self.tuned_for = (size, multiplier);
            let result = self.foca.set_config(self.config.for_detector(size, multiplier));
            self.finish_call(now, result);
        }
    }

    /// Returns the current suspicion timeout.
    pub(super) fn suspicion(&self) -> Duration {
        self.config.suspicion_at(self.tuned_for.0) * self.health.multiplier()
    }

    /// The timer gate: returns `false` for a suspicion timer whose member is no longer suspect in that
    /// incarnation. foca would otherwise notify the member that it is down despite its refutation, and a
    /// healthy node would renew its identity.
    pub(super) fn may_fire(&self, timer: &Timer) -> bool {
        #[cfg(test)]
        if self.gate_open {
            return true;
        }
        let Timer::ChangeSuspectToDown { member_id, incarnation, .. } = timer else { return true };
        self.members().any(|member| {
            member.id() == member_id
                && member.incarnation() == *incarnation
                && member.state() == State::Suspect
        })
    }
}
