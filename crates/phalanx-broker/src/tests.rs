//! Tests of clusters in which applications publish and subscribe on several control nodes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::Role;
use phalanx_discovery::StaticPeers;
use phalanx_membership::ClusterView;
use phalanx_node::internal::{ControlContext, ControlOptions, Running, Setup};
use phalanx_node::{Config, Environment, MemoryStore};
use phalanx_topics::Qos;
use phalanx_transport::{Secret, SystemEntropy};
use tokio::time::timeout;

use crate::{Topic, TopicPublishError, TopicSubscribeError, TopicSubscriber, Topics};

/// A timeout that is long enough for any step on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);

const HEAT: Topic<f32> = Topic::json("plant/+/heat");
const NUMBERS: Topic<u32> = Topic::postcard("numbers/#");

/// A real control node whose only service is topics.
pub(super) struct Control(Arc<Running>);

impl Control {
    /// Starts a node that dials `peers`, in a cluster that forms with `expected_controls` nodes.
    pub(super) async fn start(mut setup: Setup, peers: &[SocketAddr], expected_controls: usize) -> Self {
        if !peers.is_empty() {
            setup.discover(StaticPeers::new(peers.iter().copied()));
        }
        let options = ControlOptions { expected_controls, ..ControlOptions::default() };
        let node = setup.prepare(Role::Control).await.unwrap();
        let mut cx = ControlContext::new(node, options, Arc::new(|_, _, _| {})).unwrap();
        crate::node::start(&mut cx, phalanx_mqtt::ClientSettings::default());
        Self(cx.run().await)
    }

    pub(super) fn topics(&self) -> Topics {
        self.0.service::<Topics>().clone()
    }

    pub(super) fn local_addr(&self) -> SocketAddr {
        self.0.endpoint.local_addr()
    }

    pub(super) async fn shutdown(&self) {
        self.0.shutdown().await;
    }
}

/// Returns the settings of a node that listens on a free loopback port.
pub(super) fn setup(secret: &Secret, name: &str) -> Setup {
    let mut setup = Setup::new("plant".to_owned(), secret.into(), "127.0.0.1:0");
    setup.set_id(name);
    setup.config = Config::local();
    setup
}

/// Starts `COUNT` control nodes and waits until they see each other.
pub(super) async fn cluster<const COUNT: usize>() -> [Control; COUNT] {
    let secret = Secret::generate(&SystemEntropy::new());
    let mut controls: Vec<Control> = Vec::new();
    for number in 0..COUNT {
        let peers: Vec<_> = controls.iter().map(Control::local_addr).collect();
        controls.push(Control::start(setup(&secret, &format!("c{number}")), &peers, COUNT).await);
    }
    for control in &controls {
        let all_live = |view: &Arc<ClusterView>| {
            view.members.iter().filter(|member| member.liveness.is_alive()).count() == COUNT
        };
        let mut view = control.0.control().membership.view();
        drop(
            timeout(TIMEOUT, view.wait_for(all_live))
                .await
                .expect("the control nodes should find each other")
                .unwrap(),
        );
    }
    controls.try_into().unwrap_or_else(|_| unreachable!("exactly `COUNT` nodes were started"))
}

/// Returns the topic and value of the next message.
async fn next<T>(subscriber: &mut TopicSubscriber<T>) -> (String, T) {
    let message = timeout(TIMEOUT, subscriber.next()).await.expect("a message should arrive").unwrap();
    assert_eq!(message.missed(), 0);
    (message.topic().to_string(), message.value().unwrap())
}

#[tokio::test]
async fn message_reaches_subscribers_on_all_nodes() {
    let [first, second, third] = cluster().await;
    let (publisher, reader) = (first.topics(), second.topics());
    let mut all = reader.subscribe(&HEAT).await.unwrap();
    let mut one = third.topics().subscribe(&HEAT.at("plant/7/heat")).await.unwrap();
    publisher.publish("plant/6/heat", &HEAT, &19.0).await.unwrap();
    publisher.publish("plant/7/heat", &HEAT, &21.5).retain().await.unwrap();
    assert_eq!(next(&mut all).await, ("plant/6/heat".to_owned(), 19.0));
    assert_eq!(next(&mut all).await, ("plant/7/heat".to_owned(), 21.5));
    assert_eq!(next(&mut one).await, ("plant/7/heat".to_owned(), 21.5));

    // The retained message may not have reached the other nodes yet.
    for control in [&second, &third, &first] {
        let mut late = control.topics().subscribe(&HEAT).await.unwrap();
        let message =
            timeout(TIMEOUT, late.next()).await.expect("the retained message should arrive").unwrap();
        assert!(message.is_retained());
        assert_eq!((message.topic().as_str(), message.value()), ("plant/7/heat", Ok(21.5)));
    }
}

