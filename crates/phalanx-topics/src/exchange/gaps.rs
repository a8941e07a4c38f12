//! The exchange's side of [gap detection](crate::gaps): which local subscribers are affected.

use std::sync::Arc;

use bytes::Bytes;

use super::Exchange;
use crate::gaps::{Doubt, Gap, GapReport, Missed};
use crate::message::Message;
use crate::now::Now;

#[doc(hidden)]
impl Exchange {
    /// Returns the next subscriber that may have missed acknowledged messages of another node.
    pub fn poll_missed(&mut self) -> Option<Missed> {
        let ((subscriber, subscribed_since), until) = self.missed.pop_first()?;
        Some(Missed { subscriber, subscribed_since, until })
    }

    /// Reports that other nodes may have been unable to reach this one. If such a node ends before it responds
    /// again, the messages that it had queued for this one count as missed.
    pub fn note_outage(&mut self, now: Now) {
        for peer in self.peers.values_mut() {
            peer.may_have_backlog = true;
        }
        self.retained.note_outage(now);
    }
}

impl Exchange {
    /// Finds the subscribers that a peer's report affects.
    pub(super) fn resolve_doubt(&mut self, now: Now, doubt: Doubt, report: &GapReport) {
        let mut deliveries = Vec::new();

        for Gap { topic, subscribed_since, until } in report.gaps(now.at, doubt) {
            let subscribers: Vec<_> = match topic {
                Some(topic) => {
                    let probe = Arc::new(Message::new(topic, Bytes::new()));
                    self.subscriptions.deliver(None, &probe, &mut deliveries);
                    deliveries.drain(..).map(|delivery| delivery.to).collect()
                }
                None => self.subscriptions.subscribers().collect(),
            };

            for subscriber in subscribers {
                let latest = self.missed.entry((subscriber, subscribed_since)).or_insert(until);
                *latest = until.max(*latest);
            }
        }
    }

    /// Notes the peers that lack the routes up to the log position `end`, although a subscription that began at
    /// `since` is acknowledged now.
    pub(super) fn note_unrouted(&mut self, end: u64, since: std::time::Instant) {
        for peer in self.peers.values_mut() {
            if peer.may_filter_messages() && peer.synced_until() < Some(end) {
                peer.doubt.add(Doubt::unrouted(since));
            }
        }
    }
}
