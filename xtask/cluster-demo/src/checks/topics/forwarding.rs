//! Checks that control nodes soon stop forwarding messages to a lost node.
//!
//! Every control node has subscribers to all topics, so each message is forwarded once to every other live
//! node. A higher count means that a node is still forwarding to a departed one.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::Serialize;

/// How long nodes may keep forwarding messages to a departed control node.
const FORWARDING_MAX: Duration = Duration::from_secs(5);

/// Measurements of how long other nodes kept forwarding messages to a control node that was killed or has
/// left.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct GoneControl {
    pub(crate) node: String,
    /// The time in milliseconds from the node's departure until the last moment at which other nodes were
    /// seen forwarding messages to it.
    pub(crate) sent_until_ms: u64,
    /// The number of messages that the other nodes have published since this control node was lost.
    pub(crate) published_since: u64,
}

impl GoneControl {
    pub(crate) fn forwarding_stopped_in_time(&self) -> bool {
        u128::from(self.sent_until_ms) <= FORWARDING_MAX.as_millis()
    }
}

/// Uses the nodes' message counters to detect whether messages are still being forwarded to control nodes
/// that have left the cluster.
#[derive(Debug, Default)]
pub(super) struct Forwarding {
    /// Each control node's latest counts of published and of forwarded messages.
    counted: BTreeMap<String, (u64, u64)>,
    gone: Vec<(Instant, GoneControl)>,
}

impl Forwarding {
    pub(super) fn control_gone(&mut self, now: Instant, node: &str) {
        let gone = GoneControl { node: node.to_owned(), sent_until_ms: 0, published_since: 0 };
        self.gone.push((now, gone));
    }

    /// Handles a control node's counts of published and forwarded messages. If the node forwarded more
    /// messages than were needed to reach the other live control nodes, the excess is assumed to have gone to
    /// the node that departed most recently.
    pub(super) fn handle(&mut self, now: Instant, node: &str, counted: (u64, u64), live_controls: usize) {
        let before = self.counted.insert(node.to_owned(), counted).unwrap_or_default();
        let (published, forwarded) = (counted.0.saturating_sub(before.0), counted.1.saturating_sub(before.1));
        let Some((since, gone)) = self.gone.last_mut() else { return };
        gone.published_since += published;
        if forwarded > published * (live_controls as u64).saturating_sub(1) {
            gone.sent_until_ms = u64::try_from((now - *since).as_millis()).unwrap_or(u64::MAX);
        }
    }

    pub(super) fn report(&self) -> Vec<GoneControl> {
        self.gone.iter().map(|(_, gone)| gone.clone()).collect()
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use super::*;

    #[test]
    fn late_forwarding_to_a_departed_node_is_detected() {
        let (began, mut forwarding) = (Instant::now(), Forwarding::default());
        let at = |seconds| began + Duration::from_secs(seconds);
        forwarding.handle(at(0), "a", (10, 20), 3);
        forwarding.control_gone(at(1), "c");
        forwarding.handle(at(3), "a", (20, 40), 2);
        forwarding.handle(at(4), "a", (30, 50), 2);
        let report = forwarding.report();
        assert_eq!((report[0].sent_until_ms, report[0].published_since), (2_000, 20));
        assert!(report[0].forwarding_stopped_in_time());
        forwarding.handle(at(7), "a", (40, 61), 2);
        assert!(!forwarding.report()[0].forwarding_stopped_in_time());
    }
}
