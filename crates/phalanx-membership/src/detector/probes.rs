//! Fires the detector's timers and runs the SWIM probe cycle.

use std::time::Instant;

use foca::{Codec as _, Header, Incarnation, Message, PostcardCodec, Runtime as _, State, TimerToken};

use super::Detector;
use crate::identity::Identity;
use crate::probe::Outcome;
use crate::timers::Timer;
use crate::wire::Member;

impl Detector {
    /// Fires every timer that is due.
    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        while let Some(timer) = self.timers.pop_due(now) {
            match timer {
                // This crate runs the probes itself, and reuses only foca's timer and message types.
                Timer::ProbeRandomMember(token) => self.probe(now, token),
                Timer::SendIndirectProbe { probed_id, .. } => self.probe_indirectly(&probed_id),
                timer if self.may_fire(&timer) => self.fire(now, timer),
                _ => {}
            }
        }
    }

    fn fire(&mut self, now: Instant, timer: Timer) {
        let suspect = match &timer {
            Timer::ChangeSuspectToDown { member_id, .. } => Some(member_id.node().clone()),
            _ => None,
        };
        let result = self.foca.handle_timer(timer, &mut self.runtime);
        self.finish_call(now, result);
        let member_after = suspect.and_then(|node| self.member(&node).cloned());
        self.declared_down.extend(member_after.filter(|member| member.state() == State::Down));
    }

    /// Evaluates the probe of the period that has just ended, and starts the next one.
    fn probe(&mut self, now: Instant, token: TimerToken) {
        match self.prober.finish() {
            None => {}
            Some(Outcome::Answered) => self.health.probe_answered(),
            Some(Outcome::Missed(member_id, incarnation)) => {
                self.handle_missed_probe(now, member_id, incarnation, token);
            }
        }
        let own = self.foca.identity();
        let others = self.foca.iter_membership_state().filter(|member| member.id().node() != own.node());
        // If no member is left, foca schedules the timer again when one joins.
        let Some((target, number)) = self.prober.start(own.node(), others) else { return };
        self.send(&target, Message::Ping(number));
        self.timers
            .insert(now + self.config.probe_rtt, Timer::SendIndirectProbe { probed_id: target, token });
        self.timers.insert(now + self.config.probe_period, Timer::ProbeRandomMember(token));
    }

    /// Starts to suspect a member that missed a probe. A member that has since been declared down or replaced
    /// does not count against the local health, because it could not have answered.
    fn handle_missed_probe(
        &mut self,
        now: Instant,
        member_id: Identity,
        incarnation: Incarnation,
        token: TimerToken,
    ) {
        let same = |member: &&Member| *member.id() == member_id && member.state() != State::Down;
        let Some(member) = self.member(member_id.node()).filter(same).cloned() else { return };
        self.health.probe_missed();
        if member.incarnation() == incarnation {
            self.raise_suspicion(now, &member);
            let timer = Timer::ChangeSuspectToDown { member_id: member_id.clone(), incarnation, token };
            self.timers.insert(now + self.suspicion(), timer);
        }
        self.own_suspicions.insert(member_id.node().clone(), (member_id, incarnation));
    }

    fn probe_indirectly(&mut self, probed: &Identity) {
        let own = self.foca.identity().node();
        let others = self.foca.iter_membership_state().filter(|member| member.id().node() != own);
        let request = self.prober.choose_helpers(probed, self.config.indirect_probes, others);
        let Some((helpers, probe_number)) = request else { return };
        for helper in helpers {
            self.send(&helper, Message::PingReq { target: probed.clone(), probe_number });
            // A helper sends nothing if it cannot reach the target either. Ping it directly too, or losing
            // half of the cluster would look like isolation.
            if self.health.is_uncertain() {
                self.send(&helper, Message::Ping(probe_number));
            }
        }
    }

    /// Sends a message without piggybacked updates. The reply and regular gossip carry those.
    fn send(&mut self, to: &Identity, message: Message<Identity>) {
        let src = self.identity().clone();
        let header = Header { src, src_incarnation: self.incarnation(), dst: to.clone(), message };
        let mut packet = Vec::new();
        match PostcardCodec.encode_header(&header, &mut packet) {
            Ok(()) => self.runtime.send_to(to.clone(), &packet),
            Err(_) => self.internal_errors += 1,
        }
    }
}
