//! The node side of the topics scenario. Each control node publishes, subscribes and accepts MQTT clients,
//! and reports its progress to the parent.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use phalanx_core::{Control, Mqtt, Ownership, Topic, TopicSubscriber, Topics};
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

use crate::AnyError;
use crate::node::parent::notify;
use crate::protocol::{Notice, PublishPlan, Published, TopicsNotice, extend};

/// The topics of the position messages. MQTT clients use the same encoding.
const POSITIONS: Topic<u64> = Topic::json("fleet/#");

/// The filters of a control node's two subscribers. Both match the same topics.
const FILTERS: [&str; 2] = ["fleet/#", "fleet/+/+/place"];

/// The interval between a control node's messages.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(20);

/// The maximum number of unacknowledged messages. It is larger than the number of messages that are published
/// in the time it takes to detect a lost node.
const IN_FLIGHT_MAX: usize = 1_000;

/// The interval between reports to the parent.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);

/// Runs the topics scenario on a control node. Like the demo's other measurements, it starts once the node
/// owns partitions.
pub(crate) async fn run(control: Control, plan: watch::Receiver<PublishPlan>) {
    let owns = |seen: &Ownership| seen.placement().owner_nodes().contains(control.id());
    if control.ownership().wait_for(owns).await.is_err() {
        return;
    }
    if let Err(error) = serve(&control, plan).await {
        eprintln!("the topics scenario failed on {}: {error}", control.id());
    }
}

async fn serve(control: &Control, plan: watch::Receiver<PublishPlan>) -> Result<(), AnyError> {
    let topics = control.topics();
    let loopback = SocketAddr::from(([127, 0, 0, 1], 0));
    let address = topics.listen_mqtt(Mqtt::tcp(loopback).open()).await?;
    for (number, filter) in (1..).zip(FILTERS) {
        let who = format!("{}/{number}", control.id());
        let subscriber = topics.subscribe(&POSITIONS.at(filter)).await?;
        notify_topics(TopicsNotice::Subscribed { who: who.clone(), is_program: true });
        tokio::spawn(listen(subscriber, who));
    }
    notify_topics(TopicsNotice::Listening { address });
    tokio::spawn(publish(topics.clone(), format!("fleet/{}/1/place", control.id()), plan));
    let mut reports = interval(REPORT_INTERVAL);
    reports.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        reports.tick().await;
        let status = topics.status().await.exchange;
        notify_topics(TopicsNotice::Forwarded { published: status.published, forwarded: status.forwarded });
    }
}

fn notify_topics(notice: TopicsNotice) {
    notify(&Notice::Topics(notice));
}

/// Reports the numbers that `subscriber` receives to the parent, until the node stops.
async fn listen(mut subscriber: TopicSubscriber<u64>, who: String) {
    let mut reports = interval(REPORT_INTERVAL);
    reports.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut received = BTreeMap::new();
    loop {
        tokio::select! {
            biased;
            _ = reports.tick() => if !received.is_empty() {
                notify_topics(TopicsNotice::Received { who: who.clone(), topics: std::mem::take(&mut received) });
            },
            message = subscriber.next() => {
                let Some(message) = message else { return };
                // Ignore a payload that is not a number. If it was corrupted, its number is counted as
                // missing.
                if let Ok(number) = message.value() {
                    extend(received.entry(message.topic().to_string()).or_default(), number);
                }
            }
        }
    }
}

/// Publishes consecutive numbers at a fixed rate, without waiting for acknowledgements.
async fn publish(topics: Topics, topic: String, mut plan: watch::Receiver<PublishPlan>) {
    if plan.wait_for(|plan| plan.round > 0).await.is_err() {
        return;
    }
    let (mut published, mut in_flight) = (Published::new(topic), FuturesUnordered::new());
    let (mut reports, mut ticks) = (interval(REPORT_INTERVAL), interval(PUBLISH_INTERVAL));
    reports.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        let PublishPlan { round, is_over } = *plan.borrow();
        tokio::select! {
            biased;
            _ = reports.tick() => {
                published.round = round;
                published.is_over = is_over && in_flight.is_empty();
                notify_topics(TopicsNotice::Published(published.take()));
                if published.is_over {
                    return;
                }
            }
            Some((number, is_acknowledged)) = in_flight.next() => if is_acknowledged {
                extend(&mut published.acknowledged, number);
            },
            _ = ticks.tick(), if !is_over && in_flight.len() < IN_FLIGHT_MAX => {
                in_flight.push(publish_one(topics.clone(), published.topic.clone(), published.next));
                published.next += 1;
            }
        }
    }
}

async fn publish_one(topics: Topics, topic: String, number: u64) -> (u64, bool) {
    (number, topics.publish(&topic, &POSITIONS, &number).await.is_ok())
}
