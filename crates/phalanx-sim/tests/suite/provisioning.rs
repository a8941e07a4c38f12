//! Fails the control node that provisions workers in the middle of a call to its provider.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use phalanx::provision::{Provider, ProvisionError, WorkerKind};
use phalanx::{NodeId, Resources, job_class};
use phalanx_sim::{self as sim, Cluster, Effect, Fault};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const MACHINES_MAX: usize = 3;

job_class! { struct Absent = "absent", version 1 { task: u32 => () } }

/// Machines whose workers never connect, so that only their records lead to them.
#[derive(Default)]
struct Cloud {
    machines: BTreeSet<NodeId>,
    /// The control node that is in a call, and whether that is a start.
    caller: Option<(String, bool)>,
}

struct Client {
    cloud: Arc<Mutex<Cloud>>,
    node: String,
}

impl Client {
    async fn take_time(&self, is_start: bool) {
        self.cloud.lock().unwrap().caller = Some((self.node.clone(), is_start));
        tokio::time::sleep(3 * SECOND).await;
        self.cloud.lock().unwrap().caller = None;
    }
}

impl Provider for Client {
    async fn start(&mut self, worker: &NodeId) -> Result<(), ProvisionError> {
        {
            let machines = &mut self.cloud.lock().unwrap().machines;
            machines.insert(worker.clone());
            assert!(machines.len() <= MACHINES_MAX, "{machines:?}");
        }
        self.take_time(true).await;
        Ok(())
    }

    async fn stop(&mut self, worker: &NodeId) -> Result<(), ProvisionError> {
        self.take_time(false).await;
        self.cloud.lock().unwrap().machines.remove(worker);
        Ok(())
    }
}

/// Provisions on all control nodes, and applies `fault` to the one that is in a start or a stop.
fn no_machine_is_left(during_start: bool, fault: fn(String) -> Fault) {
    sim::cluster().controls(3).workers(0).run(async |cluster: Cluster| {
        cluster.formed().await;
        cluster.sleep(30 * SECOND).await;

        let cloud = Arc::new(Mutex::new(Cloud::default()));
        for number in 1..=3 {
            let node = format!("control-{number}");
            let client = Client { cloud: cloud.clone(), node: node.clone() };
            let kind =
                WorkerKind::new("auto", client).resources(Resources::new().cores(1.0)).max(MACHINES_MAX);
            let provisioning = cluster.control(number).unwrap().provision([kind]);
            cluster.run_on(&node, async { provisioning.await.unwrap() });
        }
        cluster.sleep(SECOND).await;

        let batch = cluster.any_control().batch::<Absent>(0..9).name("wanted").submit().await.unwrap();
        let caller = || cloud.lock().unwrap().caller.clone();
        cluster.wait_for("a machine starts", MINUTE, || caller().is_some()).await;
        if !during_start {
            batch.cancel().await.unwrap();
            cluster
                .wait_for("a machine stops", 12 * MINUTE, || caller().is_some_and(|(_, is_start)| !is_start))
                .await;
        }

        let (failed, _) = caller().unwrap();
        cluster.fault(fault(failed.clone()), 14 * MINUTE);
        if during_start {
            let count = || cloud.lock().unwrap().machines.len();
            cluster.wait_for("another node starts the rest", 2 * MINUTE, || count() == MACHINES_MAX).await;

            let survivor =
                (1..=3).filter_map(|number| cluster.control(number)).find(|it| it.id().as_str() != failed);
            survivor.unwrap().batches().attach::<Absent>("wanted").await.unwrap().cancel().await.unwrap();
        }
        cluster
            .wait_for("all machines are stopped", 12 * MINUTE, || cloud.lock().unwrap().machines.is_empty())
            .await;
    });
}

fn crash(node: String) -> Fault {
    Fault::Crash { node, silent: true, wipe: false }
}

fn cut(node: String) -> Fault {
    let to = (1..=3).map(|number| format!("control-{number}")).filter(|other| *other != node).collect();
    Fault::Network { effect: Effect::Cut, from: vec![node], to, both_ways: true }
}

#[test]
fn crash_during_a_start_leaks_no_machine() {
    no_machine_is_left(true, crash);
}

#[test]
#[ignore = "slow: a long simulation"]
fn crash_during_a_stop_leaks_no_machine() {
    no_machine_is_left(false, crash);
}

#[test]
#[ignore = "slow: a long simulation"]
fn partition_during_a_start_leaks_no_machine() {
    no_machine_is_left(true, cut);
}
