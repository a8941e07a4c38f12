//! Group commit: a node has one transaction in flight, and everything that arises meanwhile forms the next.

use std::sync::Arc;
use std::time::{Duration, Instant};

use phalanx_base::planted;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_topics::{
    Delivery, Exchange, Filter, Message, Now, PublishError, Qos, Receipt, SubscriberId, WillTag,
};

use super::group_queue::{CHUNKS, GROUPS, PROGRESS};
use super::groups::GroupWrite;
use super::ledger::Dropped;
use super::log::Trim;
use super::record::{SESSIONS, StoredChunk, StoredMessage, chunk_key, encode};
use super::steps::{Action, Step};
use super::{Durable, StateWrite, WriteResult};
use crate::clients::Clients;
use crate::clients::shared::Handover;

/// The size in bytes that a transaction exceeds only if it has a single item.
const ROUND_BYTES_MAX: usize = 512 << 10;

/// The maximum number of records, and of trimmed chunks, per transaction. A replica that applies too many
/// keys at once makes its readers start over.
const KEYS_MAX: usize = 128;

/// The size that each key of a share group counts for, which keeps their number within `KEYS_MAX`.
const GROUP_KEY_BYTES: usize = ROUND_BYTES_MAX / KEYS_MAX;

/// The maximum number of sessions or chunks that are examined before yielding to other work.
const EXAMINED_MAX: usize = 2_048;

/// The size in bytes of the messages that wait for a transaction, above which further ones are refused.
const APPEND_BYTES_MAX: usize = 64 << 20;

/// The backoff after a failed transaction grows by this much with each further failure.
const BACKOFF_STEP: Duration = Duration::from_millis(5);
const BACKOFF_MAX: Duration = Duration::from_millis(250);

/// How long transactions leave out the changes that need space, after one has exceeded the quota.
const OVER_QUOTA_DELAY: Duration = Duration::from_secs(1);

/// How long after an outage the retained messages of the other nodes are expected to have arrived.
const RETAINED_SYNC_TIME: Duration = Duration::from_secs(3);

const GROUP_FULL: &str = "dropped the oldest stored messages of a shared subscription; add members to it";

/// A published message that waits to be logged.
#[derive(Debug, Clone)]
pub(super) struct Append {
    message: Message,
    /// The share group whose queue gets this copy. The copy for the sessions follows those for the groups.
    group: Option<Filter>,
    /// The groups that have their copies, if the replica may have lacked further ones.
    known_groups: Option<Vec<Filter>>,
    /// The receipt that holds back the publisher's acknowledgement.
    receipt: Option<Receipt>,
    /// The publisher's client ID, if it has a durable session.
    from: Option<Arc<str>>,
    /// The publisher's epoch and the packet ID, for a QoS 2 message from a durable session.
    packet: Option<(u64, u16)>,
    /// For a will, the hash of the client ID and the Unix time in milliseconds at which it connected.
    will_of: Option<(u64, u64)>,
}

impl Append {
    /// Returns whether the publisher has left without an acknowledgement, and resends the message. A QoS 2 message
    /// from a durable session is never withdrawn from the log, because the session's record decides about it.
    fn is_withdrawn(&self, exchange: &Exchange) -> bool {
        let follows_record = self.from.is_some() && self.message.qos == Qos::ExactlyOnce;
        !follows_record && self.receipt.is_some_and(|receipt| exchange.is_withdrawn(receipt))
    }
}

/// A withdrawn message with the retain flag, which may still be its topic's value.
#[derive(Debug)]
pub(super) enum Withdrawn {
    Unlogged(Append),
    /// The message was still retained, and so was queued again. It must not remain the log's last on a changed topic.
    LoggedLate(Append),
}

