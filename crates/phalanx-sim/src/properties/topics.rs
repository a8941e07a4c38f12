//! Checks topics: an acknowledged message reaches its subscribers, once and in order.

use std::collections::{BTreeMap, BTreeSet};

use phalanx::TopicFilter;
use phalanx_base::Boot;

use super::{Violated, name};
use crate::history::Entry;
use crate::topic_entry::TopicEntry;

/// Counts of the topic messages in a run. Use them to check that a passing run did exercise topics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct TopicCounts {
    /// The number of messages that were published.
    pub published: u64,
    /// The number of messages that were acknowledged to their publishers.
    pub confirmed: u64,
    /// The total number of deliveries, counted once per message and subscriber.
    pub got: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Topics {
    subscribers: BTreeMap<u64, Subscriber>,
    /// The messages whose publishers are waiting for an acknowledgement, by message number.
    in_flight: BTreeMap<u64, Message>,
    /// Acknowledged messages that have not reached some subscribers yet, because the control node of those
    /// subscribers was unreachable.
    late: Vec<Message>,
    /// Pairs of control nodes in which the first has declared the second dead.
    evictions: BTreeSet<(Boot, Boot)>,
    counts: TopicCounts,
}

#[derive(Debug)]
struct Subscriber {
    at: Boot,
    filter: TopicFilter,
    /// The control nodes that know of this subscriber.
    known_by: BTreeSet<Boot>,
    /// The control nodes that started after this subscriber subscribed.
    started_later: BTreeSet<Boot>,
    received: BTreeSet<u64>,
    /// The number of the last message received from each publisher.
    last: BTreeMap<u64, u64>,
}

#[derive(Debug)]
struct Message {
    number: u64,
    from: Boot,
    /// The subscribers that must receive this message.
    to: Vec<u64>,
}

impl Topics {
    /// Updates the checker's state if `entry` reports that a control node started or that any node stopped.
    pub(super) fn check(&mut self, entry: &Entry) {
        match entry {
            // A new control node sends every message to its peers until it has learned their subscriptions.
            Entry::Started { boot, is_control: true } => {
                for subscriber in self.subscribers.values_mut() {
                    subscriber.started_later.insert(boot.clone());
                }
            }
            // A node's subscribers stop with it, and the messages that it has not forwarded are lost.
            Entry::Stopped { boot, .. } => {
                self.subscribers.retain(|_, subscriber| subscriber.at != *boot);
                self.in_flight.retain(|_, message| message.from != *boot);
                self.late.retain(|message| message.from != *boot);
            }
            _ => {}
        }
    }

    /// Checks an entry about a message or a subscriber.
    pub(super) fn check_topic(&mut self, entry: &TopicEntry, violated: &mut Vec<Violated>) {
        match entry {
            TopicEntry::Subscribed { subscriber, at, filter, known_by } => {
                let known_by = known_by.iter().chain([at]).cloned().collect();
                let (at, filter) = (at.clone(), filter.clone());
                let (started_later, received, last) = (BTreeSet::new(), BTreeSet::new(), BTreeMap::new());
                let new = Subscriber { at, filter, known_by, started_later, received, last };
                self.subscribers.insert(*subscriber, new);
            }
            TopicEntry::Unsubscribed { subscriber } => drop(self.subscribers.remove(subscriber)),
            TopicEntry::Published { number, at, topic, .. } => {
                self.counts.published += 1;
                let should_receive = |subscriber: &Subscriber| {
                    let is_known = subscriber.known_by.contains(at) || subscriber.started_later.contains(at);
                    is_known && subscriber.filter.matches(topic)
                };
                let to = self.subscribers.iter().filter(|(_, subscriber)| should_receive(subscriber));
                let to = to.map(|(subscriber, _)| *subscriber).collect();
                self.in_flight.insert(*number, Message { number: *number, from: at.clone(), to });
            }
            TopicEntry::Confirmed { number, alive } => self.confirm(*number, alive, violated),
            TopicEntry::Unconfirmed { number, .. } => drop(self.in_flight.remove(number)),
            TopicEntry::Got { subscriber, publisher, number, is_retained } => {
                self.counts.got += 1;
                self.check_delivery(*subscriber, (*publisher, *number), *is_retained, violated);
            }
            TopicEntry::GaveUp { by, node } => drop(self.evictions.insert((by.clone(), node.clone()))),
            TopicEntry::Agreed { controls } => {
                for message in std::mem::take(&mut self.late) {
                    let Message { number, from, .. } = &message;
                    for (subscriber, at) in self.missing(&message) {
                        if self.evictions.contains(&(from.clone(), at.clone())) {
                            continue;
                        }
                        let what = format!(
                            "message {number} from {from} never reached subscriber {subscriber} on {at}"
                        );
                        violated.push((name::MISSED_COMES, what));
                    }
                }
                for subscriber in self.subscribers.values_mut() {
                    subscriber.known_by.extend(controls.iter().cloned());
                }
            }
        }
    }

