//! Tests of how the notices of publishers and subscribers are counted.
#![allow(clippy::disallowed_methods)]

use super::*;

fn published(topic: &str, round: u64, next: u64, acknowledged: &[Run]) -> TopicsNotice {
    let is_over = false;
    TopicsNotice::Published(Published {
        topic: topic.to_owned(),
        round,
        next,
        acknowledged: acknowledged.to_vec(),
        is_over,
    })
}

fn received(who: &str, topic: &str, runs: &[Run]) -> TopicsNotice {
    TopicsNotice::Received { who: who.to_owned(), topics: [(topic.to_owned(), runs.to_vec())].into() }
}

fn subscribed(who: &str, is_program: bool) -> TopicsNotice {
    TopicsNotice::Subscribed { who: who.to_owned(), is_program }
}

fn disconnected(who: &str) -> TopicsNotice {
    TopicsNotice::Disconnected { who: who.to_owned(), why: "connection closed".to_owned() }
}

/// Returns the state after handling these notices, with three live control nodes.
fn topics(all: impl IntoIterator<Item = (&'static str, TopicsNotice)>) -> Topics {
    let mut topics = Topics::new(Instant::now());
    handle_all(&mut topics, all);
    topics
}

fn handle_all(topics: &mut Topics, all: impl IntoIterator<Item = (&'static str, TopicsNotice)>) {
    for (control, notice) in all {
        topics.handle(Instant::now(), control, notice, 3);
    }
}

#[test]
fn subscriber_must_receive_messages_published_after_it_subscribed() {
    let mut topics = topics([
        ("a", subscribed("a/1", true)),
        ("a", published("t", 1, 1, &[])),
        ("a", published("t", 1, 9, &[(1, 8)])),
        ("a", received("a/1", "t", &[(1, 8)])),
        ("b", subscribed("b/1", true)),
        ("a", published("t", 1, 13, &[(9, 12)])),
    ]);
    assert_eq!(topics.fleet.plan.round, 2);
    assert_eq!(topics.report().missing, 4, "the publisher does not know of the second subscriber yet");
    handle_all(
        &mut topics,
        [
            ("a", published("t", 2, 13, &[])),
            ("a", published("t", 2, 18, &[(13, 14), (16, 17)])),
            ("b", received("b/1", "t", &[(12, 14)])),
        ],
    );
    assert_eq!(topics.report().missing, (4 + 4) + 2, "message 15 was not acknowledged");
    handle_all(
        &mut topics,
        [("b", received("b/1", "t", &[(15, 17)])), ("a", received("a/1", "t", &[(9, 14), (16, 17)]))],
    );
    let report = topics.report();
    assert_eq!((report.missing, report.twice, report.out_of_order), (0, 0, 0));
    assert_eq!((report.delivered, report.acknowledged), (16 + 6, 16));
}

#[test]
fn duplicates_and_reordering_count_only_for_applications() {
    let mut topics = topics([("a", subscribed("a/1", true)), ("a", subscribed("client", false))]);
    let runs = [(1, 4), (6, 7), (5, 5), (7, 8)];
    handle_all(&mut topics, [("a", received("a/1", "t", &runs)), ("a", received("client", "t", &runs))]);
    let report = topics.report();
    assert_eq!((report.twice, report.out_of_order), (1, 1), "an MQTT client may receive a message twice");
}

#[test]
fn losses_on_a_lost_control_node_are_counted_separately() {
    let mut topics = topics([
        ("a", subscribed("a/1", true)),
        ("b", subscribed("b/1", true)),
        ("b", subscribed("client", false)),
        ("b", published("t", 3, 1, &[])),
        ("b", published("t", 3, 11, &[(1, 7)])),
        ("b", received("b/1", "t", &[(1, 5)])),
    ]);
    topics.control_gone(Instant::now(), "b");
    handle_all(
        &mut topics,
        [
            // Notices that `b` sent before it was lost arrive late.
            ("b", published("t", 3, 12, &[(8, 8)])),
            ("b", subscribed("b/2", true)),
            ("b", disconnected("client")),
            ("a", received("a/1", "t", &[(1, 6)])),
        ],
    );
    let report = topics.report();
    assert_eq!((report.missing, report.undelivered_by_loss, report.unacknowledged), (2, 2 + 7, 3));
    assert_eq!((report.programs, report.connections, report.cut_off), (2, 1, 0));
    assert!(!topics.is_done());
    handle_all(&mut topics, [("a", received("a/1", "t", &[(7, 8)]))]);
    assert!(topics.is_done(), "a lost publisher is not waited for");
    assert_eq!((topics.connected(true), topics.connected(false)), (1, 0));
}

#[test]
fn disconnect_is_expected_only_after_a_control_node_is_lost() {
    let mut topics = topics([("a", subscribed("client", false)), ("a", disconnected("client"))]);
    assert_eq!((topics.report().cut_off, topics.report().cut_off_by_loss), (1, 0));
    topics.control_lost(Instant::now(), "b");
    handle_all(&mut topics, [("a", subscribed("other", false)), ("a", disconnected("other"))]);
    assert_eq!((topics.report().cut_off, topics.report().cut_off_by_loss), (1, 1));
    assert_eq!(topics.errors.len(), 2);
}
