//! The built-in operations on every worker, called from any control node: reading its information and tasks,
//! and changing its labels and state.

use std::time::Duration;

use phalanx::{CallError, ClusterEvent, NodeStatus, Reason};
use tests::{Cluster, Probe, ProbeEvent, ProbeRequest, Work, soon, until};

#[tokio::test(flavor = "multi_thread")]
async fn nodes_and_tasks_are_listed_from_any_control_node() {
    let workers = ["list-w1", "list-w2", "list-w3", "list-w4"];
    let cluster = Cluster::start(&["list-c1", "list-c2"], &workers).await;
    let mut started = Vec::new();
    for worker in workers {
        started.push(cluster.through("list-c1", worker).start::<Probe>(Work::Listen).await.unwrap());
    }
    for control in cluster.controls() {
        let listed = control.nodes().await;
        assert_eq!(listed.silent, []);
        let names: Vec<&str> = listed.nodes.iter().map(|node| node.node.as_str()).collect();
        assert_eq!(names, ["list-c1", "list-c2", "list-w1", "list-w2", "list-w3", "list-w4"]);
        for node in &listed.nodes {
            assert_eq!(node.owner.as_str(), cluster.ring_owner(node.node.as_str()));
            assert_eq!(node.status, NodeStatus::Ready);
            let classes: Vec<&str> = node.classes.iter().map(|class| &*class.name).collect();
            assert!(classes.contains(&"probe") && classes.contains(&"phalanx.node"), "{classes:?}");
        }
        let tasks = control.tasks().await;
        assert_eq!(tasks.silent, []);
        let listed: Vec<(&str, &phalanx::TaskId)> =
            tasks.tasks.iter().map(|(worker, task)| (worker.as_str(), &task.task)).collect();
        let expected: Vec<_> = workers.into_iter().zip(started.iter().map(|task| task.id())).collect();
        assert_eq!(listed, expected);
        let info = control.worker(workers[0].parse::<phalanx::NodeId>().unwrap()).info().await.unwrap();
        assert_eq!((info.boot.node.as_str(), info.tasks), (workers[0], 1));
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn label_change_is_visible_on_all_control_nodes() {
    let cluster = Cluster::start(&["label-c1", "label-c2"], &["label-w"]).await;
    let [owner, other] = cluster.owner_and_non_owner("label-w");
    let mut events = cluster.control(&owner).subscribe();
    for (control, labels) in [(&other, "core;group=blue"), (&owner, "core;group=green;rack=7")] {
        let handle = cluster.through(control, "label-w");
        let labels: phalanx::Labels = labels.parse().unwrap();
        handle.set_labels(labels.clone()).await.unwrap();
        assert_eq!(handle.labels().await, Ok(labels.clone()));
        let labelled = async {
            while !matches!(events.next().await, Some(ClusterEvent::Labelled { worker }) if worker.as_str() == "label-w")
            {
            }
        };
        soon("the owner emits the label event", labelled).await;
        for observer in cluster.controls() {
            until("the node list shows the new labels", async || {
                let nodes = observer.nodes().await.nodes;
                nodes.iter().any(|node| node.node.as_str() == "label-w" && node.labels == labels)
            })
            .await;
        }
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_state_changes_are_reported_to_its_tasks() {
    let cluster = Cluster::start(&["state-c1", "state-c2"], &["state-w"]).await;
    let [owner, other] = cluster.owner_and_non_owner("state-w");
    let (near, far) = (cluster.through(&owner, "state-w"), cluster.through(&other, "state-w"));
    let watching = near.start::<Probe>(Work::Watch).await.unwrap();
    let unresponsive = near.start::<Probe>(Work::Deaf(1)).await.unwrap();

    assert_eq!(far.standby().await, Ok(NodeStatus::Standby));
    let refused = far.start::<Probe>(Work::Listen).await.map(|_| ());
    assert_eq!(refused, Err(CallError::NotExecuted(Reason::NotReady(NodeStatus::Standby))));
    near.request::<Probe>(ProbeRequest::Echo(2, "still here".to_owned())).await.unwrap();

    let before = far.stop_progress().await.unwrap();
    assert_eq!((before.status, before.tasks, before.told), (NodeStatus::Standby, 2, 0));
    assert_eq!(far.stop_tasks(Duration::from_secs(3)).await, Ok(NodeStatus::Stopping));
    until("only the unresponsive task remains, with a kill deadline", async || {
        let progress = far.stop_progress().await.unwrap();
        let [left] = &progress.named[..] else { return false };
        assert_eq!((progress.status, progress.tasks, progress.told), (NodeStatus::Stopping, 1, 1));
        assert_eq!((&left.task, &*left.class.name), (unresponsive.id(), "probe"));
        assert!(left.ends_in_ms.is_some_and(|ends_in| ends_in <= 3_000), "{left:?}");
        assert_eq!(cluster.worker("state-w").stop_progress().await.map(|here| here.tasks), Some(1));
        true
    })
    .await;
    assert_eq!(soon("the cooperative task stops", watching.output()).await, Ok("told to stop".to_owned()));
    assert_eq!(
        soon("the unresponsive task is killed", unresponsive.output()).await,
        Err(phalanx::TaskError::Stopped)
    );
    until("the worker has stopped", async || near.status().await == Ok(NodeStatus::Stopped)).await;
    until("the node list shows the worker as stopped", async || {
        let nodes = cluster.control(&other).nodes().await.nodes;
        nodes.iter().any(|node| node.node.as_str() == "state-w" && node.status == NodeStatus::Stopped)
    })
    .await;
    near.request::<Probe>(ProbeRequest::Echo(3, "still here".to_owned())).await.unwrap();

    cluster.worker("state-w").take_tasks().await;
    near.start::<Probe>(Work::Count(3)).await.unwrap().output().await.unwrap();
    cluster.record.wait_ended(watching.id()).await;
    let events = cluster.record.events(watching.id());
    assert_eq!(events, [ProbeEvent::Status(NodeStatus::Standby), ProbeEvent::Status(NodeStatus::Stopping)]);
    cluster.shutdown().await;
}
