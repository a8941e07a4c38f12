//! Tracks the last reported state of each member, to turn changes into events, and how long each node has
//! been missing.
//!
//! foca does not notify of all changes (for example, not of suspicions), so its member table is compared with
//! a copy after each input. The copy is refreshed only when something has changed.

use std::time::{Duration, Instant};

use foca::State;
use phalanx_base::sorted::{SharedSort, SortedMap};
use phalanx_base::{Boot, NodeId};

use crate::detector::Detector;
use crate::event::{EventQueue, MemberEvent};
use crate::record::{Record, Standing};
use crate::roster::Roster;
use crate::view::{Liveness, MemberView};
use crate::wire::Member;

/// The last reported state of a member, and when it began.
#[derive(Debug)]
struct Observation {
    view: MemberView,
    since: Instant,
    /// If a reset of the failure detector has dropped this member, the time until which the member is still
    /// remembered here.
    kept_until: Option<Instant>,
}

/// How long a member that is down is remembered after the failure detector was reset. This is long enough for
/// several state exchanges with peers, through which this node can learn about the member again.
const KEEP_AFTER_RESET: Duration = Duration::from_secs(60);

/// The last reported state of each member.
#[derive(Debug, Default)]
pub(crate) struct Observations {
    /// Every member in the detector's table, except the local one.
    seen: SortedMap<NodeId, Observation>,
    /// A copy of the failure detector's member table, as of the last time that it was checked for changes.
    /// Most inputs leave the table unchanged, and comparing it with this copy detects that cheaply.
    table: Vec<Member>,
    /// Whether the next comparison of member states must run even if the failure detector's table is
    /// unchanged. Set when the roster has changed, or while a member is being remembered after a detector
    /// reset.
    stale: bool,
    /// For each roster node that counts towards majorities but is not alive, the time at which it went
    /// missing.
    missing_since: SortedMap<NodeId, Instant>,
}

impl Observations {
    /// Returns a member's liveness, if the detector knows the member.
    pub(crate) fn liveness(&self, node: &NodeId) -> Option<Liveness> {
        self.seen.get(node).map(|seen| seen.view.liveness)
    }

    pub(crate) fn is_alive(&self, node: &NodeId) -> bool {
        self.liveness(node).is_some_and(Liveness::is_alive)
    }

    /// Returns whether the node process `boot` is alive and not suspected.
    pub(crate) fn is_unsuspected(&self, boot: &Boot) -> bool {
        self.seen
            .get(&boot.node)
            .is_some_and(|seen| seen.view.boot == *boot && seen.view.liveness == Liveness::Alive)
    }

    /// Returns whether a member has been down or gone for longer than `age`.
    pub(crate) fn is_long_down(&self, node: &NodeId, now: Instant, age: Duration) -> bool {
        self.seen.get(node).is_some_and(|seen| {
            !seen.view.liveness.is_alive() && now.saturating_duration_since(seen.since) > age
        })
    }

    /// Compares the failure detector's member table with the last reported state, and emits an event for each
    /// difference. Returns whether there was any difference.
    pub(crate) fn refresh_members(
        &mut self,
        now: Instant,
        detector: &Detector,
        roster: &Roster,
        events: &mut EventQueue,
    ) -> bool {
        if !self.stale && detector.members().eq(&self.table) {
            return false;
        }
        self.table.clear();
        self.table.extend(detector.members().cloned());

        let mut count = 0;
        let mut changed: Vec<MemberView> = detector
            .members()
            .filter(|member| !is_removed(member, roster))
            .inspect(|_| count += 1)
            .filter_map(|member| self.difference(member, roster))
            .collect();
        // The table's order is random, so sort to make the order of events deterministic.
        changed.shared_sort_by(|a, b| a.boot.cmp(&b.boot));

        let mut differs = !changed.is_empty();
        for view in changed {
            let before = self.seen.remove(&view.boot.node).map(|seen| seen.view);
            report(before.as_ref(), &view, events);
            let seen = Observation { view, since: now, kept_until: None };
            self.seen.insert(seen.view.boot.node.clone(), seen);
        }

        // Forget the members that have left the table.
        if count != self.seen.len() {
            self.seen.retain(|node, seen| {
                let kept = detector.member(node).is_some_and(|member| !is_removed(member, roster))
                    || seen.kept_until.is_some_and(|until| now < until);
                if !kept {
                    differs = true;
                    events.push(MemberEvent::Removed(seen.view.boot.clone()));
                }
                kept
            });
        }

        self.stale = self.seen.values().any(|seen| seen.kept_until.is_some());
        differs
    }

