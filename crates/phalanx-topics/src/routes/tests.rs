//! Tests of the routing table against a simple model, and of its limits.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::filter::Filter;
use crate::message::{SubscriberId, Subscription};
use crate::samples;
use crate::subscriptions::Subscriptions;
use crate::topic::TopicName;

fn hasher() -> Hasher {
    Hasher::new([7; 16])
}

/// Applies a node's pending route changes to `routes`, as a sync between nodes would.
fn sync_routes(routes: &mut Routes, peer: PeerIndex, subscriptions: &mut Subscriptions) {
    let changes = subscriptions.take_changes();
    routes.change(peer, &changes.added, &changes.removed, &subscriptions.shapes());
}

fn topic(text: &str) -> TopicName {
    TopicName::new(text).unwrap()
}

fn found(routes: &Routes, text: &str) -> Vec<u8> {
    routes.find(&topic(text)).into_iter().map(|peer| peer.0).collect()
}

proptest! {
    #[test]
    fn lookup_finds_every_node_with_a_matching_subscriber(
        steps in prop::collection::vec((0..4_u8, samples::filter(), 0..4_u8), 1..80),
        topics in prop::collection::vec(samples::topic(), 1..12),
        gone in prop::option::of(0..4_u8),
    ) {
        let mut routes = Routes::new(hasher());
        let mut nodes: Vec<Subscriptions> = (0..4).map(|_| Subscriptions::new(hasher())).collect();
        let mut filters: BTreeSet<(u8, Filter)> = BTreeSet::new();
        for (node, filter, what) in steps {
            let subscriptions = &mut nodes[usize::from(node)];
            if what == 0 {
                subscriptions.remove(SubscriberId(1), &filter);
                filters.remove(&(node, filter));
            } else {
                subscriptions.insert(SubscriberId(1), &filter, Subscription::default());
                filters.insert((node, filter));
            }
            if what == 2 {
                sync_routes(&mut routes, PeerIndex(node), subscriptions);
            }
        }
        for (peer, subscriptions) in (0..).map(PeerIndex).zip(&mut nodes) {
            sync_routes(&mut routes, peer, subscriptions);
            prop_assert_eq!(routes.checksum(peer), subscriptions.checksum());
        }
        if let Some(gone) = gone {
            routes.remove(PeerIndex(gone));
            filters.retain(|(node, _)| *node != gone);
            prop_assert_eq!(routes.checksum(PeerIndex(gone)), RouteChecksum::default());
        }
        for topic in topics {
            let wanted = filters.iter().filter(|(_, filter)| filter.matches(&topic)).map(|(node, _)| PeerIndex(*node));
            let found: BTreeSet<PeerIndex> = routes.find(&topic).into_iter().collect();
            prop_assert_eq!(found, wanted.collect(), "{}", topic);
        }
        (0..4).for_each(|peer| routes.remove(PeerIndex(peer)));
        prop_assert!(routes.table.is_empty() && routes.sets.len() == 0, "nothing is left");
    }
}

#[test]
fn duplicate_route_changes_are_ignored() {
    let (mut routes, peer) = (Routes::new(hasher()), PeerIndex(127));
    let filter = Filter::new("a/+").unwrap();
    let (route, shapes) = ([hasher().filter(&filter)], [Shape::of(&filter)]);
    routes.change(peer, &[route[0], route[0]], &[], &shapes);
    assert_eq!(routes.checksum(peer), RouteChecksum { count: 1, xor: route[0].0 });
    assert_eq!(found(&routes, "a/b"), [127]);
    routes.change(peer, &[], &[route[0], route[0]], &[]);
    assert_eq!((routes.checksum(peer), found(&routes, "a/b")), (RouteChecksum::default(), vec![]));
}

#[test]
fn unsynced_node_is_sent_every_message() {
    let mut routes = Routes::new(hasher());
    routes.set_forward_all(PeerIndex(3), true);
    assert!(routes.forwards_all(PeerIndex(3)));
    assert_eq!(found(&routes, "$SYS/a"), [3]);
    routes.set_forward_all(PeerIndex(3), false);
    assert_eq!(found(&routes, "a"), []);
    routes.set_forward_all(PeerIndex(3), true);
    routes.remove(PeerIndex(3));
    assert_eq!(found(&routes, "a"), []);
}

#[test]
fn node_with_too_many_shapes_is_sent_every_message_without_affecting_others() {
    let mut routes = Routes::new(hasher());
    let shape = |plus: u32| Shape::try_from((16, plus, false)).unwrap();
    let many: Vec<Shape> = (0..10_000).map(shape).collect();
    routes.change(PeerIndex(1), &[], &[], &many);
    let filter = Filter::new("a/+").unwrap();
    routes.change(PeerIndex(2), &[hasher().filter(&filter)], &[], &[Shape::of(&filter)]);
    assert_eq!((found(&routes, "a/b"), found(&routes, "b")), (vec![1, 2], vec![1]));
    assert_eq!((routes.probes.len(), routes.over_shape_limit().into_iter().count()), (1, 1));
    routes.change(PeerIndex(1), &[], &[], &many[..10]);
    assert_eq!((found(&routes, "b"), routes.probes.len()), (vec![], 11));
}

/// Estimates the table's memory usage: one entry and one control byte per bucket, with an eighth of the
/// buckets empty.
fn table_bytes(routes: &Routes) -> usize {
    let buckets = (routes.table.capacity() * 8 / 7).next_power_of_two();
    buckets * (size_of::<(Halves, u32)>() + 1)
}

#[test]
fn route_uses_at_most_forty_bytes() {
    let mut routes = Routes::new(hasher());
    // Use one route more than the next smaller hash table holds. That is the lowest load factor that a
    // growing table has.
    let count = (1 << 17) / 8 * 7 + 1;
    let all: Vec<Fingerprint> =
        (0..count).map(|n: u64| Fingerprint(n.wrapping_mul(0x9e37_79b9_7f4a_7c15))).collect();
    routes.change(PeerIndex(1), &all, &[], &[]);
    assert_eq!(routes.checksum(PeerIndex(1)).count, count);
    let bytes = table_bytes(&routes) as f64 / count as f64;
    assert!(bytes > 25.0 && bytes <= 40.0, "{bytes} B");
    routes.remove(PeerIndex(1));
    assert!(table_bytes(&routes) < 100, "the table shrinks");
}
