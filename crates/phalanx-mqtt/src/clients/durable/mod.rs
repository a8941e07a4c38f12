//! Durable sessions, which are stored in the cluster state together with their QoS 1 and 2 messages.
//!
//! Every node keeps a copy of all session records and of the message log (`ledger`, `log`). A durable session
//! is in the registry only while its client is connected to this node (`connected`). The node has one
//! transaction in flight (`round`), which carries its messages and its changes to records (`steps`). The
//! manual's page on the design of MQTT gives the reasons.

mod connected;
mod group_queue;
mod groups;
mod ledger;
mod log;
mod overlap;
mod record;
mod round;
mod schedule;
mod share;
mod steps;
mod takeover;

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use phalanx_base::sorted::{SharedSort, SortedMap, SortedSet};
use phalanx_base::{Boot, planted};
use phalanx_topics::{Exchange, Message, Now, Qos, Receipt, SubscriberId, Subscription, TopicName};

pub(super) use self::connected::DurableState;
use self::ledger::{Ledger, Session};
use self::record::{Owner, Position, Record};
use self::round::{Append, Round, Withdrawn};
use self::schedule::Schedule;
use self::steps::Action;
use self::takeover::Connecting;
use super::shared::Handover;
use super::{ClientInfo, Clients, ClientsStatus};

/// How long writes may fail before the node reports it and refuses the messages that it would have to log.
/// A leader election takes less time.
const STALLED_AFTER: Duration = Duration::from_secs(8);

/// The delay before unneeded messages are trimmed, so that one transaction trims many.
const TRIM_DELAY: Duration = Duration::from_millis(500);

/// The same delay on all but the first live node. They trim too, in case that node cannot write.
const STANDBY_TRIM_DELAY: Duration = Duration::from_secs(30);

/// The member that stands for the durable members of a share group, so that the group exists while
/// they are offline. It never has capacity, and no client has this ID.
const OFFLINE_MEMBER: SubscriberId = SubscriberId(u64::MAX - 3);

/// A key of the cluster state that has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredEntry {
    /// The key.
    pub key: String,
    /// The key's revision and value, or `None` if it was deleted.
    pub stored: Option<(u64, Bytes)>,
}

/// A transaction on the cluster state. Report its outcome to [`Clients::handle_stored`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StateWrite {
    /// The revision that each key must have, or `None` if it must be absent.
    pub conditions: Vec<(String, Option<u64>)>,
    /// The new value of each key, or `None` to delete it.
    pub changes: Vec<(String, Option<Bytes>)>,
}

/// The definite outcome of a [`StateWrite`]. Unless it is `Committed`, the write never takes effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteResult {
    /// The write has this revision, and its changes have been reported.
    Committed(u64),
    /// A condition does not hold.
    Conflict,
    /// The cluster state has reached its quota.
    Full,
    /// There is no quorum, or the node cannot use its replica.
    Failed,
}

/// The condition of the node's replica of the cluster state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StorageMode {
    /// Whether the replica has caught up since the node started. Until then, a missing record proves nothing.
    pub is_current: bool,
    /// Whether a storage error has stopped the replica, and it has not caught up since.
    pub is_behind: bool,
    /// Until when the replica is sure to have every acknowledged subscription, or `None` if that is always so.
    /// After this time, the node logs every QoS 1 and 2 message.
    pub lease: Option<Instant>,
    /// Whether new persistent sessions become durable on this node.
    pub creates_sessions: bool,
    /// Whether the cluster is strict, and the node has been without a quorum for longer than an election takes.
    pub lacks_required_quorum: bool,
    /// The limit on the size of the log in bytes. The same limit applies to all session records together.
    pub capacity: usize,
}

/// The final state of a session whose connection has ended, until it is committed.
#[derive(Debug)]
struct Parting {
    record: Record,
    is_stored: bool,
}

