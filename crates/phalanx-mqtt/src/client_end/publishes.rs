//! The client's outgoing messages: those that are queued and those that are in flight.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use phalanx_topics::{Message, Qos};

use super::{ClientEvent, GivenUp, Link, PIECE_BYTES_MAX, SUBSCRIBE_ID};
use crate::codec::{Ack, AckKind, Outgoing, Reason, Version, ack, encode_publish};

#[derive(Debug, Default)]
pub(super) struct Publishes {
    waiting: VecDeque<(u64, Message)>,
    /// The in-flight messages, in the order in which they were first sent.
    under_way: VecDeque<UnderWay>,
    last_id: u16,
}

/// A message that has been sent with QoS 2 and whose exchange is not complete.
#[derive(Debug)]
struct UnderWay {
    id: u16,
    number: u64,
    /// The message, or `None` once only PUBREL and PUBCOMP remain.
    message: Option<Message>,
    /// Whether the packet has been sent on the current connection.
    is_sent: bool,
}

impl Publishes {
    pub(super) fn push(&mut self, number: u64, message: Message) {
        self.waiting.push_back((number, message));
    }

    pub(super) fn give_up(&mut self, number: u64) -> GivenUp {
        if let Some(at) = self.waiting.iter().position(|(waiting, _)| *waiting == number) {
            self.waiting.remove(at);
            return GivenUp::Unsent;
        }
        let is_it = |entry: &UnderWay| entry.number == number && entry.message.is_some();
        if self.under_way.iter().any(is_it) { GivenUp::Unconfirmed } else { GivenUp::Done }
    }

    pub(super) fn is_at_rest(&self) -> bool {
        self.under_way.iter().all(|entry| entry.message.is_none())
    }

    /// Handles the CONNACK of a reconnection by scheduling the in-flight messages for resending. If the
    /// session was lost, messages that were published as QoS 2 are reported as unconfirmed instead, because a
    /// resend could duplicate them.
    pub(super) fn resume(&mut self, session_present: bool, events: &mut VecDeque<ClientEvent>) {
        if session_present {
            self.under_way.iter_mut().for_each(|entry| entry.is_sent = false);
            return;
        }
        while let Some(UnderWay { number, message, .. }) = self.under_way.pop_back() {
            match message {
                Some(message) if message.qos == Qos::ExactlyOnce => {
                    events.push_back(ClientEvent::Unconfirmed(number));
                }
                Some(message) => self.waiting.push_front((number, message)),
                None => {}
            }
        }
    }

    /// Reports the in-flight messages that were published as QoS 2 as unconfirmed, and drops them. Their
    /// packet IDs are still released with PUBREL.
    pub(super) fn doubt(&mut self, events: &mut VecDeque<ClientEvent>) {
        for entry in &mut self.under_way {
            if entry.message.take_if(|message| message.qos == Qos::ExactlyOnce).is_some() {
                events.push_back(ClientEvent::Unconfirmed(entry.number));
            }
        }
    }

    /// Encodes as many packets as the connection allows, starting with the resends from the previous
    /// connection.
    pub(super) fn fill(&mut self, now: Instant, link: &mut Link, events: &mut VecDeque<ClientEvent>) {
        for entry in self.under_way.iter_mut().filter(|entry| !entry.is_sent) {
            if !link.has_room() {
                return;
            }
            entry.is_sent = true;
            match &entry.message {
                // The message fit the server's size limit on an earlier connection, so the result is ignored.
                Some(message) => drop(link.put(now, message, entry.id, true)),
                None => ack(&mut link.out, Version::V5, AckKind::PubRel, entry.id, Reason::SUCCESS),
            }
        }
        while link.has_room()
            && let Some((_, next)) = self.waiting.front()
            && (next.qos == Qos::AtMostOnce || self.under_way.len() < link.window)
            && let Some((number, message)) = self.waiting.pop_front()
        {
            // Skip an expired message, which no subscriber would receive.
            let is_over = message.expires_at.is_some_and(|at| at <= now);
            let id = if message.qos == Qos::AtMostOnce { 0 } else { self.next_id() };
            if !is_over && !link.put(now, &message, id, false) {
                events.push_back(ClientEvent::Published(number, Err(Reason::PACKET_TOO_LARGE)));
            } else if is_over || message.qos == Qos::AtMostOnce {
                events.push_back(ClientEvent::Published(number, Ok(())));
            } else {
                self.under_way.push_back(UnderWay { id, number, message: Some(message), is_sent: true });
            }
        }
    }

    fn next_id(&mut self) -> u16 {
        loop {
            self.last_id = if self.last_id + 1 < SUBSCRIBE_ID { self.last_id + 1 } else { 1 };
            // The loop ends because the window is far smaller than the ID range.
            if self.under_way.iter().all(|entry| entry.id != self.last_id) {
                return self.last_id;
            }
        }
    }

    /// Handles a PUBREC. Returns whether to respond with PUBREL.
    pub(super) fn received(&mut self, answer: Ack, events: &mut VecDeque<ClientEvent>) -> bool {
        let Some(at) = self.under_way.iter().position(|entry| entry.id == answer.id) else {
            // Release an unknown packet ID too, so that the server frees it.
            return !answer.reason.is_failure();
        };
        let Some(entry) = self.under_way.get_mut(at) else { return false };
        if entry.message.take().is_some() {
            let result = if answer.reason.is_failure() { Err(answer.reason) } else { Ok(()) };
            events.push_back(ClientEvent::Published(entry.number, result));
        }
        if answer.reason.is_failure() {
            self.under_way.remove(at);
        }
        !answer.reason.is_failure()
    }

    /// Handles a PUBCOMP, which frees the packet ID.
    pub(super) fn completed(&mut self, id: u16) {
        self.under_way.retain(|entry| entry.id != id || entry.message.is_some());
    }
}

/// Returns the Message Expiry Interval to send: the remaining seconds, rounded up and at least one.
fn seconds_left(now: Instant, expires_at: Option<Instant>) -> Option<u32> {
    let left = expires_at?.saturating_duration_since(now).max(Duration::from_millis(1));
    Some(u32::try_from(left.as_millis().div_ceil(1_000)).unwrap_or(u32::MAX))
}

impl Link {
    fn has_room(&self) -> bool {
        self.pieces.is_empty() && self.out.len() < PIECE_BYTES_MAX
    }

    /// Encodes a PUBLISH. Returns `false` if it exceeds the server's Maximum Packet Size.
    fn put(&mut self, now: Instant, message: &Message, id: u16, dup: bool) -> bool {
        let Message { qos, retain, expires_at, .. } = *message;
        let publish = Outgoing {
            message,
            qos: if qos == Qos::AtMostOnce { qos } else { Qos::ExactlyOnce },
            retain,
            dup,
            id,
            subscriptions: &[],
            expiry: seconds_left(now, expires_at),
            alias: None,
        };
        let (mut out, mut tail) = (std::mem::take(&mut self.out), None);
        let is_out = encode_publish(&mut out, &mut tail, Version::V5, self.packet_bytes_max, &publish);
        match tail {
            Some(tail) => self.pieces.extend([out.freeze(), tail]),
            None => self.out = out,
        }
        is_out
    }
}
