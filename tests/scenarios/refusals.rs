//! A node with the wrong secret or cluster name is refused, and both ends log the reason.

use phalanx::{Control, NodeStatus, Secret, StartError, StaticPeers, SystemEntropy, Worker};
use tests::{CLUSTER_NAME, Cluster, logs, until};

/// The number of refusals to wait for before concluding that a node cannot connect. It covers the first dial
/// and a retry.
const REFUSALS_WATCHED: usize = 2;

/// Waits until at least `REFUSALS_WATCHED` log lines each contain all of `texts`, and returns the first such
/// line.
async fn logged(texts: &[&str]) -> String {
    until(&format!("log lines with {texts:?}"), async || logs().with(texts).len() >= REFUSALS_WATCHED).await;
    logs().with(texts).swap_remove(0)
}

async fn assert_not_admitted(cluster: &Cluster, names: &[&str]) {
    for control in cluster.controls() {
        let workers = control.workers().await;
        assert!(workers.iter().all(|info| !names.contains(&info.worker.as_str())), "{workers:?}");
        let view = control.cluster().borrow().clone();
        assert!(view.members.iter().all(|member| !names.contains(&member.boot.node.as_str())), "{view:?}");
    }
}

fn foreign_secret() -> Secret {
    Secret::generate(&SystemEntropy::new())
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_wrong_secret_is_refused() {
    let cluster = Cluster::start(&["secret-c1"], &[]).await;
    let peers = || StaticPeers::new(cluster.addresses());
    let worker =
        Worker::builder(CLUSTER_NAME, foreign_secret().worker_credential()).id("secret-w").discover(peers());
    let worker = worker.listen("127.0.0.1:0").start().await.unwrap();
    let control = Control::builder(CLUSTER_NAME, foreign_secret()).id("secret-c2").discover(peers());
    let control = control.listen("127.0.0.1:0").start().await.unwrap();

    for name in ["secret-w", "secret-c2"] {
        let line = logged(&["a peer was refused", &format!("claimed={name}@")]).await;
        assert!(line.contains("the secret is wrong"), "{line}");
    }
    // Each refused node logs the same reason once, with the control node's address.
    let refused = format!("{}: the secret is wrong", cluster.control("secret-c1").local_addr());
    for who in ["this worker reaches no control node", "this node reaches no other control node"] {
        until(&format!("a warning that {who}"), async || logs().with(&[who, &refused]).len() == 1).await;
    }
    assert_eq!((worker.status(), worker.owner()), (NodeStatus::Connecting, None));
    assert_eq!(control.cluster().borrow().members.len(), 1);
    assert_not_admitted(&cluster, &["secret-w", "secret-c2"]).await;
    worker.shutdown().await;
    control.shutdown().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_of_another_cluster_is_refused_and_both_names_are_logged() {
    let cluster = Cluster::start(&["cluster-c1"], &[]).await;
    let peers = || StaticPeers::new(cluster.addresses());
    let worker =
        Worker::builder("elsewhere", cluster.secret.worker_credential()).id("cluster-w").discover(peers());
    let worker = worker.listen("127.0.0.1:0").start().await.unwrap();
    let control = Control::builder("elsewhere", &cluster.secret).id("cluster-c2").discover(peers());
    let control = control.listen("127.0.0.1:0").start().await.unwrap();

    for name in ["cluster-w", "cluster-c2"] {
        let line = logged(&["a peer was refused", &format!("claimed={name}@")]).await;
        assert!(line.contains("\"elsewhere\"") && line.contains(&format!("{CLUSTER_NAME:?}")), "{line}");
    }
    assert_eq!((worker.status(), worker.owner()), (NodeStatus::Connecting, None));
    assert_eq!(control.cluster().borrow().members.len(), 1);
    assert_not_admitted(&cluster, &["cluster-w", "cluster-c2"]).await;
    worker.shutdown().await;
    control.shutdown().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_credential_cannot_start_control_node() {
    let credential = foreign_secret().worker_credential();
    let started = Control::builder(CLUSTER_NAME, credential).listen("127.0.0.1:0").start().await;
    let error = started.map(|control| control.local_addr()).unwrap_err();
    assert!(matches!(error, StartError::Role { role: phalanx::Role::Control }), "{error:?}");
    assert!(error.to_string().contains("needs the cluster secret"), "{error}");
}
