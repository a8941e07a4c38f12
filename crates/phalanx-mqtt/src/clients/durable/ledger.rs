//! A node's copy of all durable sessions. Queues are not stored: every node derives them from the session
//! records and the log.

use std::collections::VecDeque;
use std::mem;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;
use std::time::Instant;

use phalanx_base::Boot;
use phalanx_base::sorted::{Entry, SharedSort, SortedMap, SortedSet};
use phalanx_topics::{Filter, FilterIndex, Now, SubscriberId, TopicName};

use super::StoredEntry;
use super::log::Log;
use super::record::{CHUNKS, Position, Record, SESSIONS, decode};
use crate::clients::ClientSettings;

/// The maximum number of topics in [`Ledger::last_retained`]. A forgotten one only risks a repeated retained message.
const LAST_RETAINED_MAX: usize = 65_536;

/// The maximum number of expected filters. Further subscriptions take effect only with their SUBACK.
const EXPECTED_MAX: usize = 256;

/// Messages that sessions have lost from their queues.
pub(super) type Dropped = Vec<(Arc<str>, Position)>;

#[derive(Debug)]
pub(super) struct Session {
    pub(super) id: Arc<str>,
    pub(super) record: Record,
    revision: u64,
    bytes: usize,
    /// Whether this process took the session over last.
    is_local: bool,
    /// The matching messages after the record's cursor, each with its size.
    pub(super) queue: VecDeque<(Position, usize)>,
    pub(super) queue_bytes: usize,
    /// The logged messages that the record has in flight, except those that this node has dropped.
    in_flight: VecDeque<Position>,
    /// The number of messages that this node has counted as dropped from the queue.
    pub(super) dropped: u64,
    /// When this node read that the client is offline, and the time then by the clock that dated the record.
    clock: Option<(Instant, u64)>,
    /// Whether that was in a backlog, so that `clock` is slow by an unknown time.
    is_backlog: bool,
}

impl Session {
    /// Returns the time with which to compare an offline session's deadlines. It advances with the monotonic
    /// clock, so that no node's wall clock can end the session early.
    pub(super) fn unix_ms(&self, now: Now) -> u64 {
        self.clock.map_or(0, |(at, unix_ms)| {
            unix_ms.saturating_add(now.at.saturating_duration_since(at).as_millis() as u64)
        })
    }

    pub(super) fn is_offline(&self) -> bool {
        self.record.offline_unix_ms.is_some()
    }

    /// Returns whether a message that arrives while the client is offline displaces another by their number. A longer
    /// queue from the time of the connection does not count, so a client that moves to another node loses nothing.
    fn has_too_many(&self, messages_max: usize) -> bool {
        let backlog = self.queue.partition_point(|(position, _)| position.revision <= self.revision);
        let uncounted = if backlog > messages_max { backlog } else { 0 };
        self.queue.len() - uncounted >= messages_max
    }

    /// Returns the size of the messages that the session keeps in the log.
    fn logged_bytes(&self, log: &Log) -> usize {
        self.queue_bytes + self.in_flight.iter().map(|position| log.message_bytes(*position)).sum::<usize>()
    }

    /// Forgets the `deleted` messages, and adds those that the session had to `dropped`.
    fn drop_deleted(&mut self, deleted: &SortedSet<Position>, log: &mut Log, dropped: &mut Dropped) {
        let mut keeps = |position: &Position| {
            let is_deleted = deleted.contains(position);
            if is_deleted {
                log.unpin(*position);
                dropped.push((self.id.clone(), *position));
            }
            !is_deleted
        };

        self.in_flight.retain(&mut keeps);
        self.queue.retain(|(position, _)| keeps(position));
        self.queue_bytes = self.queue.iter().map(|(_, bytes)| bytes).sum();
    }

    /// Drops the oldest messages, beginning with those in flight, until the session keeps at most `bytes_max` in the log.
    fn shorten(&mut self, bytes_max: usize, log: &mut Log, dropped: &mut Dropped) {
        let mut bytes = self.logged_bytes(log);
        while bytes > bytes_max
            && let Some(oldest) = self.in_flight.pop_front()
        {
            bytes -= log.message_bytes(oldest);
            log.unpin(oldest);
            dropped.push((self.id.clone(), oldest));
        }

        while self.queue_bytes > bytes_max
            && let Some(oldest) = self.pop(log)
        {
            dropped.push((self.id.clone(), oldest));
        }
    }

    fn pop(&mut self, log: &mut Log) -> Option<Position> {
        let (position, bytes) = self.queue.pop_front()?;
        self.queue_bytes -= bytes;
        log.unpin(position);
        Some(position)
    }

