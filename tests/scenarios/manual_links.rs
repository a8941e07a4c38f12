//! Clusters without discovery: nodes are connected manually, and several clusters can share a process.

use phalanx::{ConnectError, Control, NodeStatus, Secret, SystemEntropy, Worker};
use tests::{Ledger, OWN_ADDRESS, Probe, ProbeHandler, ProbeRequest, soon, until};

async fn control(cluster: &str, secret: &Secret, id: &str) -> Control {
    let builder = Control::builder(cluster, secret).id(id).listen("127.0.0.1:0");
    builder.job::<Probe>(ProbeHandler::new(&Ledger::default())).start().await.unwrap()
}

async fn worker(cluster: &str, secret: &Secret, id: &str) -> Worker {
    let builder = Worker::builder(cluster, secret.worker_credential()).id(id).listen("127.0.0.1:0");
    builder.job::<Probe>(ProbeHandler::new(&Ledger::default())).start().await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_without_discovery_wait_for_manual_connection() {
    let secret = Secret::generate(&SystemEntropy::new());
    let (one, two) = (control("hand", &secret, "hand-c1").await, control("hand", &secret, "hand-c2").await);
    let lone = worker("hand", &secret, "hand-w").await;
    soon("the worker starts connecting", lone.wait_for(NodeStatus::Connecting)).await;
    assert_eq!(one.connect(&two.local_addr().to_string()).await.unwrap().as_str(), "hand-c2");
    until("the control nodes form a cluster", async || {
        let owner = |control: &Control| control.ownership().borrow().acting_owner(lone.id());
        let all = [&one, &two]
            .into_iter()
            .all(|control| control.ownership().borrow().placement().owner_nodes().len() == 2);
        all && owner(&one) == owner(&two)
    })
    .await;
    assert_eq!(two.connect(&lone.local_addr().to_string()).await.unwrap().as_str(), "hand-w");
    soon("the worker has an owner", lone.wait_for(NodeStatus::Ready)).await;
    for control in [&one, &two] {
        let answer = control
            .worker(lone.id())
            .request::<Probe>(ProbeRequest::Echo(1, "by hand".into()))
            .await
            .unwrap();
        assert_eq!(answer.text, "by hand");
    }
    let unreachable = one.connect("127.0.0.1:1").await;
    assert!(matches!(unreachable, Err(ConnectError::Dial { .. })), "{unreachable:?}");
    let nonsense = one.connect("no address").await;
    assert!(matches!(nonsense, Err(ConnectError::Address(_))), "{nonsense:?}");
    let over_tls = one.connect(&format!("{};transport=tls", two.local_addr())).await;
    assert_eq!(over_tls.unwrap().as_str(), "hand-c2");
    lone.shutdown().await;
    one.shutdown().await;
    two.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_worker_without_discovery_is_redialed() {
    // A node must be able to bind its address again at once.
    if test_kit::rerun_in_own_process() {
        return;
    }

    let secret = Secret::generate(&SystemEntropy::new());
    let control = control("back", &secret, "back-c").await;
    let start = async |name: &str, listen: &str| {
        let builder = Worker::builder("back", secret.worker_credential()).id(name).listen(listen);
        builder.job::<Probe>(ProbeHandler::new(&Ledger::default())).start().await
    };
    let mut worker = start("back-w", OWN_ADDRESS).await.unwrap();
    let listen = worker.local_addr().to_string();
    control.connect(&listen).await.unwrap();
    soon("the worker has an owner", worker.wait_for(NodeStatus::Ready)).await;

    // A worker without a configured name has another one after each restart.
    for (name, is_graceful) in [("back-w", false), ("back-w", true), ("back-other", true)] {
        if is_graceful {
            worker.shutdown().await;
        }
        drop(worker);

        // Without discovery or a store, the worker knows no address and must wait to be dialed.
        worker = tests::first("the port is free", async || start(name, &listen).await.ok()).await;
        soon("the control node reconnects to the worker", worker.wait_for(NodeStatus::Ready)).await;
        let echo = ProbeRequest::Echo(1, "back".into());
        assert_eq!(control.worker(worker.id()).request::<Probe>(echo).await.unwrap().text, "back");
    }
    worker.shutdown().await;
    control.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clusters_in_one_process_are_isolated() {
    let secrets = [Secret::generate(&SystemEntropy::new()), Secret::generate(&SystemEntropy::new())];
    let mut nodes = Vec::new();
    for (name, secret) in ["red", "blue"].into_iter().zip(&secrets) {
        // Both clusters use the same node names.
        nodes.push((control(name, secret, "several-c").await, worker(name, secret, "several-w").await));
    }
    for (control, worker) in &nodes {
        control.connect(&worker.local_addr().to_string()).await.unwrap();
    }
    for (control, worker) in &nodes {
        soon("the worker is hosted in its own cluster", worker.wait_for(NodeStatus::Ready)).await;
        until("the control node lists only itself and its worker", async || {
            control.nodes().await.nodes.len() == 2
        })
        .await;
        control.worker(worker.id()).request::<Probe>(ProbeRequest::Echo(1, String::new())).await.unwrap();
    }
    let across = nodes[0].0.connect(&nodes[1].0.local_addr().to_string()).await;
    assert!(matches!(across, Err(ConnectError::Dial { .. })), "{across:?}");
    for (control, worker) in &nodes {
        worker.shutdown().await;
        control.shutdown().await;
    }
}