#[derive(Debug)]
pub(super) struct Durable {
    mode: StorageMode,
    ledger: Ledger,
    groups: groups::Groups,
    /// The live control nodes, sorted.
    live: Vec<Boot>,
    has_majority: bool,
    /// When this node first saw that a process with connected clients is gone.
    absent_since: SortedMap<Boot, Instant>,
    connecting: SortedMap<Arc<str>, Connecting>,
    /// The deadlines of `connecting` in order, each with its epoch. Some may be outdated.
    connect_deadlines: VecDeque<(Instant, Arc<str>, u64)>,
    /// The resumed sessions whose CONNACK waits until the other nodes have their routes.
    announcing: SortedMap<Receipt, SubscriberId>,
    parting: SortedMap<Arc<str>, Parting>,
    /// The sessions that an operator has ended, until their records are deleted.
    ending: SortedMap<Arc<str>, Owner>,
    /// The sessions whose wills have been published, until their records show that.
    fired: SortedMap<Arc<str>, Owner>,
    schedule: Schedule,
    appends: VecDeque<Append>,
    append_bytes: usize,
    /// The last withdrawn message with the retain flag on each topic, and when to decide whether to log them.
    withdrawn_retained: SortedMap<TopicName, Withdrawn>,
    withdrawn_due: Option<Instant>,
    /// The epochs and packet IDs of the QoS 2 messages in `appends`. A record gets such an ID only with the
    /// message, or a resent message would be discarded as a duplicate of one that was never logged.
    unlogged: SortedSet<(u64, u16)>,
    trim_at: Option<Instant>,
    /// The queues that may be shortened, or none while the log has plenty of space.
    offline: share::OfflineQueues,
    /// The shared QoS 2 messages that no committed record has yet, by client ID.
    handovers: SortedMap<Arc<str>, Vec<Handover>>,
    round: Option<Round>,
    /// The number of transactions that this node has planned.
    turn: u64,
    /// The committed steps that wait for the other live nodes to apply them, by revision.
    replicating: SortedMap<u64, Vec<(Arc<str>, Action)>>,
    /// The number of transactions in a row that have failed.
    failures: u32,
    retry_at: Option<Instant>,
    /// How many transactions in a row exceeded the quota, and until when later ones leave out changes.
    over_quota: Option<(u32, Instant)>,
    /// Since when this node has had something to write and no success.
    pending_since: Option<Instant>,
    last_epoch: u64,
    last_serial: u64,
}

impl Durable {
    fn owner(&self, epoch: u64) -> Owner {
        Owner { boot: self.ledger.me.clone(), epoch }
    }

    /// Returns whether the connection with this epoch may still write the session's record.
    fn owns(&self, id: &str, epoch: u64, is_stored: bool) -> bool {
        let Some(Session { record: Record { owner, .. }, .. }) = self.ledger.get(id) else {
            return !is_stored;
        };
        (owner.epoch == epoch && owner.boot == self.ledger.me) || planted!("mqtt-write-without-epoch")
    }

    /// Returns whether this node lists a session, publishes its will and expires it. That falls to the node
    /// where the client was last connected, or to the first live node while that one is down.
    fn is_responsible(&self, record: &Record) -> bool {
        let last = self.live.iter().find(|boot| boot.node == record.owner.boot.node);
        last.or(self.live.first()).is_none_or(|boot| boot.node == self.ledger.me.node)
    }

    pub(super) fn mode(&self) -> StorageMode {
        self.mode
    }

    /// Returns whether `message` is the last retained message that the log has brought on its topic.
    pub(super) fn has_logged(&self, message: &Message) -> bool {
        self.ledger.last_retained.get(&message.topic) == Some(&message.content_hash())
    }

    /// Returns whether the node has failed to reach a quorum for the duration of a lease.
    pub(super) fn has_lost_lease(&self, now: Now) -> bool {
        self.mode.lease.is_some_and(|until| until <= now.at)
    }

    fn is_stalled(&self, now: Now) -> bool {
        self.pending_since.is_some_and(|since| since + STALLED_AFTER <= now.at)
    }

    /// Returns whether other nodes may have stored subscriptions that this node's stopped replica lacks.
    fn may_miss_subscriptions(&self) -> bool {
        self.mode.is_behind && self.live.len() > 1
    }

    /// Returns whether a message needs no storage if it matches no subscription in the replica.
    fn knows_subscriptions(&self, now: Now) -> bool {
        self.mode.is_current && !self.may_miss_subscriptions() && !self.has_lost_lease(now)
    }

    fn stored_bytes(&self) -> usize {
        self.ledger.log.bytes + self.groups.bytes
    }

    fn is_log_full(&self) -> bool {
        self.stored_bytes() + self.append_bytes >= self.mode.capacity
    }

