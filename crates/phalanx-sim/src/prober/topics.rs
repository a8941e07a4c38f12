//! The topic workload: clients on the control nodes publish and subscribe during faults.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use phalanx::{ClusterView, Control, Topic, TopicPublishError};
use phalanx_base::{Boot, RosterState};
use tokio::sync::watch;
use tokio::time::sleep;

use super::on_each_control;
use super::subscribers::Subscribers;
use crate::cluster::Cluster;
use crate::topic_entry::TopicEntry;
use crate::world::World;
use crate::world::random::stream;

/// The topic family of the workload. A payload holds the publisher's number and the message's number. An
/// empty payload clears the retained message.
const MESSAGES: Topic<Bytes> = Topic::bytes("phalanx-sim/#");

/// The topics for messages that are not retained.
pub(super) const TOPICS: [&str; 4] =
    ["phalanx-sim/1/heat", "phalanx-sim/1/cold", "phalanx-sim/2/heat", "phalanx-sim/2/cold"];

/// The topics for retained messages.
const RETAINED_TOPICS: [&str; 2] = ["phalanx-sim/last/heat", "phalanx-sim/last/cold"];

/// The filters that the clients subscribe to.
const FILTERS: [&str; 8] = [
    "#",
    "phalanx-sim/#",
    "phalanx-sim/+/heat",
    "phalanx-sim/1/+",
    "phalanx-sim/2/cold",
    "phalanx-sim/last/heat",
    "+/last/+",
    "+/+/+",
];

/// Number of publishers on each control node.
const PUBLISHERS: usize = 2;

/// Number of subscribers on a control node. The first one never unsubscribes.
const SUBSCRIBERS: usize = 3;

/// Maximum number of messages that a publisher sends at once.
const BURST_MAX: usize = 5;

/// Longest time that a subscribe call waits for the other control nodes to learn of the new subscription. If
/// a call takes this long, it may have timed out before all nodes knew of the subscription.
const KNOWN_WITHIN: Duration = Duration::from_secs(2);

/// Runs publishers and subscribers on every control node until the faults end.
pub(crate) async fn run_topic_clients(cluster: Cluster, subscribers: Arc<Subscribers>) {
    on_each_control(&cluster, |process, control| {
        let client = TopicClient::new(&cluster, &subscribers, control);
        let random = |purpose: &str, number: usize| {
            stream(cluster.world.seed, &format!("{purpose} {number} {}", process.boot))
        };
        // Spawn the recorder outside the node's process, so that it sees every change even while the process
        // is paused.
        tokio::spawn(client.clone().record_evictions());
        for number in 0..PUBLISHERS {
            World::run_in(&process, Box::pin(client.clone().publish(random("publisher", number))));
        }
        // Sometimes start no subscribers, even if the node had some before it restarted.
        if random("subscribers", 0).u8(..3) > 0 {
            for number in 0..SUBSCRIBERS {
                let subscribing = client.clone().subscribe(random("subscriber", number), number == 0);
                World::run_in(&process, Box::pin(subscribing));
            }
        }
    })
    .await;
}

/// A client that publishes and subscribes on one control node.
#[derive(Clone)]
pub(super) struct TopicClient {
    cluster: Cluster,
    subscribers: Arc<Subscribers>,
    control: Control,
}

impl TopicClient {
    pub(super) fn new(cluster: &Cluster, subscribers: &Arc<Subscribers>, control: Control) -> Self {
        Self { cluster: cluster.clone(), subscribers: subscribers.clone(), control }
    }

    /// Publishes a burst of messages at random intervals until the faults end.
    async fn publish(self, mut random: fastrand::Rng) {
        let publisher = self.cluster.number();
        loop {
            sleep(Duration::from_millis(random.u64(50..1_500))).await;
            let Some(_work) = self.cluster.operators.begin_operation().await else { return };
            let topics: Vec<&str> =
                (0..random.usize(1..=BURST_MAX)).map(|_| TOPICS[random.usize(..TOPICS.len())]).collect();
            // Publishing may fail during faults. The history records each failure.
            join_all(topics.into_iter().map(|topic| self.publish_one(publisher, topic))).await;
            if random.u8(..4) == 0 {
                let topic = RETAINED_TOPICS[random.usize(..RETAINED_TOPICS.len())];
                if random.u8(..5) == 0 {
                    let _ = self.control.topics().publish(topic, &MESSAGES, &Bytes::new()).retain().await;
                } else {
                    let _ = self.publish_one(publisher, topic).await;
                }
            }
        }
    }

