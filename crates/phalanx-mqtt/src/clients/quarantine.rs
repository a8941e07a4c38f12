//! Holds back retained, QoS 1 and QoS 2 messages that TCP may deliver late after this node was cut off or frozen.
//!
//! A client that cannot reach this node closes its connection, and publishes newer values through another.
//! Its kernel still delivers the old messages when the network is back, possibly before this node has learned
//! from any peer. The end of the stream follows them at once. The node therefore waits briefly, and handles
//! the packets only if the connection stays open. A false alarm, such as a slow election, disconnects no client.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use phalanx_base::sorted::SortedMap;
use phalanx_topics::{Exchange, Now, Qos};

use super::client::Connection;
use super::pause::{BACKOFF_MAX, DELAY_MIN};
use super::{Clients, ConnectionId};
use crate::codec::{Packet, Reason};

/// How long a connection must stay open after a message that is in doubt.
const HOLD_TIME: Duration = Duration::from_secs(1);

/// How long the lease must have been expired. Together with the lease's two seconds, this is less than the
/// three seconds for which another node waits before it accepts a client of this one.
const LEASE_GRACE: Duration = Duration::from_millis(500);

/// An allowance for the time that a node takes to notice an outage.
const DETECTION_TIME: Duration = Duration::from_secs(10);

/// The limit of all held packets. A connection that exceeds it is closed.
const HELD_BYTES_MAX: usize = 64 << 20;

/// The size that is counted for a packet with its topic, and for each filter.
const ENTRY_BYTES: usize = 1 << 10;

/// One sign that this node is cut off.
#[derive(Debug, Default)]
struct Outage {
    /// When the current outage began, or when one will begin unless the lease is renewed.
    since: Option<Instant>,
    /// The start of the last outage that has ended, and until when TCP may retransmit packets of any.
    last: Option<(Instant, Instant)>,
}

impl Outage {
    fn update(&mut self, now: Now, since: Option<Instant>) {
        if let Some(began_at) = std::mem::replace(&mut self.since, since).filter(|at| *at <= now.at) {
            let until = now.at + (now.at - began_at + DETECTION_TIME).min(BACKOFF_MAX);
            self.last = Some((began_at, self.last.map_or(until, |(_, earlier)| until.max(earlier))));
        }
    }

    /// Returns whether a current or recent outage began after `at`.
    fn began_after(&self, now: Now, at: Instant) -> bool {
        self.since.is_some_and(|since| at <= since && since <= now.at)
            || self.last.is_some_and(|(since, until)| at <= since && now.at < until)
    }
}

#[derive(Debug, Default)]
pub(super) struct Quarantine {
    /// The lease reveals a shorter cut than the membership does, but not every node has one.
    lease: Outage,
    majority: Outage,
    pause: Outage,
    held: SortedMap<ConnectionId, Vec<Packet>>,
    held_bytes: usize,
    deadlines: VecDeque<(Instant, ConnectionId)>,
}

impl Quarantine {
    pub(super) fn note_lease(&mut self, now: Now, lease: Option<Instant>) {
        self.lease.update(now, lease.map(|until| until + LEASE_GRACE));
    }

    pub(super) fn note_majority(&mut self, now: Now, has_majority: bool) {
        self.majority.update(now, (!has_majority).then_some(self.majority.since.unwrap_or(now.at)));
    }

    /// Notes that the node was frozen from `since` until now.
    pub(super) fn note_pause(&mut self, now: Now, since: Instant) {
        self.pause.update(now, Some(since));
        self.pause.update(now, None);
    }

    /// Notes input on a connection. The input is in doubt if it ends a silence during which an outage began.
    pub(super) fn note_input(&self, now: Now, link: &mut Connection) {
        let silent_since = std::mem::replace(&mut link.last_received_at, now.at);
        let outages = [&self.lease, &self.majority, &self.pause];

        if now.at >= silent_since + DELAY_MIN && outages.iter().any(|it| it.began_after(now, silent_since)) {
            link.in_doubt_until = now.at + DELAY_MIN;
        }
    }

    /// Returns whether a packet is a message in doubt, or must not overtake one.
    pub(super) fn must_hold(&self, now: Now, link: &Connection, packet: &Packet) -> bool {
        let may_be_resent = matches!(packet, Packet::Publish(it) if it.retain || it.qos > Qos::AtMostOnce);
        (may_be_resent && now.at < link.in_doubt_until) || self.held.contains_key(&link.id)
    }

    /// Holds a packet. Returns `false` if there is no capacity for it.
    pub(super) fn hold(&mut self, now: Now, connection: ConnectionId, packet: Packet) -> bool {
        let held_bytes = self.held_bytes + size(&packet);
        if held_bytes > HELD_BYTES_MAX {
            return false;
        }
        self.held_bytes = held_bytes;
        let packets = self.held.entry(connection).or_default();
        if packets.is_empty() {
            self.deadlines.push_back((now.at + HOLD_TIME, connection));
        }
        packets.push(packet);
        true
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.deadlines.front().map(|(at, _)| *at)
    }
}

fn size(packet: &Packet) -> usize {
    let contents = match packet {
        Packet::Publish(publish) => {
            publish.payload.len() + publish.properties.as_ref().map_or(0, |it| it.size())
        }
        Packet::Subscribe(subscribe) => subscribe.filters.len() * ENTRY_BYTES,
        Packet::Unsubscribe(unsubscribe) => unsubscribe.filters.len() * ENTRY_BYTES,
        _ => 0,
    };
    ENTRY_BYTES + contents
}

impl Clients {
    /// Handles the held packets that are due, or drops them if their client has left.
    pub(super) fn release_quarantined(&mut self, now: Now, exchange: &mut Exchange) {
        while let Some((_, connection)) = self.quarantine.deadlines.pop_front_if(|(at, _)| *at <= now.at) {
            let packets = self.quarantine.held.remove(&connection).unwrap_or_default();
            self.quarantine.held_bytes -= packets.iter().map(size).sum::<usize>();
            let client =
                self.registry.find_by_connection(connection).and_then(|it| self.registry.get_mut(it));
            let link = client.and_then(|client| client.connection.as_mut());
            if let Some(link) = link.filter(|_| !matches!(packets.last(), Some(Packet::Disconnect(_)))) {
                (link.in_doubt_until, link.last_received_at) = (now.at, now.at);
                packets.into_iter().for_each(|packet| self.handle(now, exchange, connection, packet));
            } else {
                let reason =
                    "dropped the last messages of a client that left while this node may have been cut off";
                self.refusals.record(now, reason, "", &"");
                if let Some(subscriber) = self.registry.find_by_connection(connection) {
                    self.close(now, exchange, subscriber, Reason::SERVER_BUSY);
                }
            }
        }
    }
}