    /// Schedules the sessions and the trimming for which this node may have become responsible.
    fn review(&mut self, now: Now) {
        self.groups.review();
        let own = self.ledger.after(None).filter(|session| self.is_responsible(&session.record));
        for id in own.map(|session| session.id.clone()).collect::<Vec<_>>() {
            self.schedule.at(now.at, &id);
        }
        self.schedule_trim(now);
    }

    fn schedule_trim(&mut self, now: Now) {
        let is_first = self.live.first().is_none_or(|boot| boot.node == self.ledger.me.node);
        let is_urgent = self.needs_space(0);
        let delay = if is_urgent { Duration::ZERO } else { TRIM_DELAY };
        let at = now.at + if is_first { delay } else { STANDBY_TRIM_DELAY };

        let is_due = !self.ledger.log.candidates.is_empty() || (is_urgent && self.has_long_offline_session());
        self.trim_at = is_due.then(|| self.trim_at.map_or(at, |earlier| earlier.min(at)));
    }
}

#[doc(hidden)]
impl Clients {
    /// Enables durable sessions on the control node `me`. `key` is the key of the node's [`Exchange`].
    pub fn enable_storage(&mut self, now: Now, me: Boot, key: [u8; 16]) {
        // Serials must differ between processes, and must not reveal the seed.
        let mut hasher = DefaultHasher::new();
        (self.seed, &me).hash(&mut hasher);
        self.durable = Some(Box::new(Durable {
            mode: StorageMode::default(),
            ledger: Ledger::new(me, key),
            groups: groups::Groups::default(),
            live: Vec::new(),
            has_majority: false,
            absent_since: SortedMap::new(),
            connecting: SortedMap::new(),
            connect_deadlines: VecDeque::new(),
            announcing: SortedMap::new(),
            parting: SortedMap::new(),
            ending: SortedMap::new(),
            fired: SortedMap::new(),
            schedule: Schedule::default(),
            appends: VecDeque::new(),
            append_bytes: 0,
            withdrawn_retained: SortedMap::new(),
            withdrawn_due: None,
            unlogged: SortedSet::new(),
            trim_at: None,
            offline: share::OfflineQueues::default(),
            handovers: SortedMap::new(),
            round: None,
            turn: 0,
            replicating: SortedMap::new(),
            failures: 0,
            retry_at: None,
            over_quota: None,
            pending_since: Some(now.at),
            last_epoch: 0,
            last_serial: hasher.finish() >> 1,
        }));
    }

    /// Applies changes to the local replica, and then the outcome of the last [`StateWrite`], if it has one.
    ///
    /// Returns a revision if clients wait for the other live nodes to apply it. Pass it to
    /// [`handle_replicated`](Self::handle_replicated) once they have, or after a timeout.
    pub fn handle_stored(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        mode: StorageMode,
        entries: Vec<StoredEntry>,
        result: Option<WriteResult>,
    ) -> Option<u64> {
        let durable = self.durable.as_deref_mut()?;
        if mode.is_current && !durable.mode.is_current {
            durable.pending_since = None;
        }
        let is_backlog = !durable.mode.is_current || durable.mode.is_behind;
        if durable.has_lost_lease(now) {
            durable.postpone_withdrawn_retained(now);
        }
        durable.mode = mode;
        self.quarantine.note_lease(now, mode.lease);
        durable.groups.apply(now, &entries, is_backlog);
        let applied = durable.ledger.apply(now, &self.settings, entries, is_backlog);
        durable.measure_offline_queues();
        if durable.needs_space(0) && durable.can_make_space() {
            durable.groups.review();
        }
        durable.schedule_trim(now);

        for group in &applied.groups {
            if durable.ledger.groups.contains_key(group) {
                let options = Subscription { qos: Qos::ExactlyOnce, ..Subscription::default() };
                exchange.subscribe(now, OFFLINE_MEMBER, group, options);
            } else {
                exchange.unsubscribe(OFFLINE_MEMBER, group);
            }
            exchange.set_group_stored(group, durable.ledger.groups.contains_key(group));
            durable.groups.open(group);
        }
        applied.changed.iter().for_each(|id| self.handle_record(now, exchange, id));
        applied.dropped.iter().for_each(|(id, position)| self.count_dropped(now, id, *position));
        applied.fed.iter().for_each(|id| self.feed(now, id));
        let revision = result.and_then(|result| self.finish_round(now, exchange, result));
        self.correct_logged_wills(now, exchange);
        self.review_cut_off(now, exchange);
        revision
    }

