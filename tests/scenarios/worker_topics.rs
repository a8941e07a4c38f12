//! Applications on workers publish and subscribe like those on control nodes, whichever control node hosts
//! the worker.

use std::time::Duration;

use bytes::Bytes;
use phalanx::{
    AnyError, Config, Control, DrainOptions, Qos, Topic, TopicAction, TopicMessage, TopicPublishError,
    TopicRule, TopicSubscribeError, TopicSubscriber, Who, Worker, job_class, request_fn,
};
use tests::{Cluster, Relay, first, soon, until};
use tokio::time::timeout;

const HEAT: Topic<f32> = Topic::json("plant/+/heat");
const NUMBERS: Topic<u32> = Topic::json("plant/numbers");
const PICTURES: Topic<Bytes> = Topic::bytes("plant/pictures");

/// Allows all workers to publish and subscribe to `plant/#`.
async fn allow(control: &Control) {
    let rule = TopicRule::new(Who::AnyWorker, TopicAction::Both, "plant/#").unwrap();
    control.topics().allow(&rule).await.unwrap();
}

async fn next<T>(subscriber: &mut TopicSubscriber<T>) -> TopicMessage<T> {
    soon("a message arrives", subscriber.next()).await.expect("the node is running")
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_and_control_nodes_share_topics() {
    let cluster = Cluster::start(&["share-c1", "share-c2"], &["share-w1", "share-w2"]).await;
    let (control, worker) = (cluster.control("share-c1"), cluster.worker("share-w1"));
    allow(control).await;
    control.topics().publish("plant/6/heat", &HEAT, &19.0).retain().await.unwrap();

    let mut ours = soon("a worker subscribes", worker.topics().subscribe(&HEAT)).await.unwrap();
    let retained = next(&mut ours).await;
    assert_eq!(
        (retained.topic().as_str(), retained.value(), retained.is_retained()),
        ("plant/6/heat", Ok(19.0), true)
    );
    let mut theirs = cluster.control("share-c2").topics().subscribe(&HEAT.at("plant/7/heat")).await.unwrap();
    let mut others = cluster.worker("share-w2").topics().subscribe(&HEAT.at("plant/7/heat")).await.unwrap();
    worker.topics().publish("plant/7/heat", &HEAT, &21.5).await.unwrap();
    control.topics().publish("plant/7/heat", &HEAT, &22.0).await.unwrap();
    for subscriber in [&mut ours, &mut theirs, &mut others] {
        assert_eq!(next(subscriber).await.value(), Ok(21.5));
        assert_eq!(next(subscriber).await.value(), Ok(22.0));
    }
    drop(ours);
    until("the control nodes remove the dropped subscriber", async || {
        let clients = async |name: &str| cluster.control(name).topics().mqtt_clients(None).await.len();
        clients("share-c1").await + clients("share-c2").await == 2
    })
    .await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_can_use_own_topics_and_those_that_rules_allow() {
    let mut cluster = Cluster::start(&["rule-c"], &["rule-w"]).await;
    let (control, topics) = (cluster.control("rule-c"), cluster.worker("rule-w").topics());
    let denied =
        soon("the publish is denied", topics.publish("plant/7/heat", &HEAT, &1.0).into_future()).await;
    assert!(matches!(denied, Err(TopicPublishError::Denied { .. })), "{denied:?}");
    let denied = soon("the subscription is denied", topics.subscribe(&HEAT)).await.err().unwrap();
    assert!(matches!(denied, TopicSubscribeError::Denied { .. }), "{denied:?}");

    const OWN: Topic<String> = Topic::text("workers/rule-w/#");
    let mut own = topics.subscribe(&OWN).await.unwrap();
    control.topics().publish("workers/rule-w/orders", &OWN, &"go".to_owned()).await.unwrap();
    topics.publish("workers/rule-w/state", &OWN, &"gone".to_owned()).await.unwrap();
    assert_eq!(
        [next(&mut own).await.value(), next(&mut own).await.value()],
        [Ok("go".into()), Ok("gone".into())]
    );

    let rule = TopicRule::new(Who::Worker("rule-w".into()), TopicAction::Publish, "plant/#").unwrap();
    control.topics().allow(&rule).await.unwrap();
    until("the rule takes effect", async || topics.publish("plant/7/heat", &HEAT, &1.0).await.is_ok()).await;
    assert!(topics.subscribe(&HEAT).await.is_err());
    soon("the worker stops", cluster.take_worker("rule-w").shutdown()).await;
    assert!(own.next().await.is_none());
    let control = cluster.control("rule-c");
    until("the worker's sessions are removed", async || control.topics().mqtt_clients(None).await.is_empty())
        .await;
    cluster.shutdown().await;
}

/// Reads numbers up to `last`, asserting that they strictly increase, and returns them.
async fn read_to(subscriber: &mut TopicSubscriber<u32>, last: u32) -> Vec<u32> {
    let mut read = Vec::new();
    while read.last().is_none_or(|number| *number < last) {
        let number = next(subscriber).await.value().unwrap();
        assert!(read.last().is_none_or(|before| *before < number), "{number} comes after {read:?}");
        read.push(number);
    }
    read
}

/// Publishes consecutive numbers after `from`, waiting for each acknowledgement, until the worker has an
/// owner other than `host`. Returns the last number.
async fn publish_until_moved(worker: &Worker, from: u32, host: &str) -> u32 {
    let topics = worker.topics();
    let mut number = from;
    while worker.owner().is_none_or(|owner| owner.as_str() == host) {
        number += 1;
        let published = topics.publish("plant/numbers", &NUMBERS, &number).into_future();
        soon("the publish is acknowledged", published).await.unwrap();
    }
    number
}

#[tokio::test(flavor = "multi_thread")]
async fn handover_loses_and_duplicates_no_message() {
    let mut cluster = Cluster::start(&["move-c1", "move-c2"], &["move-w"]).await;
    let worker = cluster.worker("move-w").clone();
    let [host, other] = cluster.owner_and_non_owner("move-w");
    allow(cluster.control(&other)).await;
    let mut ours =
        first("the rule takes effect", async || worker.topics().subscribe(&NUMBERS).await.ok()).await;
    let mut theirs = cluster.control(&other).topics().subscribe(&NUMBERS).await.unwrap();
    let leaver = cluster.take_control(&host);
    let drain = async { leaver.drain(DrainOptions::default()).await.finished().await };
    let (last, _) =
        soon("the worker moves", async { tokio::join!(publish_until_moved(&worker, 0, &host), drain) }).await;
    worker.topics().publish("plant/numbers", &NUMBERS, &(last + 1)).await.unwrap();
    let numbers: Vec<u32> = (1..=last + 1).collect();
    assert_eq!(read_to(&mut theirs, last + 1).await, numbers);
    assert_eq!(read_to(&mut ours, last + 1).await, numbers);
    soon("the previous owner shuts down", leaver.shutdown()).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_keep_flowing_after_owner_crashes() {
    let mut cluster = Cluster::start(&["kill-c1", "kill-c2"], &["kill-w"]).await;
    let worker = cluster.worker("kill-w").clone();
    let [host, other] = cluster.owner_and_non_owner("kill-w");
    allow(cluster.control(&other)).await;
    let mut ours =
        first("the rule takes effect", async || worker.topics().subscribe(&NUMBERS).await.ok()).await;
    let mut theirs = cluster.control(&other).topics().subscribe(&NUMBERS).await.unwrap();
    drop(cluster.take_control(&host));
    let last = publish_until_moved(&worker, 0, &host).await;
    let mut read = Vec::new();
    while read.last() != Some(&last) {
        read.push(next(&mut theirs).await.value().unwrap());
    }
    // A message that was in flight during the crash may arrive twice.
    read.dedup();
    assert_eq!(read, (1..=last).collect::<Vec<u32>>());
    // The worker's subscription is restored, although it may have missed messages.
    until("the worker receives messages again", async || {
        worker.topics().publish("plant/numbers", &NUMBERS, &u32::MAX).await.unwrap();
        timeout(Duration::from_millis(100), ours.next()).await.is_ok_and(|message| message.is_some())
    })
    .await;
    cluster.shutdown().await;
}

/// A control node and a worker that are connected through a relay, which can cut or slow the link.
struct Relayed {
    cluster: Cluster,
    relay: Relay,
    worker: Worker,
}

impl Relayed {
    async fn start(control: &str, worker: &str) -> Self {
        let mut config = Config::local();
        // Use short timeouts, so that a cut link is detected quickly.
        config.endpoint.idle_timeout = Duration::from_secs(2);
        config.endpoint.worker_keep_alive_interval = Duration::from_millis(500);
        let mut cluster = Cluster::start_with(config.clone(), &[], &[]).await;
        let relay = Relay::start().await;
        let advertised = [relay.address.into()];
        cluster.adopt_control(cluster.control_builder(control).advertise(advertised).start().await.unwrap());
        relay.set_target(cluster.control(control).local_addr());
        allow(cluster.control(control)).await;
        let builder = Worker::builder(tests::CLUSTER_NAME, cluster.secret.worker_credential());
        let builder = builder.id(worker).listen("127.0.0.1:0").peers([relay.address]).config(config);
        let worker = builder.start().await.unwrap();
        Self { cluster, relay, worker }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_are_queued_on_both_ends_while_link_is_down() {
    let Relayed { cluster, relay, worker } = Relayed::start("lost-link-c", "lost-link-w").await;
    let (here, there) = (worker.topics(), cluster.control("lost-link-c").topics());
    let mut ours = soon("the worker subscribes", here.subscribe(&NUMBERS)).await.unwrap();
    let mut theirs = there.subscribe(&NUMBERS.at("plant/back")).await.unwrap();
    there.publish("plant/numbers", &NUMBERS, &0).await.unwrap();
    read_to(&mut ours, 0).await;

    relay.cut(worker.local_addr());
    let back = NUMBERS.at("plant/back");
    let publishes = async {
        for number in 1..=5 {
            soon(
                "the publish is eventually acknowledged",
                here.publish("plant/back", &back, &number).into_future(),
            )
            .await
            .unwrap();
        }
    };
    let meanwhile = async {
        for number in 1..=50 {
            there.publish("plant/numbers", &NUMBERS, &number).await.unwrap();
        }
        until("the worker has lost its control node", async || worker.owner().is_none()).await;
        for number in 51..=100 {
            there.publish("plant/numbers", &NUMBERS, &number).await.unwrap();
        }
        relay.heal();
    };
    tokio::join!(publishes, meanwhile);
    assert_eq!(read_to(&mut ours, 100).await, (1..=100).collect::<Vec<u32>>());
    assert_eq!(read_to(&mut theirs, 5).await, [1, 2, 3, 4, 5]);
    worker.shutdown().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_link_reports_missed_messages_and_blocks_no_other_subscriber() {
    let Relayed { cluster, relay, worker } = Relayed::start("slow-link-c", "slow-link-w").await;
    let (here, there) = (worker.topics(), cluster.control("slow-link-c").topics());
    let mut pictures = soon("the worker subscribes", here.subscribe(&PICTURES)).await.unwrap();
    let mut heat = here.subscribe(&HEAT).await.unwrap();
    relay.slow_down(Duration::from_millis(1));
    for number in 0..80 {
        let picture = Bytes::from(vec![number; 100_000]);
        there.publish("plant/pictures", &PICTURES, &picture).qos(Qos::AtMostOnce).await.unwrap();
    }
    there.publish("plant/7/heat", &HEAT, &21.5).await.unwrap();
    assert_eq!(next(&mut heat).await.value(), Ok(21.5));
    let (mut read, mut missed) = (0, 0);
    relay.slow_down(Duration::ZERO);
    loop {
        let picture = next(&mut pictures).await;
        (read, missed) = (read + 1, missed + picture.missed());
        if picture.payload()[0] == 79 {
            break;
        }
    }
    assert!(missed > 0 && read + missed == 80, "read {read}, missed {missed}");
    worker.shutdown().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn topics_are_unsupported_at_an_older_control_node() {
    let mut cluster = Cluster::start(&[], &[]).await;
    cluster.adopt_control(cluster.control_builder("early-c1").speaking(3).start().await.unwrap());
    cluster.add_worker("early-w").await;
    cluster.formed().await;
    let topics = cluster.worker("early-w").topics();
    let refused =
        soon("the publish is refused", topics.publish("plant/7/heat", &HEAT, &1.0).into_future()).await;
    assert!(matches!(refused, Err(TopicPublishError::NotSupported { .. })), "{refused:?}");
    let refused = soon("the subscription is refused", topics.subscribe(&HEAT)).await.err().unwrap();
    assert!(matches!(refused, TopicSubscribeError::NotSupported { .. }), "{refused:?}");
    cluster.shutdown().await;
}

job_class! { struct Measure = "measure", version 1 { request: u32 => f32, error: AnyError } }

#[tokio::test(flavor = "multi_thread")]
async fn worker_handlers_can_publish() {
    let mut cluster = Cluster::start(&["handler-c"], &[]).await;
    let builder = cluster.worker_builder("handler-w");
    let topics = builder.topics();
    let measure = request_fn(async move |machine: u32| {
        topics.publish(&format!("plant/{machine}/heat"), &HEAT, &21.5).await?;
        Ok(21.5)
    });
    cluster.adopt_worker(builder.job::<Measure>(measure).start().await.unwrap());
    cluster.formed().await;
    allow(cluster.control("handler-c")).await;
    let mut heat = cluster.control("handler-c").topics().subscribe(&HEAT).await.unwrap();
    let handle = cluster.through("handler-c", "handler-w");
    until("the rule takes effect", async || handle.request::<Measure>(7).await.is_ok()).await;
    assert_eq!(next(&mut heat).await.topic().as_str(), "plant/7/heat");
    cluster.shutdown().await;
}
