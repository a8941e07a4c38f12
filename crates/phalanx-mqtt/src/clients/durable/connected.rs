//! A durable session while its client is connected to this node.
//!
//! Output that reveals a change to the QoS 2 state or to the subscriptions is *parked* until the record has
//! that change. Progress through QoS 1 messages is saved lazily, because repeating them is allowed.

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_topics::{Delivery, Exchange, Filter, Now, Qos, RetainedPlace, SubscriberId, Subscription};

use super::Parting;
use super::overlap::Overlap;
use super::record::{InFlight, Owner, Position, Record, Source, StoredSubscription, StoredWill};
use super::steps::{Action, Step};
use crate::WorkerClient;
use crate::access::Readable;
use crate::clients::client::Client;
use crate::clients::{Clients, ClientsStatus, ConnectionId, Output};
use crate::codec::{Packet, Reason};

/// The delay before progress that no client waits for is saved.
const SAVE_DELAY: Duration = Duration::from_millis(250);

/// The limit on the size of a session's filters, each counted with `FILTER_OVERHEAD`.
const FILTER_BYTES_MAX: usize = 512 << 10;
const FILTER_OVERHEAD: usize = 24;

/// The limit on the size of the messages in flight that a record stores itself, unless there is only one.
const INLINE_BYTES_MAX: usize = 64 << 10;

/// The limit on the size of a record's places in retained messages. Searches beyond it start over.
const PLACES_BYTES_MAX: usize = 64 << 10;

/// The limits on the messages in flight to a client, and on the Subscription Identifiers stored with each.
const WINDOW_MAX: usize = 1_024;
const IDS_MAX: usize = 32;

/// The number of messages from before an adoption with which an [`Overlap`] begins.
const RECENT_MAX: usize = 64;

#[derive(Debug, Default)]
pub(in crate::clients) struct DurableState {
    pub(super) epoch: u64,
    /// Whether the session has had a record.
    pub(super) is_stored: bool,
    /// The logged messages that have yet to be sent.
    pub(super) queue: VecDeque<(Position, Delivery)>,
    /// The last message that was considered for `queue`.
    fed_until: Position,
    /// The last message that has left `queue`.
    cursor: Position,
    /// The positions of the logged messages in flight, by packet ID. Acknowledged ones may remain.
    pub(super) sent: SortedMap<u16, Position>,
    /// The number of changes that must be committed before the client learns of them, and how many have been.
    version: u64,
    saved: u64,
    /// The chunk of output that waits until a version is saved.
    parked: Option<(u64, Bytes)>,
    /// Whether the client's last QoS 2 message is already in the log, and goes only to the exchange.
    pub(super) is_republishing: bool,
    /// The received packet IDs whose messages a dead or cut-off node has logged, but may not have forwarded.
    pub(in crate::clients) unrouted: SortedSet<u16>,
    pub(super) filter_bytes: usize,
    /// Whether the records of all sessions have used up their space.
    is_out_of_space: bool,
    overlap: Option<Overlap>,
}

impl DurableState {
    pub(super) fn new(epoch: u64, cursor: Position) -> Self {
        Self { epoch, cursor, fed_until: cursor, ..Self::default() }
    }

    pub(super) fn filter_bytes<'a>(filters: impl Iterator<Item = &'a Filter>) -> usize {
        filters.map(|filter| filter.as_str().len() + FILTER_OVERHEAD).sum()
    }

    /// Reserves space in the record for a new subscription. Returns `false` if there is none.
    pub(in crate::clients) fn reserve(&mut self, filter: &Filter) -> bool {
        let bytes = self.filter_bytes + Self::filter_bytes([filter].into_iter());
        let fits = bytes <= FILTER_BYTES_MAX && !self.is_out_of_space;
        self.filter_bytes = if fits { bytes } else { self.filter_bytes };
        fits
    }

    pub(in crate::clients) fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Returns whether the record protects the session, so that it needs no backup node.
    pub(in crate::clients) fn is_stored(&self) -> bool {
        self.is_stored
    }

    /// Returns whether the session depends on the cluster state alone, because it is not being adopted.
    pub(in crate::clients) fn is_established(&self, now: Now) -> bool {
        self.is_stored && self.overlap.as_ref().is_none_or(|overlap| overlap.is_over(now))
    }

    /// Notes that a message has been sent with a new packet ID.
    pub(in crate::clients) fn record_sent(&mut self, id: u16, qos: Qos) {
        self.sent.remove(&id);
        self.version += u64::from(qos == Qos::ExactlyOnce);
    }

    /// Drops the queued messages up to `position`. Returns whether that message was never sent.
    pub(super) fn drop_until(&mut self, position: Position) -> bool {
        while self.queue.pop_front_if(|(queued, _)| *queued <= position).is_some() {}
        let is_unsent = position > self.cursor;
        (self.cursor, self.fed_until) = (self.cursor.max(position), self.fed_until.max(position));
        is_unsent
    }

    /// Returns the session's change from the exchange to the log, unless it is complete.
    fn overlap(&mut self, now: Now) -> Option<&mut Overlap> {
        self.overlap.take_if(|overlap| overlap.is_over(now));
        self.overlap.as_mut()
    }

    fn pop(&mut self) -> Option<(Position, Delivery)> {
        self.queue.pop_front_if(|(_, next)| self.overlap.as_mut().is_none_or(|overlap| overlap.release(next)))
    }
}

