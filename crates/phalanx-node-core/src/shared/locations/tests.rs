//! Tests with real control nodes and a worker that is not hosted by its owner.

use super::*;
use crate::control::ControlOptions;
use crate::peering::node::Running;
use crate::testing::{control_with, secret, setup, wait_for, worker};
use futures_util::FutureExt;
use phalanx_base::{Labels, NodeStatus, Usage};
use phalanx_discovery::StaticPeers;
use phalanx_jobs::NodeSummary;
use phalanx_transport::Secret;
use test_kit::until;
use tokio::time::{Duration, timeout};

/// A timeout that is long enough for any step on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(40);

fn id(name: &str) -> NodeId {
    name.parse().unwrap()
}

#[tokio::test]
async fn waiters_are_woken_when_the_workers_record_changes() {
    let (locations, worker, host) = (Locations::default(), id("w"), id("c0"));
    let boot = |generation| Boot { node: host.clone(), generation: Generation::from_u64(generation) };
    locations.hosts().set(
        &worker,
        Some(Location { host: boot(1), order: Order(7, 1), address: None, earlier: Vec::new() }),
    );
    locations.hosts().set(
        &worker,
        Some(Location { host: boot(2), order: Order(7, 2), address: None, earlier: Vec::new() }),
    );
    assert_eq!(locations.boots(), [boot(2)]);
    assert_eq!(locations.hosted_by(&boot(2)), [(worker.clone(), Generation::from_u64(7), Fence(2))]);
    locations.moved(&worker, None).await;
    let mut waiting = [locations.moved(&worker, Some(&host)), locations.moved(&worker, Some(&host))];
    locations.changed("another", None);
    assert!(waiting.iter_mut().all(|moved| moved.now_or_never().is_none()));
    locations.changed("w", None);
    for moved in waiting {
        timeout(TIMEOUT, moved).await.unwrap();
    }
    assert!(locations.waited_for().is_empty());
}

/// Waiting calls must resume in arrival order, or simulations would not be deterministic.
#[tokio::test]
async fn calls_waiting_for_a_worker_resume_in_arrival_order() {
    const CALLS: usize = 32;
    let (locations, resumed) = (Locations::default(), Arc::new(Mutex::new(Vec::new())));
    let calls: Vec<_> = (0..CALLS)
        .map(|call| {
            let (moved, resumed) = (locations.moved(&id("w"), None), resumed.clone());
            tokio::spawn(async move {
                moved.await;
                resumed.lock().unwrap().push(call);
            })
        })
        .collect();
    // Let the spawned calls start waiting.
    tokio::task::yield_now().await;
    assert!(resumed.lock().unwrap().is_empty());
    locations.changed("w", None);
    for call in calls {
        timeout(TIMEOUT, call).await.unwrap().unwrap();
    }
    assert_eq!(*resumed.lock().unwrap(), Vec::from_iter(0..CALLS));
}

struct Cluster {
    secret: Secret,
    controls: SortedMap<String, Arc<Running>>,
    worker: Arc<Running>,
}

impl Cluster {
    async fn start(count: usize) -> Self {
        let secret = secret();
        let mut controls: SortedMap<String, Arc<Running>> = SortedMap::new();
        for number in 0..count {
            let (name, peers) = (format!("c{number}"), addresses(&controls));
            controls.insert(name.clone(), control(&secret, &name, peers, count).await);
        }
        until("the control nodes form", async || {
            controls
                .values()
                .all(|control| control.control().membership.view().borrow().roster.active().count() == count)
        })
        .await;
        let mut setup = setup(secret.worker_credential(), "w");
        setup.config = crate::Config::default();
        setup.discover(StaticPeers::new(addresses(&controls)));
        let worker = worker(setup).await;
        wait_for(&worker, NodeStatus::Ready).await;
        Self { secret, controls, worker }
    }

    /// Kills the worker's owner, and restarts it once a standby hosts the worker. Returns the names of the
    /// owner and the standby.
    async fn move_to_standby(&mut self) -> (String, String) {
        let owner = self.host_after("nobody").await;
        drop(self.controls.remove(&owner));
        let standby = self.host_after(&owner).await;
        let restarted = control(&self.secret, &owner, addresses(&self.controls), 1).await;
        self.controls.insert(owner.clone(), restarted);
        until("all nodes see the restarted owner", async || {
            let is_owner =
                |control: &Arc<Running>| control.control().ownership.borrow().acting_owner(&id("w"));
            self.controls.values().all(|control| is_owner(control) == Some(id(&owner)))
        })
        .await;
        assert_eq!(
            self.host_after(&owner).await,
            standby,
            "the worker must stay on the standby during the settle time"
        );
        (owner, standby)
    }

    /// Waits until every control node's directory names a host other than `former`, and returns that host.
    async fn host_after(&self, former: &str) -> String {
        let mut host = None;
        until("all nodes know the worker's host", async || {
            let Some(owner) =
                self.worker.worker.view().borrow().owner.clone().filter(|owner| owner.as_str() != former)
            else {
                return false;
            };
            let is_known = |control: &Arc<Running>| directory_of(control) == Some(owner.clone());
            let known = self.controls.values().all(is_known);
            host = Some(owner.to_string());
            known
        })
        .await;
        host.unwrap()
    }

    /// Returns the control nodes other than those in `not`.
    fn bystanders(&self, not: [&String; 2]) -> Vec<&Arc<Running>> {
        self.controls.iter().filter(|(name, _)| !not.contains(name)).map(|(_, control)| control).collect()
    }
}

