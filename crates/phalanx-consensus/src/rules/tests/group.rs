//! Tests of the precedence and the shared history of groups.

use proptest::collection::vec;
use proptest::prelude::*;

use crate::rules::group::{Group, GroupId};

fn quorum(id: GroupId, formed_ms: u64) -> Group {
    Group { is_quorum: true, ..Group::new(id, formed_ms) }
}

fn detached(group: &Group, revision: u64) -> Group {
    let mut group = group.clone();
    group.detach(revision);
    group
}

fn any_group() -> impl Strategy<Value = Group> {
    let ids = || vec(0..4_u64, 0..3);
    (0..4_u64, 0..2_u64, 0..2_u32, any::<bool>(), ids(), ids()).prop_map(
        |(id, formed_ms, successions, is_quorum, replaced, absorbed)| Group {
            successions,
            is_quorum,
            replaced,
            absorbed,
            ..Group::new(id, formed_ms)
        },
    )
}

proptest! {
    #[test]
    fn at_most_one_group_wins_and_only_quorum_groups_are_rivals(a in any_group(), b in any_group()) {
        prop_assert!(!(a.beats(&b) && b.beats(&a)));
        prop_assert_eq!(a.is_rival_of(&b), b.is_rival_of(&a));
        prop_assert!(!a.is_rival_of(&b) || (a.is_quorum && b.is_quorum));
    }
}

#[test]
fn mode_outranks_age_and_age_outranks_succession() {
    let (old, young) = (Group::new(5, 10), Group::new(6, 20));
    assert!(quorum(1, 30).beats(&old));
    assert!(old.beats(&young.successor(7)));
    assert!(old.successor(1).beats(&old));
}

#[test]
fn an_operator_decides_between_quorum_groups() {
    let (old, young) = (quorum(1, 10), quorum(2, 20));
    assert!(old.is_rival_of(&young));

    let mut merged = young.clone();
    merged.absorb(old.id);
    assert!(merged.beats(&old) && old.imports_into(&merged));

    let mut recovered = Group::new(3, 30);
    recovered.replace(&old);
    assert!(recovered.is_quorum && recovered.beats(&old) && !old.imports_into(&recovered));

    let mut recovered_again = Group::new(4, 40);
    recovered_again.replace(&recovered);
    assert!(recovered_again.beats(&old) && !old.imports_into(&recovered_again));
}

#[test]
fn an_absorbed_replica_imports_into_the_group_that_supersedes_its_winner() {
    let (rival, mut winner) = (quorum(1, 10), quorum(2, 20));
    winner.absorb(rival.id);
    let (mut merged, mut recovered) = (quorum(3, 30), Group::new(4, 40));
    merged.absorb(winner.id);
    recovered.replace(&winner);
    assert!(rival.imports_into(&merged) && rival.imports_into(&recovered));
}

#[test]
fn only_a_single_voter_replica_imports_into_its_own_group() {
    assert!(Group::new(1, 0).imports_into(&Group::new(1, 0)));
    assert!(!quorum(1, 0).imports_into(&quorum(1, 0)));
}

#[test]
fn related_groups_share_the_revisions_before_their_fork() {
    let parent = Group::new(1, 0);
    let child = detached(&parent, 5).successor(2);
    let sibling = detached(&parent, 8).successor(3);
    let grandchild = detached(&child, 105).successor(4);
    let cases = [
        (&parent, &child, 5),
        (&detached(&parent, 3), &child, 3),
        (&detached(&parent, 3), &parent, 3),
        (&detached(&detached(&parent, 3), 9), &parent, 3),
        (&child, &sibling, 5),
        (&child, &grandchild, 105),
        (&sibling, &grandchild, 5),
        (&child, &Group::new(9, 0), 0),
    ];
    for (a, b, shared) in cases {
        assert_eq!((a.shared_revision(b), b.shared_revision(a)), (shared, shared), "{a:?} and {b:?}");
    }
    assert_eq!((parent.parent(), detached(&grandchild, 200).parent()), (None, Some(2)));
}

#[test]
fn a_long_history_forgets_its_oldest_groups() {
    let first = quorum(0, 0);
    let last = (1..=100).fold(first.clone(), |lost, id| {
        let mut group = detached(&lost, id).successor(id);
        group.replace(&lost);
        group.absorb(1000 + id);
        group
    });
    assert_eq!(last.ancestors, Vec::from_iter((68..100).map(|id| (id, id + 1))));
    assert_eq!(last.replaced, Vec::from_iter(68..100));
    assert_eq!(last.absorbed, Vec::from_iter(1069..=1100));
    assert_eq!(last.shared_revision(&first), 0);
    assert!(last.is_rival_of(&first));
}