/// The contents of a transaction.
#[derive(Debug, Default)]
pub(super) struct Round {
    steps: SortedMap<Arc<str>, Step>,
    appends: Vec<Append>,
    trims: Vec<(u64, Trim)>,
    groups: Vec<(Arc<str>, GroupWrite)>,
    /// The shared messages that the steps store, by client ID.
    handovers: Vec<(Arc<str>, Vec<Handover>)>,
    bytes: usize,
    /// The number of expected filters whose subscriptions the transaction stores.
    expected: usize,
    /// Whether changes were left out because the cluster state is full.
    is_partial: bool,
}

impl Round {
    /// Reserves space for an item. Returns `false` if it has to wait for the next transaction.
    fn reserve(&mut self, bytes: usize) -> bool {
        let fits = self.bytes == 0 || self.bytes + bytes <= ROUND_BYTES_MAX;
        self.bytes += if fits { bytes } else { 0 };
        fits
    }
}

impl Durable {
    /// Returns 0 if a transaction may contain everything, 1 if it must leave out messages, and more if it may
    /// only trim the log.
    fn restriction(&self) -> u32 {
        self.over_quota.map_or(0, |(count, _)| count)
    }

    fn has_urgent_write(&self) -> bool {
        (self.restriction() == 0 && !self.appends.is_empty())
            || (self.restriction() <= 1 && (self.schedule.has_urgent() || self.groups.schedule.has_urgent()))
    }

    /// Returns when the next transaction may be due, unless it is due as soon as output is polled.
    pub(super) fn next_write(&self) -> Option<Instant> {
        if self.round.is_some() || !self.mode.is_current {
            return None;
        }
        let sessions = self.schedule.next_timer().into_iter().chain(self.groups.schedule.next_timer()).min();
        let sessions = sessions.filter(|_| self.restriction() <= 1);
        let timers = [sessions, self.trim_at, self.withdrawn_due, self.over_quota.map(|(_, until)| until)];
        self.retry_at.or(timers.into_iter().flatten().min())
    }

    /// Adds the trims that are due. Returns the messages that offline sessions have lost to make space.
    fn add_trims(&mut self, now: Now, round: &mut Round) -> Dropped {
        let mut dropped = Dropped::new();
        if self.trim_at.is_none_or(|at| at > now.at) {
            return dropped;
        }

        let freed = self.trim_candidates(now, round);
        if self.ledger.log.candidates.is_empty() && self.needs_space(freed) && self.can_make_space() {
            dropped = self.make_space();
            self.trim_candidates(now, round);
        }

        self.schedule_trim(now);
        dropped
    }

    /// Adds trims of the chunks that may have unneeded messages. Returns the number of bytes that they free.
    fn trim_candidates(&mut self, now: Now, round: &mut Round) -> usize {
        let mut freed = 0;
        for _ in 0..EXAMINED_MAX {
            let Some(number) = self.ledger.log.candidates.first().copied() else { break };
            // A transaction changes a key only once. A compacted chunk is examined again after the commit.
            let is_planned = round.trims.iter().any(|(planned, _)| *planned == number);

            if !is_planned && let Some(trim) = self.ledger.log.trim(now, number) {
                let bytes = if let Trim::Compact(_, value) = &trim { value.len() } else { 0 };
                if round.trims.len() == KEYS_MAX || (bytes > 0 && !round.reserve(bytes)) {
                    break;
                }
                freed += self.ledger.log.chunk_bytes(number).saturating_sub(bytes);
                round.trims.push((number, trim));
            }
            self.ledger.log.candidates.remove(&number);
        }
        freed
    }

    fn add_groups(&mut self, now: Now, exchange: &mut Exchange, round: &mut Round) {
        for _ in 0..EXAMINED_MAX {
            let Some(id) = self.groups.schedule.pop(now.at) else { return };
            let Some(write) = self.plan_group(now, exchange, &id, &[]) else { continue };
            let values: usize = write.changes.values().flatten().map(bytes::Bytes::len).sum();
            if !round.reserve(values + write.changes.len() * GROUP_KEY_BYTES) {
                return self.groups.schedule.urgently(&id);
            }
            round.groups.push((id, write));
        }
    }