impl Client {
    /// Encodes the next logged message, or drops it if it has expired or is denied. Returns `false` if there
    /// is none or it does not fit.
    pub(in crate::clients) fn put_logged(
        &mut self,
        now: Now,
        out: &mut BytesMut,
        counters: &mut ClientsStatus,
    ) -> bool {
        let Some((_, next)) = self.durable.as_ref().and_then(|state| state.queue.front()) else {
            return false;
        };
        let is_expired = next.message.expires_at.is_some_and(|at| at <= now.at);
        let is_denied = !self.permit.may_read(&next.message.topic);
        if !is_expired && !is_denied && (self.window.len() >= WINDOW_MAX || !self.can_send(out, next)) {
            return false;
        }
        let Some((position, delivery)) = self.durable.as_mut().and_then(|state| state.pop()) else {
            return false;
        };
        let (id, before) = (self.window.next_id(), self.window.len());
        if is_expired {
            counters.expired += 1;
        } else if is_denied {
            counters.denied += 1;
        } else {
            self.put(now, out, delivery, counters);
        }
        if let Some(state) = &mut self.durable {
            state.cursor = position;
            state.sent.extend((self.window.len() > before).then_some((id, position)));
        }
        true
    }

    /// Returns whether the record has space for a message that is not in the log, while it is in flight.
    pub(in crate::clients) fn can_inline(&self, next: &Delivery) -> bool {
        let Some(state) = self.durable.as_ref().filter(|_| next.qos > Qos::AtMostOnce) else { return true };
        let inline =
            self.window.iter().filter(|(id, _)| !state.sent.contains_key(id) && !self.is_shared(*id));
        let bytes: usize = inline.filter_map(|(_, delivery)| Some(delivery?.message.bytes())).sum();
        bytes == 0 || bytes + next.message.bytes() <= INLINE_BYTES_MAX
    }

    /// Discards the output that reveals changes which are not saved, because the connection is ending.
    pub(in crate::clients) fn discard_unsaved_output(&mut self) {
        let (Some(state), Some(link)) = (&mut self.durable, &mut self.connection) else { return };
        if state.parked.take().is_some() {
            link.tail = None;
        } else if state.saved == state.version {
            return;
        }
        link.out.clear();
        state.saved = state.version;
    }

    fn retained_places(&self) -> BTreeMap<Filter, (Filter, (String, bool))> {
        let mut bytes = 0;
        let places = self.retained.iter().filter_map(|(filter, cursor)| {
            let searched = cursor.topics.last()?;
            if searched == filter && cursor.place == RetainedPlace::default() {
                return None;
            }
            let place = cursor.place.to_parts();
            bytes += DurableState::filter_bytes([filter, searched].into_iter()) + place.0.len();
            (bytes <= PLACES_BYTES_MAX).then(|| (filter.clone(), (searched.clone(), place)))
        });
        places.collect()
    }

