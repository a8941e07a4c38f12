//! SWIM probes (Das, Gupta, Motivala: SWIM, DSN 2002), with a different choice of target.
//!
//! foca probes members round-robin in random order, so the time until a failed member is probed is random. It
//! is one second on average at any cluster size, but five seconds or more for one failure in a hundred.
//!
//! Here, every other probe goes to the *neighbour*: the next unsuspected member by ID. Each member is thus
//! probed at least once in two periods. The remaining probes are round-robin as in SWIM, and catch what a
//! neighbour with a bad link or poor health misses. The probe rate is unchanged.

use foca::{Header, Incarnation, Message, ProbeNumber, State};
use phalanx_base::NodeId;
use phalanx_base::sorted::SharedSort;

use crate::identity::Identity;
use crate::random::Random;
use crate::wire::Member;

/// The outcome of a probe.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The target acknowledged the probe, directly or through a helper.
    Answered,
    /// No ack arrived from this target, which had this incarnation when the probe began.
    Missed(Identity, Incarnation),
}

/// A probe in flight.
#[derive(Debug)]
struct Probe {
    target: Identity,
    incarnation: Incarnation,
    /// The members that were asked to probe the target indirectly.
    helpers: Vec<Identity>,
    answered: bool,
}

/// Chooses probe targets, and tracks the one probe in flight.
pub(crate) struct Prober {
    random: Random,
    /// The members that have yet to be probed in this round.
    round: Vec<NodeId>,
    neighbour_is_next: bool,
    number: ProbeNumber,
    in_flight: Option<Probe>,
}

impl Prober {
    pub(crate) fn new(seed: u64) -> Self {
        let random = Random::new(seed);
        Self { random, round: Vec::new(), neighbour_is_next: true, number: 0, in_flight: None }
    }

    /// Cancels the probe in flight, because this node has a new identity or no member is left.
    pub(crate) fn cancel(&mut self) {
        self.in_flight = None;
    }

    /// Starts the next probe. Returns the target and the sequence number for the ping.
    pub(crate) fn start<'a>(
        &mut self,
        own: &NodeId,
        members: impl Iterator<Item = &'a Member>,
    ) -> Option<(Identity, ProbeNumber)> {
        let mut active: Vec<&Member> = members.filter(|member| member.state() != State::Down).collect();
        active.shared_sort_by_key(|member| member.id().node());
        let neighbour = if self.neighbour_is_next { neighbour(own, &active) } else { None };
        self.neighbour_is_next = !self.neighbour_is_next;
        let member = neighbour.or_else(|| self.next_of_round(&active))?;
        let target = member.id().clone();
        let incarnation = member.incarnation();
        self.number = self.number.wrapping_add(1);
        self.in_flight =
            Some(Probe { target: target.clone(), incarnation, helpers: Vec::new(), answered: false });
        Some((target, self.number))
    }

    /// Chooses up to `count` helpers for an indirect probe of `probed`, and returns them with the probe's
    /// number. Returns `None` if that probe is not waiting for an ack.
    pub(crate) fn choose_helpers<'a>(
        &mut self,
        probed: &Identity,
        count: usize,
        members: impl Iterator<Item = &'a Member>,
    ) -> Option<(Vec<Identity>, ProbeNumber)> {
        let unanswered = |probe: &&mut Probe| probe.target == *probed && !probe.answered;
        let probe = self.in_flight.as_mut().filter(unanswered)?;
        let candidates = |member: &&Member| member.state() == State::Alive && member.id() != probed;
        let mut candidates: Vec<&Identity> = members.filter(candidates).map(Member::id).collect();
        for _ in 0..count.min(candidates.len()) {
            let helper = candidates.swap_remove(self.random.below(candidates.len() as u64) as usize);
            probe.helpers.push(helper.clone());
        }
        Some((probe.helpers.clone(), self.number))
    }

    /// Checks whether a message that the detector has accepted acknowledges the probe in flight.
    pub(crate) fn handle_message(&mut self, header: &Header<Identity>) {
        let Some(probe) = &mut self.in_flight else { return };
        probe.answered |= match &header.message {
            Message::Ack(number) => *number == self.number && header.src == probe.target,
            Message::ForwardedAck { origin, probe_number } => {
                *probe_number == self.number && *origin == probe.target && probe.helpers.contains(&header.src)
            }
            _ => false,
        };
    }

    /// Ends the protocol period, and returns the outcome of its probe if there was one.
    pub(crate) fn finish(&mut self) -> Option<Outcome> {
        let probe = self.in_flight.take()?;
        Some(if probe.answered {
            Outcome::Answered
        } else {
            Outcome::Missed(probe.target, probe.incarnation)
        })
    }

    fn next_of_round<'a>(&mut self, active: &[&'a Member]) -> Option<&'a Member> {
        let find = |node: NodeId| {
            let at = active.binary_search_by_key(&&node, |member| member.id().node()).ok()?;
            active.get(at).copied()
        };
        // A member in the round may have gone down since the round began.
        while let Some(node) = self.round.pop() {
            if let Some(member) = find(node) {
                return Some(member);
            }
        }
        self.round = active.iter().map(|member| member.id().node().clone()).collect();
        for last in (1..self.round.len()).rev() {
            self.round.swap(last, self.random.below(last as u64 + 1) as usize);
        }
        find(self.round.pop()?)
    }
}

