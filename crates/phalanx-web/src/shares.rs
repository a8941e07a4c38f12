//! Computes how many ring partitions each control node owns. The result follows from the roster, so it also
//! covers a node that is slow to respond.

use std::collections::BTreeMap;

use phalanx::NodeId;
use phalanx_base::{AddressList, RosterEntry, RosterState, RosterView};
use phalanx_operator::{Liveness, Member, MemberState};
use phalanx_placement::Placement;

/// A cache of the assignment of ring partitions to control nodes. It is worth caching because it depends only
/// on the roster, which rarely changes.
#[derive(Debug, Default)]
pub(crate) struct Shares {
    roster: RosterView,
    placement: Placement,
}

impl Shares {
    /// Returns the number of partitions of each live control node. A node that is down is omitted, because
    /// its partitions have failed over.
    pub(crate) fn partitions(&mut self, members: &[Member]) -> BTreeMap<NodeId, u64> {
        let roster = RosterView::new(members.iter().filter_map(entry).collect());
        if self.roster != roster {
            self.placement = Placement::compute(&roster);
            self.roster = roster;
        }
        let is_live = |member: &&Member| matches!(member.liveness, Liveness::Alive | Liveness::Suspect);
        let share = |node: &NodeId| (node.clone(), self.placement.share(node) as u64);
        members.iter().filter(is_live).map(|member| share(&member.node.node)).collect()
    }
}

/// Converts a member to a roster entry with the fields that affect placement. Returns `None` if it is not in
/// the roster.
fn entry(member: &Member) -> Option<RosterEntry> {
    let state = match member.state? {
        MemberState::Joining => RosterState::Joining,
        MemberState::Active => RosterState::Active,
        MemberState::Draining => RosterState::Draining,
        MemberState::Gone => RosterState::Gone,
    };
    Some(RosterEntry {
        node: member.node.node.clone(),
        generation: member.node.generation,
        state,
        weight: member.weight,
        zone: member.zone.clone(),
        addresses: AddressList::default(),
        version: 0,
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests {
    use phalanx::{Boot, Generation};

    use super::*;

    fn member(name: &str, liveness: Liveness, state: Option<MemberState>, weight: u16) -> Member {
        let node = Boot { node: name.parse().unwrap(), generation: Generation::from_u64(1) };
        Member { node, liveness, state, addresses: Vec::new(), weight, zone: String::new() }
    }

    #[test]
    fn every_live_control_node_has_a_partition_count() {
        let active = Some(MemberState::Active);
        let mut members = vec![
            member("a", Liveness::Alive, active, 1),
            member("b", Liveness::Suspect, active, 2),
            member("c", Liveness::Alive, Some(MemberState::Joining), 1),
        ];
        let mut shares = Shares::default();
        let counts = shares.partitions(&members);
        let count_of = |name: &str| counts.get(&name.parse::<NodeId>().unwrap()).copied();
        let (a, b) = (count_of("a").unwrap(), count_of("b").unwrap());
        assert_eq!((a + b, count_of("c")), (65_536, Some(0)));
        assert!(b > a && a > 15_000, "{a} and {b}");
        members.push(member("d", Liveness::Down, active, 1));
        let counts = shares.partitions(&members);
        assert!(counts.len() == 3 && counts.values().sum::<u64>() < 65_536, "{counts:?}");
    }
}
