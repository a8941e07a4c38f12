//! The checks of the topics scenario. Numbered messages are published on every control node, and each
//! subscriber must receive all that were acknowledged.
//!
//! A subscriber whose control node is lost may miss messages. Those acknowledged before the loss are counted
//! separately.

mod forwarding;
mod numbers;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde::Serialize;

use super::KILL_GRACE;
use crate::protocol::{PublishPlan, Published, Run, TopicsNotice};
use forwarding::{Forwarding, GoneControl};
use numbers::Numbers;

/// The interval over which the message rate is measured.
const RATE_INTERVAL: Duration = Duration::from_secs(1);

/// The results of the topics scenario.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct TopicsReport {
    /// The number of application subscribers on control nodes.
    pub(crate) programs: usize,
    /// The number of connections that MQTT clients made to subscribe and publish.
    pub(crate) connections: usize,
    pub(crate) published: u64,
    pub(crate) acknowledged: u64,
    /// The number of deliveries, counted once per message and subscriber.
    pub(crate) delivered: u64,
    /// The number of acknowledged messages that did not reach a subscriber on a live control node, counted
    /// once per subscriber.
    pub(crate) missing: u64,
    /// The number of duplicate deliveries to application subscribers.
    pub(crate) twice: u64,
    /// The number of times that an application subscriber received a message after a later one from the same
    /// publisher.
    pub(crate) out_of_order: u64,
    /// The number of MQTT connections to a live control node that ended without a known cause.
    pub(crate) cut_off: u64,
    /// The number of MQTT connections to a live control node that ended soon after another control node was
    /// lost. This is expected: a client whose messages wait too long for the lost node is disconnected, so
    /// that it resends them elsewhere.
    pub(crate) cut_off_by_loss: u64,
    /// The number of messages that were never acknowledged, because the control node that they were published
    /// on was lost, or timed out waiting for another control node that was lost.
    pub(crate) unacknowledged: u64,
    /// The number of acknowledged messages that a subscriber had not yet reported as received when its
    /// control node was lost.
    pub(crate) undelivered_by_loss: u64,
    /// The control nodes that were killed or have left.
    pub(crate) gone: Vec<GoneControl>,
}

impl TopicsReport {
    /// Returns whether both applications and MQTT clients took part, and over 90 % of the messages were
    /// acknowledged. Only acknowledged messages are verified.
    pub(crate) fn is_exercised(&self) -> bool {
        let participated = self.programs > 0 && self.connections > 0 && self.delivered > 0;
        participated && self.acknowledged > self.unacknowledged * 9
    }

    /// Returns whether forwarding to every departed control node stopped in time.
    pub(crate) fn forwarding_stopped_in_time(&self) -> bool {
        self.gone.iter().all(GoneControl::forwarding_stopped_in_time)
    }
}

/// The state that the demo's main process shares with its MQTT clients.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Fleet {
    pub(crate) plan: PublishPlan,
    /// The MQTT listener address of each available control node.
    pub(crate) listeners: BTreeMap<String, SocketAddr>,
}

#[derive(Debug)]
struct Publisher {
    control: String,
    /// Maps each round (see `PublishPlan::round`) to a message number. It is the number that the publisher
    /// was about to publish when it first reported that round.
    rounds: BTreeMap<u64, u64>,
    next: u64,
    acknowledged: Numbers,
    is_over: bool,
}

#[derive(Debug)]
struct Subscriber {
    control: String,
    is_program: bool,
    /// The publishing round (see `PublishPlan::round`) in which the subscriber joined. The subscriber must
    /// receive every message published in this round or a later one.
    round: u64,
    received: BTreeMap<String, Numbers>,
    /// For each topic, the number of the last message that had been acknowledged when this subscriber lost
    /// its connection or its control node. `None` while the subscriber is connected.
    until: Option<BTreeMap<String, u64>>,
}

/// The record, kept by the demo's main process, of what each publisher sent and each subscriber received.
#[derive(Debug)]
pub(crate) struct Topics {
    pub(crate) fleet: Fleet,
    publishers: BTreeMap<String, Publisher>,
    subscribers: BTreeMap<String, Subscriber>,
    forwarding: Forwarding,
    lost: BTreeSet<String>,
    twice: u64,
    out_of_order: u64,
    cut_off: u64,
    cut_off_by_loss: u64,
    /// The messages about disconnected MQTT clients that have not been logged yet, newest last.
    pub(crate) errors: Vec<String>,
    /// The time at which a control node was last lost.
    lost_at: Option<Instant>,
    /// The time of the last rate sample, the total number of messages at that time, and the resulting rate
    /// per second.
    rate: (Instant, u64, u64),
}