    /// Removes the queued messages that the subscriptions no longer take.
    fn refilter(&mut self, log: &mut Log) {
        let (id, record) = (&self.id, &self.record);
        self.queue.retain(|(position, _)| {
            let is_taken = log.get(*position).is_some_and(|logged| {
                record.delivery(SubscriberId(0), *position, &logged.message, logged.is_from(id)).is_some()
            });
            if !is_taken {
                log.unpin(*position);
            }
            is_taken
        });
        self.queue_bytes = self.queue.iter().map(|(_, bytes)| bytes).sum();
    }
}

/// The effects of [`Ledger::apply`].
#[derive(Debug, Default)]
pub(super) struct Applied {
    /// The sessions whose records have changed or were deleted.
    pub(super) changed: Vec<Arc<str>>,
    /// The sessions with new messages whose clients may be connected to this process.
    pub(super) fed: SortedSet<Arc<str>>,
    /// The messages that were dropped from full queues.
    pub(super) dropped: Dropped,
    /// The share groups that have gained their first durable member or lost their last one.
    pub(super) groups: SortedSet<Filter>,
    /// Whether the queues must be rebuilt because the changes are out of log order. That can happen when two forks of
    /// the cluster state merge.
    is_reordered: bool,
}

#[derive(Debug)]
pub(super) struct Ledger {
    pub(super) me: Boot,
    sessions: SortedMap<SubscriberId, Session>,
    slots: SortedMap<Arc<str>, SubscriberId>,
    last_slot: u64,
    /// The revisions of the records that cannot be decoded. A client that connects replaces its record.
    unreadable: SortedMap<Arc<str>, u64>,
    index: FilterIndex,
    /// The filters of local subscriptions that are not committed yet, oldest first. They are in `index` under
    /// slots without a session.
    pub(super) expected: VecDeque<(SubscriberId, Filter)>,
    /// The number of durable members of each share group.
    pub(super) groups: SortedMap<Filter, usize>,
    pub(super) log: Log,
    /// The last position that this node has seen.
    pub(super) head: Position,
    /// The topics whose last retained message in the log is a new will, each with its `Logged::will_of`.
    pub(super) last_wills: SortedMap<TopicName, (u64, u64)>,
    /// The content hash of the last retained message in the log, for recent topics.
    pub(super) last_retained: SortedMap<TopicName, u64>,
    /// The stored size of all records.
    pub(super) bytes: usize,
    /// Whether sessions or messages wait for [`apply_stored_times`](Self::apply_stored_times).
    pub(super) has_backlog: bool,
}