    /// Reports the shared QoS 2 messages in the transaction's records as consumed. This may exceed the size of a round.
    fn add_handovers(&mut self, now: Now, exchange: &mut Exchange, round: &mut Round) {
        round.handovers.extend(round.steps.keys().filter_map(|id| self.handovers.remove_entry(id)));

        let mut by_group = SortedMap::<Arc<str>, Vec<Arc<Message>>>::new();
        for Handover { group, message } in round.handovers.iter().flat_map(|(_, handovers)| handovers) {
            by_group.entry(Exchange::group_id(group)).or_default().push(message.clone());
        }

        for (id, handed) in by_group {
            round.groups.retain(|(planned, _)| *planned != id);
            if let Some(write) = self.plan_group(now, exchange, &id, &handed) {
                round.groups.push((id, write));
            }
        }
    }

    fn encode_round(&mut self, now: Now, round: &Round) -> StateWrite {
        let mut write = StateWrite::default();
        for (id, step) in &round.steps {
            let key = format!("{SESSIONS}{id}");
            write.conditions.push((key.clone(), self.ledger.revision(id)));
            let record = step.record.clone().map(|mut record| {
                let epoch = record.owner.epoch;
                if record.owner.boot == self.ledger.me {
                    record.received.retain(|packet, _| !self.unlogged.contains(&(epoch, *packet)));
                }
                record
            });
            write.changes.push((key, record.as_ref().map(encode)));
        }
        for (number, trim) in &round.trims {
            let key = chunk_key(*number);
            if let Trim::Compact(revision, value) = trim {
                write.conditions.push((key.clone(), Some(*revision)));
                write.changes.push((key, Some(value.clone())));
            } else {
                write.changes.push((key, None));
            }
        }
        for (id, GroupWrite { revision, changes, .. }) in &round.groups {
            let key = |suffix: &str| format!("{GROUPS}{id}/{suffix}");
            write.conditions.extend(changes.contains_key(PROGRESS).then(|| (key(PROGRESS), *revision)));
            write.changes.extend(changes.iter().map(|(suffix, value)| (key(suffix), value.clone())));
        }
        self.encode_appends(now, &round.appends, &mut write);
        write
    }

    /// Adds one chunk for the sessions, and one for each share group.
    fn encode_appends(&mut self, now: Now, appends: &[Append], write: &mut StateWrite) {
        let mut chunks = SortedMap::<Option<&Filter>, Vec<StoredMessage>>::new();
        for Append { message, group, from, will_of, .. } in appends {
            if group.is_some() || !self.knows_subscriptions(now) || self.ledger.matches(&message.topic) {
                self.last_serial += 1;
                let stored = StoredMessage::new(now, self.last_serial, from.as_deref(), message);
                chunks.entry(group.as_ref()).or_default().push(StoredMessage { will_of: *will_of, ..stored });
            }
        }
        for (group, messages) in chunks {
            write.changes.push(if let Some(group) = group {
                let key = format!("{GROUPS}{}/{CHUNKS}{:016x}", Exchange::group_id(group), self.last_serial);
                (key, Some(encode(&(group, messages))))
            } else {
                (chunk_key(self.last_serial), Some(encode(&StoredChunk { origin: None, messages })))
            });
        }
    }

    /// Returns a share group's copy of a message, which also holds back the publisher's acknowledgement.
    fn copy_for(&mut self, exchange: &mut Exchange, append: &Append, group: Filter) -> Append {
        self.append_bytes += append.message.bytes();
        let receipt = append.receipt.map(|receipt| exchange.hold(Some(receipt)));
        Append { group: Some(group), known_groups: None, receipt, ..append.clone() }
    }

