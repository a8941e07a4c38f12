//! Tests of subscriptions against a simple model, and at scale.

use proptest::prelude::*;

use super::*;
use crate::message::Qos;
use crate::samples;

const QOS: [Qos; 3] = [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce];

fn filter(text: &str) -> Filter {
    Filter::new(text).unwrap()
}

fn message(topic: &str) -> Arc<Message> {
    Arc::new(Message::new(TopicName::new(topic).unwrap(), "x"))
}

fn subscriptions() -> Subscriptions {
    Subscriptions::new(Hasher::new([7; 16]))
}

/// The reference model: a flat map of all subscriptions.
type Model = BTreeMap<(SubscriberId, Filter), Subscription>;

/// A delivery as compared in tests: the subscriber, the QoS, the Subscription Identifiers and the retain
/// flag.
type DeliverySummary = (SubscriberId, Qos, Vec<u32>, bool);

fn expected_deliveries(model: &Model, from: SubscriberId, message: &Message) -> Vec<DeliverySummary> {
    let mut all: BTreeMap<SubscriberId, DeliverySummary> = BTreeMap::new();
    for ((subscriber, filter), options) in model {
        if !filter.matches(&message.topic) || options.no_local && *subscriber == from {
            continue;
        }
        let got = all.entry(*subscriber).or_insert((*subscriber, Qos::AtMostOnce, Vec::new(), false));
        got.1 = got.1.max(options.qos.min(message.qos));
        got.2.extend(options.id);
        got.3 |= options.retain_as_published && message.retain;
    }
    all.into_values().map(sorted).collect()
}

fn sorted(mut got: DeliverySummary) -> DeliverySummary {
    got.2.sort_unstable();
    got
}

#[derive(Debug, Clone)]
enum Step {
    Insert(u64, Filter, Subscription),
    Remove(u64, Filter),
    RemoveAll(u64),
}

fn step() -> impl Strategy<Value = Step> {
    let options = (0..3_usize, prop::option::of(1..9_u32), any::<bool>(), any::<bool>());
    let options = options.prop_map(|(qos, id, no_local, retain_as_published)| Subscription {
        qos: QOS[qos],
        id,
        no_local,
        retain_as_published,
    });
    prop_oneof![
        8 => (0..6_u64, samples::filter(), options).prop_map(|(who, filter, options)| Step::Insert(who, filter, options)),
        2 => (0..6_u64, samples::filter()).prop_map(|(who, filter)| Step::Remove(who, filter)),
        1 => (0..6_u64).prop_map(Step::RemoveAll),
    ]
}

proptest! {
    /// A subscriber must get a message once, however many of its filters match. This must hold both with a
    /// real hasher and with one that deliberately produces collisions.
    #[test]
    fn subscriber_gets_one_delivery_for_all_its_matching_filters(
        steps in prop::collection::vec(step(), 1..60),
        topics in prop::collection::vec(samples::topic(), 1..12),
        is_weak in any::<bool>(),
        (from, retain, qos) in (0..6_u64, any::<bool>(), 0..3_usize),
    ) {
        let mut subscriptions = if is_weak { Subscriptions::new(Hasher::weak()) } else { subscriptions() };
        let mut model = Model::new();
        for step in steps {
            match step {
                Step::Insert(who, filter, how) => {
                    let is_new = model.insert((SubscriberId(who), filter.clone()), how).is_none();
                    prop_assert_eq!(subscriptions.insert(SubscriberId(who), &filter, how), is_new);
                }
                Step::Remove(who, filter) => {
                    let was_there = model.remove(&(SubscriberId(who), filter.clone())).is_some();
                    prop_assert_eq!(subscriptions.remove(SubscriberId(who), &filter), was_there);
                }
                Step::RemoveAll(who) => {
                    model.retain(|(other, _), _| *other != SubscriberId(who));
                    subscriptions.remove_all(SubscriberId(who));
                }
            }
        }
        for who in (0..6).map(SubscriberId) {
            let known: BTreeMap<&Filter, &Subscription> = subscriptions.subscriptions_of(who).collect();
            let expected = model.iter().filter(|((other, _), _)| *other == who);
            prop_assert_eq!(known, expected.map(|((_, filter), how)| (filter, how)).collect());
            for (_, filter) in model.keys() {
                prop_assert_eq!(subscriptions.get(who, filter), model.get(&(who, filter.clone())));
            }
        }
        let from = SubscriberId(from);
        for topic in topics {
            let mut message = Message::new(topic, "x");
            (message.retain, message.qos) = (retain, QOS[qos]);
            let message = Arc::new(message);
            let mut out = vec![Delivery { to: from, message: message.clone(), qos: Qos::AtMostOnce, ids: vec![99], retain: false }];
            subscriptions.deliver(Some(from), &message, &mut out);
            prop_assert_eq!(&out[0].ids, &[99], "existing deliveries are unchanged");
            let got = out.drain(1..).map(|it| sorted((it.to, it.qos, it.ids, it.retain)));
            let mut got: Vec<DeliverySummary> = got.collect();
            got.sort();
            prop_assert_eq!(got, expected_deliveries(&model, from, &message));
        }
    }
}