    /// Returns the subscribers that should have received the message but have not. Each is paired with the
    /// control node that it is connected to.
    fn missing(&self, message: &Message) -> Vec<(u64, Boot)> {
        let missing = message.to.iter().filter_map(|number| {
            let subscriber = self.subscribers.get(number)?;
            let is_missing = !subscriber.received.contains(&message.number);
            is_missing.then(|| (*number, subscriber.at.clone()))
        });
        missing.collect()
    }

    /// Checks that a message has reached its subscribers by the time its publisher gets the acknowledgement.
    /// This applies only to subscribers on control nodes that the publisher's control node considers alive.
    /// The other subscribers must receive the message once their nodes are reachable again.
    fn confirm(&mut self, number: u64, alive: &[Boot], violated: &mut Vec<Violated>) {
        self.counts.confirmed += 1;
        let Some(mut message) = self.in_flight.remove(&number) else { return };
        let from = message.from.clone();
        let (reachable, unreachable): (Vec<_>, Vec<_>) =
            self.missing(&message).into_iter().partition(|(_, at)| *at == from || alive.contains(at));
        for (subscriber, at) in reachable {
            let what = format!(
                "message {number} from {from} was acknowledged but has not reached subscriber \
                 {subscriber} on {at}"
            );
            violated.push((name::CONFIRMED_IS_THERE, what));
        }
        // A control node that starts during a partition queues nothing for the peers that it has never been
        // connected to.
        let has_met = |subscriber: &u64| self.subscribers[subscriber].known_by.contains(&from);
        message.to = unreachable.into_iter().map(|(subscriber, _)| subscriber).filter(has_met).collect();
        if !message.to.is_empty() {
            self.late.push(message);
        }
    }

    fn check_delivery(
        &mut self,
        subscriber: u64,
        (publisher, number): (u64, u64),
        is_retained: bool,
        violated: &mut Vec<Violated>,
    ) {
        // Messages delivered to a node before it died can still be read afterwards. Ignore them.
        let Some(Subscriber { at, received, last, .. }) = self.subscribers.get_mut(&subscriber) else {
            return;
        };
        let prefix =
            format!("subscriber {subscriber} on {at} received message {number} of publisher {publisher}");
        if received.contains(&number) {
            return violated.push((name::MESSAGE_ONCE, format!("{prefix} again")));
        }
        // Retained messages are replicated separately, so a retained copy may arrive before the live message
        // and before earlier ones.
        if is_retained {
            return;
        }
        received.insert(number);
        let last = last.entry(publisher).or_default();
        if number < *last {
            violated.push((name::MESSAGES_IN_ORDER, format!("{prefix} after message {last}")));
        }
        *last = number.max(*last);
    }

    pub(super) fn counts(&self) -> TopicCounts {
        self.counts
    }
}

#[cfg(test)]
mod tests {
    use super::super::test_history::{TestHistory, boot, next_boot, stopped};
    use super::*;

    const PUBLISHER: u64 = 1;
    const SUBSCRIBER: u64 = 2;