    /// Forces the next comparison of member states to run even if the failure detector's table is unchanged.
    /// A roster change needs this, because it can affect which members count.
    pub(crate) fn mark_stale(&mut self) {
        self.stale = true;
    }

    /// Keeps the down members for a while when the detector is reset. One that returns soon is then reported
    /// as `Up`, not as `Joined`.
    pub(crate) fn keep_down_members(&mut self, now: Instant) {
        for seen in self.seen.values_mut().filter(|seen| !seen.view.liveness.is_alive()) {
            seen.kept_until = Some(now + KEEP_AFTER_RESET);
            self.stale = true;
        }
    }

    /// Handles this node resuming after it was suspended for `paused`. That time does not count toward how
    /// long other nodes have been missing.
    pub(crate) fn resume(&mut self, paused: Duration) {
        for since in self.missing_since.values_mut() {
            *since += paused;
        }
    }

    /// Updates the time since which each roster node has been missing.
    pub(crate) fn refresh_missing(&mut self, now: Instant, roster: &Roster) {
        let mut before = std::mem::take(&mut self.missing_since);
        for record in roster.others() {
            if !record.standing.is_non_voting() && !self.is_alive(record.node()) {
                let since = before.remove(record.node()).unwrap_or(now);
                self.missing_since.insert(record.node().clone(), since);
            }
        }
    }

    /// Returns the nodes that have been missing for at least `time`.
    pub(crate) fn overdue(&self, now: Instant, time: Duration) -> Vec<NodeId> {
        let overdue = self.missing_since.iter().filter(|(_, since)| **since + time <= now);
        overdue.map(|(node, _)| node.clone()).collect()
    }

    /// Returns the next instant at which a node will have been missing for one of the two durations in
    /// `times`.
    pub(crate) fn next_overdue(&self, now: Instant, times: [Duration; 2]) -> Option<Instant> {
        let deadlines = self.missing_since.values().flat_map(|since| times.map(|time| *since + time));
        deadlines.filter(|at| *at > now).min()
    }

    /// Returns all members in the detector or the roster, except the local node.
    pub(crate) fn members(&self, roster: &Roster) -> SortedMap<NodeId, MemberView> {
        let mut members: SortedMap<NodeId, MemberView> = roster
            .others()
            .filter(|record| !self.seen.contains_key(record.node()) && !record.standing.is_tombstone())
            .map(|record| (record.node().clone(), unseen(record)))
            .collect();
        for (node, seen) in &self.seen {
            let mut view = seen.view.clone();
            if view.address.is_none() {
                view.address = roster.record(node).and_then(first_address);
            }
            members.insert(node.clone(), view);
        }
        members
    }

    fn difference(&self, member: &Member, roster: &Roster) -> Option<MemberView> {
        let identity = member.id();
        let liveness = liveness(member, roster);
        let same = self
            .seen
            .get(identity.node())
            .is_some_and(|seen| seen.view.boot == *identity.boot() && seen.view.liveness == liveness);
        (!same).then(|| MemberView {
            boot: identity.boot().clone(),
            address: identity.address().cloned(),
            role: identity.role(),
            liveness,
        })
    }
}

/// Returns whether the roster marks this incarnation of the member as removed. The failure detector may still
/// remember the member.
pub(crate) fn is_removed(member: &Member, roster: &Roster) -> bool {
    roster.record(member.id().node()).is_some_and(|record| {
        record.standing.is_tombstone() && record.generation() >= member.id().boot().generation
    })
}

