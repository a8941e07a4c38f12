//! Checks topics: an acknowledged message reaches its subscribers, once and in order.

use std::collections::{BTreeMap, BTreeSet};

use phalanx::TopicFilter;
use phalanx_base::Boot;

use super::{Broken, name};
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
    /// The number of deliveries of a message to a subscriber.
    pub got: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Topics {
    subscribers: BTreeMap<u64, Subscriber>,
    /// The messages whose publishers are waiting for an acknowledgement, by message number.
    under_way: BTreeMap<u64, Message>,
    /// Acknowledged messages that have not reached some subscribers yet, because their control node was
    /// unreachable.
    late: Vec<Message>,
    /// Pairs of control nodes in which the first has declared the second dead.
    gave_up: BTreeSet<(Boot, Boot)>,
    counts: TopicCounts,
}

#[derive(Debug)]
struct Subscriber {
    at: Boot,
    filter: TopicFilter,
    /// The control nodes that know of this subscriber.
    known_by: BTreeSet<Boot>,
    /// The control nodes that started after this subscriber subscribed.
    later: BTreeSet<Boot>,
    got: BTreeSet<u64>,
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
    /// Updates the state for a control node that starts or a node that stops.
    pub(super) fn check(&mut self, entry: &Entry) {
        match entry {
            // A new control node sends every message to its peers until it has learned their subscriptions.
            Entry::Started { boot, is_control: true } => {
                for subscriber in self.subscribers.values_mut() {
                    subscriber.later.insert(boot.clone());
                }
            }
            // A node's subscribers stop with it, and the messages that it has not forwarded are lost.
            Entry::Stopped { boot, .. } => {
                self.subscribers.retain(|_, subscriber| subscriber.at != *boot);
                self.under_way.retain(|_, message| message.from != *boot);
                self.late.retain(|message| message.from != *boot);
            }
            _ => {}
        }
    }

    /// Checks an entry about a message or a subscriber.
    pub(super) fn check_topic(&mut self, entry: &TopicEntry, broken: &mut Vec<Broken>) {
        match entry {
            TopicEntry::Subscribed { subscriber, at, filter, known_by } => {
                let known_by = known_by.iter().chain([at]).cloned().collect();
                let (at, filter) = (at.clone(), filter.clone());
                let (later, got, last) = (BTreeSet::new(), BTreeSet::new(), BTreeMap::new());
                let new = Subscriber { at, filter, known_by, later, got, last };
                self.subscribers.insert(*subscriber, new);
            }
            TopicEntry::Unsubscribed { subscriber } => drop(self.subscribers.remove(subscriber)),
            TopicEntry::Published { number, at, topic, .. } => {
                self.counts.published += 1;
                let gets = |subscriber: &Subscriber| {
                    let is_known = subscriber.known_by.contains(at) || subscriber.later.contains(at);
                    is_known && subscriber.filter.matches(topic)
                };
                let to = self.subscribers.iter().filter(|(_, subscriber)| gets(subscriber));
                let to = to.map(|(subscriber, _)| *subscriber).collect();
                self.under_way.insert(*number, Message { number: *number, from: at.clone(), to });
            }
            TopicEntry::Confirmed { number, alive } => self.confirm(*number, alive, broken),
            TopicEntry::Unconfirmed { number, .. } => drop(self.under_way.remove(number)),
            TopicEntry::Got { subscriber, publisher, number, is_retained } => {
                self.counts.got += 1;
                self.get(*subscriber, (*publisher, *number), *is_retained, broken);
            }
            TopicEntry::GaveUp { by, node } => drop(self.gave_up.insert((by.clone(), node.clone()))),
            TopicEntry::Agreed { controls } => {
                for message in std::mem::take(&mut self.late) {
                    let Message { number, from, .. } = &message;
                    for (subscriber, at) in self.missing(&message) {
                        if self.gave_up.contains(&(from.clone(), at.clone())) {
                            continue;
                        }
                        let what = format!(
                            "message {number} from {from} never reached subscriber {subscriber} on {at}"
                        );
                        broken.push((name::MISSED_COMES, what));
                    }
                }
                for subscriber in self.subscribers.values_mut() {
                    subscriber.known_by.extend(controls.iter().cloned());
                }
            }
        }
    }

    /// Returns each subscriber that must receive the message but has not, with its control node.
    fn missing(&self, message: &Message) -> Vec<(u64, Boot)> {
        let missing = message.to.iter().filter_map(|number| {
            let subscriber = self.subscribers.get(number)?;
            let is_missing = !subscriber.got.contains(&message.number);
            is_missing.then(|| (*number, subscriber.at.clone()))
        });
        missing.collect()
    }