    /// Returns the session's current state. The starts of its subscriptions are not filled in.
    fn to_record(&self, now: Now, exchange: &Exchange, state: &DurableState, owner: Owner) -> Record {
        let subscriptions = exchange.subscriptions(self.subscriber).map(|(filter, options)| {
            let Subscription { qos, id, no_local, retain_as_published } = *options;
            let wants_retained = self.retained.contains_key(filter);
            (
                filter.clone(),
                StoredSubscription { qos, id, no_local, retain_as_published, wants_retained, since: 0 },
            )
        });
        let in_flight = self.window.iter().filter_map(|(id, delivery)| {
            let Some(Delivery { message, qos, ids, retain, .. }) = delivery else {
                return Some((id, InFlight::Release));
            };
            let source = match state.sent.get(&id) {
                Some(position) => Source::Log(*position),
                None if !self.is_shared(id) => Source::Inline(message.to_bytes(now)),
                // The share group assigns the message again.
                None => return None,
            };
            let ids = ids.iter().copied().take(IDS_MAX).collect();
            Some((id, InFlight::Publish { source, qos: *qos, ids, retain: *retain }))
        });
        let is_routed = |id, is_waiting: bool| !state.unrouted.contains(id) && !is_waiting;
        let is_connected = self.connection.is_some();
        let received =
            self.received.iter().map(|(id, it)| (*id, is_routed(id, is_connected && it.waiting.is_some())));
        Record {
            owner,
            user: self.identity.user.clone(),
            is_open: self.identity.is_open,
            expiry: self.session_expiry,
            connected_unix_ms: self.since_unix_ms,
            offline_unix_ms: (!is_connected).then(|| exchange.cluster_time(now).unix_ms),
            backdated_ms: 0,
            will: self.will.as_ref().map(|will| StoredWill::new(now, will)),
            subscriptions: subscriptions.collect(),
            cursor: if state.queue.is_empty() { state.fed_until } else { state.cursor },
            in_flight: in_flight.collect(),
            last_packet_id: self.window.last_id,
            retained_places: self.retained_places(),
            received: received.collect(),
        }
    }
}

impl Clients {
    /// Returns whether to ignore a QoS 1 or 2 delivery from the exchange, because the log has it too.
    pub(in crate::clients) fn awaits_log(&mut self, now: Now, delivery: &Delivery) -> bool {
        let (Some(durable), Some(client)) = (&self.durable, self.registry.get_mut(delivery.to)) else {
            return false;
        };
        if let Some(DurableState { overlap, queue, .. }) = client.durable.as_deref_mut() {
            let Some(overlap) = overlap.as_mut().filter(|overlap| !overlap.is_over(now)) else { return true };
            let is_taken = overlap.takes_forwarded(now, delivery, queue);
            client.wake(&mut self.ready);
            return !is_taken;
        }
        // The message may be logged for another session, and be committed after this one has been adopted.
        if durable.mode.creates_sessions
            && client.session_expiry > 0
            && !WorkerClient::is_reserved(&client.id)
        {
            if client.recent.len() == RECENT_MAX {
                client.recent.pop_front();
            }
            client.recent.push_back(delivery.message.content_hash());
        }
        false
    }

    /// Schedules the write that a packet from a durable session's client needs. Call it before the packet is
    /// handled.
    pub(in crate::clients) fn note_packet(&mut self, now: Now, subscriber: SubscriberId, packet: &Packet) {
        let (Some(durable), Some(client)) = (self.durable.as_deref_mut(), self.registry.get_mut(subscriber))
        else {
            return;
        };
        let Some(state) = &mut client.durable else { return };
        match packet {
            Packet::Publish(publish) if publish.qos == Qos::ExactlyOnce => {
                state.is_republishing = state.unrouted.remove(&publish.id);
                if state.is_republishing {
                    client.received.remove(&publish.id);
                }
            }
            Packet::PubRel(ack) => _ = state.unrouted.remove(&ack.id),
            Packet::Subscribe(_) => state.is_out_of_space = durable.ledger.bytes >= durable.mode.capacity,
            Packet::PubRec(_) | Packet::Unsubscribe(_) => {}
            Packet::PubAck(_) | Packet::PubComp(_) => {
                return durable.schedule.at(now.at + SAVE_DELAY, &client.id);
            }
            _ => return,
        }
        state.version += 1;
        durable.schedule.urgently(&client.id);
        if let Packet::Subscribe(subscribe) = packet {
            let logged = subscribe.filters.iter().filter(|wanted| wanted.qos > Qos::AtMostOnce);
            logged
                .filter_map(|wanted| wanted.filter.as_ref().ok())
                .filter(|filter| client.reads(filter) != Readable::Nothing)
                .for_each(|filter| durable.ledger.expect_filter(filter));
        }
    }

    /// Returns a persistent session's next chunk as output, unless it has to wait for a write.
    pub(in crate::clients) fn send_or_park(
        &mut self,
        now: Now,
        exchange: &Exchange,
        subscriber: SubscriberId,
        chunk: Option<(ConnectionId, Bytes)>,
    ) -> Option<Output> {
        let send = |(connection, bytes)| Output::Send(connection, bytes);
        let (Some(durable), Some(client)) = (self.durable.as_deref_mut(), self.registry.get_mut(subscriber))
        else {
            return chunk.map(send);
        };

        let handovers = client.take_handovers();
        if !handovers.is_empty() {
            durable.handovers.entry(client.id.clone()).or_default().extend(handovers);
        }

        let Some(state) = &mut client.durable else {
            self.adopt(now, exchange, subscriber);
            return chunk.map(send);
        };
        if state.saved == state.version {
            return chunk.map(send);
        }
        state.parked = Some((state.version, chunk?.1));
        durable.schedule.urgently(&client.id);
        None
    }