#[test]
fn many_subscribers_can_be_added_and_removed() {
    let mut subscriptions = subscriptions();
    let (all, one) = (filter("news/#"), filter("news/today"));
    for who in (0..100_000).map(SubscriberId) {
        subscriptions.insert(who, &all, Subscription::default());
    }
    subscriptions.insert(SubscriberId(5), &one, Subscription::default());
    let mut out = Vec::new();
    subscriptions.deliver(None, &message("news/today"), &mut out);
    assert_eq!(out.len(), 100_000);
    // Remove from the front, so that members are moved into the vacated positions and must be found there.
    for who in (0..100_000).map(SubscriberId) {
        if who.0 % 2 == 0 { subscriptions.remove_all(who) } else { assert!(subscriptions.remove(who, &all)) }
    }
    out.clear();
    subscriptions.deliver(None, &message("news/today"), &mut out);
    assert_eq!(out.iter().map(|it| it.to).collect::<Vec<_>>(), [SubscriberId(5)]);
}

#[test]
fn colliding_filters_can_be_removed_in_any_order() {
    let filters = ["a/b/c", "b/c/a", "c/a/b"];
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let mut subscriptions = Subscriptions::new(Hasher::weak());
        for text in filters {
            subscriptions.insert(SubscriberId(1), &filter(text), Subscription::default());
        }
        assert_eq!(subscriptions.by_fingerprint.len(), 1, "they collide");
        let mut left = filters.to_vec();
        for gone in order.map(|at| filters[at]) {
            assert!(subscriptions.remove(SubscriberId(1), &filter(gone)));
            left.retain(|text| *text != gone);
            for text in filters {
                let mut out = Vec::new();
                subscriptions.deliver(None, &message(text), &mut out);
                assert_eq!(out.len(), usize::from(left.contains(&text)), "{text} of {left:?}");
            }
        }
    }
}

#[test]
fn route_changes_that_cancel_out_are_not_announced() {
    let mut subscriptions = subscriptions();
    let (a, b) = (filter("a"), filter("b"));
    let route = |subscriptions: &Subscriptions, filter| subscriptions.hasher.filter(filter);
    subscriptions.insert(SubscriberId(1), &a, Subscription::default());
    subscriptions.insert(SubscriberId(2), &a, Subscription::default());
    subscriptions.insert(SubscriberId(1), &b, Subscription::default());
    subscriptions.remove(SubscriberId(1), &b);
    let added = vec![route(&subscriptions, &a)];
    assert_eq!(subscriptions.take_changes(), Changes { added: added.clone(), removed: Vec::new() });
    subscriptions.remove(SubscriberId(1), &a);
    assert_eq!(subscriptions.take_changes(), Changes::default(), "another subscriber still wants it");
    subscriptions.remove(SubscriberId(2), &a);
    subscriptions.insert(SubscriberId(3), &a, Subscription::default());
    assert_eq!(subscriptions.take_changes(), Changes::default());
    subscriptions.remove_all(SubscriberId(3));
    assert_eq!(subscriptions.take_changes(), Changes { added: Vec::new(), removed: added });
    assert_eq!((subscriptions.checksum(), subscriptions.routes().count()), (RouteChecksum::default(), 0));
}

