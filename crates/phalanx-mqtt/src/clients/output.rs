//! Encodes the output for clients. Each connection gets one chunk at a time, and the next once that has been
//! written.

use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use phalanx_topics::{Delivery, Exchange, Message, Now, Qos, RetainedPlace, SubscriberId};

use super::client::{Client, Connection};
use super::refusals::{EXPIRED, OVERSIZED};
use super::retained::Cursor;
use super::settings::{CHUNK_BYTES_MAX, SCAN_BUDGET};
use super::{Clients, ClientsStatus, ConnectionId, Output};
use crate::codec::{AckKind, Outgoing, Reason, SHARED_BYTES_MIN, Version, ack, encode_publish};
use crate::{WorkerClient, missed};

/// Once this many live messages are queued for a client, they are sent before any further retained messages.
/// Otherwise the queue could overflow while a long backlog of retained messages is being sent.
const QUEUE_FIRST: usize = 500;

/// The cached encoding of a QoS 0 message, reused for other clients with the same protocol version and retain
/// flag.
#[derive(Debug)]
pub(super) struct Encoded {
    message: Arc<Message>,
    version: Version,
    retain: bool,
    bytes: Bytes,
}

impl Clients {
    /// Returns the next action for the listener. A connection has at most one chunk in flight until
    /// [`written`](Self::written) is called. A chunk is up to 64 KiB, or one larger message.
    pub fn poll_output(&mut self, now: Now, exchange: &mut Exchange) -> Option<Output> {
        self.revert_false_wills(now, exchange);
        self.apply_stored_times(now, exchange);
        self.advance_migrations(now, exchange);
        if let Some(output) = self.closing.pop_front() {
            return Some(output);
        }
        while let Some(subscriber) = self.next_ready(now, exchange) {
            let Some(client) = self.registry.get_mut(subscriber) else { continue };
            client.is_ready = false;
            client.refresh_permissions(&self.access);
            client.update_coverage(exchange);
            let (oversized, expired) = (self.counters.oversized, self.counters.expired);
            let chunk = client.next_chunk(
                now,
                exchange,
                &mut self.encoded,
                &mut self.scan_budget,
                &mut self.counters,
            );
            (oversized..self.counters.oversized)
                .for_each(|_| self.refusals.record(now, OVERSIZED, &client.id, &""));
            (expired..self.counters.expired)
                .for_each(|_| self.refusals.record(now, EXPIRED, &client.id, &""));
            client.mark_capacity_changed(&mut self.members);
            let awaits_retained =
                !client.retained.is_empty() && (self.scan_budget == 0 || !exchange.knows_retained());
            if awaits_retained && !client.awaits_retained {
                client.awaits_retained = true;
                self.retained_waiters.push_back(subscriber);
            }
            let output = if client.durable.is_some() || client.session_expiry > 0 {
                self.send_or_park(now, exchange, subscriber, chunk)
            } else {
                chunk.map(|(connection, bytes)| Output::Send(connection, bytes))
            };
            if output.is_some() {
                return output;
            }
        }
        self.refusals.record_group_overflows(now, exchange.group_overflows());
        self.encoded = None;
        self.resume_scan_at = (self.scan_budget == 0 && !self.retained_waiters.is_empty()).then_some(now.at);
        self.scan_budget = SCAN_BUDGET;
        None
    }

    /// Returns the next client that may have output to send.
    fn next_ready(&mut self, now: Now, exchange: &mut Exchange) -> Option<SubscriberId> {
        self.dispatch_shared(now, exchange);
        self.ready.pop_front().or_else(|| self.next_retained_waiter(exchange))
    }

    /// Returns the next client whose search for retained messages can resume.
    fn next_retained_waiter(&mut self, exchange: &Exchange) -> Option<SubscriberId> {
        if self.retained_waiters.is_empty() || self.scan_budget == 0 || !exchange.knows_retained() {
            return None;
        }
        let subscriber = self.retained_waiters.pop_front()?;
        if let Some(client) = self.registry.get_mut(subscriber) {
            client.awaits_retained = false;
        }
        Some(subscriber)
    }

    /// Reports that a connection's last chunk has been written, so that it can get the next one.
    pub fn written(&mut self, connection: ConnectionId) {
        let Some(client) = self
            .registry
            .find_by_connection(connection)
            .and_then(|subscriber| self.registry.get_mut(subscriber))
        else {
            return;
        };
        if let Some(link) = &mut client.connection {
            link.is_writing = false;
        }
        client.wake(&mut self.ready);
    }
}

/// Returns the Message Expiry Interval to send. It is at least one second, because an expired message may
/// still have to be resent.
fn seconds_left(now: Now, expires_at: Option<Instant>) -> Option<u32> {
    let left = expires_at?.saturating_duration_since(now.at).max(Duration::from_millis(1));
    Some(u32::try_from(left.as_millis().div_ceil(1_000)).unwrap_or(u32::MAX))
}

