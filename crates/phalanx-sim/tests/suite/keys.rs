//! The workers that `Control::assign` gives to keys while nodes fail and leave.

use std::time::Duration;

use futures_util::FutureExt;
use phalanx::{Control, NodeId, Preferences, Requirements, job_class, task_fn};
use phalanx_sim::{self as sim, Cluster, Fault, Sim};

const SECOND: Duration = Duration::from_secs(1);

job_class! { struct Idle = "idle", version 1 { task: () => () } }

fn edges() -> Sim {
    sim::cluster().controls(3).workers(6).seeds(1).worker(|builder, _| {
        builder.labels("edge".parse().unwrap()).job::<Idle>(task_fn(async |(): ()| Ok(())))
    })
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

#[test]
fn keys_leave_a_dead_worker_without_a_majority() {
    edges().run(async |cluster| {
        cluster.formed().await;
        let (owner, others) = roles(&cluster);
        assignments(&others[0]).await;

        for node in [owner, others[1].id().to_string(), "worker-1".to_owned()] {
            cluster.fault(Fault::Crash { node, silent: true, wipe: false }, 80 * SECOND);
        }
        cluster.sleep(75 * SECOND).await;
        assert!(assignments(&others[0]).await.iter().all(|worker| worker.as_str() != "worker-1"));
    });
}

#[test]
fn silent_control_node_delays_no_change_from_the_others() {
    edges().run(async |cluster| {
        cluster.formed().await;
        let (_, others) = roles(&cluster);
        assignments(&others[0]).await;

        cluster.fault(Fault::Pause { node: others[1].id().to_string() }, 10 * SECOND);
        cluster.sleep(SECOND).await;
        cluster.fault(Fault::Leave { node: "worker-1".to_owned() }, 10 * SECOND);
        cluster.sleep(2 * SECOND).await;
        assert!(assignments(&others[0]).await.iter().all(|worker| worker.as_str() != "worker-1"));
    });
}

#[test]
fn submission_that_is_not_polled_blocks_no_other() {
    edges().run(async |cluster| {
        cluster.formed().await;
        let control = cluster.any_control();
        let requirements = requirements();
        let preferences = Preferences::default();

        let mut parked = Box::pin(control.submit::<Idle>((), &requirements, &preferences));
        assert!(parked.as_mut().now_or_never().is_none());
        tokio::time::timeout(SECOND, control.run::<Idle>(())).await.unwrap().unwrap();
        parked.await.unwrap();
    });
}