#[tokio::test]
async fn messages_arrive_in_order_without_duplicates() {
    let [first, second] = cluster().await;
    let mut numbers = second.topics().subscribe(&NUMBERS).await.unwrap();
    let topics = first.topics();
    for number in 0..2_000 {
        // Publish in sequence, without waiting for the other node.
        let published = topics.publish("numbers/a", &NUMBERS, &number).qos(Qos::AtMostOnce).into_future();
        timeout(TIMEOUT, published).await.unwrap().unwrap();
    }
    for number in 0..2_000 {
        assert_eq!(next(&mut numbers).await.1, number);
    }
    topics.publish("numbers/b", &NUMBERS, &7).await.unwrap();
    assert_eq!(next(&mut numbers).await, ("numbers/b".to_owned(), 7), "no duplicate must arrive in between");
}

/// Asserts that publishing continues after `end` takes down one of two nodes with subscribers.
async fn assert_publishing_survives(end: impl AsyncFnOnce(Control)) {
    let [stays, ends] = cluster().await;
    let mut numbers = stays.topics().subscribe(&NUMBERS).await.unwrap();
    let mut there = ends.topics().subscribe(&NUMBERS).await.unwrap();
    let publish = async |number: u32| {
        let published = stays.topics().publish("numbers", &NUMBERS, &number).into_future();
        timeout(TIMEOUT, published).await.expect("publishing should not block").unwrap();
    };
    publish(1).await;
    let topics = ends.topics();
    end(ends).await;
    publish(2).await;
    assert_eq!([next(&mut numbers).await.1, next(&mut numbers).await.1], [1, 2]);
    assert_eq!(next(&mut there).await.1, 1, "queued messages must still be readable");
    assert!(timeout(TIMEOUT, there.next()).await.unwrap().is_none());
    assert_eq!(topics.subscribe(&NUMBERS).await.err(), Some(TopicSubscribeError::Stopped));
}

#[tokio::test]
async fn graceful_stop_does_not_block_publishers() {
    assert_publishing_survives(async |control| control.shutdown().await).await;
}

#[tokio::test]
async fn lost_node_does_not_block_publishers() {
    assert_publishing_survives(async |control| drop(control)).await;
}

#[tokio::test]
async fn retained_message_confirmed_during_shutdown_survives_restart() {
    let (secret, store) = (Secret::generate(&SystemEntropy::new()), Arc::new(MemoryStore::default()));
    let start = async || {
        let mut setup = setup(&secret, "c");
        setup.environment = Some(Environment { store: store.clone(), ..Environment::real().unwrap() });
        Control::start(setup, &[], 1).await
    };
    let control = start().await;
    let topics = control.topics();
    let publishes = async {
        let mut last = 0;
        while topics.publish("numbers/last", &NUMBERS, &(last + 1)).retain().await.is_ok() {
            last += 1;
        }
        last
    };
    let ends = async { tokio::join!(publishes, control.shutdown()).0 };
    let last = timeout(TIMEOUT, ends).await.expect("publishing should fail once the node stops");
    let control = start().await;
    let mut numbers = control.topics().subscribe(&NUMBERS).await.unwrap();
    let retained = next(&mut numbers).await.1;
    assert!(last > 0 && retained >= last, "retained {retained}, last confirmed {last}");
}

#[tokio::test]
async fn slow_subscriber_learns_its_losses_and_does_not_affect_others() {
    const PICTURES: Topic<Bytes> = Topic::bytes("pictures");
    let [control] = cluster().await;
    let topics = control.topics();
    let (mut slow, mut quick) =
        (topics.subscribe(&PICTURES).await.unwrap(), topics.subscribe(&PICTURES).await.unwrap());
    for number in 0..20 {
        let picture = Bytes::from(vec![number; 1_000_000]);
        topics.publish("pictures", &PICTURES, &picture).await.unwrap();
        assert_eq!(next(&mut quick).await.1, picture);
    }
    let oldest = timeout(TIMEOUT, slow.next()).await.unwrap().unwrap();
    assert_eq!((oldest.missed(), oldest.payload()[0]), (4, 4), "16 MiB are kept");
    assert_eq!(next(&mut slow).await.1[0], 5);
    assert_eq!(topics.status().await.missed, 4);
}

#[tokio::test]
async fn invalid_input_is_rejected_before_publishing() {
    let [control] = cluster().await;
    let topics = control.topics();
    assert!(topics.status().await.filters.is_empty(), "an unused node must have no filters");
    let error = topics.publish("plant/+/heat", &HEAT, &1.0).await.unwrap_err();
    assert!(matches!(error, TopicPublishError::Name { .. }), "{error}");
    let error = topics.publish("plant/7/cold", &HEAT, &1.0).await.unwrap_err();
    assert!(matches!(error, TopicPublishError::Elsewhere { .. }), "{error}");
    let large = Bytes::from(vec![0; 2 << 20]);
    let error = topics.publish("a", &Topic::bytes("a"), &large).await.unwrap_err();
    assert!(matches!(error, TopicPublishError::TooLarge { .. }), "{error}");
    assert!(!topics.0.is_in_use(), "invalid input must not start the service");
    for wrong in ["plant+", "$share/workers/plant/+/heat"] {
        let wrong = topics.subscribe(&HEAT.at(wrong)).await.err().unwrap();
        assert!(matches!(wrong, TopicSubscribeError::Filter { .. }), "{wrong}");
    }
}
