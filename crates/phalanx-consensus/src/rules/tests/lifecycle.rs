//! Tests of the steps by which a node changes its group.

use phalanx_base::NodeId;

use crate::rules::announcement::{Announcement, Standing, StorageState};
use crate::rules::group::{Group, Position};
use crate::rules::lifecycle::{Situation, Step};

const WITHOUT_STATE: Standing = Standing::Leaderless { position: None, is_voter: false };
const WITH_STATE: Standing =
    Standing::Leaderless { position: Some(Position { term: 1, leader: 1, index: 1 }), is_voter: false };

fn blank(storage: StorageState) -> Announcement {
    Announcement {
        extra: Default::default(),
        zone: String::new(),
        is_durable: true,
        storage,
        group: None,
        raft_id: None,
        standing: WITHOUT_STATE,
        is_stopping: false,
        wants_group: true,
    }
}

fn member(group: &Group, standing: Standing) -> Announcement {
    Announcement { group: Some(group.clone()), raft_id: Some(1), standing, ..blank(StorageState::Healthy) }
}

/// Returns the next step of the first node.
fn next_step(nodes: &[Announcement], is_complete: bool) -> Option<Step> {
    let names = ["a", "b", "c"].map(|name| NodeId::new(name).unwrap());
    let situation = Situation {
        forks: Vec::new(),
        expected_nodes: 0,
        me: &names[0],
        nodes: names.iter().zip(nodes).collect(),
        is_complete,
        has_state: nodes[0].standing != WITHOUT_STATE,
        may_form: true,
        is_election_overdue: false,
    };
    situation.next_step()
}

#[test]
fn a_stale_announcement_of_the_leader_does_not_hide_quorum_mode() {
    let (older, before) = (Group::new(1, 10), Group::new(2, 20));
    let after = Group { is_quorum: true, ..before.clone() };
    let nodes = [
        member(&after, Standing::Following),
        member(&before, Standing::Leading),
        member(&older, Standing::Leading),
    ];
    assert_eq!(next_step(&nodes, true), None);
}

#[test]
fn no_group_forms_while_a_node_may_have_one() {
    let healthy = || blank(StorageState::Healthy);
    assert_eq!(next_step(&[healthy(), blank(StorageState::Failing)], true), Some(Step::Found));
    assert_eq!(next_step(&[healthy(), blank(StorageState::Unreadable)], true), None);
    assert_eq!(next_step(&[healthy()], false), None);
}

#[test]
fn a_takeover_waits_for_announcements_elections_and_missing_state() {
    let group = Group::new(1, 0);
    let learner = || member(&group, WITH_STATE);
    let voter = member(&group, Standing::Leaderless { position: None, is_voter: true });
    let unreadable = || blank(StorageState::Unreadable);
    assert_eq!(next_step(&[learner(), unreadable()], true), Some(Step::Found));
    assert_eq!(next_step(&[learner()], false), None);
    assert_eq!(next_step(&[learner(), voter], true), None);
    assert_eq!(next_step(&[member(&group, WITHOUT_STATE), unreadable()], true), None);
}

#[test]
fn a_damaged_file_is_discarded_only_while_a_group_has_a_leader() {
    let step = |storage, standing| next_step(&[blank(storage), member(&Group::new(1, 0), standing)], true);
    assert_eq!(step(StorageState::Damaged, Standing::Leading), Some(Step::DiscardDamaged));
    assert_eq!(step(StorageState::Damaged, WITH_STATE), None);
    assert_eq!(step(StorageState::Unreadable, Standing::Leading), None);
}