    /// Releases the messages of a transaction, after queuing them for the groups that the replica has lacked.
    fn finish_appends(&mut self, exchange: &mut Exchange, appends: &[Append]) {
        for append in appends.iter().rev() {
            let Some(known) = &append.known_groups else { continue };
            for group in exchange.stored_groups(&append.message).into_iter().filter(|it| !known.contains(it))
            {
                let copy = Append { packet: None, ..self.copy_for(exchange, append, group) };
                self.appends.push_front(copy);
            }
        }
        appends.iter().for_each(|append| self.release(exchange, append));
    }

    /// Puts the contents of a failed transaction back, and delays the next one.
    fn retry(&mut self, now: Now, round: Round, result: WriteResult) {
        round.steps.keys().for_each(|id| self.schedule.urgently(id));
        round.groups.iter().for_each(|(id, _)| self.groups.schedule.urgently(id));
        for (id, handovers) in round.handovers {
            self.handovers.entry(id).or_default().extend(handovers);
        }
        for append in round.appends.into_iter().rev() {
            self.unlogged.extend(append.packet);
            self.appends.push_front(append);
        }
        self.ledger.log.candidates.extend(round.trims.iter().map(|(number, _)| *number));
        self.schedule_trim(now);
        if result == WriteResult::Full {
            let (count, until) = self.over_quota.unwrap_or((0, now.at + OVER_QUOTA_DELAY));
            self.over_quota = Some((count + 1, until));
        }
        self.retry_at = Some(now.at + (BACKOFF_STEP * self.failures).min(BACKOFF_MAX));
        self.failures = self.failures.saturating_add(1);
    }

    /// Leaves a message out of the log. If it is a retained one, it may be logged later.
    fn withdraw(&mut self, now: Now, exchange: &mut Exchange, append: Append) {
        self.release(exchange, &append);

        if append.message.retain && append.group.is_none() {
            let append = Append { receipt: None, known_groups: None, ..append };
            self.withdrawn_retained.insert(append.message.topic.clone(), Withdrawn::Unlogged(append));
            self.postpone_withdrawn_retained(now);
        }
    }

    pub(super) fn postpone_withdrawn_retained(&mut self, now: Now) {
        self.withdrawn_due = (!self.withdrawn_retained.is_empty()).then_some(now.at + RETAINED_SYNC_TIME);
    }

    /// Queues the withdrawn messages that are still retained after the node has caught up. Their publishers have sent
    /// nothing newer, and durable sessions would otherwise keep the topics' earlier values.
    fn queue_withdrawn_retained(&mut self, now: Now, exchange: &Exchange) {
        if self.withdrawn_due.is_none_or(|due| now.at < due) {
            return;
        }

        // A message that is logged late has no receipt, and stays first in the queue until it is committed.
        let is_retrying = self.appends.front().is_some_and(|append| append.receipt.is_none());
        let has_caught_up = !is_retrying && !self.has_lost_lease(now) && self.has_majority;
        if !has_caught_up || !exchange.has_synced_retained() {
            return self.postpone_withdrawn_retained(now);
        }

        for (topic, withdrawn) in std::mem::take(&mut self.withdrawn_retained) {
            let current = exchange.current_retained(now, topic.clone());
            match withdrawn {
                Withdrawn::Unlogged(append) => {
                    if current.payload == append.message.payload && !self.has_logged(&append.message) {
                        self.withdrawn_retained.insert(topic, Withdrawn::LoggedLate(append.clone()));
                        self.queue_first(append);
                    }
                }
                // A further outage has delayed the write until after that of a newer value.
                Withdrawn::LoggedLate(append) => {
                    if current.payload != append.message.payload && self.has_logged(&append.message) {
                        let message = Message { qos: append.message.qos, ..Message::clone(&current) };
                        self.queue_first(Append { message, from: None, will_of: None, ..append });
                    }
                }
            }
        }
        self.postpone_withdrawn_retained(now);
    }

    /// Queues a message before the others, because any of those on its topic is newer.
    fn queue_first(&mut self, append: Append) {
        self.append_bytes += append.message.bytes();
        self.appends.push_front(append);
    }

