//! Plugs new services into real control nodes, without any change to the kernel.

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use phalanx_base::{NodeId, Role};
use phalanx_discovery::StaticPeers;
use phalanx_jobs::{JobHandler, Nothing, RequestContext};
use phalanx_metadata::{Key, Rule};
use phalanx_node_core::internal::{
    ControlContext, ControlOptions, Definition, Families, MetadataHandle, Owned, Running, Service, Setup,
    StopPhase, TableSpec, builtin_class, hashed_key, metric_definitions, table,
};
use phalanx_node_core::{Config, MetricValue};
use phalanx_transport::Secret;
use test_kit::until;

const TABLE: TableSpec = ("alarms", Rule::LastWriter);

builtin_class! {
    /// The class that returns the names of the alarms that a node owns, separated by spaces.
    AlarmClass = "phalanx.alarms"
}

metric_definitions! {
    ALARMS_OWNED "phalanx_alarms_owned" Gauge Control [] "Alarms that this control node owns."
}

/// The shutdown phases that a node's services have run, in order.
type Stops = Arc<Mutex<Vec<(&'static str, StopPhase)>>>;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A service that keeps named alarms in a table. Each alarm belongs to one control node.
#[derive(Clone)]
struct Alarms {
    metadata: MetadataHandle,
    owned: Arc<Mutex<BTreeSet<String>>>,
    stops: Stops,
}

impl Alarms {
    fn start(cx: &mut ControlContext, stops: Stops) {
        let alarms = Self { metadata: cx.control.metadata.clone(), owned: Arc::default(), stops };
        cx.table(TABLE);
        cx.class::<AlarmClass>(alarms.clone());
        cx.spawn(alarms.clone().follow(cx.owned(|name: &String| hashed_key(name))));
        cx.add(alarms);
    }

    async fn set(&self, name: &str) {
        let key = Key::new(table(TABLE.0), name).expect("the name is a valid key");
        self.metadata.set(key, Bytes::new()).await.expect("the node is running");
    }

    async fn follow(self, mut owned: Owned<String>) {
        let mut changes = self.metadata.changes();
        loop {
            let authority = owned.authority();
            let all = self.metadata.table(table(TABLE.0)).await;
            owned.update(authority, all.iter().map(|(key, _)| key.name().to_owned()));
            lock(&self.owned).clone_from(owned.keys());
            tokio::select! {
                biased;
                Some(_) = owned.changed() => {}
                Ok(()) = changes.changed() => {}
                else => return,
            }
        }
    }

    fn names(&self) -> Vec<String> {
        lock(&self.owned).iter().cloned().collect()
    }
}

impl JobHandler<AlarmClass> for Alarms {
    async fn request(&self, _: RequestContext, _: Bytes) -> Result<Bytes, Nothing> {
        Ok(self.names().join(" ").into())
    }
}

impl Service for Alarms {
    fn metrics(&self) -> &'static [Definition] {
        DEFINITIONS
    }

    fn collect<'a>(&'a self, families: &'a mut Families) -> BoxFuture<'a, ()> {
        families.count(ALARMS_OWNED, &[], self.names().len() as u64);
        Box::pin(ready(()))
    }

    fn stop(&self, phase: StopPhase) -> BoxFuture<'_, ()> {
        Box::pin(async move { lock(&self.stops).push(("alarms", phase)) })
    }
}

/// A service that starts after `Alarms`, and so must stop before it.
struct Bell(Stops);

impl Service for Bell {
    fn stop(&self, phase: StopPhase) -> BoxFuture<'_, ()> {
        Box::pin(async move { lock(&self.0).push(("bell", phase)) })
    }
}

/// Starts one of two control nodes, which dials `peer` if there is one.
async fn start(secret: &Secret, name: &str, peer: Option<&Running>, stops: Stops) -> Arc<Running> {
    let mut setup = Setup::new("clocks".to_owned(), secret.into(), "127.0.0.1:0");
    setup.set_id(name);
    setup.config = Config::local();
    if let Some(peer) = peer {
        setup.discover(StaticPeers::new([peer.endpoint.local_addr()]));
    }
    let node = setup.prepare(Role::Control).await.expect("a loopback port is free");
    let options = ControlOptions { expected_controls: 2, ..ControlOptions::default() };
    let mut cx = ControlContext::new(node, options, Arc::new(|_, _, _| {})).expect("the preset is valid");
    Alarms::start(&mut cx, stops.clone());
    cx.add(Bell(stops));
    cx.run().await
}

#[tokio::test(flavor = "multi_thread")]
async fn service_gets_a_table_owned_keys_a_class_a_metric_and_an_ordered_stop() {
    let (secret, stops) = (Secret::random(), Stops::default());
    let a = start(&secret, "a", None, Stops::default()).await;
    let b = start(&secret, "b", Some(&a), stops.clone()).await;
    let (at_a, at_b) = (a.service::<Alarms>(), b.service::<Alarms>());
    let all: Vec<String> = (10..42).map(|number| format!("alarm-{number}")).collect();
    for name in &all {
        at_a.set(name).await;
    }
    until("both nodes own alarms, and each alarm has one owner", async || {
        let shares = [at_a.names(), at_b.names()];
        let mut owned = shares.concat();
        owned.sort();
        owned == all && shares.iter().all(|share| !share.is_empty())
    })
    .await;

    b.wait_ready().await.unwrap();
    let reply =
        a.control().service.worker(NodeId::new("b").unwrap()).request::<AlarmClass>(Bytes::new()).await;
    assert_eq!(reply.unwrap(), at_b.names().join(" "));

    let families = b.metrics().read().await;
    let family = families.iter().find(|family| family.name == ALARMS_OWNED).unwrap();
    assert_eq!(family.series[0].value, MetricValue::Number(at_b.names().len() as f64));

    b.shutdown().await;
    let phases =
        [StopPhase::Begin, StopPhase::HandOver, StopPhase::Flush, StopPhase::Flush, StopPhase::Close];
    assert_eq!(*lock(&stops), phases.map(|phase| [("bell", phase), ("alarms", phase)]).concat());
    until("the remaining node owns all alarms", async || at_a.names() == all).await;
    a.shutdown().await;
}
