//! Decides which write a session's record needs next, and acts once that write is committed.

use std::sync::Arc;
use std::time::Duration;

use phalanx_topics::{Exchange, Now, Qos};

use super::Durable;
use super::record::{Record, encode};
use crate::clients::Clients;
use crate::clients::client::Client;
use crate::clients::shared::Handover;

/// How long the clients of a dead node have to reconnect before they count as offline.
const GRACE: Duration = Duration::from_secs(10);

/// The longest wait before the deadlines of an offline session are checked again.
const RECHECK_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// A conditional write to a session's record.
#[derive(Debug)]
pub(super) struct Step {
    /// The new record, or `None` to delete it.
    pub(super) record: Option<Record>,
    pub(super) action: Action,
    /// The record whose will is published after the commit.
    pub(super) will_of: Option<Box<Record>>,
}

impl Step {
    pub(super) fn new(record: Option<Record>, action: Action) -> Self {
        Self { record, action, will_of: None }
    }

    pub(super) fn bytes(&self) -> usize {
        // The key appears twice, and a client ID has up to 512 bytes.
        self.record.as_ref().map_or(0, |record| encode(record).len()) + 1_200
    }
}

/// The purpose of a [`Step`].
#[derive(Debug, Clone, Copy)]
pub(super) enum Action {
    /// Stores a connected client's state as of `version`, after `subscribes` SUBSCRIBE packets.
    Save { epoch: u64, version: u64, subscribes: u64 },
    /// Takes the session over for a waiting connection.
    Connect { epoch: u64, is_resumed: bool, is_new: bool },
    /// Stores the final state of a connection that has ended.
    Part,
    /// Only changes the cluster state. No connection needs an update after the commit.
    Write,
}

impl Durable {
    /// Copies the start of each subscription from the stored record to a newer state of the same session.
    pub(super) fn keep_subscription_starts(&self, id: &str, record: &mut Record) {
        let Some(stored) = self.ledger.get(id) else { return };
        for (filter, options) in &mut record.subscriptions {
            let before = stored.record.subscriptions.get(filter);
            let is_continued = |qos: Qos| qos > Qos::AtMostOnce || options.qos == Qos::AtMostOnce;
            options.since = before.filter(|before| is_continued(before.qos)).map_or(0, |before| before.since);
        }
    }

    fn plan_parting(&mut self, id: &Arc<str>) -> Option<Step> {
        let parting = self.parting.get(id)?;
        let (mut record, epoch) = (parting.record.clone(), parting.record.owner.epoch);
        if !self.owns(id, epoch, parting.is_stored) {
            self.parting.remove(id);
            for Handover { group, message } in self.handovers.remove(id).unwrap_or_default() {
                self.take_back(&group, &message);
            }
            return None;
        }
        self.keep_subscription_starts(id, &mut record);
        if self.unlogged.range((epoch, 0)..=(epoch, u16::MAX)).next().is_some() {
            return Some(Step::new(Some(Record { offline_unix_ms: None, ..record }), Action::Write));
        }
        Some(self.plan_offline(record.offline_unix_ms.unwrap_or(0), id, record, Action::Part))
    }

    /// Plans the write of an offline session. A due will takes two: the first proves that the client has not
    /// reconnected, and the second removes the will after it was published. `unix_ms` is the current
    /// time by the clock that dated the record.
    fn plan_offline(&self, unix_ms: u64, id: &str, mut record: Record, action: Action) -> Step {
        let has_passed = |at: Option<u64>| at.is_some_and(|at| at <= unix_ms);
        let is_over = record.expiry == 0
            || has_passed(record.ends_unix_ms())
            || self.ending.get(id) == Some(&record.owner);
        if self.fired.get(id) == Some(&record.owner) {
            record.will = None;
        }
        if record
            .will
            .as_ref()
            .is_some_and(|will| is_over || will.delay == 0 || has_passed(record.will_unix_ms()))
        {
            return Step { will_of: Some(Box::new(record.clone())), record: Some(record), action };
        }
        Step::new((!is_over).then_some(record), action)
    }

