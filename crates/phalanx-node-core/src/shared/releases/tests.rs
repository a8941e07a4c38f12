//! Tests of the record of releases, with real nodes. A node that speaks only wire version 8 counts as version 0.1.13.

use phalanx_base::NodeStatus;
use phalanx_discovery::StaticPeers;
use phalanx_transport::{Secret, WireRange};
use test_kit::until;

use super::*;
use crate::Notice;
use crate::link::release::{ControlFeatures, STATE_SINCE};
use crate::peering::node::Running;
use crate::testing::{control, secret, setup, wait_for, worker};

impl Releases {
    fn recorded(&self, node: &NodeId) -> Option<Release> {
        Some(self.recorded_capabilities(node)?.release)
    }
}

fn feature() -> Feature {
    Feature::recorded("waves".to_owned(), Release::V0_1_15)
}

fn id(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

async fn start(secret: &Secret, name: &str, is_old: bool, peer: Option<&Running>) -> Arc<Running> {
    let mut setup = setup(secret, name);
    if is_old {
        setup.wire = WireRange { max: STATE_SINCE, ..WireRange::SUPPORTED };
    }
    if let Some(peer) = peer {
        setup.discover(StaticPeers::new([peer.endpoint.local_addr()]));
    }
    control(setup).await
}

/// Starts the current node `a` with a cluster state, and the old node `b`.
async fn mixed_pair(secret: &Secret) -> (Arc<Running>, Arc<Running>) {
    let a = start(secret, "a", false, None).await;
    a.control().records.commit(Write::new().delete(MEMBERS, "nobody")).await.unwrap();

    let b = start(secret, "b", true, Some(&a)).await;
    until("b is recorded", async || a.control().releases.recorded(&id("b")) == Some(Release::V0_1_13)).await;
    (a, b)
}

#[test]
fn format_1_is_stable_and_can_be_extended() {
    assert_eq!(encode(Release::V0_1_15), [1, 0, 1, 15]);
    assert_eq!(decode(&[2, 0, 1, 15, 7]), Some(Release::V0_1_15));

    for (has_services, value) in [(true, &[1, 0, 1, 16][..]), (false, &[1, 0, 1, 16, 1])] {
        let capabilities = Capabilities { release: Release::V0_1_16, has_services };
        assert_eq!(capabilities.encode(), value);
        assert_eq!(Capabilities::decode(value), Some(capabilities));
    }

    assert_eq!(recorded_feature("core/used-features/waves", &[1, 0, 1, 15]), Some(feature()));
    assert_eq!(MEMBERS.name_in("core/node-releases/a").as_deref(), Some("a"));
    assert_eq!(recorded_feature("core/node-releases/a", &[1, 0, 1, 15]), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn old_member_holds_a_feature_back_while_it_is_down_until_it_is_removed() {
    let (a, b) = mixed_pair(&secret()).await;
    let releases = &a.control().releases;
    let too_old = Err(FeatureError::TooOld { node: id("b"), release: Release::V0_1_13, feature: feature() });
    assert_eq!(releases.enable(&feature()).await, too_old);

    drop(b);
    until("b is down", async || !a.control().membership.view().borrow().is_alive(&id("b"))).await;
    assert_eq!(releases.enable(&feature()).await, too_old);

    a.control().remove(&id("b")).await.unwrap();
    until("b is no member", async || releases.recorded(&id("b")).is_none()).await;
    releases.check(&feature()).unwrap();
    assert!(!releases.is_in_use(&feature()), "a check must not prevent a rollback");

    releases.enable(&feature()).await.unwrap();
    assert_eq!(releases.newest_in_use(), Some(feature()));
    a.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_of_a_current_node_learns_of_an_old_member() {
    let secret = secret();
    let (a, b) = mixed_pair(&secret).await;
    drop(b);

    let mut setup = setup(secret.worker_credential(), "w");
    setup.discover(StaticPeers::new([a.endpoint.local_addr()]));
    let worker = worker(setup).await;
    wait_for(&worker, NodeStatus::Ready).await;
    let controls = ControlFeatures::new(&worker.links);
    assert!(controls.is_lacking(&feature()).await);

    a.control().remove(&id("b")).await.unwrap();
    until("the feature is available", async || !controls.is_lacking(&feature()).await).await;
    worker.shutdown().await;
    a.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_that_is_rolled_back_is_refused_and_stops_once_the_feature_is_in_use() {
    let secret = secret();
    let (a, b) = mixed_pair(&secret).await;
    let releases = &a.control().releases;

    b.shutdown().await;
    let b = start(&secret, "b", false, Some(&a)).await;
    until("the upgrade is recorded", async || releases.recorded(&id("b")) == Some(Release::CURRENT)).await;
    releases.enable(&feature()).await.unwrap();

    drop(b);
    let b = start(&secret, "b", true, Some(&a)).await;
    until("b stops", async || b.spawn.is_stopping()).await;

    until("the rollback is recorded", async || releases.recorded(&id("b")) == Some(Release::V0_1_13)).await;
    releases.enable(&feature()).await.unwrap();
    a.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_started_apart_refuses_an_older_cluster_without_stopping_it() {
    let secret = secret();
    let a = start(&secret, "a", false, None).await;
    a.control().releases.enable(&feature()).await.unwrap();

    let b = start(&secret, "b", true, Some(&a)).await;
    until("b is refused", async || b.name_conflicts.is_refused()).await;
    let has_advice =
        |it: &Notice| it.to_string().contains("uses waves; start b with version 0.1.15 or later");
    until("b shows the advice", async || b.notices.read().borrow().iter().any(has_advice)).await;

    assert_eq!(phalanx_transport::Admit::admit(&a.links, &b.boot, phalanx_base::Role::Control), Ok(()));
    assert_eq!(a.control().releases.members().len(), 1);
    a.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_stops_if_its_replica_records_a_feature_of_a_later_release() {
    let a = start(&secret(), "a", false, None).await;

    // Without the members, the feature would count as one from a snapshot, and be dropped.
    let later = a.control().releases.corrections().put(FEATURES, "later", encode(Release([9, 0, 0])));

    // The node may stop before it has confirmed the write.
    let _ = a.control().records.commit(later).await;
    until("the node stops", async || a.spawn.is_stopping()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn feature_from_a_snapshot_is_dropped_if_a_member_lacks_it() {
    let (a, _b) = mixed_pair(&secret()).await;
    let releases = &a.control().releases;

    // An older node restores the features of a snapshot, and deletes the members.
    let restore = Write::new().delete(MEMBERS, "a").delete(MEMBERS, "b").put(
        FEATURES,
        "waves",
        encode(Release::V0_1_15),
    );
    a.control().records.commit(restore).await.unwrap();
    assert_eq!(releases.newest_in_use(), None);

    until("the members are recorded again", async || !releases.is_unconfirmed()).await;
    assert_eq!(releases.recorded_features().count(), 0);
    a.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn earlier_use_is_recorded_although_a_member_is_down_with_an_unknown_release() {
    let (a, b) = mixed_pair(&secret()).await;
    let releases = &a.control().releases;
    assert!(matches!(releases.adopt(&feature()).await, Err(FeatureError::TooOld { .. })));

    drop(b);
    until("b is down", async || !a.control().membership.view().borrow().is_alive(&id("b"))).await;
    releases.0.announced.send_modify(SortedMap::clear);
    a.control().records.commit(Write::new().delete(MEMBERS, "b")).await.unwrap();
    assert_eq!(
        releases.enable(&feature()).await,
        Err(FeatureError::Down { node: id("b"), feature: feature() })
    );

    releases.adopt(&feature()).await.unwrap();
    releases.enable(&feature()).await.unwrap();
    a.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_without_services_and_an_old_node_refuse_each_other_whichever_comes_second() {
    let secret = secret();
    let start_core = async |peer: &Running| {
        let mut setup = setup(&secret, "core");
        setup.has_services = false;
        setup.discover(StaticPeers::new([peer.endpoint.local_addr()]));
        control(setup).await
    };
    let shows_advice = |node: &Running| {
        let has_advice = |it: &Notice| it.to_string().contains("or later on all control nodes; upgrade b");
        node.notices.read().borrow().iter().any(has_advice)
    };

    let (a, b) = mixed_pair(&secret).await;
    let core = start_core(&a).await;
    until("the core node shows the advice", async || shows_advice(&core)).await;
    assert_eq!(a.control().releases.check_services(), Ok(()));
    drop((a, b, core));

    let a = start(&secret, "a", false, None).await;
    let _core = start_core(&a).await;
    until("the core node has joined", async || a.control().releases.check_services().is_err()).await;
    let b = start(&secret, "b", true, Some(&a)).await;
    until("the old node shows the advice", async || shows_advice(&b)).await;
}