    /// Lets the publisher of a message be acknowledged.
    fn release(&mut self, exchange: &mut Exchange, append: &Append) {
        self.append_bytes -= append.message.bytes();
        append.receipt.into_iter().for_each(|receipt| exchange.release(receipt));
    }
}

#[doc(hidden)]
impl Clients {
    /// Does the same as [`Exchange::publish`], and logs the message if a durable session needs it. The
    /// receipt then also waits for the commit.
    ///
    /// # Errors
    /// Returns [`PublishError`] if the exchange refuses the message, or it cannot be logged.
    pub fn publish_durably(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        message: Message,
        deliveries: &mut Vec<Delivery>,
    ) -> Result<Option<Receipt>, PublishError> {
        self.publish_and_log(now, exchange, None, message, deliveries)
    }

    /// Returns whether [`poll_write`](Self::poll_write) must be called. Check this after draining the output.
    #[must_use]
    pub fn wants_write(&self, now: Now) -> bool {
        self.durable.as_ref().is_some_and(|durable| {
            let is_idle = durable.round.is_none() && durable.mode.is_current && durable.retry_at.is_none();
            (is_idle && durable.has_urgent_write()) || durable.next_write().is_some_and(|at| at <= now.at)
        })
    }

    /// Returns the next transaction to commit. There may be new output afterwards, even without one.
    pub fn poll_write(&mut self, now: Now, exchange: &mut Exchange) -> Option<StateWrite> {
        let durable = self.durable.as_deref_mut().filter(|durable| durable.round.is_none())?;
        durable.retry_at = None;
        durable.over_quota.take_if(|(_, until)| *until <= now.at);
        durable.queue_withdrawn_retained(now, exchange);

        let restriction = durable.restriction();
        let expected = if restriction <= 1 { durable.ledger.expected.len() } else { 0 };
        let mut round = Round { is_partial: restriction > 0, expected, ..Round::default() };
        // Each kind comes first in turn, so that large items of one kind cannot starve the others.
        durable.turn += 1;
        let turn = durable.turn;
        for kind in turn..turn + 4 {
            match kind % 4 {
                0 if restriction == 0 => self.add_appends(now, exchange, &mut round),
                1 if restriction <= 1 => self.add_steps(now, exchange, &mut round),
                2 => {
                    let durable = self.durable.as_deref_mut()?;
                    for (id, position) in durable.add_trims(exchange.cluster_time(now), &mut round) {
                        self.count_dropped(now, &id, position);
                    }
                }
                3 if restriction <= 1 => self.durable.as_deref_mut()?.add_groups(now, exchange, &mut round),
                _ => {}
            }
        }
        let durable = self.durable.as_deref_mut()?;
        durable.add_handovers(now, exchange, &mut round);
        let write = durable.encode_round(exchange.cluster_time(now), &round);
        if write.changes.is_empty() {
            durable.ledger.forget_expected(round.expected);
            durable.finish_appends(exchange, &round.appends);
            durable.pending_since = durable.pending_since.filter(|_| round.is_partial);
            return None;
        }
        durable.pending_since.get_or_insert(now.at);
        durable.round = Some(round);
        Some(write)
    }

    /// Reports that the other live nodes have applied a revision from [`handle_stored`](Self::handle_stored).
    pub fn handle_replicated(&mut self, now: Now, exchange: &mut Exchange, revision: u64) {
        let waiting = self.durable.as_mut().and_then(|durable| durable.replicating.remove(&revision));
        for (id, action) in waiting.unwrap_or_default() {
            self.finish_step(now, exchange, &id, action);
        }
    }
}