impl Topics {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            fleet: Fleet::default(),
            publishers: BTreeMap::new(),
            subscribers: BTreeMap::new(),
            forwarding: Forwarding::default(),
            lost: BTreeSet::new(),
            twice: 0,
            out_of_order: 0,
            cut_off: 0,
            cut_off_by_loss: 0,
            errors: Vec::new(),
            lost_at: None,
            rate: (now, 0, 0),
        }
    }

    /// Handles a notice from `control`, or from a client connected to it. `live_controls` is the number of
    /// live control nodes.
    pub(crate) fn handle(&mut self, now: Instant, control: &str, notice: TopicsNotice, live_controls: usize) {
        let is_lost = self.lost.contains(control);
        match notice {
            TopicsNotice::Listening { address } if !is_lost => {
                self.fleet.listeners.insert(control.to_owned(), address);
            }
            TopicsNotice::Subscribed { who, is_program } if !is_lost => {
                self.fleet.plan.round += 1;
                let (control, round) = (control.to_owned(), self.fleet.plan.round);
                let received = BTreeMap::new();
                let subscriber = Subscriber { control, is_program, round, received, until: None };
                self.subscribers.insert(who, subscriber);
            }
            TopicsNotice::Forwarded { published, forwarded } if !is_lost => {
                self.forwarding.handle(now, control, (published, forwarded), live_controls);
            }
            // The notice was in flight when the node was lost.
            TopicsNotice::Listening { .. }
            | TopicsNotice::Subscribed { .. }
            | TopicsNotice::Forwarded { .. } => {}
            TopicsNotice::Received { who, topics } => self.handle_received(&who, topics),
            TopicsNotice::Disconnected { who, why } => {
                let acknowledged = self.acknowledged();
                if let Some(subscriber) = self.subscribers.get_mut(&who)
                    && subscriber.until.is_none()
                {
                    subscriber.until = Some(acknowledged);
                    let is_explained = self.lost_at.is_some_and(|at| at + KILL_GRACE >= now);
                    *(if is_explained { &mut self.cut_off_by_loss } else { &mut self.cut_off }) += 1;
                    self.errors
                        .push(format!("{who} was disconnected from the live control node {control}: {why}"));
                }
            }
            TopicsNotice::Published(published) => self.handle_published(control, published),
        }
    }

    fn handle_received(&mut self, who: &str, topics: BTreeMap<String, Vec<Run>>) {
        let Some(subscriber) = self.subscribers.get_mut(who) else { return };
        for (topic, runs) in topics {
            let received = subscriber.received.entry(topic).or_default();
            for run in runs {
                let is_late = received.last().is_some_and(|last| run.0 <= last);
                let duplicates = received.add(run);
                if subscriber.is_program {
                    self.twice += duplicates;
                    self.out_of_order += u64::from(is_late && duplicates == 0);
                }
            }
        }
    }

    fn handle_published(&mut self, control: &str, published: Published) {
        let publisher = self.publishers.entry(published.topic).or_insert_with(|| Publisher {
            control: control.to_owned(),
            rounds: BTreeMap::new(),
            next: 1,
            acknowledged: Numbers::default(),
            is_over: false,
        });
        publisher.rounds.entry(published.round).or_insert(published.next);
        publisher.next = published.next;
        publisher.is_over = published.is_over;
        for run in published.acknowledged {
            publisher.acknowledged.add(run);
        }
    }

    /// Records that `control` was frozen or is leaving. Its subscribers are not expected to receive any later
    /// messages.
    pub(crate) fn control_lost(&mut self, now: Instant, control: &str) {
        self.lost_at = Some(now);
        if !self.lost.insert(control.to_owned()) {
            return;
        }
        self.fleet.listeners.remove(control);
        let acknowledged = self.acknowledged();
        for subscriber in self.subscribers.values_mut().filter(|subscriber| subscriber.control == control) {
            subscriber.until.get_or_insert_with(|| acknowledged.clone());
        }
    }

    /// Records that `control` was killed or has exited.
    pub(crate) fn control_gone(&mut self, now: Instant, control: &str) {
        self.control_lost(now, control);
        self.forwarding.control_gone(now, control);
    }

    /// Returns the last acknowledged number of each topic.
    fn acknowledged(&self) -> BTreeMap<String, u64> {
        let last = |publisher: &Publisher| publisher.acknowledged.last().unwrap_or(0);
        self.publishers.iter().map(|(topic, publisher)| (topic.clone(), last(publisher))).collect()
    }

    /// Returns, for each topic, how many acknowledged messages `subscriber` should have received but has not.
    fn missing<'a>(&'a self, subscriber: &'a Subscriber) -> impl Iterator<Item = (&'a String, u64)> {
        self.publishers.iter().filter_map(|(topic, publisher)| {
            let (_, first) = publisher.rounds.range(subscriber.round..).next()?;
            let until = subscriber.until.as_ref();
            let last = until.map_or(u64::MAX, |until| until.get(topic).copied().unwrap_or(0));
            let nothing = Numbers::default();
            let received = subscriber.received.get(topic).unwrap_or(&nothing);
            Some((topic, publisher.acknowledged.lacking(received, (*first, last))))
        })
    }

    /// Describes each topic of which a connected subscriber has missed acknowledged messages.
    pub(crate) fn losses(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (who, subscriber) in self.subscribers.iter().filter(|(_, subscriber)| subscriber.until.is_none())
        {
            let missing = self.missing(subscriber).filter(|(_, count)| *count > 0);
            lines.extend(missing.map(|(topic, count)| {
                let (control, received) = (&subscriber.control, subscriber.received.get(topic));
                format!("{who} on {control} missed {count} messages of {topic}; it received {received:?}")
            }));
        }
        lines
    }

    /// Returns the total number of messages that subscribers have missed. If `are_lost` is set, counts only
    /// the subscribers that lost their connection. Otherwise, counts only the connected ones.
    fn missing_of(&self, are_lost: bool) -> u64 {
        let subscribers = self.subscribers.values();
        let subscribers = subscribers.filter(|subscriber| subscriber.until.is_some() == are_lost);
        subscribers.flat_map(|subscriber| self.missing(subscriber)).map(|(_, count)| count).sum()
    }

    /// Returns the number of connected application subscribers if `are_programs`, or else of connected MQTT
    /// clients.
    pub(crate) fn connected(&self, are_programs: bool) -> usize {
        let connected = self.subscribers.values().filter(|subscriber| subscriber.until.is_none());
        connected.filter(|subscriber| subscriber.is_program == are_programs).count()
    }

    /// Returns whether all live publishers have stopped, and the connected subscribers have received every
    /// acknowledged message.
    pub(crate) fn is_done(&self) -> bool {
        let is_alive = |publisher: &&Publisher| !self.lost.contains(&publisher.control);
        self.publishers.values().filter(is_alive).all(|publisher| publisher.is_over)
            && self.missing_of(false) == 0
    }

    fn published(&self) -> u64 {
        self.publishers.values().map(|publisher| publisher.next - 1).sum()
    }

    /// Updates the message rate, once per `RATE_INTERVAL`.
    pub(crate) fn tick(&mut self, now: Instant) {
        let (since, before, _) = self.rate;
        if now - since >= RATE_INTERVAL {
            let published = self.published();
            let per_second = (published - before) as f64 / (now - since).as_secs_f64();
            self.rate = (now, published, per_second.round() as u64);
        }
    }

    /// Returns a one-line progress summary for the live view.
    pub(crate) fn summary(&self) -> String {
        let (subscribers, clients) = (self.connected(true) + self.connected(false), self.connected(false));
        format!("{} messages/s, {subscribers} subscribers, {clients} clients", self.rate.2)
    }

    pub(crate) fn report(&self) -> TopicsReport {
        let programs = self.subscribers.values().filter(|subscriber| subscriber.is_program).count();
        let received = self.subscribers.values().flat_map(|subscriber| subscriber.received.values());
        let acknowledged = self.publishers.values().map(|publisher| publisher.acknowledged.count()).sum();
        TopicsReport {
            programs,
            connections: self.subscribers.len() - programs,
            published: self.published(),
            acknowledged,
            delivered: received.map(Numbers::count).sum(),
            missing: self.missing_of(false),
            twice: self.twice,
            out_of_order: self.out_of_order,
            cut_off: self.cut_off,
            cut_off_by_loss: self.cut_off_by_loss,
            unacknowledged: self.published().saturating_sub(acknowledged),
            undelivered_by_loss: self.missing_of(true),
            gone: self.forwarding.report(),
        }
    }
}