    /// Returns whether a session that was [kicked](Self::kick) has yet to be deleted from the cluster state.
    #[must_use]
    pub fn is_ending(&self, id: &str) -> bool {
        self.durable.as_ref().is_some_and(|durable| durable.ending.contains_key(id))
    }

    /// Returns the [`status`](Self::status), including the durable sessions of offline clients and the log.
    #[must_use]
    pub fn status_with_storage(&self, now: Now) -> ClientsStatus {
        let status = self.status();
        let Some(durable) = &self.durable else { return status };
        ClientsStatus {
            clients: status.clients + self.offline_sessions(None).count(),
            durable_sessions: durable.ledger.len(),
            log_bytes: durable.stored_bytes(),
            log_capacity: durable.mode.capacity,
            cannot_persist: self.cannot_persist(now),
            ..status
        }
    }

    /// Returns whether the log is full, the replica has stopped, or writes have been failing for longer than
    /// an election takes.
    #[must_use]
    pub fn cannot_persist(&self, now: Now) -> bool {
        let durable = self.durable.as_ref();
        durable.is_some_and(|it| {
            let is_full = it.mode.is_current && it.is_log_full() && !it.is_making_space();
            it.is_stalled(now) || it.may_miss_subscriptions() || is_full
        })
    }
}

impl Clients {
    pub(super) fn update_durable_peers(&mut self, now: Now, live: &[Boot], has_majority: bool) {
        let Some(durable) = self.durable.as_deref_mut() else { return };
        durable.live = live.to_vec();
        durable.live.shared_sort();
        durable.has_majority = has_majority;
        durable.absent_since.retain(|boot, _| has_majority && !live.contains(boot));
        durable.review(now);
    }

    /// Deducts the time that passed before this node read a backlog, once its wall clock can be trusted.
    pub(super) fn apply_stored_times(&mut self, now: Now, exchange: &Exchange) {
        let durable = self.durable.as_deref_mut().filter(|it| it.ledger.has_backlog && it.mode.is_current);
        let Some(durable) = durable else { return };
        if exchange.is_time_confirmed() || (durable.live.len() == 1 && durable.has_majority) {
            durable.ledger.apply_stored_times(exchange.cluster_time(now));
            durable.groups.apply_stored_times(exchange.cluster_time(now));
            durable.review(now);
        }
    }

    /// Reacts to a changed or deleted record.
    fn handle_record(&mut self, now: Now, exchange: &mut Exchange, id: &Arc<str>) {
        self.check_ownership(now, exchange, id);
        let Some(durable) = self.durable.as_deref_mut() else { return };
        let record = durable.ledger.get(id).map(|session| &session.record);
        let is_attended =
            |record: &Record| record.offline_unix_ms.is_none() && record.owner.boot == durable.ledger.me;
        let is_due = record.is_some_and(|record| durable.is_responsible(record) && !is_attended(record));
        if durable.ending.get(id) != record.map(|record| &record.owner) {
            durable.ending.remove(id);
        }
        if durable.fired.get(id)
            != record.filter(|it| it.will_unix_ms().is_some()).map(|record| &record.owner)
        {
            durable.fired.remove(id);
        }
        if durable.connecting.contains_key(id) {
            durable.schedule.urgently(id);
        } else if is_due {
            durable.schedule.at(now.at, id);
        } else if record.is_none() {
            durable.schedule.cancel(id);
        }
    }

    /// Counts a message that was dropped from a full queue, unless it was sent.
    fn count_dropped(&mut self, now: Now, id: &str, position: Position) {
        let Some(durable) = self.durable.as_deref_mut() else { return };
        let Some(session) = durable.ledger.get(id) else { return };
        let is_reported_here = match self.registry.find_mut(id).and_then(|client| client.durable.as_mut()) {
            Some(state) => state.drop_until(position),
            None => durable.is_responsible(&session.record),
        };

        // Every node counts for an offline session, because its client may return through any of them.
        if (is_reported_here || session.is_offline())
            && let Some(session) = durable.ledger.get_mut(id)
        {
            session.dropped += 1;
        }
        if is_reported_here {
            self.counters.overflowed += 1;
            self.refusals.record(now, super::refusals::QUEUE_FULL, id, &"");
        }
    }

