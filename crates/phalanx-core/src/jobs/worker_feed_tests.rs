//! Tests that the feed from which a supervisor learns of workers agrees with a full listing.

use std::collections::BTreeMap;

use phalanx_base::release::Release;
use phalanx_jobs::internal::WorkerFeed;
use test_kit::until;

use crate::{
    Config, Control, Environment, Meter, Metrics, NodeId, NodeStatus, NodeSummary, Secret, StaticPeers,
    Worker,
};

/// A copy of the worker list that reads only the workers that the feed reports as changed.
#[derive(Default)]
struct Follower {
    feed: WorkerFeed,
    workers: BTreeMap<NodeId, NodeSummary>,
}

impl Follower {
    /// Waits until the copy equals a listing with `count` workers that `matches`, and nothing changes any more.
    async fn agrees(&mut self, control: &Control, count: usize, matches: impl Fn(&NodeSummary) -> bool) {
        until("the feed agrees with a listing", async || {
            let refreshed = self.feed.refresh(&control.node.control().service).await;
            for name in &refreshed.changed {
                match self.feed.get(name) {
                    Some(summary) => self.workers.insert(name.clone(), summary),
                    None => self.workers.remove(name),
                };
            }
            let listed = control.nodes().await;
            (refreshed.changed.is_empty() && refreshed.silent == listed.silent)
                && self.workers.values().eq(&listed.nodes)
                && listed.nodes.iter().filter(|node| matches(node)).count() == count
        })
        .await;
    }
}

/// A meter whose readings never change, so that they cannot make up for a change that the feed has missed.
struct Constant;

impl Meter for Constant {
    fn measure(&self) -> Metrics {
        Metrics::default()
    }
}

/// Waits until `peer` hosts its share of the workers. A worker is ready as soon as any control node hosts it, and
/// may be handed over later.
async fn wait_for_handovers(peer: &Control, workers: &[Worker]) {
    until("each worker is at its owner", async || {
        let ownership = peer.ownership().borrow().clone();
        workers.iter().all(|worker| worker.owner() == ownership.acting_owner(worker.id()))
            && workers.iter().filter(|worker| worker.owner().as_ref() == Some(peer.id())).count() > 1
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn feed_follows_workers_and_restarts_of_their_host() {
    let (secret, environment) = (Secret::random(), || Environment::real().unwrap().with_meter(Constant));
    let control = |name: &str| {
        let builder = Control::builder("media", &secret).id(name).listen("127.0.0.1:0");
        builder.config(Config::local()).environment(environment())
    };
    let first = control("first").start().await.unwrap();
    let peers = || StaticPeers::new(vec![first.local_addr()]);
    let second = async || control("second").discover(peers()).start().await.unwrap();
    let (mut peer, mut workers, mut follower) = (second().await, Vec::new(), Follower::default());
    let is_ready = |node: &NodeSummary| node.status == NodeStatus::Ready;
    follower.agrees(&first, 2, is_ready).await;
    for number in 0..6 {
        let builder = Worker::builder("media", secret.worker_credential()).id(&format!("worker-{number}"));
        let builder = builder.listen("127.0.0.1:0").config(Config::local()).environment(environment());
        workers.push(builder.discover(peers()).start().await.unwrap());
    }
    wait_for_handovers(&peer, &workers).await;
    follower.agrees(&first, 8, is_ready).await;
    for name in follower.workers.keys() {
        assert_eq!(follower.feed.node(name).unwrap().release, Release::CURRENT, "{name}");
    }

    for worker in &workers {
        first.worker(worker.id()).set_labels("gpu".parse().unwrap()).await.unwrap();
    }
    follower.agrees(&first, 6, |node| node.labels.item("gpu").is_some()).await;

    drop(peer);
    peer = second().await;
    wait_for_handovers(&peer, &workers).await;
    follower.agrees(&first, 8, is_ready).await;
    drop(workers);
    follower.agrees(&first, 2, |_| true).await;
    drop(peer);
    follower.agrees(&first, 1, |_| true).await;
}
