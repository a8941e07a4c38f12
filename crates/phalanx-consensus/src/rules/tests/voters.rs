//! Tests of the choice of voters.

use std::collections::BTreeSet;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use crate::rules::group::RaftId;
use crate::rules::voters::Condition::{Behind, Gone, Ready, Stopping};
use crate::rules::voters::{Candidate, Change, Roll};

/// Returns a ready, durable learner. Members with lower IDs are older.
fn learner(id: RaftId) -> Candidate<'static> {
    Candidate {
        id,
        zone: "",
        generation: id,
        is_durable: true,
        is_voter: false,
        knows_quorum: true,
        condition: Ready,
    }
}

/// Returns a group of ready members, of which the first ones vote and member 0 leads.
fn roll(members: RaftId, voters: RaftId) -> Roll<'static> {
    let members = (0..members).map(|id| Candidate { is_voter: id < voters, ..learner(id) }).collect();
    Roll { is_strict: false, leader: 0, is_quorum: voters > 1, is_joint: false, members }
}

fn voters(roll: &Roll<'_>) -> Vec<RaftId> {
    roll.members.iter().filter(|member| member.is_voter).map(|member| member.id).collect()
}

/// Applies changes until none is left, checks each of them, and returns the voters.
fn settle(roll: &mut Roll<'_>) -> Vec<RaftId> {
    for _ in 0..10 {
        match roll.next_change() {
            None => return voters(roll),
            Some(Change::EnterQuorumMode) => {
                assert!(roll.members.iter().all(|member| member.is_durable || !member.is_voter), "{roll:?}");
                roll.is_quorum = true;
            }
            Some(Change::SetVoters(ids)) => set_voters(roll, &ids),
            Some(Change::TransferLeadership(id)) => {
                assert!(roll.members.iter().any(|it| it.id == id && it.is_voter && it.condition == Ready));
                roll.leader = id;
            }
            Some(Change::RemoveLearners(ids)) => {
                assert!(voters(roll).iter().all(|id| !ids.contains(id)), "{roll:?}");
                roll.members.retain(|member| !ids.contains(&member.id));
            }
        }
    }
    panic!("the changes reach no fixpoint: {roll:?}");
}

fn set_voters(roll: &mut Roll<'_>, ids: &BTreeSet<RaftId>) {
    let chosen = || roll.members.iter().filter(|member| ids.contains(&member.id));
    assert!(
        chosen().filter(|member| member.condition == Ready).count() > ids.len() / 2,
        "{ids:?} in {roll:?}"
    );
    if roll.is_quorum {
        assert!([1, 3, 5].contains(&ids.len()), "{ids:?} in {roll:?}");
        assert!(chosen().all(|it| it.is_durable && (it.is_voter || it.knows_quorum)), "{ids:?} in {roll:?}");
    } else {
        assert_eq!(ids.len(), 1, "{roll:?}");
    }
    roll.is_joint = false;
    for member in &mut roll.members {
        member.is_voter = ids.contains(&member.id);
    }
}

