//! Handling of CONNECT for durable sessions: a conditional write takes the record over, and the session is
//! then restored from it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use phalanx_topics::{Delivery, Exchange, Filter, Message, Now, Qos, Receipt, RetainedPlace, Subscription};

use super::Durable;
use super::connected::DurableState;
use super::log::Log;
use super::record::{InFlight, Record, Source, StoredSubscription, StoredWill};
use super::steps::{Action, Step};
use crate::WorkerClient;
use crate::access::Readable;
use crate::clients::client::{Client, Received};
use crate::clients::id_conflict::TakeoverStreak;
use crate::clients::migration::PendingConnection;
use crate::clients::retained::Cursor;
use crate::clients::{Clients, ConnectionId, Output};
use crate::codec::{ConnAck, Connect, Reason, refusal};

/// How long a connection waits for its session. It is then refused, so that the client tries another node.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a connection waits for another live node to store the final state of the previous connection.
/// Without that state, acknowledged QoS 1 messages may be sent again. The wait includes the logging of that
/// connection's will, so that the will precedes the new connection's messages.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// A connection that waits for a write to its session's record.
#[derive(Debug)]
pub(super) struct Connecting {
    pending: PendingConnection,
    ack: ConnAck,
    streak: Option<TakeoverStreak>,
    epoch: u64,
    since: Instant,
    is_committed: bool,
}

impl Durable {
    /// Notes that a takeover is committed. Returns whether its connection still waits.
    pub(super) fn confirm_takeover(&mut self, id: &str, epoch: u64) -> bool {
        let connecting = self.connecting.get_mut(id).filter(|connecting| connecting.epoch == epoch);
        connecting.map(|connecting| connecting.is_committed = true).is_some()
    }

    /// Ends the takeover by `connection`, so that its write is not planned again after a conflict. Returns
    /// the connection if it was waiting.
    pub(in crate::clients) fn cancel_takeover(
        &mut self,
        connection: ConnectionId,
        id: &str,
    ) -> Option<PendingConnection> {
        let epoch = self.connecting.get(id).filter(|it| it.pending.connection == connection)?.epoch;
        self.take_connecting(&id.into(), epoch).map(|connecting| connecting.pending)
    }

    /// Removes a waiting connection, and the deadlines that no longer apply.
    fn take_connecting(&mut self, id: &Arc<str>, epoch: u64) -> Option<Connecting> {
        let is_waiting = self.connecting.get(id).is_some_and(|connecting| connecting.epoch == epoch);
        let taken = is_waiting.then(|| self.connecting.remove(id)).flatten();
        let is_outdated = |(_, id, epoch): &mut (Instant, Arc<str>, u64)| {
            self.connecting.get(id).is_none_or(|connecting| connecting.epoch != *epoch)
        };
        while self.connect_deadlines.pop_front_if(|deadline| is_outdated(deadline)).is_some() {}
        // The record may name a connection that is never accepted.
        self.schedule.urgently(id);
        taken
    }
}

impl Clients {
    /// Returns whether a connection must wait for a write, because its client has or gets a durable session.
    pub(in crate::clients) fn needs_record(&self, connect: &Connect) -> bool {
        let (Some(durable), id) = (&self.durable, connect.client_id.as_str()) else { return false };
        let is_known = durable.ledger.get(id).is_some()
            || durable.parting.contains_key(id)
            || durable.connecting.contains_key(id);
        // A session from the registry stays in memory until its queue is empty.
        let is_new = connect.session_expiry > 0 && self.registry.find(id).is_none();
        !WorkerClient::is_reserved(id) && (is_known || (is_new && durable.mode.creates_sessions))
    }

    /// Queues a connection for the write that takes its session over.
    pub(in crate::clients) fn begin_takeover(
        &mut self,
        now: Now,
        pending: PendingConnection,
        ack: ConnAck,
        streak: Option<TakeoverStreak>,
    ) {
        let id: Arc<str> = pending.connect.client_id.as_str().into();
        let Some(durable) = self.durable.as_deref_mut() else { return };
        durable.last_epoch += 1;
        let epoch = durable.last_epoch;
        durable.connect_deadlines.push_back((now.at + CONNECT_TIMEOUT, id.clone(), epoch));
        durable.schedule.urgently(&id);
        let connecting = Connecting { pending, ack, streak, epoch, since: now.at, is_committed: false };
        if let Some(older) = durable.connecting.insert(id, connecting) {
            self.refuse_superseded(&older.pending);
        }
    }