    /// Ends a durable session for which this node is responsible. Returns whether there is one.
    pub(super) fn end_durable(&mut self, id: &str) -> bool {
        let Some(durable) = self.durable.as_deref_mut() else { return false };
        let Some(session) = durable.ledger.get(id).filter(|session| durable.is_responsible(&session.record))
        else {
            return false;
        };
        durable.ending.insert(session.id.clone(), session.record.owner.clone());
        durable.schedule.urgently(&session.id);
        true
    }

    /// Ends the durable sessions of revoked clients.
    pub(super) fn end_revoked_durable(&mut self) {
        let sessions = self.durable.iter().flat_map(|durable| durable.ledger.after(None));
        let revoked = sessions.filter(|it| self.access.rules.is_revoked(&it.id, &it.record.identity()));
        for id in revoked.map(|session| session.id.clone()).collect::<Vec<_>>() {
            self.end_durable(&id);
        }
    }

    /// Returns the durable sessions without a connection for which this node is responsible, in client ID
    /// order after `after`.
    fn offline_sessions<'a>(&'a self, after: Option<&'a str>) -> impl Iterator<Item = &'a Session> {
        let all = self.durable.iter().flat_map(move |durable| durable.ledger.after(after));
        all.filter(|session| self.is_listed(session))
    }

    fn is_listed(&self, session: &Session) -> bool {
        self.durable.as_ref().is_some_and(|durable| durable.is_responsible(&session.record))
            && self.registry.find(&session.id).is_none()
    }

    /// Adds the durable sessions to a page of at most `max` clients from the registry.
    pub(super) fn list_durable(&self, after: Option<&str>, max: usize, page: &mut Vec<ClientInfo>) {
        page.iter_mut().for_each(|info| self.complete_info(info));
        page.extend(self.offline_sessions(after).take(max).map(|it| self.offline_info(it)));
        page.shared_sort_by(|one, other| one.id.cmp(&other.id));
        page.truncate(max);
    }

    /// Completes the summary of a client from the registry, or returns that of its offline durable session.
    pub(super) fn find_durable(&self, id: &str, mut info: Option<ClientInfo>) -> Option<ClientInfo> {
        info.iter_mut().for_each(|info| self.complete_info(info));
        info.or_else(|| {
            self.durable
                .as_ref()?
                .ledger
                .get(id)
                .filter(|it| self.is_listed(it))
                .map(|it| self.offline_info(it))
        })
    }

    fn complete_info(&self, info: &mut ClientInfo) {
        let client = self.registry.find(&info.id).and_then(|subscriber| self.registry.get(subscriber));
        let session = self.durable.as_ref().and_then(|durable| durable.ledger.get(&info.id));
        if let (Some(state), Some(session)) = (client.and_then(|client| client.durable.as_ref()), session) {
            info.queued += state.queue.len();
            info.queued_bytes += state.queue.iter().map(|(_, it)| it.message.bytes()).sum::<usize>();
            info.dropped += session.dropped;
            info.is_durable = true;
            info.is_held = self.durable.as_ref().is_some_and(|durable| durable.is_held(session));
        }
    }

    /// Returns the number of changes that a stopping node has yet to commit.
    pub(super) fn unsaved_changes(&self) -> usize {
        self.durable.as_ref().map_or(0, |durable| {
            let round = usize::from(durable.round.is_some() || durable.groups.schedule.has_urgent());
            durable.parting.len() + durable.fired.len() + durable.appends.len() + round
        })
    }

    /// Returns when a connection times out, or a write may be due.
    pub(super) fn durable_timeout(&self) -> Option<Instant> {
        let durable = self.durable.as_ref()?;
        let connect = durable.connect_deadlines.front().map(|(at, ..)| *at);
        connect.into_iter().chain(durable.next_write()).min()
    }

    fn offline_info(&self, session: &Session) -> ClientInfo {
        ClientInfo {
            id: session.id.to_string(),
            user: session.record.user.clone(),
            connection: None,
            connected_unix_ms: None,
            session_expiry: session.record.expiry,
            subscriptions: session.record.subscriptions.len(),
            queued: session.queue.len(),
            queued_bytes: session.queue_bytes,
            in_flight: session.record.in_flight.len(),
            dropped: session.dropped,
            is_durable: true,
            is_held: self.durable.as_ref().is_some_and(|durable| durable.is_held(session)),
        }
    }
}
