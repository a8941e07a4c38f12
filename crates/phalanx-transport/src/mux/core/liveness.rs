//! Keep-alive pings, the idle timeout and round-trip measurement for a multiplexed connection.

use std::time::Duration;

use tokio::time::Instant;

use crate::mux::wire::{PING, PONG, Transmit};

#[derive(Debug)]
pub(super) struct Liveness {
    idle_timeout: Duration,
    keep_alive_interval: Duration,
    received_at: Instant,
    sent_at: Instant,
    pinged_at: Instant,
    /// The number of pings sent, which is also the number of the latest ping.
    pings: u64,
    /// The number of the latest ping that was answered.
    answered: u64,
    is_ping_due: bool,
    /// The number of the peer's latest unanswered ping. Answering it also answers all earlier ones.
    pong: Option<u64>,
    /// The number and send time of the ping that is measuring the round trip.
    measured: Option<(u64, Instant)>,
    round_trip: Option<Duration>,
}

impl Liveness {
    /// Creates the state with a ping due immediately, to measure the round trip.
    pub(super) fn new(now: Instant, idle_timeout: Duration, keep_alive_interval: Duration) -> Self {
        Self {
            idle_timeout,
            keep_alive_interval,
            received_at: now,
            sent_at: now,
            pinged_at: now,
            pings: 0,
            answered: 0,
            is_ping_due: true,
            pong: None,
            measured: None,
            round_trip: None,
        }
    }

    pub(super) fn record_activity(&mut self, now: Instant) {
        self.received_at = now;
    }

    pub(super) fn record_sent(&mut self, now: Instant) {
        self.sent_at = now;
    }

    pub(super) fn handle_ping(&mut self, number: u64) {
        self.pong = Some(number);
    }

    /// Handles the reply to a ping. Returns `false` if no ping with that number was sent.
    #[must_use]
    pub(super) fn handle_pong(&mut self, now: Instant, number: u64) -> bool {
        if number > self.pings {
            return false;
        }
        self.answered = self.answered.max(number);
        if let Some((_, sent_at)) = self.measured.take_if(|(measured, _)| *measured <= number) {
            self.round_trip = Some(now.saturating_duration_since(sent_at));
        }
        true
    }

    /// Schedules a ping if one is due. Returns `false` once the idle timeout has expired.
    #[must_use]
    pub(super) fn handle_timeout(&mut self, now: Instant) -> bool {
        if now >= self.ping_at() {
            self.is_ping_due = true;
        }
        now < self.idle_at()
    }

    fn idle_at(&self) -> Instant {
        self.received_at + self.idle_timeout
    }

    /// Returns when the next ping is due, which is once either direction has been idle. An end that only receives
    /// must ping too, because the sender's own ping can wait in a proxy's buffer for longer than the idle timeout.
    fn ping_at(&self) -> Instant {
        self.received_at.min(self.sent_at).max(self.pinged_at) + self.keep_alive_interval
    }

    pub(super) fn poll_timeout(&self) -> Instant {
        // If a ping is due but not yet sent, returning its past deadline would cause a busy loop.
        if self.is_ping_due { self.idle_at() } else { self.idle_at().min(self.ping_at()) }
    }

    pub(super) fn poll_transmit(&mut self, now: Instant) -> Option<Transmit> {
        if let Some(number) = self.pong.take() {
            return Some(Transmit::ping(PONG, number));
        }
        if !std::mem::take(&mut self.is_ping_due) {
            return None;
        }
        Some(self.ping(now).1)
    }

    /// Creates a ping to send now, and returns its number and its frame.
    pub(super) fn ping(&mut self, now: Instant) -> (u64, Transmit) {
        self.pings += 1;
        self.pinged_at = now;
        self.measured.get_or_insert((self.pings, now));
        (self.pings, Transmit::ping(PING, self.pings))
    }

    /// Makes a ping due immediately.
    pub(super) fn request_ping(&mut self) {
        self.is_ping_due = true;
    }

    /// Returns the number of the latest ping that was answered.
    pub(super) fn answered(&self) -> u64 {
        self.answered
    }

    /// Returns whether the ping `number` was answered, which implies that everything sent before it has
    /// arrived.
    pub(super) fn is_answered(&self, number: u64) -> bool {
        self.answered >= number
    }

    pub(super) fn round_trip(&self) -> Option<Duration> {
        self.round_trip
    }
}
