//! Detects that the node was frozen, so that it does not publish messages that have been resent elsewhere.
//!
//! Another node accepts a client only after this one has closed the old connection, or has not responded for
//! three seconds. After such a pause, unread messages may be older than what the client has published since.

use std::time::{Duration, Instant};

use phalanx_topics::{Exchange, Now, Qos};

use super::Clients;
use super::client::Connection;
use crate::codec::Packet;

const TICK_INTERVAL: Duration = Duration::from_millis(500);

/// The delay of a tick that counts as a pause.
pub(super) const DELAY_MIN: Duration = Duration::from_millis(2_500);

/// The longest time after a pause for which old packets are expected, which is TCP's longest backoff.
pub(super) const BACKOFF_MAX: Duration = Duration::from_secs(120);

#[derive(Debug, Default)]
pub(super) struct PauseDetector {
    tick_at: Option<Instant>,
    /// The end of the last pause, and until when TCP may retransmit packets from that time.
    last: Option<(Instant, Instant)>,
}

impl PauseDetector {
    /// Returns whether a packet may date from a pause, and would replace a newer value or break QoS 2.
    pub(super) fn is_stale(&self, now: Now, link: &Connection, packet: &Packet) -> bool {
        self.last.is_some_and(|(ended_at, until)| link.opened_at < ended_at && now.at < until)
            && matches!(packet, Packet::Publish(publish) if publish.retain || publish.qos == Qos::ExactlyOnce)
    }
}

impl Clients {
    /// Notes that the node runs. Call this before each input, and again by the returned time.
    #[doc(hidden)]
    pub fn tick(&mut self, now: Now, exchange: &mut Exchange) -> Option<Instant> {
        let PauseDetector { tick_at, last } = &mut self.pauses;
        if let Some(due) = tick_at.take_if(|due| *due <= now.at)
            && now.at >= due + DELAY_MIN
        {
            *last = Some((now.at, now.at + now.at.duration_since(due).min(BACKOFF_MAX)));
            self.quarantine.note_pause(now, due);
            exchange.note_outage(now);
        }
        if self.registry.len() > 0 && self.migrations.has_had_peers() {
            tick_at.get_or_insert(now.at + TICK_INTERVAL);
        }
        *tick_at
    }
}