fn outgoing(now: Now, delivery: &Delivery, id: u16, dup: bool) -> Outgoing<'_> {
    Outgoing {
        message: &delivery.message,
        qos: delivery.qos,
        retain: delivery.retain,
        dup,
        id,
        subscriptions: &delivery.ids,
        expiry: seconds_left(now, delivery.message.expires_at),
        alias: None,
    }
}

impl Client {
    /// Encodes the next chunk for the client's connection, if there is anything to send.
    fn next_chunk(
        &mut self,
        now: Now,
        exchange: &Exchange,
        encoded: &mut Option<Encoded>,
        budget: &mut usize,
        counters: &mut ClientsStatus,
    ) -> Option<(ConnectionId, Bytes)> {
        let link = self.connection.as_mut().filter(|link| !link.is_writing && !link.is_held)?;
        let id = link.id;
        if let Some(tail) = link.tail.take() {
            link.is_writing = true;
            return Some((id, tail));
        }
        let unreported = self.mailbox.take_unreported();
        if unreported > 0 && WorkerClient::is_reserved(&self.id) {
            missed::encode(&mut link.out, unreported);
        }
        let mut out = mem::take(&mut link.out);
        let cached = if out.is_empty() { self.encode_single(encoded, counters) } else { None };
        let bytes = cached.unwrap_or_else(|| {
            self.resend(now, &mut out, counters);
            if !self.window.has_unsent() {
                while self.put_retained(now, exchange, &mut out, budget, counters)
                    || self.put_queued(now, &mut out, counters)
                    || self.put_logged(now, &mut out, counters)
                    || self.put_shared(now, &mut out, counters)
                {}
            }
            out.freeze()
        });
        if let Some(link) = &mut self.connection {
            link.is_writing = !bytes.is_empty();
        }
        (!bytes.is_empty()).then_some((id, bytes))
    }

    /// Fast path for a queue with a single QoS 0 message that needs no client-specific fields. Returns its
    /// encoding, which is shared between clients.
    fn encode_single(
        &mut self,
        encoded: &mut Option<Encoded>,
        counters: &mut ClientsStatus,
    ) -> Option<Bytes> {
        let link = self.connection.as_ref()?;
        let has_more = self.mailbox.len() != 1 || !self.retained.is_empty() || self.window.has_unsent();
        let delivery = self.mailbox.front().filter(|_| !has_more)?;
        let Delivery { message, qos, ids, retain, .. } = delivery;
        let is_client_specific =
            !ids.is_empty() || message.expires_at.is_some() || link.outbound_aliases_max > 0;
        if *qos != Qos::AtMostOnce || is_client_specific || message.payload.len() >= SHARED_BYTES_MIN {
            return None;
        }
        let cached = encoded.as_ref().filter(|cached| {
            Arc::ptr_eq(&cached.message, message)
                && (cached.version, cached.retain) == (link.version, *retain)
        });
        let bytes = if let Some(cached) = cached {
            cached.bytes.clone()
        } else {
            let mut out = BytesMut::new();
            let publish = Outgoing {
                message,
                qos: Qos::AtMostOnce,
                retain: *retain,
                dup: false,
                id: 0,
                subscriptions: &[],
                expiry: None,
                alias: None,
            };
            encode_publish(&mut out, &mut None, link.version, usize::MAX, &publish);
            let bytes = out.freeze();
            // Cache the encoding only if other deliveries refer to the message.
            if Arc::strong_count(message) > 1 {
                let (message, version, retain) = (message.clone(), link.version, *retain);
                *encoded = Some(Encoded { message, version, retain, bytes: bytes.clone() });
            }
            bytes
        };
        let fits = bytes.len() <= link.packet_bytes_max;
        self.mailbox.pop();
        if !fits {
            counters.oversized += 1;
            return None;
        }
        counters.sent += 1;
        Some(bytes)
    }

    /// Resends the packets that were in flight on the previous connection, in their original order.
    fn resend(&mut self, now: Now, out: &mut BytesMut, counters: &mut ClientsStatus) {
        let Some(link) = &mut self.connection else { return };
        while link.tail.is_none()
            && self.window.sent() < link.window
            && let Some(entry) = self.window.first_unsent()
        {
            let id = entry.id;
            let Some(delivery) = &entry.delivery else {
                ack(out, link.version, AckKind::PubRel, id, Reason::SUCCESS);
                self.window.mark_resent(id);
                continue;
            };
            if !fits_in_chunk(out, delivery) {
                return;
            }
            if link.encode(out, outgoing(now, delivery, id, true)) {
                self.window.mark_resent(id);
            } else {
                counters.oversized += 1;
                let qos = delivery.qos;
                self.window.finish(id, qos);
            }
        }
    }