    /// Publishes one message and records its outcome in the history.
    pub(super) async fn publish_one(&self, publisher: u64, topic: &str) -> Result<(), TopicPublishError> {
        let (history, number) = (self.cluster.history(), self.cluster.number());
        let liveness = LivenessWatch::begin(&self.control);
        let at = self.control.boot().clone();
        let name = topic.parse().expect("the topic name should be valid");
        history.record_topic(&TopicEntry::Published { publisher, number, at, topic: name });
        let text = Bytes::from(format!("{publisher} {number}"));
        let message = self.control.topics().publish(topic, &MESSAGES, &text);
        let result = if RETAINED_TOPICS.contains(&topic) { message.retain().await } else { message.await };
        self.subscribers.read(history);
        history.record_topic(&match &result {
            Ok(()) => TopicEntry::Confirmed { number, alive: liveness.alive_throughout() },
            Err(error) => TopicEntry::Unconfirmed { number, why: error.to_string() },
        });
        result
    }

    /// Repeatedly subscribes to a random filter for a random time. If `stays` is set, keeps the first
    /// subscription instead.
    async fn subscribe(self, mut random: fastrand::Rng, stays: bool) {
        loop {
            sleep(Duration::from_millis(random.u64(..4_000))).await;
            let Some(work) = self.cluster.operators.begin_operation().await else { return };
            let (begin, liveness) = (self.cluster.elapsed(), LivenessWatch::begin(&self.control));
            let topic = MESSAGES.at(FILTERS[random.usize(..FILTERS.len())]);
            // Subscribing fails only if the node is stopping.
            let Ok(messages) = self.control.topics().subscribe(&topic).await else { return };
            let is_known = self.cluster.elapsed() < begin + KNOWN_WITHIN;
            let subscribed = TopicEntry::Subscribed {
                subscriber: self.cluster.number(),
                at: self.control.boot().clone(),
                filter: topic.filter().parse().expect("the filter of an active subscription should be valid"),
                known_by: if is_known { liveness.alive_throughout() } else { Vec::new() },
            };
            let subscriber = self.subscribers.add(self.cluster.history(), &subscribed, messages);
            drop(work);
            if stays {
                return;
            }
            sleep(Duration::from_millis(random.u64(500..30_000))).await;
            // Keep the subscription once the faults have ended.
            let Some(_work) = self.cluster.operators.begin_operation().await else { return };
            self.subscribers.remove(self.cluster.history(), subscriber);
        }
    }

    /// Records in the history each control node that this node declares dead. Declaring a node dead discards
    /// the messages that are queued for it.
    async fn record_evictions(self) {
        let (mut view, mut gone) = (self.control.cluster(), BTreeSet::new());
        loop {
            let gone_now = evicted_nodes(&view.borrow_and_update());
            for node in gone_now.difference(&gone).cloned() {
                let by = self.control.boot().clone();
                self.cluster.history().record_topic(&TopicEntry::GaveUp { by, node });
            }
            gone = gone_now;
            if view.changed().await.is_err() {
                return;
            }
        }
    }
}

fn evicted_nodes(view: &ClusterView) -> BTreeSet<Boot> {
    let not_alive =
        view.members.iter().filter(|member| !member.liveness.is_alive()).map(|member| &member.boot);
    let is_gone = |boot: &&Boot| {
        let mut entries = view.roster.entries().iter();
        entries.any(|entry| entry.node == boot.node && entry.state == RosterState::Gone)
    };
    not_alive.filter(is_gone).cloned().collect()
}

/// Tracks which control nodes one control node considers alive over a period.
struct LivenessWatch {
    view: watch::Receiver<Arc<ClusterView>>,
    alive: Vec<Boot>,
}

impl LivenessWatch {
    fn begin(control: &Control) -> Self {
        let mut view = control.cluster();
        let members = view.borrow_and_update().members.clone().into_iter();
        let alive = members.filter(|member| member.liveness.is_alive()).map(|member| member.boot).collect();
        Self { view, alive }
    }

    /// Returns the control nodes that have been alive since this watch was created. Returns an empty list if
    /// the cluster view has changed at all, because any node might then have been unreachable for a while.
    fn alive_throughout(self) -> Vec<Boot> {
        if self.view.has_changed().is_ok_and(|has_changed| !has_changed) { self.alive } else { Vec::new() }
    }
}
