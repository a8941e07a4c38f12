//! The failure detector's timers, with at most one for each purpose and member.
//!
//! foca schedules timers but never cancels them, and ignores those that have become obsolete. In a plain list
//! they would pile up for days: each flapping member leaves one that fires after 72 hours. Each timer
//! therefore has a slot, and replaces the one that it makes obsolete.

use std::time::{Duration, Instant};

use foca::{Identity as _, TimerToken};
use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;

use crate::identity::Identity;

/// A timer of the failure detector.
pub(crate) type Timer = foca::Timer<Identity>;

/// The purpose of a timer. Timers with the same deadline fire in the order of these variants.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Slot {
    IndirectProbe,
    Probe,
    SuspectToDown(NodeId),
    Announce,
    Gossip,
    RemoveDown(NodeId),
    AnnounceDown,
}

impl Slot {
    fn of(timer: &Timer) -> Self {
        match timer {
            Timer::SendIndirectProbe { .. } => Self::IndirectProbe,
            Timer::ProbeRandomMember(_) => Self::Probe,
            Timer::ChangeSuspectToDown { member_id, .. } => Self::SuspectToDown(member_id.node().clone()),
            Timer::PeriodicAnnounce(_) => Self::Announce,
            Timer::PeriodicGossip(_) => Self::Gossip,
            Timer::RemoveDown(member) => Self::RemoveDown(member.node().clone()),
            Timer::PeriodicAnnounceDown(_) => Self::AnnounceDown,
        }
    }
}

/// The pending timers: at most five, plus two for each member.
#[derive(Debug, Default)]
pub(crate) struct Timers {
    set: SortedMap<Slot, (Instant, Timer)>,
}

impl Timers {
    /// Sets a timer, replacing any timer with the same purpose and member. If the existing timer makes the
    /// new one redundant, the existing one is kept.
    pub(crate) fn insert(&mut self, deadline: Instant, timer: Timer) {
        let slot = Slot::of(&timer);
        match self.set.get(&slot) {
            Some((_, known)) if takes_precedence(known, &timer) => {}
            _ => {
                self.set.insert(slot, (deadline, timer));
            }
        }
    }

    /// Sets a suspicion timer, or moves the existing one earlier. It never delays the timer.
    pub(crate) fn expedite(&mut self, deadline: Instant, timer: Timer) {
        match self.set.get_mut(&Slot::of(&timer)) {
            Some((known_deadline, known)) if takes_precedence(known, &timer) => {
                *known_deadline = deadline.min(*known_deadline);
            }
            _ => self.insert(deadline, timer),
        }
    }

    /// Delays the suspicion timer of `node`, if it has one, until at least `until`.
    pub(crate) fn extend_suspicion(&mut self, node: &NodeId, until: Instant) {
        if let Some((deadline, _)) = self.set.get_mut(&Slot::SuspectToDown(node.clone())) {
            *deadline = until.max(*deadline);
        }
    }

    /// Adjusts the timers after this node's process was suspended. The timers that declare a suspected member
    /// down start over, and all others keep their remaining time.
    pub(crate) fn resume(&mut self, now: Instant, paused: Duration, suspicion: Duration) {
        for (slot, (deadline, _)) in &mut self.set {
            *deadline = match slot {
                Slot::SuspectToDown(_) => now + suspicion,
                _ => *deadline + paused,
            };
        }
    }

    /// Returns the token with which the foca library (the SWIM failure detector) tags its current timers, or
    /// `None` while there is no member to probe.
    pub(crate) fn token(&self) -> Option<TimerToken> {
        match self.set.get(&Slot::Probe) {
            Some((_, Timer::ProbeRandomMember(token))) => Some(*token),
            _ => None,
        }
    }

    /// Cancels the probe timers. No member is probed until foca schedules them again.
    pub(crate) fn stop_probing(&mut self) {
        self.set.remove(&Slot::Probe);
        self.set.remove(&Slot::IndirectProbe);
    }

    /// Returns the earliest deadline.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.set.values().map(|(deadline, _)| *deadline).min()
    }

    /// Removes and returns the earliest timer that is due.
    pub(crate) fn pop_due(&mut self, now: Instant) -> Option<Timer> {
        let due = self.set.iter().filter(|(_, (deadline, _))| *deadline <= now);
        let (_, slot) = due.map(|(slot, (deadline, _))| (*deadline, slot)).min()?;
        let slot = slot.clone();
        self.set.remove(&slot).map(|(_, timer)| timer)
    }

    /// Removes and returns the timer that forgets the member that has been down the longest.
    pub(crate) fn pop_oldest_down(&mut self) -> Option<Timer> {
        let down = self.set.iter().filter(|(slot, _)| matches!(slot, Slot::RemoveDown(_)));
        let (_, slot) = down.map(|(slot, (deadline, _))| (*deadline, slot)).min()?;
        let slot = slot.clone();
        self.set.remove(&slot).map(|(_, timer)| timer)
    }
}