    /// Checks an acknowledged message. A publisher waits only for the control nodes that its own control node
    /// considers alive. The others must receive the message when they are reachable again.
    fn confirm(&mut self, number: u64, alive: &[Boot], broken: &mut Vec<Broken>) {
        self.counts.confirmed += 1;
        let Some(mut message) = self.under_way.remove(&number) else { return };
        let from = message.from.clone();
        let (there, away): (Vec<_>, Vec<_>) =
            self.missing(&message).into_iter().partition(|(_, at)| *at == from || alive.contains(at));
        for (subscriber, at) in there {
            let what = format!(
                "message {number} from {from} was acknowledged but has not reached subscriber \
                 {subscriber} on {at}"
            );
            broken.push((name::CONFIRMED_IS_THERE, what));
        }
        // A control node that starts during a partition queues nothing for the peers that it has never been
        // connected to.
        let has_met = |subscriber: &u64| self.subscribers[subscriber].known_by.contains(&from);
        message.to = away.into_iter().map(|(subscriber, _)| subscriber).filter(has_met).collect();
        if !message.to.is_empty() {
            self.late.push(message);
        }
    }

    fn get(
        &mut self,
        subscriber: u64,
        (publisher, number): (u64, u64),
        is_retained: bool,
        broken: &mut Vec<Broken>,
    ) {
        // Messages delivered to a node before it died can still be read afterwards. Ignore them.
        let Some(Subscriber { at, got, last, .. }) = self.subscribers.get_mut(&subscriber) else { return };
        let said =
            format!("subscriber {subscriber} on {at} received message {number} of publisher {publisher}");
        if got.contains(&number) {
            return broken.push((name::MESSAGE_ONCE, format!("{said} again")));
        }
        // Retained messages are replicated separately, so a retained copy may arrive before the live message
        // and before earlier ones.
        if is_retained {
            return;
        }
        got.insert(number);
        let last = last.entry(publisher).or_default();
        if number < *last {
            broken.push((name::MESSAGES_IN_ORDER, format!("{said} after message {last}")));
        }
        *last = number.max(*last);
    }

    pub(super) fn counts(&self) -> TopicCounts {
        self.counts
    }
}

#[cfg(test)]
mod tests {
    use super::super::story::{Story, boot, next_boot, stopped};
    use super::*;

    const PUBLISHER: u64 = 1;
    const SUBSCRIBER: u64 = 2;

    /// Returns a history in which a client on `b` has subscribed, and `a` knows of it.
    fn subscribed() -> Story {
        let (filter, known_by) =
            (TopicFilter::new("plant/+").expect("the filter should be valid"), vec![boot("a")]);
        let (subscriber, at) = (SUBSCRIBER, boot("b"));
        Story::begin().then_topic(&TopicEntry::Subscribed { subscriber, at, filter, known_by })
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
    fn an_acknowledged_message_is_with_the_subscriber() {
        let story = || subscribed().then_topic(&published(5, boot("a")));
        story().then_topic(&confirmed(5, &["a", "b"])).breaks(&[name::CONFIRMED_IS_THERE]);
        let story_with_it = story().then_topic(&got(5, false)).then_topic(&confirmed(5, &["a", "b"]));
        story_with_it.breaks_nothing();
        let left = story().then_topic(&TopicEntry::Unsubscribed { subscriber: SUBSCRIBER });
        left.then_topic(&confirmed(5, &["a", "b"])).breaks_nothing();
        story().then(&stopped("b")).then_topic(&confirmed(5, &["a", "b"])).breaks_nothing();
    }

    #[test]
    fn a_publisher_that_has_not_heard_of_a_subscriber_owes_it_nothing() {
        let story = || subscribed().then_topic(&published(5, next_boot("a")));
        story().then_topic(&confirmed(5, &["a", "b"])).breaks_nothing();
        let started = Entry::Started { boot: next_boot("a"), is_control: true };
        let later = subscribed().then(&started).then_topic(&published(5, next_boot("a")));
        later.then_topic(&confirmed(5, &["a", "b"])).breaks(&[name::CONFIRMED_IS_THERE]);
    }

    #[test]
    fn what_a_node_has_missed_comes_once_it_is_back() {
        let story = || subscribed().then_topic(&published(5, boot("a"))).then_topic(&confirmed(5, &["a"]));
        story().then_topic(&agreed()).breaks(&[name::MISSED_COMES]);
        story().then_topic(&got(5, false)).then_topic(&agreed()).breaks_nothing();
        story().then(&stopped("a")).then_topic(&agreed()).breaks_nothing();
        let gave_up = TopicEntry::GaveUp { by: boot("a"), node: boot("b") };
        story().then_topic(&gave_up).then_topic(&agreed()).breaks_nothing();
        let started = Entry::Started { boot: next_boot("a"), is_control: true };
        let stranger = subscribed().then(&started).then_topic(&published(5, next_boot("a")));
        stranger.then_topic(&confirmed(5, &["a"])).then_topic(&agreed()).breaks_nothing();
    }

    #[test]
    fn messages_come_once_and_in_order() {
        let story = || subscribed().then_topic(&got(5, false)).then_topic(&got(6, false));
        story().breaks_nothing();
        story().then_topic(&got(5, false)).breaks(&[name::MESSAGE_ONCE]);
        story().then_topic(&got(4, false)).breaks(&[name::MESSAGES_IN_ORDER]);
    }

    #[test]
    fn what_is_retained_may_come_before_the_message_and_not_after_it() {
        let first = subscribed().then_topic(&got(6, true)).then_topic(&got(5, false));
        first.then_topic(&got(6, false)).breaks_nothing();
        subscribed().then_topic(&got(5, false)).then_topic(&got(5, true)).breaks(&[name::MESSAGE_ONCE]);
    }
}
