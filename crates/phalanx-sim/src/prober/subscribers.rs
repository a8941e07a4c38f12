//! The subscribers of the topic workload, and the check that control nodes agree on them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use phalanx::{Control, TopicFilter, TopicName, TopicSubscriber};
use phalanx_base::Boot;
use tokio::time::{sleep, timeout};

use super::supervised_jobs::{POLL_INTERVAL, REQUEST_TIMEOUT};
use super::topics::{TOPICS, TopicClient};
use crate::cluster::Cluster;
use crate::history::History;
use crate::properties::name;
use crate::topic_entry::TopicEntry;

/// All subscribers of the topic workload, by number. They are polled from outside their node's process, so
/// that the simulator sees what has been delivered to them even while the process is paused.
#[derive(Default)]
pub(crate) struct Subscribers(Mutex<BTreeMap<u64, Subscriber>>);

struct Subscriber {
    at: Boot,
    filter: TopicFilter,
    messages: TopicSubscriber<Bytes>,
    /// The payload of the last message on each topic.
    last_payloads: BTreeMap<TopicName, Bytes>,
}

/// The number of subscribers of each filter on one control node.
type Filters = BTreeMap<TopicFilter, usize>;

impl Subscribers {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Subscriber>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a [`TopicEntry::Subscribed`] entry and registers its subscriber. Returns the subscriber's
    /// number.
    pub(super) fn add(
        &self,
        history: &History,
        subscribed: &TopicEntry,
        messages: TopicSubscriber<Bytes>,
    ) -> u64 {
        let TopicEntry::Subscribed { subscriber, at, filter, .. } = subscribed else {
            unreachable!("a subscriber is only added with a `Subscribed` entry")
        };
        history.record_topic(subscribed);
        let state =
            Subscriber { at: at.clone(), filter: filter.clone(), messages, last_payloads: BTreeMap::new() };
        self.lock().insert(*subscriber, state);
        *subscriber
    }

    /// Ends a subscription.
    pub(super) fn remove(&self, history: &History, subscriber: u64) {
        self.read(history);
        if self.lock().remove(&subscriber).is_some() {
            history.record_topic(&TopicEntry::Unsubscribed { subscriber });
        }
    }

    /// Reads the pending messages of all subscribers and records them in the history.
    pub(super) fn read(&self, history: &History) {
        self.lock().retain(|number, subscriber| {
            while let Some(message) = subscriber.messages.next().now_or_never() {
                let Some(message) = message else {
                    // The subscriber's node has stopped.
                    history.record_topic(&TopicEntry::Unsubscribed { subscriber: *number });
                    return false;
                };

                // After an older message or a removal has arrived late, a node restores the topic's retained value. That
                // copy is not a duplicate, because it changes the subscriber's value.
                let last =
                    subscriber.last_payloads.insert(message.topic().clone(), message.payload().clone());
                if message.is_retained() && last.is_some_and(|last| last != message.payload()) {
                    continue;
                }

                // A payload without publisher and message numbers only clears the retained message, and is
                // not recorded.
                if let Some((publisher, message_number)) = numbers(message.payload()) {
                    history.record_topic(&TopicEntry::Got {
                        subscriber: *number,
                        publisher,
                        number: message_number,
                        is_retained: message.is_retained(),
                    });
                }
            }
            true
        });
    }

    fn filters(&self) -> BTreeMap<Boot, Filters> {
        let mut filters: BTreeMap<Boot, Filters> = BTreeMap::new();
        for Subscriber { at, filter, .. } in self.lock().values() {
            *filters.entry(at.clone()).or_default().entry(filter.clone()).or_default() += 1;
        }
        filters
    }

    /// Describes a disagreement between the control nodes about subscriptions or retained messages, if there
    /// is one.
    async fn disagreement(&self, controls: &[Control]) -> Option<String> {
        let (filters, mut first) = (self.filters(), None);
        for control in controls {
            let query = async { (control.topics().status().await, retained(control).await) };
            let Ok((status, retained)) = timeout(REQUEST_TIMEOUT, query).await else {
                return Some(format!("{} did not report its topic status in time", control.id()));
            };
            let own = filters.get(control.boot()).cloned().unwrap_or_default();
            if status.filters != own {
                return Some(format!(
                    "{} has the filters {:?}, expected {own:?}",
                    control.id(),
                    status.filters
                ));
            }
            let others = filters.iter().filter(|(boot, _)| *boot != control.boot());
            let others: usize = others.map(|(_, filters)| filters.len()).sum();
            let known = status.exchange;
            if (known.routes, known.routes_of_others) != (own.len() as u64, others as u64) {
                let what = format!("{} local and {others} remote filters", own.len());
                return Some(format!("{} reports {known:?}, expected {what}", control.id()));
            }
            if known.outbox_bytes > 0 {
                return Some(format!(
                    "{} still has undelivered messages for other control nodes: {known:?}",
                    control.id()
                ));
            }
            let (named, same) = first.get_or_insert_with(|| (control.id().clone(), retained.clone()));
            if *same != retained {
                return Some(format!("{named} retains {same:?}, but {} retains {retained:?}", control.id()));
            }
        }
        None
    }
}

fn numbers(payload: &[u8]) -> Option<(u64, u64)> {
    let (publisher, number) = std::str::from_utf8(payload).ok()?.split_once(' ')?;
    Some((publisher.parse().ok()?, number.parse().ok()?))
}

/// Returns all retained messages of a control node.
async fn retained(control: &Control) -> Vec<(TopicName, Bytes)> {
    let mut all: Vec<(TopicName, Bytes)> = Vec::new();
    // An error means that the node is stopping, so it retains nothing.
    while let Ok(page) = control.topics().retained("#", all.last().map(|(topic, _)| topic)).await
        && !page.is_empty()
    {
        all.extend(page.iter().map(|message| (message.topic().clone(), message.payload().clone())));
    }
    all
}

/// Runs once the faults have ended. Checks that the control nodes agree on their topic state before `within`
/// has elapsed, and that a message published on any of them reaches all subscribers.
pub(crate) async fn check_topics(cluster: &Cluster, subscribers: &Arc<Subscribers>, within: Duration) {
    let (history, limit) = (cluster.history(), cluster.elapsed() + within);
    let controls = loop {
        let controls = cluster.running_controls();
        subscribers.read(history);
        let Some(disagreement) = subscribers.disagreement(&controls).await else { break controls };
        if cluster.elapsed() >= limit {
            return history.violated(name::TOPICS_AGREE, disagreement);
        }
        sleep(POLL_INTERVAL).await;
    };
    subscribers.read(history);
    let boots = controls.iter().map(|control| control.boot().clone()).collect();
    history.record_topic(&TopicEntry::Agreed { controls: boots });
    for control in controls {
        let (publisher, node) = (cluster.number(), control.id().clone());
        let client = TopicClient::new(cluster, subscribers, control);
        for topic in TOPICS {
            if let Err(error) = client.publish_one(publisher, topic).await {
                let what = format!("{node} cannot publish on {topic}: {error}");
                history.violated(name::TOPICS_AGREE, what);
            }
        }
    }
}
