//! Tests of how the notices of publishers and subscribers are counted.
#![allow(clippy::disallowed_methods)]

use super::*;

fn published(topic: &str, round: u64, next: u64, acknowledged: &[Run]) -> TopicsSaid {
    let is_over = false;
    TopicsSaid::Published(Published {
        topic: topic.to_owned(),
        round,
        next,
        acknowledged: acknowledged.to_vec(),
        is_over,
    })
}

fn heard(who: &str, topic: &str, runs: &[Run]) -> TopicsSaid {
    TopicsSaid::Heard { who: who.to_owned(), topics: [(topic.to_owned(), runs.to_vec())].into() }
}

fn subscribed(who: &str, is_program: bool) -> TopicsSaid {
    TopicsSaid::Subscribed { who: who.to_owned(), is_program }
}

fn disconnected(who: &str) -> TopicsSaid {
    TopicsSaid::Disconnected { who: who.to_owned(), why: "connection closed".to_owned() }
}

/// Returns the state after handling these notices, with three live control nodes.
fn topics(all: impl IntoIterator<Item = (&'static str, TopicsSaid)>) -> Topics {
    let mut topics = Topics::new(Instant::now());
    say(&mut topics, all);
    topics
}

fn say(topics: &mut Topics, all: impl IntoIterator<Item = (&'static str, TopicsSaid)>) {
    for (control, said) in all {
        topics.handle(Instant::now(), control, said, 3);
    }
}

#[test]
fn a_subscriber_needs_what_was_published_after_it_had_come() {
    let mut topics = topics([
        ("a", subscribed("a/1", true)),
        ("a", published("t", 1, 1, &[])),
        ("a", published("t", 1, 9, &[(1, 8)])),
        ("a", heard("a/1", "t", &[(1, 8)])),
        ("b", subscribed("b/1", true)),
        ("a", published("t", 1, 13, &[(9, 12)])),
    ]);
    assert_eq!(topics.fleet.course.round, 2);
    assert_eq!(topics.found().missing, 4, "the publisher does not know of the second subscriber yet");
    say(
        &mut topics,
        [
            ("a", published("t", 2, 13, &[])),
            ("a", published("t", 2, 18, &[(13, 14), (16, 17)])),
            ("b", heard("b/1", "t", &[(12, 14)])),
        ],
    );
    assert_eq!(topics.found().missing, (4 + 4) + 2, "message 15 was not acknowledged");
    say(&mut topics, [("b", heard("b/1", "t", &[(15, 17)])), ("a", heard("a/1", "t", &[(9, 14), (16, 17)]))]);
    let found = topics.found();
    assert_eq!((found.missing, found.twice, found.out_of_order), (0, 0, 0));
    assert_eq!((found.delivered, found.acknowledged), (16 + 6, 16));
}

#[test]
fn programs_get_nothing_twice_or_out_of_order() {
    let mut topics = topics([("a", subscribed("a/1", true)), ("a", subscribed("client", false))]);
    let runs = [(1, 4), (6, 7), (5, 5), (7, 8)];
    say(&mut topics, [("a", heard("a/1", "t", &runs)), ("a", heard("client", "t", &runs))]);
    let found = topics.found();
    assert_eq!((found.twice, found.out_of_order), (1, 1), "an MQTT client may receive a message twice");
}

#[test]
fn what_is_lost_with_a_control_node_is_counted_apart() {
    let mut topics = topics([
        ("a", subscribed("a/1", true)),
        ("b", subscribed("b/1", true)),
        ("b", subscribed("client", false)),
        ("b", published("t", 3, 1, &[])),
        ("b", published("t", 3, 11, &[(1, 7)])),
        ("b", heard("b/1", "t", &[(1, 5)])),
    ]);
    topics.control_gone(Instant::now(), "b");
    say(
        &mut topics,
        [
            // Notices that `b` sent before it was lost arrive late.
            ("b", published("t", 3, 12, &[(8, 8)])),
            ("b", subscribed("b/2", true)),
            ("b", disconnected("client")),
            ("a", heard("a/1", "t", &[(1, 6)])),
        ],
    );
    let found = topics.found();
    assert_eq!((found.missing, found.undelivered_by_loss, found.unacknowledged), (2, 2 + 7, 3));
    assert_eq!((found.programs, found.connections, found.cut_off), (2, 1, 0));
    assert!(!topics.is_done());
    say(&mut topics, [("a", heard("a/1", "t", &[(7, 8)]))]);
    assert!(topics.is_done(), "a lost publisher is not waited for");
    assert_eq!((topics.living(true), topics.living(false)), (1, 0));
}

#[test]
fn a_client_is_cut_off_from_a_control_node_that_lives_only_after_a_loss() {
    let mut topics = topics([("a", subscribed("client", false)), ("a", disconnected("client"))]);
    assert_eq!((topics.found().cut_off, topics.found().cut_off_by_loss), (1, 0));
    topics.control_lost(Instant::now(), "b");
    say(&mut topics, [("a", subscribed("other", false)), ("a", disconnected("other"))]);
    assert_eq!((topics.found().cut_off, topics.found().cut_off_by_loss), (1, 1));
    assert_eq!(topics.complaints.len(), 2);
}