impl Clients {
    /// Publishes an application's message, or a client's. `from` has the client, and the packet ID unless the
    /// server publishes in the client's name.
    pub(in crate::clients) fn publish_and_log(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        from: Option<(SubscriberId, Option<u16>)>,
        message: Message,
        deliveries: &mut Vec<Delivery>,
    ) -> Result<Option<Receipt>, PublishError> {
        let (subscriber, packet) =
            (from.map(|(subscriber, _)| subscriber), from.and_then(|(_, packet)| packet));
        // A will has no publisher that could retry, so it is queued for as long as memory allows.
        let is_will = subscriber.is_some() && packet.is_none();
        let needs_disk = message.retain && message.qos > Qos::AtMostOnce && !is_will;
        if needs_disk && self.is_store_failing && !self.has_capable_peers() {
            return Err(PublishError::StoreFailing);
        }
        let groups = exchange.stored_groups(&message);
        let durable = self.durable.as_deref_mut().filter(|durable| {
            message.qos > Qos::AtMostOnce
                && (!durable.knows_subscriptions(now)
                    || !groups.is_empty()
                    || durable.ledger.matches(&message.topic))
        });
        let Some(durable) = durable else { return exchange.publish(now, subscriber, message, deliveries) };
        let client = subscriber.and_then(|subscriber| self.registry.get(subscriber));
        let state = client.and_then(|client| client.durable.as_deref());
        let packet = packet.filter(|_| message.qos == Qos::ExactlyOnce);
        let is_backlogged = durable.append_bytes >= APPEND_BYTES_MAX;
        if (is_will && is_backlogged)
            || (packet.is_some() && state.is_some_and(|state| state.is_republishing))
        {
            self.counters.overflowed += u64::from(is_will);
            return exchange.publish(now, subscriber, message, deliveries);
        }
        let is_full = durable.mode.is_current && durable.refuses(&message.topic, &groups);
        let is_failing = durable.is_stalled(now) || durable.may_miss_subscriptions();
        if !is_will && (is_full || is_backlogged || is_failing) {
            return Err(if is_full { PublishError::LogFull } else { PublishError::NotDurable });
        }
        let waiting = exchange.publish(now, subscriber, message.clone(), deliveries)?;
        let receipt = (!planted!("mqtt-ack-before-commit")).then(|| exchange.hold(waiting));
        let from = client.filter(|_| state.is_some()).map(|client| client.id.clone());
        let packet = state.map(|state| state.epoch).zip(packet);
        durable.unlogged.extend(packet);
        durable.append_bytes += message.bytes();
        let known_groups = (!durable.knows_subscriptions(now)).then(|| groups.clone());
        let append = Append { message, group: None, known_groups, receipt, from, packet, will_of: None };
        for group in groups {
            let copy = durable.copy_for(exchange, &append, group);
            durable.appends.push_back(copy);
        }
        durable.appends.push_back(append);
        Ok(receipt.or(waiting))
    }

    /// Marks the message that was just published with `receipt` as a will, if it waits to be logged.
    pub(in crate::clients) fn tag_logged_will(&mut self, receipt: Receipt, tag: WillTag) {
        let last = self.durable.as_mut().and_then(|durable| durable.appends.back_mut());
        if let Some(append) = last.filter(|append| append.receipt == Some(receipt)) {
            append.will_of = Some((tag.client(), tag.since_unix_ms));
        }
    }

    /// Repeats the retained message of each connected client whose earlier will follows it in the log.
    pub(super) fn correct_logged_wills(&mut self, now: Now, exchange: &mut Exchange) {
        let Some(durable) = self.durable.as_deref_mut() else { return };
        let mut outdated = Vec::new();
        durable.ledger.last_wills.retain(|topic, (client, since_unix_ms)| {
            // A will of the current connection is reverted when it replaces the retained message.
            let client = self.wills.announced(*client).and_then(|subscriber| self.registry.get(subscriber));
            let Some(client) = client.filter(|it| it.since_unix_ms != *since_unix_ms) else { return false };
            // The client's message may yet be logged after the will.
            let mut pending = durable.appends.iter().chain(durable.round.iter().flat_map(|it| &it.appends));
            let is_open = pending.any(|append| append.message.retain && append.message.topic == *topic);
            outdated.extend((!is_open).then(|| (client.subscriber, topic.clone())));
            is_open
        });
        for (subscriber, topic) in outdated {
            self.repeat_retained(now, exchange, subscriber, topic);
        }
    }

