//! Tests of shared subscriptions whose members are on several nodes, with requests and responses passed
//! between the exchanges directly.

#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "tests fail by panicking and have no I/O driver"
)]

mod chaos;
mod cluster;

use std::collections::BTreeSet;
use std::time::Duration;

use phalanx_topics::{Message, Qos, Receipt, SubscriberId, TopicName};

use crate::shares::cluster::{Cluster, GROUP, filter};

#[test]
fn each_message_goes_to_one_member_and_load_is_spread_over_nodes() {
    let mut cluster = Cluster::new(3);
    for (at, who) in [(0, 2), (1, 2), (1, 4), (2, 2)] {
        cluster.set_window(at, who, Some(100));
    }
    cluster.settle();
    for number in 0..100 {
        cluster.publish(number % 3, &number.to_string());
        cluster.settle();
    }
    let got = [(0, 2), (1, 2), (1, 4), (2, 2)].map(|(at, who)| cluster.received(at, who));
    assert!(got.iter().all(|got| (20..=30).contains(&got.len())), "{:?}", got.each_ref().map(Vec::len));
    let all: BTreeSet<&String> = got.iter().flatten().collect();
    assert_eq!(
        (got.iter().map(Vec::len).sum::<usize>(), all.len()),
        (100, 100),
        "no message is delivered twice"
    );
    assert_eq!(cluster.nodes[0].exchange.filters(9), [(filter(GROUP), 1)]);
}

#[test]
fn publisher_waits_until_the_members_node_has_the_message() {
    let mut cluster = Cluster::new(2);
    cluster.set_window(1, 2, Some(1));
    cluster.settle();
    let receipt = cluster.publish(0, "1").expect("the message is assigned to another node");
    assert!(!cluster.nodes[0].settled.contains(&receipt));
    cluster.deliver_requests(|| (false, false));
    assert!(cluster.nodes[0].settled.contains(&receipt));
    assert_eq!(cluster.publish(0, "2"), None, "no member is ready, so the message is queued locally");
}

#[test]
fn queued_messages_go_in_order_to_the_first_ready_member() {
    let mut cluster = Cluster::new(3);
    cluster.set_window(1, 2, Some(1));
    cluster.set_window(2, 2, None);
    cluster.settle();
    for number in 0..5 {
        cluster.publish(0, &number.to_string());
        cluster.settle();
    }
    assert_eq!(cluster.received(1, 2), ["0"]);
    cluster.set_window(2, 2, Some(9));
    cluster.settle();
    assert_eq!(cluster.received(2, 2), ["1", "2", "3", "4"]);
    cluster.set_window(1, 2, None);
    cluster.settle();
    assert_eq!(
        cluster.received(2, 2),
        ["1", "2", "3", "4", "0"],
        "the disconnected member's message is redelivered"
    );
}

#[test]
fn no_message_is_lost_when_two_publishers_overfill_a_member() {
    let mut cluster = Cluster::new(4);
    cluster.set_window(0, 2, Some(1));
    cluster.set_window(3, 2, None);
    cluster.settle();
    cluster.publish(1, "1").unwrap();
    let refused = cluster.publish(2, "2").unwrap();
    cluster.settle();
    assert_eq!(cluster.received(0, 2), ["1"]);
    assert!(cluster.nodes[2].settled.contains(&refused), "the refused message is in the group's queue");
    assert!(cluster.acknowledge(0, 2));
    cluster.settle();
    assert_eq!(cluster.received(0, 2), ["1", "2"]);
}

#[test]
fn messages_for_an_unreachable_node_are_reassigned() {
    let mut cluster = Cluster::new(3);
    cluster.set_window(1, 2, Some(100));
    cluster.set_window(2, 2, Some(100));
    cluster.settle();
    let receipts: Vec<Receipt> =
        (0..10).map(|number| cluster.publish(0, &number.to_string()).unwrap()).collect();
    cluster.is_partitioned[1] = true;
    cluster.deliver_requests(|| (false, false));
    cluster.notify_membership();
    cluster.settle();
    assert!(receipts.iter().all(|receipt| cluster.nodes[0].settled.contains(receipt)));
    let mut got = cluster.received(2, 2);
    got.sort();
    assert_eq!(got, (0..10).map(|number| number.to_string()).collect::<Vec<_>>());
}

#[test]
fn qos_2_message_with_a_lost_response_is_not_reassigned() {
    let mut cluster = Cluster::new(3);
    cluster.set_window(1, 2, Some(100));
    cluster.settle();
    let receipt = cluster.publish_as(0, "once", Qos::ExactlyOnce).unwrap();
    cluster.deliver_requests(|| (false, true));
    assert_eq!(cluster.received(1, 2), ["once"], "the message arrives although the response is lost");
    cluster.set_window(2, 2, Some(100));
    cluster.is_partitioned[1] = true;
    cluster.notify_membership();
    cluster.settle();
    assert!(
        cluster.nodes[0].settled.contains(&receipt),
        "the publisher does not wait for the unreachable node"
    );
    cluster.is_partitioned[1] = false;
    cluster.notify_membership();
    cluster.settle();
    assert_eq!((cluster.received(1, 2), cluster.received(2, 2)), (vec!["once".to_owned()], Vec::new()));
}

/// A node restarts and publishes a message before it has learned of a peer's share group. The group's member
/// must still receive the message.
#[test]
fn restarted_node_replays_messages_to_groups_that_it_discovers() {
    let mut cluster = Cluster::new(2);
    cluster.set_window(1, 2, Some(100));
    cluster.settle();
    cluster.restart(0);
    cluster.publish(0, "at once");
    cluster.settle();
    assert_eq!(cluster.received(1, 2), ["at once"]);
    let mut other = Message::new(TopicName::new("other").unwrap(), "");
    other.qos = Qos::AtLeastOnce;
    let receipt = cluster.nodes[0].exchange.publish(cluster.now, None, other, &mut Vec::new()).unwrap();
    assert_eq!(receipt, None);
}

#[test]
fn node_without_share_support_is_contacted_once_and_blocks_nothing() {
    let mut cluster = Cluster::new(3);
    cluster.is_old[2] = true;
    cluster.set_window(1, 2, Some(100));
    cluster.settle();
    cluster.publish(0, "1").unwrap();
    cluster.settle();
    assert_eq!(cluster.received(1, 2), ["1"]);
    cluster.advance_clock(Duration::from_secs(60));
    while cluster.sync_routes() {}
    for node in &mut cluster.nodes {
        assert_eq!(node.exchange.poll_share_question(cluster.now), None);
        assert!(node.exchange.poll_timeout().is_none_or(|at| at > cluster.now.at));
    }
}

#[test]
fn queue_is_dropped_when_the_last_member_leaves() {
    let mut cluster = Cluster::new(2);
    cluster.set_window(1, 2, None);
    cluster.settle();
    cluster.publish(0, "waits");
    cluster.publish_as(0, "does not", Qos::AtMostOnce);
    cluster.nodes[1].exchange.remove_subscriber(SubscriberId(2));
    cluster.settle();
    assert!(cluster.nodes.iter().all(|node| node.exchange.filters(9).is_empty()));
    cluster.set_window(1, 4, Some(9));
    cluster.settle();
    assert!(cluster.received(1, 4).is_empty());
}