/// Returns the first member after `own` in `active` that is not suspected of failure. `active` must be sorted
/// by ID. Suspects need no probe, because the suspicion timeout decides their state anyway.
fn neighbour<'a>(own: &NodeId, active: &[&'a Member]) -> Option<&'a Member> {
    let (before, after) = active.split_at(active.partition_point(|member| member.id().node() < own));
    after.iter().chain(before).find(|member| member.state() == State::Alive).copied()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use phalanx_base::{Boot, Generation};

    fn identity(name: &str) -> Identity {
        let node = NodeId::new(name).unwrap();
        Identity::new(Boot { node, generation: Generation::from_u64(1) }, None)
    }

    fn members(states: &[(&str, State)]) -> Vec<Member> {
        states.iter().map(|(name, state)| Member::new(identity(name), 7, *state)).collect()
    }

    /// Returns the targets of the next `count` probes.
    fn targets(prober: &mut Prober, own: &str, members: &[Member], count: usize) -> Vec<String> {
        let own = NodeId::new(own).unwrap();
        let next = |_| prober.start(&own, members.iter()).unwrap().0.node().to_string();
        (0..count).map(next).collect()
    }

    #[test]
    fn every_other_probe_goes_to_the_next_unsuspected_member() {
        use State::{Alive, Down, Suspect};
        let members = members(&[("e", Suspect), ("b", Alive), ("a", Alive), ("d", Down), ("f", Alive)]);
        for (own, neighbour) in [("c", "f"), ("g", "a"), ("A", "a")] {
            let mut prober = Prober::new(1);
            let targets = targets(&mut prober, own, &members, 8);
            assert!(targets.iter().step_by(2).all(|target| target == neighbour), "{targets:?}");
            let round: BTreeSet<&str> = targets.iter().skip(1).step_by(2).map(String::as_str).collect();
            assert_eq!(
                round,
                ["a", "b", "e", "f"].into(),
                "each round must probe every member that is not down"
            );
        }
    }

    #[test]
    fn suspects_are_probed_in_turn_if_no_member_is_alive() {
        let members = members(&[("a", State::Suspect), ("b", State::Suspect)]);
        let targets = targets(&mut Prober::new(3), "c", &members, 4);
        assert_eq!(targets[..2].iter().collect::<BTreeSet<_>>().len(), 2, "{targets:?}");
        assert!(Prober::new(1).start(&NodeId::new("c").unwrap(), [].into_iter()).is_none());
    }

    #[test]
    fn only_a_matching_ack_counts() {
        let members = members(&[("a", State::Alive), ("b", State::Alive), ("d", State::Down)]);
        let own = NodeId::new("c").unwrap();
        let mut prober = Prober::new(1);
        let header = |src: &str, message| Header {
            src: identity(src),
            src_incarnation: 0,
            dst: identity("c"),
            message,
        };
        let mut answered_by = |src: &str, message: fn(ProbeNumber) -> Message<Identity>| {
            let (target, number) = prober.start(&own, members.iter()).unwrap();
            if target != identity("a") {
                prober.cancel();
                return None;
            }
            let (helpers, probe_number) = prober.choose_helpers(&target, 3, members.iter()).unwrap();
            assert_eq!((helpers, probe_number), (vec![identity("b")], number));
            prober.handle_message(&header(src, message(number)));
            assert_eq!(prober.choose_helpers(&identity("b"), 3, members.iter()), None);
            Some(prober.finish().unwrap() == Outcome::Answered)
        };
        let mut answered = |src: &str, message: fn(ProbeNumber) -> Message<Identity>| {
            std::iter::repeat_with(|| answered_by(src, message)).find_map(|answered| answered).unwrap()
        };
        assert!(answered("a", Message::Ack));
        assert!(!answered("b", Message::Ack));
        assert!(!answered("a", |number| Message::Ack(number.wrapping_sub(1))));
        assert!(!answered("a", Message::Ping));
        assert!(answered("b", |probe_number| Message::ForwardedAck { origin: identity("a"), probe_number }));
        assert!(!answered("d", |probe_number| Message::ForwardedAck { origin: identity("a"), probe_number }));
        assert!(!answered("b", |probe_number| Message::ForwardedAck { origin: identity("b"), probe_number }));
        assert_eq!(prober.finish(), None);
    }
}