    pub(super) fn plan_takeover(&mut self, now: Now, exchange: &mut Exchange, id: &Arc<str>) -> Option<Step> {
        let durable = self.durable.as_deref_mut()?;
        let connecting = durable.connecting.get(id).filter(|connecting| !connecting.is_committed)?;
        let Connecting { pending: PendingConnection { from, connect, .. }, epoch, since, .. } = connecting;
        let (stored, epoch) = (durable.ledger.get(id).map(|session| &session.record), *epoch);
        let is_held = |record: &Record| {
            let boot = &record.owner.boot;
            let is_will_due = record.will.as_ref().is_some_and(|will| will.delay == 0);
            (record.offline_unix_ms.is_none() || is_will_due)
                && *boot != durable.ledger.me
                && durable.live.contains(boot)
        };
        if stored.is_some_and(is_held) && now.at < *since + RELEASE_TIMEOUT {
            durable.schedule.at(*since + RELEASE_TIMEOUT, id);
            return None;
        }
        let unix_ms = durable.ledger.get(id).map_or(0, |session| session.unix_ms(now));
        let resumed = stored.filter(|record| {
            let is_over = record.ends_unix_ms().is_some_and(|at| at <= unix_ms) || record.expiry == 0;
            let is_ending = durable.ending.get(id) == Some(&record.owner);
            !connect.clean_start && record.user == from.identity.user && !is_over && !is_ending
        });
        let is_durable = resumed.is_some() || (connect.session_expiry > 0 && durable.mode.creates_sessions);
        let is_full = durable.ledger.len() >= self.settings.clients_max
            || durable.ledger.bytes >= durable.mode.capacity;
        if stored.is_none() && (!is_durable || self.registry.find(id).is_some()) {
            self.finish_takeover(now, exchange, id, epoch, false);
            return None;
        }
        if stored.is_none() && (is_full || durable.over_quota.is_some()) {
            let text = "refused a persistent session because the cluster state has no space for it";
            self.refuse_takeover(now, id, epoch, Reason::QUOTA_EXCEEDED, text);
            return None;
        }
        let (owner, cursor) = (durable.owner(epoch), stored.map(|record| record.cursor).unwrap_or_default());
        let fresh = || Record::new(owner.clone(), cursor.max(durable.ledger.head));
        let expiry_max = u32::try_from(self.settings.session_expiry_max.as_secs()).unwrap_or(u32::MAX);
        let record = is_durable.then(|| Record {
            owner: owner.clone(),
            user: from.identity.user.clone(),
            is_open: from.identity.is_open,
            expiry: connect.session_expiry.min(expiry_max),
            connected_unix_ms: now.unix_ms,
            offline_unix_ms: None,
            backdated_ms: 0,
            will: connect.will.as_ref().map(|will| StoredWill::new(now, will)),
            ..resumed.cloned().unwrap_or_else(fresh)
        });
        // The end of a session cuts the delay of its will short.
        let is_delayed = |record: &&Record| record.will_unix_ms().is_some_and(|at| at > unix_ms);
        let will_of = stored.filter(is_delayed).filter(|_| resumed.is_none()).cloned().map(Box::new);
        let action = Action::Connect { epoch, is_resumed: resumed.is_some(), is_new: stored.is_none() };
        Some(Step { record, action, will_of })
    }

    fn refuse_takeover(&mut self, now: Now, id: &Arc<str>, epoch: u64, reason: Reason, text: &'static str) {
        let Some(connecting) = self.durable.as_mut().and_then(|it| it.take_connecting(id, epoch)) else {
            return;
        };
        let mut out = BytesMut::new();
        self.refusals.record(now, text, id, &connecting.pending.from.address);
        refusal(&mut out, connecting.pending.connect.version, reason, None);
        self.closing.push_back(Output::Close(connecting.pending.connection, out.freeze()));
    }

    /// Refuses the connections that have waited too long, or all of them if the node is stopping.
    pub(in crate::clients) fn expire_takeovers(&mut self, now: Now) {
        while let Some((at, id, epoch)) =
            self.durable.as_ref().and_then(|it| it.connect_deadlines.front()).cloned()
            && (at <= now.at || self.shutdown.is_some())
        {
            let text = "refused a client because this node cannot store its session; see `phalanx state`";
            self.refuse_takeover(now, &id, epoch, Reason::SERVER_UNAVAILABLE, text);
        }
    }

