//! Tests of which control nodes a worker dials, and when.
#![allow(clippy::disallowed_methods)]

use super::*;
use phalanx_base::AddressList;

fn id(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

fn address(port: u16) -> Address {
    format!("127.0.0.1:{port}").parse().unwrap()
}

fn standby(name: &str, port: u16) -> Standby {
    Standby { node: id(name), addresses: AddressList::from(address(port)) }
}

/// Finishes the first pending dial to `node`, or to an unnamed address if `node` is `None`.
fn ended(finder: &mut Finder, now: Instant, node: Option<&str>, outcome: Dialled) {
    let node = node.map(id);
    let dialling = finder.dialling.iter().find(|dialling| dialling.target.node == node);
    let target = dialling.map_or(Target { node, addresses: vec![] }, |dialling| dialling.target.clone());
    finder.handle_dialled(now, &target, outcome);
}

fn dialled(finder: &mut Finder, now: Instant) -> Vec<Option<String>> {
    std::iter::from_fn(|| finder.poll_dial(now)).map(|target| target.node.map(|n| n.to_string())).collect()
}

#[test]
fn an_orphan_dials_its_last_owner_and_the_standbys_first() {
    let now = Instant::now();
    let mut finder = Finder::new(FinderConfig::default(), 1, now, None);
    finder.handle_discovered(now, [address(9)]);
    finder.handle_owned(vec![standby("a", 1), standby("b", 2)]);
    assert_eq!(finder.poll_timeout(), None);
    finder.handle_orphaned(now);
    finder.handle_timeout(now);
    assert_eq!(dialled(&mut finder, now), [Some("a".to_owned())]);
    ended(&mut finder, now, Some("a"), Dialled::Failed);
    assert_eq!(
        dialled(&mut finder, now),
        [Some("b".to_owned())],
        "a failed dial starts the next one immediately"
    );
    let now = now + STAGGER;
    assert_eq!(finder.poll_timeout(), Some(now));
    finder.handle_timeout(now);
    assert_eq!(dialled(&mut finder, now), [None], "the next dial overlaps one that gets no response");
}

#[test]
fn the_owner_of_the_last_process_comes_before_whom_discovery_finds() {
    let now = Instant::now();
    let found = [address(9)];
    let mut finder = Finder::new(FinderConfig::default(), 1, now, Some(standby("a", 1)));
    finder.handle_timeout(now);
    assert_eq!(dialled(&mut finder, now), [Some("a".to_owned())]);
    finder.handle_discovered(now, found.clone());
    finder.handle_timeout(now);
    assert_eq!(dialled(&mut finder, now), []);
    ended(&mut finder, now, Some("a"), Dialled::Failed);
    assert_eq!(dialled(&mut finder, now), [None], "a failed dial starts the next one immediately");

    let mut finder = Finder::new(FinderConfig::default(), 1, now, Some(standby("a", 1)));
    finder.handle_discovered(now, found);
    finder.handle_timeout(now);
    assert_eq!(dialled(&mut finder, now), [Some("a".to_owned())]);
    finder.handle_timeout(now + STAGGER);
    assert_eq!(
        dialled(&mut finder, now + STAGGER),
        [None],
        "the next dial overlaps one that gets no response"
    );
}

#[test]
fn a_last_owner_that_has_died_is_out_of_reach_once_the_standby_names_it() {
    let now = Instant::now();
    let mut finder = Finder::new(FinderConfig::default(), 1, now, None);
    finder.handle_owned(vec![standby("a", 1), standby("b", 2), standby("c", 3)]);
    finder.handle_orphaned(now);
    finder.handle_timeout(now);
    for (dials, reached) in [("a", false), ("b", true)] {
        assert_eq!(dialled(&mut finder, now), [Some(dials.to_owned())]);
        ended(&mut finder, now, Some(dials), if reached { Dialled::Reached } else { Dialled::Failed });
    }
    finder.handle_linked(now, id("b"));
    finder.handle_redirect(now, standby("a", 1));
    assert_eq!(
        dialled(&mut finder, now),
        [Some("a".to_owned())],
        "no other node is dialled once one was reached"
    );
    ended(&mut finder, now, Some("a"), Dialled::Failed);
    assert_eq!(finder.poll_out_of_reach(), Some(id("a")));
}

#[test]
fn control_nodes_with_an_address_in_common_are_dialled_each() {
    let node = |name: &str, ports: &[u16]| {
        let addresses = AddressList::new(ports.iter().copied().map(address)).unwrap();
        Standby { node: id(name), addresses }
    };
    let (first, second, third) = (Some("a".to_owned()), Some("b".to_owned()), Some("c".to_owned()));
    // First each node is behind its own router with the same private address. Then all are behind one virtual
    // address.
    let ports: [[&[u16]; 3]; 2] = [[&[1, 9], &[2, 9], &[3, 9]], [&[9], &[9], &[9]]];
    for [a, b, c] in ports {
        let now = Instant::now();
        let mut finder = Finder::new(FinderConfig::default(), 1, now, None);
        finder.handle_owned(vec![node("a", a), node("b", b), node("c", c)]);
        finder.handle_orphaned(now);
        finder.handle_timeout(now);
        assert_eq!(dialled(&mut finder, now), std::slice::from_ref(&first));
        for (staggers, next) in [(1, &second), (2, &third)] {
            let now = now + STAGGER * staggers;
            finder.handle_timeout(now);
            assert_eq!(
                dialled(&mut finder, now),
                std::slice::from_ref(next),
                "the next dial overlaps those that get no response"
            );
        }

        let mut finder = Finder::new(FinderConfig::default(), 1, now, Some(node("a", a)));
        assert_eq!(dialled(&mut finder, now), std::slice::from_ref(&first));
        finder.handle_redirect(now, node("b", b));
        assert_eq!(
            dialled(&mut finder, now),
            std::slice::from_ref(&second),
            "a redirect's target is dialled as well"
        );
        finder.handle_redirect(now, node("b", c));
        assert_eq!(dialled(&mut finder, now), [], "no node is dialled twice, even at another address");
    }
}

#[test]
fn an_address_without_a_name_is_that_of_the_node_that_is_dialled_there() {
    let target = |node: Option<&str>, ports: &[u16]| Target {
        node: node.map(id),
        addresses: ports.iter().copied().map(address).collect(),
    };
    let known = target(Some("a"), &[1, 9]);
    assert!(known.meets(&target(None, &[9])) && target(None, &[9]).meets(&known));
    assert!(target(None, &[9]).meets(&target(None, &[9])));
    assert!(!known.meets(&target(None, &[2])) && !target(None, &[2]).meets(&known));
}

#[test]
fn a_redirect_is_followed_at_once_unless_the_link_is_there() {
    let now = Instant::now();
    let mut finder = Finder::new(FinderConfig::default(), 1, now, None);
    finder.handle_redirect(now, standby("b", 2));
    assert_eq!(dialled(&mut finder, now), [Some("b".to_owned())]);
    ended(&mut finder, now, Some("b"), Dialled::Reached);
    finder.handle_linked(now, id("b"));
    finder.handle_redirect(now, standby("b", 2));
    assert_eq!(dialled(&mut finder, now), Vec::<Option<String>>::new());
}

#[test]
fn an_owner_that_two_dials_have_not_reached_is_out_of_reach_until_there_is_a_link() {
    let now = Instant::now();
    let mut finder = Finder::new(FinderConfig::default(), 1, now, None);
    finder.handle_linked(now, id("b"));
    finder.handle_redirect(now, standby("a", 1));
    ended(&mut finder, now, Some("a"), Dialled::Failed);
    ended(&mut finder, now, Some("c"), Dialled::Failed);
    ended(&mut finder, now, None, Dialled::Failed);
    assert_eq!(finder.poll_out_of_reach(), None, "failed dials to other nodes do not count");
    ended(&mut finder, now, Some("a"), Dialled::Failed);
    assert_eq!(finder.poll_out_of_reach(), Some(id("a")));
    assert_eq!(finder.poll_out_of_reach(), None, "the owner is reported only once");
    finder.handle_redirect(now, standby("a", 1));
    assert_eq!(finder.poll_out_of_reach(), Some(id("a")), "another redirect reports the owner again");
    finder.handle_linked(now, id("a"));
    finder.handle_unlinked(&id("a"));
    finder.handle_redirect(now, standby("a", 1));
    assert_eq!(finder.poll_out_of_reach(), None, "a link resets the failure count");
    for _ in 0..2 {
        ended(&mut finder, now, Some("a"), Dialled::Failed);
    }
    finder.handle_owned(vec![standby("b", 2)]);
    assert_eq!(finder.poll_out_of_reach(), None, "a worker with an owner reports nothing");
}

#[test]
fn addresses_that_were_found_are_dialled_one_after_the_other_until_somebody_is_reached() {
    let now = Instant::now();
    let mut finder = Finder::new(FinderConfig::default(), 1, now, None);
    finder.handle_discovered(now, (1..=4).map(address));
    finder.handle_timeout(now);
    assert_eq!(dialled(&mut finder, now), [None]);
    assert_eq!(finder.poll_timeout(), Some(now + STAGGER));
    let now = now + STAGGER;
    finder.handle_timeout(now);
    assert_eq!(dialled(&mut finder, now), [None], "the second dial overlaps the first");
    ended(&mut finder, now, None, Dialled::Failed);
    assert_eq!(dialled(&mut finder, now), [None], "a failed dial starts the next one immediately");
    ended(&mut finder, now, None, Dialled::Reached);
    assert_eq!(dialled(&mut finder, now), [], "dialling pauses once a node was reached");
    finder.handle_linked(now, id("a"));
    let now = finder.poll_timeout().unwrap();
    finder.handle_timeout(now);
    assert_eq!(dialled(&mut finder, now), [None], "dialling resumes after the attach timeout");
}

#[test]
fn who_is_owned_waits_for_nothing_whatever_it_is_told() {
    let now = Instant::now();
    let mut finder = Finder::new(FinderConfig::default(), 1, now, None);
    finder.handle_owned(vec![standby("a", 1)]);
    finder.handle_discovered(now, [address(9)]);
    finder.handle_linked(now, id("b"));
    finder.handle_standbys(vec![standby("c", 3)]);
    finder.handle_timeout(now);
    assert_eq!((finder.poll_timeout(), finder.poll_dial(now)), (None, None));
}

#[test]
fn the_next_owner_is_dialled_beside_the_present_one() {
    let now = Instant::now();
    let mut finder = Finder::new(FinderConfig::default(), 1, now, None);
    finder.handle_owned(vec![standby("a", 1)]);
    finder.handle_redirect(now, standby("b", 2));
    assert_eq!(dialled(&mut finder, now), [Some("b".to_owned())]);
    assert_eq!(finder.poll_timeout(), None);
}

#[test]
fn whoever_is_found_late_is_dialled_at_once() {
    let now = Instant::now();
    let mut finder = Finder::new(FinderConfig::default(), 1, now, None);
    finder.handle_timeout(now);
    assert_eq!(finder.poll_dial(now), None);
    finder.handle_discovered(now, [address(9)]);
    finder.handle_timeout(now);
    assert_eq!(dialled(&mut finder, now), [None]);
}

#[test]
fn what_is_found_last_is_never_crowded_out() {
    let now = Instant::now();
    let mut finder = Finder::new(FinderConfig::default(), 7, now, None);
    finder.handle_discovered(now, (1..).map(address).take(DISCOVERED_MAX));
    finder.handle_discovered(now, [address(900), address(1), address(901)]);
    assert_eq!(finder.discovered.len(), DISCOVERED_MAX);
    for present in [900, 1, 901, 2] {
        assert!(finder.discovered.contains(&address(present)), "{present}");
    }
    finder.handle_discovered(now, []);
    assert_eq!(finder.discovered.len(), DISCOVERED_MAX, "an empty result removes no address");
}

#[test]
fn rounds_wait_no_longer_than_their_window() {
    let mut now = Instant::now();
    let start = now;
    let config = FinderConfig::default();
    let mut finder = Finder::new(config.clone(), 7, now, None);
    finder.handle_discovered(now, [address(9)]);
    for _ in 0..40 {
        finder.handle_timeout(now);
        assert_eq!(finder.poll_dial(now).map(|target| target.addresses.len()), Some(1));
        ended(&mut finder, now, None, Dialled::Failed);
        let next = finder.poll_timeout().unwrap();
        let most = if now - start < YOUNG { config.backoff_max } else { config.backoff_max_later };
        assert!(next > now && next - now <= most + config.attach_timeout);
        now = next;
    }
}

/// Returns a finder for a worker that has lost its owner and knows two control nodes. The first was dialled
/// and has responded.
fn answered() -> (Finder, Instant, Target) {
    let now = Instant::now();
    let mut finder = Finder::new(FinderConfig::default(), 1, now, None);
    finder.handle_owned(vec![standby("a", 1), standby("b", 2)]);
    finder.handle_orphaned(now);
    finder.handle_timeout(now);
    let first = finder.poll_dial(now).unwrap();
    finder.handle_answered(&first, true);
    (finder, now, first)
}

#[test]
fn whoever_has_answered_is_waited_for() {
    let (mut finder, now, first) = answered();
    assert_eq!(finder.poll_timeout(), None);
    let later = now + Duration::from_secs(11);
    finder.handle_timeout(later);
    assert_eq!(finder.poll_dial(later), None);
    finder.handle_dialled(later, &first, Dialled::Failed);
    finder.handle_timeout(later);
    assert_eq!(
        dialled(&mut finder, later),
        [Some("b".to_owned())],
        "a failed dial starts the next one immediately"
    );
}

#[test]
fn nobody_waits_for_an_address_that_is_silent_because_another_one_has_answered() {
    let (mut finder, now, first) = answered();
    finder.handle_answered(&first, false);
    let later = finder.poll_timeout().unwrap();
    assert!(later <= now + STAGGER);
    finder.handle_timeout(later);
    assert_eq!(dialled(&mut finder, later), [Some("b".to_owned())]);
}

#[test]
fn a_node_that_has_too_much_to_do_is_left_alone_and_another_one_is_asked_next() {
    let now = Instant::now();
    let config = FinderConfig::default();
    let mut finder = Finder::new(config.clone(), 1, now, None);
    finder.handle_owned(vec![standby("a", 1), standby("b", 2)]);
    finder.handle_orphaned(now);
    for expected in ["a", "b", "a", "b"] {
        let now = finder.poll_timeout().unwrap();
        finder.handle_timeout(now);
        assert_eq!(dialled(&mut finder, now), [Some(expected.to_owned())]);
        ended(&mut finder, now, Some(expected), Dialled::Busy);
        assert_eq!(dialled(&mut finder, now), []);
        let pause = finder.poll_timeout().unwrap() - now;
        assert!(pause <= config.backoff_max, "{pause:?}");
    }
    assert_eq!(finder.poll_out_of_reach(), None, "a busy node is not unreachable");
}