    /// Makes a persistent session that exists only in memory durable, once it has no messages left.
    pub(in crate::clients) fn adopt(&mut self, now: Now, exchange: &Exchange, subscriber: SubscriberId) {
        let (Some(durable), Some(client)) = (self.durable.as_deref_mut(), self.registry.get_mut(subscriber))
        else {
            return;
        };
        let is_drained =
            durable.mode.creates_sessions && client.mailbox.is_empty() && client.window.len() == 0;
        let is_settled =
            client.gate.is_none() && client.connection.as_ref().is_some_and(|link| !link.is_held);
        if !is_drained || !is_settled || WorkerClient::is_reserved(&client.id) || self.shutdown.is_some() {
            return;
        }
        let has_space = durable.ledger.bytes < durable.mode.capacity && durable.over_quota.is_none();
        let is_unknown =
            durable.ledger.get(&client.id).is_none() && !durable.parting.contains_key(&client.id);
        if !has_space || !is_unknown || !durable.mode.is_current || durable.is_stalled(now) {
            return;
        }
        let filter_bytes =
            DurableState::filter_bytes(exchange.subscriptions(subscriber).map(|(filter, _)| filter));
        if filter_bytes <= FILTER_BYTES_MAX {
            durable.last_epoch += 1;
            let state = DurableState::new(durable.last_epoch, durable.ledger.head);
            let mut overlap = Overlap::default();
            for hash in mem::take(&mut client.recent) {
                overlap.add_delivered(hash);
            }
            client.durable = Some(Box::new(DurableState { filter_bytes, overlap: Some(overlap), ..state }));
            durable.schedule.urgently(&client.id);
        }
    }

    /// Queues a connected client's new messages from the log.
    pub(super) fn feed(&mut self, now: Now, id: &Arc<str>) {
        let (Some(durable), Some(client)) = (self.durable.as_deref_mut(), self.registry.find_mut(id)) else {
            return;
        };
        let (Some(state), Some(session)) = (&mut client.durable, durable.ledger.get(id)) else { return };
        if state.queue.is_empty() {
            state.cursor = state.fed_until;
        }
        let first = session.queue.partition_point(|(position, _)| *position <= state.fed_until);
        for (position, _) in session.queue.range(first..) {
            state.fed_until = *position;
            let Some(logged) = durable.ledger.log.get(*position) else { continue };
            let delivery =
                session.record.delivery(client.subscriber, *position, &logged.message, logged.is_from(id));
            if let Some(delivery) = delivery
                && state.overlap(now).is_none_or(|overlap| overlap.takes_logged(&delivery.message))
            {
                if let Some(seen) = client.seen_retained.as_mut().filter(|_| delivery.message.retain) {
                    seen.add(&delivery.message);
                }
                state.queue.push_back((*position, delivery));
            }
        }
        durable.schedule.at(now.at + SAVE_DELAY, id);
        client.mark_capacity_changed(&mut self.members);
        client.wake(&mut self.ready);
    }

    /// Closes a client's connection if its session has been taken over or has ended.
    pub(super) fn check_ownership(&mut self, now: Now, exchange: &mut Exchange, id: &Arc<str>) {
        let (Some(durable), Some(client)) = (self.durable.as_deref_mut(), self.registry.find_mut(id)) else {
            return;
        };
        let (Some(state), subscriber) = (&mut client.durable, client.subscriber) else { return };
        if !durable.owns(id, state.epoch, state.is_stored) {
            self.counters.taken_over += 1;
            return self.close(now, exchange, subscriber, Reason::SESSION_TAKEN_OVER);
        }
        let Some(session) = durable.ledger.get(id) else { return };
        if session.record.offline_unix_ms.is_some() {
            // Other nodes took this one for dead.
            durable.schedule.urgently(id);
        }
        if !mem::replace(&mut state.is_stored, true) {
            state.overlap.iter_mut().for_each(|overlap| overlap.stored_at = Some(now.at));
            self.schedule_mirror(subscriber);
        }
    }