    /// Encodes the next retained message that matches a new subscription. Returns `false` if there is none,
    /// if it does not fit in `out`, or if the search for it has used up `budget`.
    fn put_retained(
        &mut self,
        now: Now,
        exchange: &Exchange,
        out: &mut BytesMut,
        budget: &mut usize,
        counters: &mut ClientsStatus,
    ) -> bool {
        if self.retained.is_empty() || !exchange.knows_retained() {
            return false;
        }
        self.retained_read_at.get_or_insert(now.at);
        while self.mailbox.len() < QUEUE_FIRST
            && *budget > 0
            && let Some(mut entry) = self.retained.first_entry()
        {
            // The client may have unsubscribed before the SUBACK was sent.
            let is_begun = entry.get().place != RetainedPlace::default();
            if !is_begun && exchange.subscription(self.subscriber, entry.key()).is_none() {
                entry.remove();
                continue;
            }
            let Cursor { topics, qos, id, place } = entry.get_mut();
            let next = topics.last().and_then(|topics| exchange.find_retained(now, topics, place, budget));
            let Some(message) = next else {
                if *budget > 0 {
                    *budget -= 1;
                    topics.pop();
                    *place = RetainedPlace::default();
                    if topics.is_empty() {
                        entry.remove();
                    }
                }
                continue;
            };
            let (qos, ids) = (message.qos.min(*qos), id.iter().copied().collect());
            let delivery = Delivery { to: self.subscriber, message, qos, ids, retain: true };
            if !self.can_send(out, &delivery) || !self.can_inline(&delivery) {
                return false;
            }
            if let Some(mut entry) = self.retained.first_entry() {
                entry.get_mut().place.pass();
            }
            let topic = &delivery.message.topic;
            let is_seen = self.seen_retained.as_ref().is_some_and(|seen| seen.has(topic));
            if !is_seen && self.may_get(topic) {
                self.put(now, out, delivery, counters);
                return true;
            }
        }
        false
    }

    /// Encodes the next queued message, or drops it if it has expired. Returns `false` if there is none or it
    /// does not fit.
    fn put_queued(&mut self, now: Now, out: &mut BytesMut, counters: &mut ClientsStatus) -> bool {
        let Some(delivery) = self.mailbox.front() else { return false };
        let is_expired = delivery.message.expires_at.is_some_and(|at| at <= now.at);
        let fits = self.can_send(out, delivery) && self.can_inline(delivery);
        if !is_expired && !fits {
            return false;
        }
        if let Some(delivery) = self.mailbox.pop() {
            if is_expired {
                counters.expired += 1;
            } else {
                self.put(now, out, delivery, counters);
            }
        }
        true
    }

    /// Returns whether a delivery fits in the current chunk and the client's in-flight window.
    pub(super) fn can_send(&self, out: &BytesMut, delivery: &Delivery) -> bool {
        let link = self.connection.as_ref().filter(|link| link.tail.is_none());
        let Some(window) = link.map(|link| link.window) else { return false };
        (delivery.qos == Qos::AtMostOnce || self.window.len() < window) && fits_in_chunk(out, delivery)
    }

    pub(super) fn put(
        &mut self,
        now: Now,
        out: &mut BytesMut,
        delivery: Delivery,
        counters: &mut ClientsStatus,
    ) {
        let Some(link) = &mut self.connection else { return };
        let id = if delivery.qos == Qos::AtMostOnce { 0 } else { self.window.next_id() };
        if !link.encode(out, outgoing(now, &delivery, id, false)) {
            counters.oversized += 1;
            return;
        }
        counters.sent += 1;
        if delivery.qos != Qos::AtMostOnce {
            self.durable.iter_mut().for_each(|state| state.record_sent(id, delivery.qos));
            self.window.push(id, delivery);
        }
    }
}

impl Connection {
    /// Encodes a PUBLISH. Returns `false` if it exceeds the client's Maximum Packet Size.
    fn encode(&mut self, out: &mut BytesMut, mut publish: Outgoing<'_>) -> bool {
        if self.outbound_aliases_max > 0 {
            let known = self.outbound_aliases.get(&publish.message.topic).map(|alias| (*alias, true));
            let count = self.outbound_aliases.len() as u16;
            publish.alias = known.or((count < self.outbound_aliases_max).then_some((count + 1, false)));
        }
        let is_encoded = encode_publish(out, &mut self.tail, self.version, self.packet_bytes_max, &publish);
        if is_encoded && let Some((alias, false)) = publish.alias {
            self.outbound_aliases.insert(publish.message.topic.clone(), alias);
        }
        is_encoded
    }
}

/// Returns whether a delivery fits in the chunk `out`. An empty chunk accepts any message.
fn fits_in_chunk(out: &BytesMut, delivery: &Delivery) -> bool {
    let (bytes, payload) = (delivery.message.bytes(), delivery.message.payload.len());
    let bytes = if payload < SHARED_BYTES_MIN { bytes } else { bytes - payload };
    out.is_empty() || out.len() + bytes <= CHUNK_BYTES_MAX
}
