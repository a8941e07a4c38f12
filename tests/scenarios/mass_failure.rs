//! When most workers disappear at once, their control node reports one mass failure, and reports its end when
//! they return.

use phalanx::ClusterEvent;
use tests::{Cluster, soon};

#[tokio::test(flavor = "multi_thread")]
async fn mass_failure_is_reported_once_and_ends_when_workers_return() {
    let workers = ["mass-w1", "mass-w2", "mass-w3", "mass-w4", "mass-w5"];
    let mut cluster = Cluster::start(&["mass-c1"], &workers).await;
    let mut events = cluster.control("mass-c1").subscribe();
    // A graceful shutdown does not count as a loss, and does not affect the detection of the others.
    cluster.take_worker(workers[4]).shutdown().await;
    let lost: Vec<_> = workers[..4].iter().map(|worker| cluster.take_worker(worker)).collect();
    drop(lost);
    let mut mass_event = async || loop {
        match events.next().await.expect("the control node is running") {
            event @ (ClusterEvent::MassFailure { .. } | ClusterEvent::MassFailureEnded) => return event,
            ClusterEvent::Missed { count } => panic!("{count} events were missed"),
            _ => {}
        }
    };
    // `known` counts the four lost workers and the control node's own worker. It also counts the fifth worker
    // if that worker's shutdown has not been processed yet.
    let began = soon("the mass failure is reported", mass_event()).await;
    let ClusterEvent::MassFailure { lost, known } = began else { panic!("{began:?}") };
    assert!((3..=4).contains(&lost) && (5..=6).contains(&known), "{lost} of {known}");
    for worker in &workers[..4] {
        cluster.add_worker(worker).await;
    }
    let ended = soon("the end of the mass failure is reported", mass_event()).await;
    assert_eq!(ended, ClusterEvent::MassFailureEnded, "the mass failure should be reported only once");
    cluster.formed().await;
    cluster.shutdown().await;
}