fn liveness(member: &Member, roster: &Roster) -> Liveness {
    let left = |record: &Record| {
        record.standing == Standing::Left && record.generation() >= member.id().boot().generation
    };
    match member.state() {
        State::Alive => Liveness::Alive,
        State::Suspect => Liveness::Suspect,
        State::Down if roster.record(member.id().node()).is_some_and(left) => Liveness::Left,
        State::Down => Liveness::Down,
    }
}

/// Returns the membership view of a node that is listed in the roster but that the failure detector has never
/// seen.
fn unseen(record: &Record) -> MemberView {
    MemberView {
        boot: record.boot.clone(),
        address: first_address(record),
        role: phalanx_base::Role::Control,
        liveness: if record.standing == Standing::Left { Liveness::Left } else { Liveness::Down },
    }
}

pub(crate) fn first_address(record: &Record) -> Option<phalanx_base::Address> {
    record.addresses.iter().next().cloned()
}

fn report(before: Option<&MemberView>, after: &MemberView, events: &mut EventQueue) {
    let was_alive = before.is_some_and(|before| before.liveness.is_alive());
    let same_boot = before.is_some_and(|before| before.boot == after.boot);
    if after.liveness.is_alive() {
        match (same_boot, was_alive) {
            (false, _) => events.push(MemberEvent::Joined(after.clone())),
            (true, true) if after.liveness == Liveness::Suspect => {}
            (true, _) => events.push(MemberEvent::Up(after.boot.clone())),
        }
    }
    match after.liveness {
        Liveness::Alive => {}
        Liveness::Suspect => events.push(MemberEvent::Suspect(after.boot.clone())),
        // A member that was never seen alive went down before this node joined, so it gets no event.
        Liveness::Down if was_alive => events.push(MemberEvent::Down(after.boot.clone())),
        Liveness::Left if was_alive || same_boot => events.push(MemberEvent::Left(after.boot.clone())),
        Liveness::Down | Liveness::Left => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use phalanx_base::{Generation, Role};

    fn view(generation: u64, liveness: Liveness) -> MemberView {
        let boot = Boot { node: NodeId::new("a").unwrap(), generation: Generation::from_u64(generation) };
        MemberView { boot, address: None, role: Role::Control, liveness }
    }

    fn reported(before: Option<&MemberView>, after: &MemberView) -> Vec<MemberEvent> {
        let mut events = EventQueue::default();
        report(before, after, &mut events);
        std::iter::from_fn(|| events.pop()).collect()
    }

    #[test]
    fn each_transition_emits_its_events_once() {
        use Liveness::{Alive, Down, Left, Suspect};
        let at = |liveness| view(1, liveness);
        let boot = at(Alive).boot;
        assert_eq!(reported(None, &at(Alive)), [MemberEvent::Joined(at(Alive))]);
        assert_eq!(
            reported(None, &at(Suspect)),
            [MemberEvent::Joined(at(Suspect)), MemberEvent::Suspect(boot.clone())]
        );
        assert_eq!(reported(None, &at(Down)), []);
        assert_eq!(reported(None, &at(Left)), []);
        assert_eq!(reported(Some(&at(Alive)), &at(Suspect)), [MemberEvent::Suspect(boot.clone())]);
        assert_eq!(reported(Some(&at(Suspect)), &at(Alive)), [MemberEvent::Up(boot.clone())]);
        assert_eq!(reported(Some(&at(Suspect)), &at(Down)), [MemberEvent::Down(boot.clone())]);
        assert_eq!(reported(Some(&at(Down)), &at(Alive)), [MemberEvent::Up(boot.clone())]);
        let both = [MemberEvent::Up(boot.clone()), MemberEvent::Suspect(boot.clone())];
        assert_eq!(reported(Some(&at(Down)), &at(Suspect)), both);
        assert_eq!(reported(Some(&at(Alive)), &at(Left)), [MemberEvent::Left(boot.clone())]);
        assert_eq!(reported(Some(&at(Down)), &at(Left)), [MemberEvent::Left(boot)]);
        assert_eq!(reported(Some(&at(Down)), &view(2, Alive)), [MemberEvent::Joined(view(2, Alive))]);
        assert_eq!(reported(Some(&at(Alive)), &view(2, Down)), [MemberEvent::Down(view(2, Down).boot)]);
    }
}
