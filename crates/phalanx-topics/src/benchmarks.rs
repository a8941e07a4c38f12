//! Benchmarks. Run them with `cargo test -p phalanx-topics --lib benchmarks:: -- --ignored --nocapture
//! --test-threads 1`.

#![expect(clippy::disallowed_methods, reason = "benchmarks read the real clock")]

use std::sync::Arc;
use std::time::Instant;

use phalanx_base::{Boot, Generation, NodeId};

use crate::filter::Filter;
use crate::fingerprint::{Fingerprint, Hasher, Shape};
use crate::message::{Message, SubscriberId, Subscription};
use crate::now::Now;
use crate::retained::Retained;
use crate::routes::{PeerIndex, Routes};
use crate::subscriptions::Subscriptions;
use crate::topic::TopicName;

/// Calls `run` repeatedly and prints the mean duration of a call.
fn measure(label: &str, times: u32, mut run: impl FnMut(u32)) {
    let start = Instant::now();
    (0..times).for_each(&mut run);
    println!("{label}: {:?}", (Instant::now() - start) / times);
}

fn topic(n: u32) -> TopicName {
    TopicName::new(&format!("plant/{}/line/{n}/heat", n % 100)).unwrap()
}

#[test]
#[ignore = "by hand: benchmark"]
fn routes() {
    let hasher = Hasher::new([7; 16]);
    let mut routes = Routes::new(hasher.clone());
    let filters: Vec<Filter> = (0..1_000_000).map(|n| Filter::from(&topic(n))).collect();
    let all: Vec<Fingerprint> = filters.iter().map(|filter| hasher.filter(filter)).collect();
    let shapes = [Shape::of(&filters[0])];
    measure("add a million routes", 1, |_| routes.change(PeerIndex(1), &all, &[], &shapes));
    measure("add the same routes for a second node", 1, |_| routes.change(PeerIndex(2), &all, &[], &shapes));
    let topics: Vec<TopicName> = (0..100_000).map(|n| topic(n * 10)).collect();
    let probe = hasher.probe(shapes[0]);
    measure("hash a topic", 100_000, |n| assert!(hasher.topic(&topics[n as usize]).at(&probe).is_some()));
    measure("look up a topic, 1 shape", 100_000, |n| assert!(!routes.find(&topics[n as usize]).is_empty()));
    let more: Vec<Shape> = (0..31).map(|plus| Shape::try_from((5, plus, false)).unwrap()).collect();
    routes.change(PeerIndex(3), &[], &[], &more);
    measure("look up a topic, 31 shapes", 100_000, |n| assert!(!routes.find(&topics[n as usize]).is_empty()));
    measure("remove a million routes", 1, |_| routes.change(PeerIndex(1), &[], &all, &shapes));
    measure("remove a node with a million routes", 1, |_| routes.remove(PeerIndex(2)));
}

#[test]
#[ignore = "by hand: benchmark"]
fn subscriptions() {
    let mut subscriptions = Subscriptions::new(Hasher::new([7; 16]));
    let news = Filter::new("news/#").unwrap();
    for who in (0..1_000).map(SubscriberId) {
        subscriptions.insert(who, &news, Subscription::default());
    }
    measure("add a subscriber with a unique filter", 500_000, |n| {
        subscriptions.insert(SubscriberId(u64::from(n)), &Filter::from(&topic(n)), Subscription::default());
    });
    let mut out = Vec::new();
    let to_all = Arc::new(Message::new(TopicName::new("news/today").unwrap(), "x"));
    measure("deliver to 1,000 subscribers", 10_000, |_| {
        out.clear();
        subscriptions.deliver(None, &to_all, &mut out);
        assert_eq!(out.len(), 1_000);
    });
    let to_one: Vec<Arc<Message>> = (0..100_000).map(|n| Arc::new(Message::new(topic(n * 5), "x"))).collect();
    measure("deliver to one of 500,000 subscribers", 100_000, |n| {
        out.clear();
        subscriptions.deliver(None, &to_one[n as usize], &mut out);
        assert_eq!(out.len(), 1);
    });
    measure("remove a subscriber", 500_000, |n| subscriptions.remove_all(SubscriberId(u64::from(n))));
}

#[test]
#[ignore = "by hand: benchmark"]
fn retained() {
    let now = Now { at: Instant::now(), unix_ms: 1_700_000_000_000 };
    let boot = Boot { node: NodeId::new("a").unwrap(), generation: Generation::from_u64(1) };
    let mut retained = Retained::new(now, boot.clone(), 1);
    let message = |n| Message { retain: true, ..Message::new(topic(n), "21.5") };
    measure("retain one of 262,144 messages", 262_144, |n| retained.set(now, &message(n)).unwrap());
    for text in ["#", "plant/7/+/+/heat", "+/+/+/+/heat", "plant/+/line/777/heat"] {
        let filter = Filter::new(text).unwrap();
        let (start, mut last, mut count) = (Instant::now(), None::<Arc<Message>>, 0);
        while let Some(message) = retained.next(now, &filter, last.as_ref().map(|last| &last.topic)) {
            (last, count) = (Some(message), count + 1);
        }
        println!("find {count} messages for {text}: {:?}", Instant::now() - start);
    }
    let (start, snapshot) = (Instant::now(), retained.snapshot(now));
    println!("take a snapshot of {} bytes: {:?}", snapshot.len(), Instant::now() - start);
    let mut other = Retained::new(now, boot, 1);
    measure("restore the snapshot", 1, |_| other.restore(now, &snapshot).unwrap());
}