impl Ledger {
    pub(super) fn new(me: Boot, key: [u8; 16]) -> Self {
        Self {
            me,
            sessions: SortedMap::new(),
            slots: SortedMap::new(),
            last_slot: 0,
            unreadable: SortedMap::new(),
            index: FilterIndex::new(key),
            expected: VecDeque::new(),
            groups: SortedMap::new(),
            log: Log::default(),
            head: Position::default(),
            has_backlog: false,
            last_wills: SortedMap::new(),
            last_retained: SortedMap::new(),
            bytes: 0,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.sessions.len()
    }

    pub(super) fn get(&self, id: &str) -> Option<&Session> {
        self.sessions.get(self.slots.get(id)?)
    }

    pub(super) fn get_mut(&mut self, id: &str) -> Option<&mut Session> {
        self.sessions.get_mut(self.slots.get(id)?)
    }

    /// Returns the revision on which a write to a session's record must be conditional.
    pub(super) fn revision(&self, id: &str) -> Option<u64> {
        self.get(id).map(|session| session.revision).or_else(|| self.unreadable.get(id).copied())
    }

    /// Returns the sessions in client ID order, starting after `id`.
    pub(super) fn after(&self, id: Option<&str>) -> impl Iterator<Item = &Session> {
        let slots = self.slots.range::<str, _>((id.map_or(Unbounded, Excluded), Unbounded));
        slots.filter_map(|(_, slot)| self.sessions.get(slot))
    }

    /// Returns whether a QoS 1 or 2 message on `topic` must be logged.
    pub(super) fn matches(&self, topic: &TopicName) -> bool {
        !self.sessions.is_empty() && self.index.has_match(topic)
    }

    /// Returns whether one of the `selected` sessions subscribes to `topic`.
    pub(super) fn has_subscriber(&self, topic: &TopicName, selected: impl Fn(&Session) -> bool) -> bool {
        let mut is_found = false;
        self.index
            .for_each_match(topic, |slot, _| is_found |= self.sessions.get(&slot).is_some_and(&selected));
        is_found
    }

    /// Makes `filter` match before its subscription is committed, because clients publish without waiting
    /// for the SUBACK. Those messages are committed together with the subscription, or after it.
    pub(super) fn expect_filter(&mut self, filter: &Filter) {
        if self.expected.len() < EXPECTED_MAX && filter.shared().is_none() {
            self.last_slot += 1;
            self.index.insert(SubscriberId(self.last_slot), filter);
            self.expected.push_back((SubscriberId(self.last_slot), filter.clone()));
        }
    }

    /// Removes the `count` oldest expected filters.
    pub(super) fn forget_expected(&mut self, count: usize) {
        for (slot, filter) in self.expected.drain(..count) {
            self.index.remove(slot, &filter);
        }
    }

    /// Applies changed keys. With each chunk, they must include all keys that changed before it.
    /// `is_backlog` is set if the changes may be old, as after a restart.
    pub(super) fn apply(
        &mut self,
        now: Now,
        settings: &ClientSettings,
        entries: Vec<StoredEntry>,
        is_backlog: bool,
    ) -> Applied {
        self.has_backlog |= is_backlog && !entries.is_empty();
        let (mut applied, mut added) = (Applied::default(), Vec::new());
        for StoredEntry { key, stored } in entries {
            if let Some(id) = key.strip_prefix(SESSIONS) {
                let id: Arc<str> = id.into();
                self.unreadable.remove(&id);
                match stored.map(|(revision, value)| (revision, value.len(), decode::<Record>(&value))) {
                    Some((revision, bytes, Some(record))) => {
                        let is_same = self.get(&id).is_some_and(|Session { record: old, .. }| {
                            (&old.owner, old.offline_unix_ms) == (&record.owner, record.offline_unix_ms)
                        });
                        let clock =
                            record.offline_unix_ms.map(|at| (now.at, at.saturating_add(record.backdated_ms)));
                        self.put(&id, revision, bytes, record, &mut applied);
                        if let Some(session) = self.get_mut(&id).filter(|_| !is_same) {
                            (session.clock, session.is_backlog) = (clock, is_backlog);
                        }
                    }
                    other => {
                        self.remove(&id, &mut applied);
                        self.unreadable.extend(other.map(|(revision, ..)| (id.clone(), revision)));
                    }
                }
                applied.changed.push(id);
            } else if let Some(Ok(number)) = key.strip_prefix(CHUNKS).map(|hex| u64::from_str_radix(hex, 16))
            {
                self.log.update(now, number, stored, is_backlog, &mut added);
            }
        }
        added.shared_sort();
        if applied.is_reordered || added.first().is_some_and(|first| *first < self.head) {
            for session in self.sessions.values_mut() {
                while session.pop(&mut self.log).is_some() {}
            }
            added = self.log.positions();
        }
        let before = self.head;
        for position in added {
            self.enqueue(settings, position, position > before, &mut applied);
        }

        let deleted = self.log.take_removed_pinned();
        if !deleted.is_empty() {
            for session in self.sessions.values_mut() {
                session.drop_deleted(&deleted, &mut self.log, &mut applied.dropped);
            }
        }
        applied
    }

    /// Returns the size of the messages that each offline session keeps in the log.
    pub(super) fn offline_bytes(&self) -> impl Iterator<Item = usize> {
        let offline = self.sessions.values().filter(|session| session.is_offline());
        offline.map(|session| session.logged_bytes(&self.log))
    }

    /// Drops the oldest messages of each offline session until it has at most `bytes_max`, and returns them.
    pub(super) fn shorten_offline_queues(&mut self, bytes_max: usize) -> Dropped {
        let mut dropped = Dropped::new();
        for session in self.sessions.values_mut().filter(|session| session.is_offline()) {
            session.shorten(bytes_max, &mut self.log, &mut dropped);
        }
        dropped
    }

    /// Ages the sessions and messages from a backlog by comparing their timestamps with the wall clock.
    pub(super) fn apply_stored_times(&mut self, now: Now) {
        self.has_backlog = false;
        for session in self.sessions.values_mut() {
            if mem::take(&mut session.is_backlog) && session.clock.is_some() {
                session.clock = Some((now.at, session.unix_ms(now).max(now.unix_ms)));
            }
        }
        self.log.apply_stored_times(now);
    }

    fn remove(&mut self, id: &Arc<str>, applied: &mut Applied) {
        let Some(session) = self.get(id) else { return };
        // An empty record releases the session's subscriptions and messages.
        let empty = Record::new(session.record.owner.clone(), session.record.cursor);
        self.put(id, 0, 0, empty, applied);
        if let Some(slot) = self.slots.remove(id) {
            self.sessions.remove(&slot);
        }
    }

    fn put(&mut self, id: &Arc<str>, revision: u64, bytes: usize, mut record: Record, applied: &mut Applied) {
        for options in record.subscriptions.values_mut().filter(|options| options.since == 0) {
            options.since = revision;
        }
        let slot = *self.slots.entry(id.clone()).or_insert_with(|| {
            self.last_slot += 1;
            SubscriberId(self.last_slot)
        });
        let session = self.sessions.entry(slot).or_insert_with(|| Session {
            id: id.clone(),
            record: Record::new(record.owner.clone(), record.cursor),
            revision,
            bytes: 0,
            is_local: false,
            queue: VecDeque::new(),
            queue_bytes: 0,
            in_flight: VecDeque::new(),
            dropped: 0,
            clock: None,
            is_backlog: false,
        });
        self.bytes = self.bytes + bytes - session.bytes;
        (session.revision, session.bytes) = (revision, bytes);
        session.is_local = record.owner.boot == self.me;
        let old = mem::replace(&mut session.record, record);
        let was_in_flight = mem::replace(&mut session.in_flight, session.record.pinned().collect());
        session.in_flight.iter().for_each(|position| self.log.pin(*position));
        was_in_flight.into_iter().for_each(|position| self.log.unpin(position));
        applied.is_reordered |= session.record.cursor < old.cursor;
        while session.queue.front().is_some_and(|(position, _)| *position <= session.record.cursor) {
            session.pop(&mut self.log);
        }
        if old.subscriptions == session.record.subscriptions {
            return;
        }
        let mut has_narrowed = false;
        for (filter, before) in &old.subscriptions {
            let after = session.record.subscriptions.get(filter).filter(|after| after.is_logged(filter));
            if before.is_logged(filter) && after.is_none_or(|after| after.since != before.since) {
                has_narrowed = true;
                self.index.remove(slot, filter);
            }
        }
        for (filter, options) in &session.record.subscriptions {
            if options.is_logged(filter) && self.index.insert(slot, filter) {
                applied.is_reordered |= options.since <= self.head.revision;
            }
        }
        if has_narrowed {
            session.refilter(&mut self.log);
        }
        count_members(&mut self.groups, &old, &session.record, &mut applied.groups);
    }

    /// Adds a message to the queues of the sessions that take it, within the limits of a queue.
    fn enqueue(
        &mut self,
        settings: &ClientSettings,
        position: Position,
        is_new: bool,
        applied: &mut Applied,
    ) {
        self.head = self.head.max(position);
        let Some(logged) = self.log.get(position) else { return };
        let (message, from) = (logged.message.clone(), logged.from.clone());
        if is_new && message.retain {
            self.last_wills.remove(&message.topic);
            self.last_wills.extend(logged.will_of.map(|will| (message.topic.clone(), will)));

            if self.last_retained.len() >= LAST_RETAINED_MAX {
                self.last_retained.clear();
            }
            self.last_retained.insert(message.topic.clone(), message.content_hash());
        }
        let bytes = message.bytes();
        self.index.for_each_match(&message.topic, |slot, filter| {
            let Some(session) = self.sessions.get_mut(&slot) else { return };
            let (record, is_own) = (&session.record, from.as_deref() == Some(&*session.id));
            if position <= record.cursor
                || session.queue.back().is_some_and(|(last, _)| *last == position)
                || !record.subscriptions.get(filter).is_some_and(|options| options.takes(position, is_own))
            {
                return;
            }
            let is_offline = session.is_offline() && session.revision < position.revision;
            let mut is_full = is_offline && session.has_too_many(settings.queue_messages_max);
            while (mem::take(&mut is_full) || session.queue_bytes + bytes > settings.queue_bytes_max)
                && let Some(oldest) = session.pop(&mut self.log)
            {
                applied.dropped.extend(is_new.then(|| (session.id.clone(), oldest)));
            }
            session.queue.push_back((position, bytes));
            session.queue_bytes += bytes;
            self.log.pin(position);
            if session.is_local {
                applied.fed.insert(session.id.clone());
            }
        });
    }
}

/// Updates the member counts of the share groups after a session's record has changed.
fn count_members(
    groups: &mut SortedMap<Filter, usize>,
    old: &Record,
    new: &Record,
    changed: &mut SortedSet<Filter>,
) {
    let shared = |record: &Record| -> Vec<Filter> {
        record.subscriptions.keys().filter(|filter| filter.shared().is_some()).cloned().collect()
    };
    for filter in shared(new) {
        let members = groups.entry(filter.clone()).or_default();
        *members += 1;
        changed.extend((*members == 1).then_some(filter));
    }
    for filter in shared(old) {
        let Entry::Occupied(mut members) = groups.entry(filter) else { continue };
        *members.get_mut() -= 1;
        if *members.get() == 0 {
            changed.insert(members.remove_entry().0);
        }
    }
}