fn addresses(controls: &SortedMap<String, Arc<Running>>) -> Vec<std::net::SocketAddr> {
    controls.values().map(|control| control.endpoint.local_addr()).collect()
}

async fn control(
    secret: &Secret,
    name: &str,
    peers: Vec<std::net::SocketAddr>,
    expected: usize,
) -> Arc<Running> {
    let mut setup = setup(secret, name);
    // Longer than the test, so that a worker stays with its host while the host is alive.
    setup.config.jobs.settle = Duration::from_secs(600);
    setup.discover(StaticPeers::new(peers));
    control_with(setup, ControlOptions { expected_controls: expected, ..ControlOptions::default() }).await
}

fn directory_of(control: &Arc<Running>) -> Option<NodeId> {
    control.control().locations.location(&id("w"))
}

/// Calls the worker, and returns the number of location queries that the call needed.
async fn location_queries(control: &Arc<Running>) -> u64 {
    let before = control.control().service.locations_asked();
    let info = control.control().service.worker(id("w")).info().await.unwrap();
    assert_eq!(info.boot.node, id("w"));
    control.control().service.locations_asked() - before
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_on_standby_takes_one_query_and_false_record_takes_few() {
    let mut cluster = Cluster::start(5).await;
    let (owner, standby) = cluster.move_to_standby().await;
    let bystanders = cluster.bystanders([&owner, &standby]);
    let [honest, liar, deceived] = bystanders[..] else { panic!("expected three other control nodes") };
    assert_eq!(location_queries(honest).await, 1, "the standby must be queried first");
    assert_eq!(location_queries(honest).await, 0, "the location must be cached");

    // A node falsely claims to host the worker, with an order that no other record can outrank.
    let lie = Ordered { key: key_of(&id("w")), order: Order(u64::MAX, u64::MAX), value: Some(Bytes::new()) };
    liar.control().metadata.write_ordered(vec![lie]).await.unwrap();
    until("the false record has replicated", async || directory_of(deceived) == Some(liar.boot.node.clone()))
        .await;
    assert_eq!(
        location_queries(deceived).await,
        4,
        "expected queries to the false host, the owner, then all others"
    );
    let at_owner = &cluster.controls[&owner];
    assert!(location_queries(at_owner).await <= 4, "the owner must also find the worker");
}

#[tokio::test(flavor = "multi_thread")]
async fn moved_worker_is_found_at_its_new_host() {
    let mut cluster = Cluster::start(3).await;
    let first = cluster.host_after("nobody").await;
    let mover = cluster.controls.remove(&first).unwrap();
    mover.shutdown().await;
    drop(mover);
    cluster.host_after(&first).await;
    for control in cluster.controls.values() {
        assert!(location_queries(control).await <= 1);
    }
}

fn summary(name: &str, fence: u64) -> NodeSummary {
    NodeSummary {
        node: id(name),
        generation: Generation::from_u64(7),
        owner: id("c"),
        fence: Fence(fence),
        status: NodeStatus::Ready,
        tasks: 0,
        labels: Labels::default(),
        classes: Vec::new(),
        usage: Usage::default(),
    }
}

#[test]
fn record_is_removed_only_after_retention_period() {
    let (start, mut records) = (Instant::now(), Records::default());
    let wrote = |writes: &[Ordered]| -> Vec<(String, u64, bool)> {
        let each = |write: &Ordered| (write.key.name().to_owned(), write.order.1, write.value.is_some());
        writes.iter().map(each).collect()
    };
    let began = records.handle_changes(
        start,
        vec![HostedChange::Began(summary("a", 3)), HostedChange::Began(summary("b", 1))],
        |_| None,
    );
    assert_eq!(wrote(&began), [("a".to_owned(), 3, true), ("b".to_owned(), 1, true)]);
    assert_eq!(records.remove_at(), None);
    let ended = HostedChange::Ended(id("a"), Generation::from_u64(7), Fence(3));
    assert!(
        records.handle_changes(start, vec![ended], |_| None).is_empty(),
        "only the new host must write a record"
    );
    let kept_until = start + LOST_PROXY_KEPT;
    assert_eq!(records.remove_at(), Some(kept_until));
    assert!(records.removals(kept_until - Duration::from_millis(1)).is_empty());
    assert_eq!(wrote(&records.removals(kept_until)), [("a".to_owned(), 3, false)]);
    assert_eq!(records.remove_at(), None);
}

#[test]
fn pending_removals_are_capped() {
    let mut records = Records::default();
    let lost =
        |number: usize| HostedChange::Ended(id(&format!("w{number}")), Generation::from_u64(7), Fence(1));
    records.handle_changes(Instant::now(), (0..=LOST_MAX).map(lost).collect(), |_| None);
    assert_eq!(records.lost.len(), LOST_MAX);
    assert_eq!(records.lost[0].worker, id("w1"), "the oldest entry must be dropped");
}

#[test]
fn earlier_grants_follow_the_address_that_older_versions_read() {
    let address = postcard::to_vec(&SocketAddr::from(([10, 0, 0, 1], 7))).unwrap();
    let with_address = with_earlier(address.into(), &[Order(5, 2)]);
    assert_eq!(with_address, [0, 10, 0, 0, 1, 7, 1, 5, 2][..]);
    assert!(postcard::from_bytes::<SocketAddr>(&with_address).is_ok());

    let without_address = with_earlier(Bytes::new(), &[Order(5, 2)]);
    assert_eq!(without_address, [2, 1, 5, 2][..]);
    assert!(postcard::from_bytes::<SocketAddr>(&without_address).is_err());
}