/// Returns `count` filters under the topic `a`, each with its `+` wildcards at different positions.
fn distinct_shapes(count: u32) -> Vec<Filter> {
    let level = |bit: bool| if bit { "+" } else { "x" };
    let text = |n: u32| {
        format!("a/{}/y", (0..8).map(|position| level(n >> position & 1 == 1)).collect::<Vec<_>>().join("/"))
    };
    (0..count).map(|n| filter(&text(n))).collect()
}

#[test]
fn shape_is_new_until_a_filter_uses_it() {
    let mut subscriptions = subscriptions();
    let who = SubscriberId(1);
    let new = |subscriptions: &Subscriptions| {
        ["a/+", "+/a", "a", "a/#"].map(|text| subscriptions.is_new_shape(&filter(text)))
    };
    assert_eq!(new(&subscriptions), [true, true, false, false], "filters without a + are never new");
    subscriptions.insert(who, &filter("b/+"), Subscription::default());
    assert_eq!(new(&subscriptions), [false, true, false, false]);
    subscriptions.remove_all(who);
    assert_eq!(new(&subscriptions), [true, true, false, false]);
}

#[test]
fn filters_over_the_shape_limit_are_widened_until_shapes_are_freed() {
    let mut subscriptions = subscriptions();
    let filters = distinct_shapes(100);
    for (who, filter) in (0..).map(SubscriberId).zip(&filters) {
        subscriptions.insert(who, filter, Subscription::default());
    }
    let wide = subscriptions.hasher.filter(&filter("a/#"));
    assert!(subscriptions.routes().any(|route| route == wide));
    assert!(subscriptions.shapes().len() <= EXACT_SHAPES_MAX + LEVELS);
    assert!(subscriptions.checksum().count < 100, "several filters have one route");
    // Local delivery still uses the exact filters.
    let mut out = Vec::new();
    subscriptions.deliver(None, &message("a/x/x/x/x/x/x/x/x/y"), &mut out);
    assert_eq!(out.len(), 100);
    (0..70).for_each(|who| subscriptions.remove_all(SubscriberId(who)));
    let mut routes: Vec<Fingerprint> = subscriptions.routes().collect();
    let mut expected: Vec<Fingerprint> =
        filters[70..].iter().map(|it| subscriptions.hasher.filter(it)).collect();
    routes.sort_unstable();
    expected.sort_unstable();
    assert_eq!(routes, expected, "every filter has an exact route again");
}

/// The number of different shapes that widened filters can have. A widened filter is a literal prefix
/// followed by `#`, so there is one shape for each number of levels in the prefix.
const LEVELS: usize = crate::topic::LEVELS_MAX + 1;

#[test]
fn largest_returns_the_filters_with_the_most_subscribers() {
    let mut subscriptions = subscriptions();
    for (who, text) in [(1, "c"), (1, "a"), (2, "a"), (3, "a"), (1, "b"), (2, "b")] {
        subscriptions.insert(SubscriberId(who), &filter(text), Subscription::default());
    }
    let largest = |max| {
        let mut largest = subscriptions.largest(max);
        largest.sort();
        largest
    };
    assert_eq!(largest(2), [(filter("a"), 3), (filter("b"), 2)]);
    assert_eq!(largest(9).len(), 3);
}