/// Returns whether the `known` timer makes the `new` one redundant. A repeated suspicion is redundant,
/// because the timeout counts from the first suspicion. A timer for an older incarnation or identity of the
/// member is redundant too, because it would have no effect.
fn takes_precedence(known: &Timer, new: &Timer) -> bool {
    match (known, new) {
        (
            Timer::ChangeSuspectToDown {
                member_id: known,
                incarnation: known_incarnation,
                token: known_token,
            },
            Timer::ChangeSuspectToDown { member_id: new, incarnation, token },
        ) => {
            known_token == token
                && (known.win_addr_conflict(new) || known == new && known_incarnation >= incarnation)
        }
        (Timer::RemoveDown(known), Timer::RemoveDown(new)) => known.win_addr_conflict(new),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use phalanx_base::{Boot, Generation};
    use std::time::Duration;

    fn identity(name: &str, generation: u64) -> Identity {
        let node = NodeId::new(name).unwrap();
        Identity::new(Boot { node, generation: Generation::from_u64(generation) }, None)
    }

    fn suspicion(name: &str, generation: u64, incarnation: u16) -> Timer {
        Timer::ChangeSuspectToDown { member_id: identity(name, generation), incarnation, token: 1 }
    }

    #[expect(clippy::disallowed_methods, reason = "an origin for manual time")]
    fn origin() -> Instant {
        Instant::now()
    }

    fn after(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn timers_fire_by_deadline_and_then_in_the_detectors_order() {
        let start = origin();
        let mut timers = Timers::default();
        timers.insert(start + after(20), Timer::PeriodicGossip(0));
        timers.insert(start + after(20), Timer::ProbeRandomMember(0));
        timers.insert(start + after(20), Timer::SendIndirectProbe { probed_id: identity("a", 1), token: 0 });
        timers.insert(start + after(10), Timer::PeriodicAnnounceDown(0));
        assert_eq!(timers.next_deadline(), Some(start + after(10)));
        assert_eq!(timers.pop_due(start), None);
        let fired: Vec<Slot> =
            std::iter::from_fn(|| timers.pop_due(start + after(20))).map(|timer| Slot::of(&timer)).collect();
        assert_eq!(fired, [Slot::AnnounceDown, Slot::IndirectProbe, Slot::Probe, Slot::Gossip]);
    }

    #[test]
    fn suspicion_keeps_its_deadline_until_a_newer_one_replaces_it() {
        let start = origin();
        let mut timers = Timers::default();
        timers.insert(start, suspicion("a", 2, 3));
        timers.insert(start + after(5), suspicion("a", 2, 3));
        timers.insert(start + after(6), suspicion("a", 2, 2));
        timers.insert(start + after(7), suspicion("a", 1, 9));
        assert_eq!(
            timers.next_deadline(),
            Some(start),
            "a second failed probe must not extend the suspicion"
        );
        timers.insert(start + after(8), suspicion("a", 2, 4));
        assert_eq!(timers.next_deadline(), Some(start + after(8)));
        assert_eq!(timers.pop_due(start + after(8)), Some(suspicion("a", 2, 4)));
        assert_eq!(timers.next_deadline(), None);
    }

    #[test]
    fn evidence_shortens_a_suspicion_and_a_new_link_extends_it() {
        let start = origin();
        let mut timers = Timers::default();
        timers.expedite(start + after(50), suspicion("a", 1, 0));
        timers.expedite(start + after(20), suspicion("a", 1, 0));
        timers.expedite(start + after(90), suspicion("a", 1, 0));
        assert_eq!(timers.next_deadline(), Some(start + after(20)));
        timers.extend_suspicion(identity("a", 1).node(), start + after(70));
        timers.extend_suspicion(identity("b", 1).node(), start + after(70));
        timers.extend_suspicion(identity("a", 1).node(), start + after(30));
        assert_eq!(timers.next_deadline(), Some(start + after(70)));
        assert_eq!(timers.set.len(), 1);
    }

    #[test]
    fn resume_shifts_timers_and_restarts_suspicions() {
        let start = origin();
        let mut timers = Timers::default();
        timers.insert(start + after(10), Timer::ProbeRandomMember(3));
        timers.insert(start + after(5), suspicion("a", 1, 0));
        assert_eq!(timers.token(), Some(3));
        timers.resume(start + after(2_000), after(1_990), after(4_000));
        assert_eq!(timers.pop_due(start + after(2_000)), Some(Timer::ProbeRandomMember(3)));
        assert_eq!(timers.next_deadline(), Some(start + after(6_000)));
        assert_eq!(timers.token(), None);
    }

    #[test]
    fn flapping_member_does_not_accumulate_timers() {
        let start = origin();
        let mut timers = Timers::default();
        for generation in 0..1_000 {
            timers.insert(start + after(generation), Timer::RemoveDown(identity("a", generation)));
            timers.insert(start + after(generation), suspicion("a", generation, 0));
        }
        timers.insert(start, Timer::RemoveDown(identity("b", 1)));
        assert_eq!(timers.set.len(), 3);
        assert_eq!(timers.pop_oldest_down(), Some(Timer::RemoveDown(identity("b", 1))));
        assert_eq!(timers.pop_oldest_down(), Some(Timer::RemoveDown(identity("a", 999))));
        assert_eq!(timers.pop_oldest_down(), None);
    }
}