    /// Returns a history in which a client on node `b` has subscribed, and node `a` knows of the
    /// subscription.
    fn subscribed() -> TestHistory {
        let (filter, known_by) =
            (TopicFilter::new("plant/+").expect("the filter should be valid"), vec![boot("a")]);
        let (subscriber, at) = (SUBSCRIBER, boot("b"));
        TestHistory::begin().then_topic(&TopicEntry::Subscribed { subscriber, at, filter, known_by })
    }

    fn published(number: u64, at: Boot) -> TopicEntry {
        let topic = phalanx::TopicName::new("plant/7").expect("the topic name should be valid");
        TopicEntry::Published { publisher: PUBLISHER, number, at, topic }
    }

    fn confirmed(number: u64, alive: &[&str]) -> TopicEntry {
        TopicEntry::Confirmed { number, alive: alive.iter().map(|node| boot(node)).collect() }
    }

    fn got(number: u64, is_retained: bool) -> TopicEntry {
        TopicEntry::Got { subscriber: SUBSCRIBER, publisher: PUBLISHER, number, is_retained }
    }

    fn agreed() -> TopicEntry {
        TopicEntry::Agreed { controls: vec![boot("a"), boot("b")] }
    }

    #[test]
    fn acknowledged_message_must_have_reached_the_subscriber() {
        let history = || subscribed().then_topic(&published(5, boot("a")));
        history().then_topic(&confirmed(5, &["a", "b"])).assert_violates(&[name::CONFIRMED_IS_THERE]);
        let delivered = history().then_topic(&got(5, false)).then_topic(&confirmed(5, &["a", "b"]));
        delivered.assert_no_violations();
        let left = history().then_topic(&TopicEntry::Unsubscribed { subscriber: SUBSCRIBER });
        left.then_topic(&confirmed(5, &["a", "b"])).assert_no_violations();
        history().then(&stopped("b")).then_topic(&confirmed(5, &["a", "b"])).assert_no_violations();
    }

    #[test]
    fn subscriber_unknown_to_the_publisher_need_not_receive() {
        let history = || subscribed().then_topic(&published(5, next_boot("a")));
        history().then_topic(&confirmed(5, &["a", "b"])).assert_no_violations();
        let started = Entry::Started { boot: next_boot("a"), is_control: true };
        let later = subscribed().then(&started).then_topic(&published(5, next_boot("a")));
        later.then_topic(&confirmed(5, &["a", "b"])).assert_violates(&[name::CONFIRMED_IS_THERE]);
    }

    #[test]
    fn missed_messages_must_arrive_once_the_node_is_back() {
        let history = || subscribed().then_topic(&published(5, boot("a"))).then_topic(&confirmed(5, &["a"]));
        history().then_topic(&agreed()).assert_violates(&[name::MISSED_COMES]);
        history().then_topic(&got(5, false)).then_topic(&agreed()).assert_no_violations();
        history().then(&stopped("a")).then_topic(&agreed()).assert_no_violations();
        let gave_up = TopicEntry::GaveUp { by: boot("a"), node: boot("b") };
        history().then_topic(&gave_up).then_topic(&agreed()).assert_no_violations();
        let started = Entry::Started { boot: next_boot("a"), is_control: true };
        let never_connected = subscribed().then(&started).then_topic(&published(5, next_boot("a")));
        never_connected.then_topic(&confirmed(5, &["a"])).then_topic(&agreed()).assert_no_violations();
    }

    #[test]
    fn messages_arrive_once_and_in_order() {
        let history = || subscribed().then_topic(&got(5, false)).then_topic(&got(6, false));
        history().assert_no_violations();
        history().then_topic(&got(5, false)).assert_violates(&[name::MESSAGE_ONCE]);
        history().then_topic(&got(4, false)).assert_violates(&[name::MESSAGES_IN_ORDER]);
    }

    #[test]
    fn retained_copy_may_precede_the_message_but_not_follow_it() {
        let first = subscribed().then_topic(&got(6, true)).then_topic(&got(5, false));
        first.then_topic(&got(6, false)).assert_no_violations();
        subscribed()
            .then_topic(&got(5, false))
            .then_topic(&got(5, true))
            .assert_violates(&[name::MESSAGE_ONCE]);
    }
}