    fn add_steps(&mut self, now: Now, exchange: &mut Exchange, round: &mut Round) {
        for _ in 0..EXAMINED_MAX {
            let durable = self.durable.as_deref_mut().filter(|_| round.steps.len() < KEYS_MAX);
            let Some(id) = durable.and_then(|durable| durable.schedule.pop(now.at)) else { return };
            if round.steps.contains_key(&id) {
                continue;
            }
            let Some(step) = self.plan(now, exchange, &id) else { continue };
            if !round.reserve(step.bytes()) {
                return self.durable.iter_mut().for_each(|durable| durable.schedule.urgently(&id));
            }
            round.steps.insert(id, step);
        }
    }

    fn add_appends(&mut self, now: Now, exchange: &mut Exchange, round: &mut Round) {
        let mut groups = SortedSet::new();
        while round.steps.len() < 2 * KEYS_MAX
            && let Some(append) = self.durable.as_mut().and_then(|durable| durable.appends.pop_front())
        {
            if append.is_withdrawn(exchange) {
                let Some(durable) = self.durable.as_deref_mut() else { return };
                durable.withdraw(now, exchange, append);
                continue;
            }

            // A QoS 2 message is committed together with its publisher's record.
            let publisher = append.from.as_ref().zip(append.packet);
            let is_owned = publisher.is_none_or(|(id, (epoch, _))| self.is_owned(id, epoch));
            let unplanned =
                publisher.map(|(id, _)| id).filter(|id| is_owned && !round.steps.contains_key(*id));
            let step = unplanned.and_then(|id| Some((id.clone(), self.plan(now, exchange, id)?)));
            let Some(durable) = self.durable.as_deref_mut() else { return };
            let bytes = append.message.bytes() + step.as_ref().map_or(0, |(_, step)| step.bytes());
            let is_new_key = append.group.as_ref().is_some_and(|group| groups.insert(group.clone()));
            if is_owned && !round.reserve(bytes + usize::from(is_new_key) * GROUP_KEY_BYTES) {
                return durable.appends.push_front(append);
            }
            if let (Some(packet), None) = (&append.packet, &append.group) {
                durable.unlogged.remove(packet);
            }
            if is_owned {
                round.steps.extend(step);
                round.appends.push(append);
            } else {
                // The client has no acknowledgement, and resends the message where its session is now.
                durable.release(exchange, &append);
            }
        }
    }

    /// Handles the outcome of the transaction in flight. Returns its revision if steps wait for other nodes.
    pub(super) fn finish_round(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        result: WriteResult,
    ) -> Option<u64> {
        let durable = self.durable.as_deref_mut()?;
        let round = durable.round.take()?;
        let WriteResult::Committed(revision) = result else {
            durable.retry(now, round, result);
            return None;
        };
        durable.failures = 0;
        durable.ledger.forget_expected(round.expected);
        durable.pending_since = durable.pending_since.filter(|_| round.is_partial);
        durable.finish_appends(exchange, &round.appends);
        if round.appends.iter().any(|append| append.receipt.is_none() && append.message.retain) {
            durable.postpone_withdrawn_retained(now);
        }
        for (group, count) in round.groups.into_iter().filter_map(|(_, write)| write.dropped) {
            self.counters.overflowed += count as u64;
            self.refusals.record(now, GROUP_FULL, "", &group);
        }
        let waiting: Vec<(Arc<str>, Action)> = round
            .steps
            .into_iter()
            .filter_map(|(id, step)| Some((id.clone(), self.commit_step(now, exchange, &id, step)?)))
            .collect();
        let durable = self.durable.as_deref_mut().filter(|_| !waiting.is_empty())?;
        durable.replicating.insert(revision, waiting);
        Some(revision)
    }
}