    /// Accepts a connection after its write, unless another connection has taken the session since.
    pub(super) fn finish_takeover(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        id: &Arc<str>,
        epoch: u64,
        is_resumed: bool,
    ) {
        let Some(connecting) = self.durable.as_mut().and_then(|it| it.take_connecting(id, epoch)) else {
            return;
        };
        let Connecting { pending, mut ack, streak, .. } = connecting;
        // An interrupted adoption has left the session in memory, and its record has been deleted since.
        if self.durable.as_ref().is_some_and(|durable| durable.ledger.get(id).is_none())
            && let Some(client) = self.registry.find_mut(id)
        {
            if client.outbound.is_some() || client.gate.is_some() {
                return self.refuse_superseded(&pending);
            }
            return self.serve(now, exchange, pending, ack, None);
        }
        if let Some(stale) = self.registry.find(id) {
            self.close(now, exchange, stale, Reason::SESSION_TAKEN_OVER);
            self.end_session(now, exchange, stale);
        }
        let Some(durable) = self.durable.as_deref_mut() else { return };
        if !durable.owns(id, epoch, is_resumed) {
            return self.refuse_superseded(&pending);
        }
        let PendingConnection { connection, from, connect } = pending;
        let (record, mut routes) = (durable.ledger.get(id).map(|session| &session.record), None);
        let subscriber = self.registry.insert(|subscriber| {
            let mut client = Client::new(subscriber, id.clone(), from.identity.clone(), &self.access);
            client.takeover_streak = streak;
            routes = record.and_then(|record| client.restore(now, exchange, record, &durable.ledger.log));
            client
        });
        for (filter, _) in exchange.subscriptions(subscriber) {
            self.sys.subscribe(now, subscriber, filter);
        }
        let connected_unix_ms = record.map(|record| record.connected_unix_ms);
        durable.announcing.extend(routes.map(|receipt| (receipt, subscriber)));
        ack.session_present = is_resumed;
        // The will names its connection by the time in the record.
        let then = Now { unix_ms: connected_unix_ms.unwrap_or(now.unix_ms), ..now };
        self.attach(then, connection, subscriber, from, connect, ack);
        self.feed(now, id);
        if routes.is_none() {
            self.admit_durable(subscriber);
        }
    }

    /// Sends the CONNACK that has waited for `receipt`, so that QoS 0 messages reach the client after it.
    pub(in crate::clients) fn handle_durable_routes(&mut self, receipt: Receipt) {
        if let Some(subscriber) =
            self.durable.as_mut().and_then(|durable| durable.announcing.remove(&receipt))
        {
            self.admit_durable(subscriber);
        }
    }
}

impl Client {
    /// Restores a session from its record. Returns the receipt of its routes, if other nodes lack them.
    fn restore(&mut self, now: Now, exchange: &mut Exchange, record: &Record, log: &Log) -> Option<Receipt> {
        let mut state = DurableState::new(record.owner.epoch, record.cursor);
        (state.is_stored, state.filter_bytes) =
            (true, DurableState::filter_bytes(record.subscriptions.keys()));
        for (id, packet) in &record.in_flight {
            let InFlight::Publish { source, qos, ids, retain } = packet else {
                self.window.restore(*id, None);
                continue;
            };
            let message = match source {
                Source::Log(position) => {
                    state.sent.insert(*id, *position);
                    log.get(*position).map(|logged| logged.message.clone())
                }
                Source::Inline(bytes) => Message::from_bytes(now, bytes).map(Arc::new),
            };
            // The client may hold the packet ID of a QoS 2 message that is gone, so the ID is released.
            if message.is_some() || *qos == Qos::ExactlyOnce {
                let (to, qos, ids, retain) = (self.subscriber, *qos, ids.clone(), *retain);
                self.window.restore(*id, message.map(|message| Delivery { to, message, qos, ids, retain }));
            }
        }
        self.window.last_id = record.last_packet_id;
        for (id, is_routed) in &record.received {
            self.received.insert(*id, Received { waiting: None, connection: ConnectionId(u64::MAX) });
            state.unrouted.extend((!is_routed).then_some(*id));
        }
        self.durable = Some(Box::new(state));
        let subscriptions = record.subscriptions.iter();
        let routes = subscriptions
            .fold(None, |last, (filter, stored)| self.resubscribe(now, exchange, filter, stored).or(last));
        for (filter, (searched, place)) in &record.retained_places {
            // The search starts over if the access rules have changed its filters.
            if let Some(cursor) = self.retained.get_mut(filter)
                && let Some(index) = cursor.topics.iter().position(|topics| topics == searched)
            {
                cursor.topics.truncate(index + 1);
                cursor.place = RetainedPlace::from_parts(place.clone());
            }
        }
        routes
    }

    /// Restores a subscription. It stays even if the rules deny it now, because messages are checked anyway.
    fn resubscribe(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        filter: &Filter,
        stored: &StoredSubscription,
    ) -> Option<Receipt> {
        let StoredSubscription { qos, id, no_local, retain_as_published, wants_retained, .. } = *stored;
        let readable = self.reads(filter);
        self.record_coverage(&readable);
        self.note_subscription(now.at);
        self.retained_read_at.get_or_insert(now.at);
        self.subscriptions += 1;
        if filter.shared().is_some() {
            self.sharing.get_or_insert_default();
        } else if wants_retained && readable != Readable::Nothing {
            let topics =
                if let Readable::Partly(allowed) = readable { allowed } else { vec![filter.clone()] };
            self.retained.insert(filter.clone(), Cursor { topics, qos, id, place: RetainedPlace::default() });
        }
        let options = Subscription { qos, id, no_local, retain_as_published };
        exchange.subscribe(now, self.subscriber, filter, options).waiting
    }
}