    /// Plans the write of a session that has no connection to this process, if this node is responsible.
    fn plan_unattended(&mut self, now: Now, id: &Arc<str>) -> Option<Step> {
        let session = self.ledger.get(id)?;
        let (stored, mut unix_ms) = (&session.record, session.unix_ms(now));
        let (boot, me) = (&stored.owner.boot, &self.ledger.me);
        let is_own_work = self.ending.contains_key(id) || self.fired.contains_key(id);
        if !is_own_work && !(self.is_responsible(stored) && (self.has_majority || boot.node == me.node)) {
            return None;
        }
        let mut record = stored.clone();
        if record.offline_unix_ms.is_none() {
            let mut offline_for = Duration::ZERO;
            if boot == me {
                // The connection was refused while its write was in flight.
                record.will = None;
            } else if !is_own_work {
                if self.live.contains(boot) {
                    return None;
                }
                let due = *self.absent_since.entry(boot.clone()).or_insert(now.at) + GRACE;
                if due > now.at {
                    self.schedule.at(due, id);
                    return None;
                }
                offline_for = GRACE;
            }
            (unix_ms, record.backdated_ms) = (now.unix_ms, offline_for.as_millis() as u64);
            record.offline_unix_ms = Some(unix_ms.saturating_sub(record.backdated_ms));
        }
        let due = record.will_unix_ms().or(record.ends_unix_ms())?;
        let step = self.plan_offline(unix_ms, id, record, Action::Write);
        if step.will_of.is_none() && step.record.as_ref() == Some(stored) {
            let left = Duration::from_millis(due.saturating_sub(unix_ms).max(1));
            self.schedule.at(now.at + left.min(RECHECK_MAX), id);
            return None;
        }
        Some(step)
    }
}

impl Clients {
    /// Returns whether the connection with this epoch, or its final state, may still write the record.
    pub(super) fn is_owned(&self, id: &str, epoch: u64) -> bool {
        let Some(durable) = &self.durable else { return false };
        let client = self.registry.find(id).and_then(|subscriber| self.registry.get(subscriber));
        let connected = client.and_then(|client| client.durable.as_ref()).map(|it| (it.epoch, it.is_stored));
        let parting = durable.parting.get(id).map(|parting| (parting.record.owner.epoch, parting.is_stored));
        connected
            .or(parting)
            .is_some_and(|(own, is_stored)| own == epoch && durable.owns(id, epoch, is_stored))
    }

    /// Returns the next write that a session's record needs. Otherwise schedules the session's next deadline.
    pub(super) fn plan(&mut self, now: Now, exchange: &mut Exchange, id: &Arc<str>) -> Option<Step> {
        if self.registry.find_mut(id).is_some_and(|client| client.durable.is_some()) {
            return self.plan_save(now, exchange, id);
        }
        let durable = self.durable.as_deref_mut()?;
        if let Some(step) = durable.plan_parting(id) {
            return Some(step);
        }
        if durable.connecting.contains_key(id) {
            return self.plan_takeover(now, exchange, id);
        }
        durable.plan_unattended(exchange.cluster_time(now), id)
    }

    /// Acts on a committed step. Returns its action if the rest must wait until the other nodes have applied
    /// the step.
    pub(super) fn commit_step(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        id: &Arc<str>,
        step: Step,
    ) -> Option<Action> {
        let Step { action, will_of, .. } = step;
        if let Some(record) = will_of {
            self.publish_stored_will(now, exchange, id, &record);
        }
        let durable = self.durable.as_deref_mut()?;
        match action {
            Action::Save { epoch, version, subscribes } => {
                return self.confirm_saved(id, epoch, version, subscribes).then_some(action);
            }
            Action::Connect { epoch, is_new, .. } => {
                if durable.confirm_takeover(id, epoch) && is_new {
                    return Some(action);
                }
                self.finish_step(now, exchange, id, action);
                return None;
            }
            Action::Part => drop(durable.parting.remove(id)),
            Action::Write => {}
        }
        durable.schedule.urgently(id);
        None
    }

    /// Completes a step after the other live nodes have applied it.
    pub(super) fn finish_step(&mut self, now: Now, exchange: &mut Exchange, id: &Arc<str>, action: Action) {
        match action {
            Action::Save { epoch, subscribes, .. } => self.confirm_subscribes(id, epoch, subscribes),
            Action::Connect { epoch, is_resumed, .. } => {
                self.finish_takeover(now, exchange, id, epoch, is_resumed)
            }
            Action::Part | Action::Write => {}
        }
    }

    fn publish_stored_will(&mut self, now: Now, exchange: &mut Exchange, id: &Arc<str>, record: &Record) {
        let Some(durable) = self.durable.as_deref_mut() else { return };
        if durable
            .ledger
            .get(id)
            .is_some_and(|it| it.record.owner == record.owner && it.record.will_unix_ms().is_some())
        {
            durable.fired.insert(id.clone(), record.owner.clone());
        }
        // A client with this ID has connected without a durable session.
        if self.registry.find(id).is_some() {
            return;
        }
        let subscriber = self.registry.insert(|subscriber| {
            let mut client = Client::new(subscriber, id.clone(), record.identity(), &self.access);
            client.since_unix_ms = record.connected_unix_ms;
            client.will = record.will.as_ref().and_then(|will| will.to_will(now));
            client
        });
        self.publish_will(now, exchange, subscriber);
        self.registry.remove(subscriber);
    }
}
