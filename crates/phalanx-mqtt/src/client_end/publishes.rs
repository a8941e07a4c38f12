//! The client's outgoing messages: those that are queued and those that are in flight.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use phalanx_topics::{Message, Qos};

use super::{CHUNK_BYTES_MAX, ClientEvent, GivenUp, Link, SUBSCRIBE_ID};
use crate::codec::{Ack, AckKind, Outgoing, Reason, Version, ack, encode_publish};

#[derive(Debug, Default)]
pub(super) struct Publishes {
    waiting: VecDeque<(u64, Message)>,
    /// The in-flight messages, in the order in which they were first sent.
    in_flight: VecDeque<InFlight>,
    last_id: u16,
}

/// A message that has been sent with QoS 2 and whose exchange is not complete.
#[derive(Debug)]
struct InFlight {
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
        let is_pending = |entry: &InFlight| entry.number == number && entry.message.is_some();
        if self.in_flight.iter().any(is_pending) { GivenUp::Unconfirmed } else { GivenUp::Done }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.iter().all(|entry| entry.message.is_none())
    }

    /// Handles the CONNACK of a reconnection by scheduling the in-flight messages for resending. If the
    /// session was lost, messages that were published as QoS 2 are reported as unconfirmed instead, because a
    /// resend could duplicate them.
    pub(super) fn resume(&mut self, session_present: bool, events: &mut VecDeque<ClientEvent>) {
        if session_present {
            self.in_flight.iter_mut().for_each(|entry| entry.is_sent = false);
            return;
        }
        while let Some(InFlight { number, message, .. }) = self.in_flight.pop_back() {
            match message {
                Some(message) if message.qos == Qos::ExactlyOnce => {
                    events.push_back(ClientEvent::Unconfirmed(number));
                }
                Some(message) => self.waiting.push_front((number, message)),
                None => {}
            }
        }
    }

    /// Drops the QoS 2 messages that are in flight, and reports each of them as unconfirmed. Their packet IDs
    /// are still released with PUBREL.
    pub(super) fn abandon_qos_2(&mut self, events: &mut VecDeque<ClientEvent>) {
        for entry in &mut self.in_flight {
            if entry.message.take_if(|message| message.qos == Qos::ExactlyOnce).is_some() {
                events.push_back(ClientEvent::Unconfirmed(entry.number));
            }
        }
    }

    /// Encodes as many packets as the connection allows, starting with the resends from the previous
    /// connection.
    pub(super) fn fill(&mut self, now: Instant, link: &mut Link, events: &mut VecDeque<ClientEvent>) {
        for entry in self.in_flight.iter_mut().filter(|entry| !entry.is_sent) {
            if !link.has_space() {
                return;
            }
            entry.is_sent = true;
            // This server may have a lower size limit than the one that the message was first sent to.
            if entry.message.take_if(|message| !link.put(now, message, entry.id, true)).is_some() {
                events.push_back(ClientEvent::Unconfirmed(entry.number));
            }
            if entry.message.is_none() {
                ack(&mut link.out, Version::V5, AckKind::PubRel, entry.id, Reason::SUCCESS);
            }
        }
        while link.has_space()
            && let Some((_, next)) = self.waiting.front()
            && (next.qos == Qos::AtMostOnce || self.in_flight.len() < link.window)
            && let Some((number, message)) = self.waiting.pop_front()
        {
            // Skip an expired message, which no subscriber would receive.
            let is_expired = message.expires_at.is_some_and(|at| at <= now);
            let id = if message.qos == Qos::AtMostOnce { 0 } else { self.next_id() };
            if !is_expired && !link.put(now, &message, id, false) {
                events.push_back(ClientEvent::Published(number, Err(Reason::PACKET_TOO_LARGE)));
            } else if is_expired || message.qos == Qos::AtMostOnce {
                events.push_back(ClientEvent::Published(number, Ok(())));
            } else {
                self.in_flight.push_back(InFlight { id, number, message: Some(message), is_sent: true });
            }
        }
    }

    fn next_id(&mut self) -> u16 {
        loop {
            self.last_id = if self.last_id + 1 < SUBSCRIBE_ID { self.last_id + 1 } else { 1 };
            // The loop ends because the window is far smaller than the ID range.
            if self.in_flight.iter().all(|entry| entry.id != self.last_id) {
                return self.last_id;
            }
        }
    }

    /// Handles a PUBREC. Returns whether to respond with PUBREL.
    pub(super) fn handle_pubrec(&mut self, pubrec: Ack, events: &mut VecDeque<ClientEvent>) -> bool {
        let Some(at) = self.in_flight.iter().position(|entry| entry.id == pubrec.id) else {
            // Release an unknown packet ID too, so that the server frees it.
            return !pubrec.reason.is_failure();
        };
        let Some(entry) = self.in_flight.get_mut(at) else { return false };
        if entry.message.take().is_some() {
            let result = if pubrec.reason.is_failure() { Err(pubrec.reason) } else { Ok(()) };
            events.push_back(ClientEvent::Published(entry.number, result));
        }
        if pubrec.reason.is_failure() {
            self.in_flight.remove(at);
        }
        !pubrec.reason.is_failure()
    }

    /// Handles a PUBCOMP, which frees the packet ID.
    pub(super) fn handle_pubcomp(&mut self, id: u16) {
        self.in_flight.retain(|entry| entry.id != id || entry.message.is_some());
    }
}

/// Returns the Message Expiry Interval to send: the remaining seconds, rounded up and at least one.
fn seconds_left(now: Instant, expires_at: Option<Instant>) -> Option<u32> {
    let left = expires_at?.saturating_duration_since(now).max(Duration::from_millis(1));
    Some(u32::try_from(left.as_millis().div_ceil(1_000)).unwrap_or(u32::MAX))
}

impl Link {
    fn has_space(&self) -> bool {
        self.chunks.is_empty() && self.out.len() < CHUNK_BYTES_MAX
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
        let fits = encode_publish(&mut out, &mut tail, Version::V5, self.packet_bytes_max, &publish);
        match tail {
            Some(tail) => self.chunks.extend([out.freeze(), tail]),
            None => self.out = out,
        }
        fits
    }
}