fn any_roll() -> impl Strategy<Value = Roll<'static>> {
    let mostly = || proptest::bool::weighted(0.8);
    let condition = select(&[Ready, Ready, Ready, Behind, Stopping, Gone][..]);
    let member = (select(&["x", "y", "z"][..]), 0..3_u64, mostly(), any::<bool>(), mostly(), condition);
    (vec(member, 1..9), any::<bool>(), any::<bool>()).prop_map(|(members, is_quorum, is_joint)| {
        let members = members.into_iter().zip(0..).map(|(member, id)| {
            let (zone, generation, is_durable, is_voter, knows_quorum, condition) = member;
            Candidate {
                id,
                zone,
                generation,
                is_durable,
                is_voter: is_voter || id == 0,
                knows_quorum,
                condition,
            }
        });
        Roll { is_strict: false, leader: 0, is_quorum, is_joint, members: members.collect() }
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn changes_are_safe_and_reach_a_fixpoint(mut roll in any_roll()) {
        settle(&mut roll);
    }
}

#[test]
fn the_voters_grow_from_one_to_three_to_five() {
    let mut roll = roll(1, 1);
    for (id, count) in (1..).zip([1, 3, 3, 5, 5, 5]) {
        roll.members.push(learner(id));
        assert_eq!(settle(&mut roll), Vec::from_iter(0..count));
        assert_eq!(roll.is_quorum, count > 1);
    }
}

#[test]
fn a_learner_votes_only_after_it_has_persisted_quorum_mode() {
    let mut roll = roll(3, 1);
    roll.members[2].knows_quorum = false;
    assert_eq!(settle(&mut roll), [0]);
    roll.members[2].knows_quorum = true;
    assert_eq!(settle(&mut roll), [0, 1, 2]);
}

#[test]
fn a_voter_keeps_its_vote_while_its_announcement_is_late() {
    let mut roll = roll(3, 3);
    roll.members[2].knows_quorum = false;
    assert_eq!(roll.next_change(), None);
}

#[test]
fn the_voters_are_spread_over_zones() {
    for (zones, expected) in [
        (&["x", "x", "y", "z"][..], &[0, 2, 3][..]),
        (&["x", "x", "x", "x", "y", "y", "z"], &[0, 1, 4, 5, 6]),
    ] {
        let mut roll = roll(zones.len() as RaftId, 3);
        roll.members.iter_mut().zip(zones).for_each(|(member, zone)| member.zone = zone);
        assert_eq!(settle(&mut roll), expected);
    }
}

#[test]
fn a_gone_voter_is_replaced_only_by_a_ready_learner() {
    let mut roll = roll(4, 3);
    roll.members[1].condition = Behind;
    assert_eq!(settle(&mut roll), [0, 1, 2]);
    (roll.members[1].condition, roll.members[3].condition) = (Gone, Behind);
    assert_eq!(settle(&mut roll), [0, 1, 2]);
    roll.members[3].condition = Ready;
    assert_eq!(settle(&mut roll), [0, 2, 3]);
    assert_eq!(roll.members.len(), 3);
}

#[test]
fn in_memory_nodes_do_not_count_towards_quorum_mode() {
    let mut roll = roll(5, 1);
    roll.members[2..].iter_mut().for_each(|member| member.is_durable = false);
    assert_eq!(roll.next_change(), None);
}

#[test]
fn an_in_memory_voter_hands_over_before_quorum_mode() {
    let mut roll = roll(4, 1);
    roll.members[0].is_durable = false;
    assert_eq!(roll.next_change(), Some(Change::SetVoters([1].into())));
    assert_eq!(settle(&mut roll), [1, 2, 3]);
}

#[test]
fn an_in_memory_source_of_a_recovery_loses_its_vote_even_when_it_stops() {
    let mut roll = Roll { is_quorum: true, ..roll(3, 1) };
    (roll.members[0].is_durable, roll.members[0].condition) = (false, Stopping);
    assert_eq!(settle(&mut roll), [1]);
}

#[test]
fn the_single_voter_moves_to_a_durable_node() {
    let mut roll = roll(3, 1);
    roll.members[..2].iter_mut().for_each(|member| member.is_durable = false);
    assert_eq!((settle(&mut roll), roll.leader), (vec![2], 2));
}

#[test]
fn a_rolling_restart_keeps_three_voters() {
    let mut roll = roll(3, 3);
    for member in 0..3 {
        for condition in [Stopping, Behind, Ready] {
            roll.members[member].condition = condition;
            assert_eq!(settle(&mut roll), [0, 1, 2]);
        }
    }
}

#[test]
fn stopping_two_of_three_leaves_one_voter() {
    let mut roll = roll(3, 3);
    roll.members[0].condition = Stopping;
    assert_eq!(settle(&mut roll), [0, 1, 2]);
    roll.members[1].condition = Stopping;
    assert_eq!((settle(&mut roll), roll.leader), (vec![2], 2));
}

#[test]
fn a_stopping_leader_hands_over() {
    for (members, voters, expected) in [(2, 1, &[1][..]), (3, 3, &[0, 1, 2]), (4, 3, &[1, 2, 3])] {
        let mut roll = roll(members, voters);
        roll.members[0].condition = Stopping;
        assert_eq!(settle(&mut roll), expected);
        assert_eq!(roll.leader, 1);
    }
}

#[test]
fn an_interrupted_change_of_voters_is_completed() {
    let roll = Roll { is_joint: true, ..roll(3, 3) };
    assert_eq!(roll.next_change(), Some(Change::SetVoters([0, 1, 2].into())));
}
