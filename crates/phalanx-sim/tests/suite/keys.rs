//! The workers that `Control::assign` gives to keys while nodes fail and leave.

use std::time::Duration;

use futures_util::FutureExt;
use phalanx::{Control, NodeId, Requirements};
use phalanx_sim::{self as sim, Cluster, Fault, Sim};

const SECOND: Duration = Duration::from_secs(1);

fn edges() -> Sim {
    sim::cluster()
        .controls(3)
        .workers(6)
        .seeds(1)
        .worker(|builder, _| builder.labels("edge".parse().unwrap()))
}

fn requirements() -> Requirements {
    Requirements { selector: "edge".parse().unwrap(), ..Requirements::default() }
}

async fn assignments(control: &Control) -> Vec<NodeId> {
    let mut workers = Vec::new();
    for key in 0..60 {
        workers.push(control.assign(&requirements(), &[key]).await.unwrap().id().clone());
    }
    workers
}

/// Returns the first worker's owner, and the two other control nodes.
fn roles(cluster: &Cluster) -> (String, Vec<Control>) {
    let owner = cluster.worker(1).unwrap().owner().unwrap();
    let others =
        (1..=3).filter_map(|number| cluster.control(number)).filter(|control| *control.id() != owner);
    (owner.to_string(), others.collect())
}

#[test]
fn keys_stay_while_their_workers_change_owners() {
    let faults: [fn(String) -> Fault; 3] = [
        |node| Fault::Crash { node, silent: true, wipe: false },
        |node| Fault::Pause { node },
        |node| Fault::Leave { node },
    ];
    for fault in faults {
        edges().run(async |cluster| {
            cluster.formed().await;
            let (owner, others) = roles(&cluster);
            let before = assignments(&others[0]).await;

            let snapshot = others[0].workforce().await;
            let by_snapshot = (0..60).map(|key| snapshot.assign(&requirements(), &[key]).unwrap());
            assert_eq!(before, Vec::from_iter(by_snapshot));

            cluster.fault(fault(owner), 30 * SECOND);
            let first_use = async {
                cluster.sleep(SECOND / 2).await;
                assert_eq!(assignments(&others[1]).await, before);
            };
            let continued_use = async {
                for _ in 0..300 {
                    cluster.sleep(SECOND / 5).await;
                    assert_eq!(assignments(&others[0]).now_or_never().as_ref(), Some(&before));
                }
            };
            tokio::join!(first_use, continued_use);
        });
    }
}

#[test]
fn only_the_keys_of_a_departed_worker_move_until_it_returns() {
    let node = "worker-1".to_owned();
    for fault in [Fault::Leave { node: node.clone() }, Fault::Crash { node, silent: false, wipe: false }] {
        edges().run(async |cluster| {
            cluster.formed().await;
            let (_, others) = roles(&cluster);
            let before = assignments(&others[0]).await;

            cluster.fault(fault.clone(), 30 * SECOND);
            cluster.sleep(if matches!(fault, Fault::Leave { .. }) { 2 * SECOND } else { 20 * SECOND }).await;
            for (old, new) in before.iter().zip(assignments(&others[0]).await) {
                assert_eq!(*old != new, old.as_str() == "worker-1", "{old} and {new}");
            }

            cluster.sleep(40 * SECOND).await;
            assert_eq!(assignments(&others[0]).await, before);
        });
    }
}