    pub(super) fn plan_save(&mut self, now: Now, exchange: &Exchange, id: &Arc<str>) -> Option<Step> {
        let (durable, client) = (self.durable.as_deref_mut()?, self.registry.find_mut(id)?);
        if let Some(state) = client.durable.as_mut().filter(|state| state.overlap.is_some()) {
            match state.overlap(now).and_then(|overlap| overlap.ends_at()) {
                Some(at) => durable.schedule.at(at, id),
                None => client.wake(&mut self.ready),
            }
        }
        let (state, link) = (client.durable.as_deref()?, client.connection.as_ref()?);
        let (epoch, version, subscribes) = (state.epoch, state.version, link.subacks.next());
        let has_subscribed = subscribes > link.mirrored_subscribes;
        let mut record = client.to_record(now, exchange, state, durable.owner(epoch));
        durable.keep_subscription_starts(id, &mut record);
        client.durable.as_mut()?.filter_bytes = DurableState::filter_bytes(record.subscriptions.keys());
        let is_logging = durable.unlogged.range((epoch, 0)..=(epoch, u16::MAX)).next().is_some();
        if !has_subscribed
            && !is_logging
            && durable.ledger.get(id).is_some_and(|stored| stored.record == record)
        {
            self.confirm_saved(id, epoch, version, subscribes);
            return None;
        }
        Some(Step::new(Some(record), Action::Save { epoch, version, subscribes }))
    }

    /// Sends the output that has waited for a version. Returns whether SUBACKs wait for that write.
    pub(super) fn confirm_saved(&mut self, id: &str, epoch: u64, version: u64, subscribes: u64) -> bool {
        let Some(client) = self.registry.find_mut(id) else { return false };
        let state = client.durable.as_mut().filter(|state| state.epoch == epoch);
        let (Some(state), Some(link)) = (state, &client.connection) else { return false };
        state.saved = state.saved.max(version);
        if let Some((_, bytes)) = state.parked.take_if(|(needed, _)| *needed <= version) {
            self.closing.push_back(Output::Send(link.id, bytes));
        }
        subscribes > link.mirrored_subscribes
    }

    /// Sends the SUBACKs of a connection's first `subscribes` SUBSCRIBE packets.
    pub(super) fn confirm_subscribes(&mut self, id: &str, epoch: u64, subscribes: u64) {
        let Some(client) = self.registry.find_mut(id) else { return };
        let is_same = client.durable.as_ref().is_some_and(|state| state.epoch == epoch);
        let Some(link) = client.connection.as_mut().filter(|_| is_same) else { return };
        (link.mirrored_subscribes..subscribes).for_each(|number| link.subacks.settle(number));
        link.mirrored_subscribes = link.mirrored_subscribes.max(subscribes);
        client.release();
        client.wake(&mut self.ready);
    }

    /// Sends the CONNACK of a durable session.
    pub(super) fn admit_durable(&mut self, subscriber: SubscriberId) {
        let Some(client) = self.registry.get_mut(subscriber).filter(|client| client.durable.is_some()) else {
            return;
        };
        if let Some(link) = &mut client.connection
            && mem::take(&mut link.is_held)
        {
            self.closing.push_back(Output::Admit(link.id));
        }
        client.wake(&mut self.ready);
    }

    /// Moves a durable session whose connection has ended from the registry to the next write.
    pub(in crate::clients) fn part(&mut self, now: Now, exchange: &mut Exchange, subscriber: SubscriberId) {
        let (Some(durable), Some(client)) = (self.durable.as_deref_mut(), self.registry.get_mut(subscriber))
        else {
            return;
        };
        let Some(state) = client.durable.as_deref() else { return };
        let record = client.to_record(now, exchange, state, durable.owner(state.epoch));
        let is_incomplete = |overlap: &Overlap| {
            client.mailbox.after(0).1.any(|delivery| delivery.qos > Qos::AtMostOnce)
                || overlap.needs_exchange(now)
                || state.has_queued()
        };
        // A session that is being adopted stays in memory, because the log may lack or repeat its messages.
        let stays = state.overlap.as_ref().is_some_and(|it| !it.is_over(now) && is_incomplete(it))
            && durable.owns(&client.id, state.epoch, state.is_stored);
        let record = if stays { Record { expiry: 0, will: None, ..record } } else { record };
        durable.parting.insert(client.id.clone(), Parting { record, is_stored: state.is_stored });
        durable.schedule.urgently(&client.id);
        if !stays {
            client.will = None;
            return self.end_session(now, exchange, subscriber);
        }
        let overlap = client.durable.take().and_then(|state| state.overlap);
        for delivery in overlap.unwrap_or_default().withheld {
            self.counters.overflowed +=
                client.mailbox.push(delivery, usize::MAX, self.settings.queue_bytes_max);
        }
        self.start_offline_timers(now, exchange, subscriber, Duration::ZERO);
    }
}
