//! The orders and notices of the topics scenario. Each topic has one publisher, whose messages are the
//! numbers from 1 upward.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// An inclusive range of consecutive numbers, as its first and last number.
pub(crate) type Run = (u64, u64);

/// Appends `number` to `runs`, extending the last run if the number is consecutive.
pub(crate) fn extend(runs: &mut Vec<Run>, number: u64) {
    match runs.last_mut() {
        Some((_, last)) if last.checked_add(1) == Some(number) => *last = number,
        _ => runs.push((number, number)),
    }
}

/// The demo's current instructions to all publishers, which the parent process sends to the nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PublishPlan {
    /// The current round. Each new subscription starts a new round, so this equals the number of
    /// subscriptions so far. A message must reach every subscriber that joined in the round in which it was
    /// published, or earlier. Nothing is published in round 0.
    pub(crate) round: u64,
    /// Whether publishers must stop.
    pub(crate) is_over: bool,
}

/// A report in the topics scenario, from a control node or from an MQTT client connected to it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum TopicsNotice {
    /// The control node's own subscribers are ready, and it accepts MQTT clients at `address`.
    Listening { address: SocketAddr },
    /// The subscriber `who` has subscribed, and must receive what is published from now on.
    Subscribed { who: String, is_program: bool },
    /// The message numbers that the subscriber `who` has received since its last report, by topic and in
    /// order of arrival.
    Received { who: String, topics: BTreeMap<String, Vec<Run>> },
    /// The connection of the MQTT client `who` has ended.
    Disconnected { who: String, why: String },
    /// A publisher's progress.
    Published(Published),
    /// The total number of messages that were published on the control node, and the number that it forwarded
    /// to other nodes. A forwarded message counts once for each destination node.
    Forwarded { published: u64, forwarded: u64 },
}

/// The progress of a topic's publisher.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Published {
    pub(crate) topic: String,
    /// The latest round that the publisher knows of. The round number is the number of subscriptions made so
    /// far.
    pub(crate) round: u64,
    /// The sequence number of the next message to publish.
    pub(crate) next: u64,
    /// The numbers that were acknowledged since the last report.
    pub(crate) acknowledged: Vec<Run>,
    /// Whether the publisher has stopped, and has no message in flight.
    pub(crate) is_over: bool,
}

impl Published {
    pub(crate) fn new(topic: String) -> Self {
        Self { topic, round: 0, next: 1, acknowledged: Vec::new(), is_over: false }
    }

    /// Returns a copy of this state to report to the parent process. Then clears the list of acknowledged
    /// message numbers, so that each is reported once.
    pub(crate) fn take(&mut self) -> Self {
        let acknowledged = std::mem::take(&mut self.acknowledged);
        Self { acknowledged, ..self.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_keep_the_order_of_arrival() {
        let mut published = Published::new("fleet/a/1/place".to_owned());
        for number in [1, 2, 3, 5, 4, 5, 6, u64::MAX, 0] {
            extend(&mut published.acknowledged, number);
        }
        let reported = published.take();
        assert_eq!(reported.acknowledged, [(1, 3), (5, 5), (4, 6), (u64::MAX, u64::MAX), (0, 0)]);
        assert!(published.acknowledged.is_empty() && published.topic == reported.topic);
    }
}
