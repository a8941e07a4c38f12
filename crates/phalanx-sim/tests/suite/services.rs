//! Tests that the control nodes list exactly the endpoints that serve, through updates and failures.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use phalanx::{
    Control, Count, JobHandler, JobName, JobSpec, Jobs, Nothing, Requirements, ServiceEndpoint, Signal,
    TaskContext, job_class,
};
use phalanx_sim as sim;
use phalanx_sim::{Cluster, Fault};

const SECOND: Duration = Duration::from_secs(1);
const STEP: Duration = Duration::from_millis(250);
const DELAY: Duration = Duration::from_secs(8);

job_class! { struct Web = "web", version 1 { task: () => () } }

/// A handler whose tasks become healthy after two seconds. It records the ports that are being served.
#[derive(Clone, Default)]
struct Server(Arc<Mutex<(u16, BTreeSet<u16>)>>);

impl JobHandler<Web> for Server {
    async fn task(&self, cx: TaskContext<Web>, (): ()) -> Result<(), Nothing> {
        let port = {
            let mut state = self.0.lock().unwrap();
            state.0 += 1;
            state.0
        };
        cx.note_ports(vec![("http".to_owned(), port)], true).await;
        tokio::time::sleep(2 * SECOND).await;
        self.0.lock().unwrap().1.insert(port);
        cx.note_health(true).await;
        while !matches!(cx.recv().await, Some(Signal::Stop { .. }) | None) {}
        self.0.lock().unwrap().1.remove(&port);
        Ok(())
    }
}

fn job() -> JobName {
    "shop/web".parse().unwrap()
}

fn endpoints(control: &Control) -> Vec<ServiceEndpoint> {
    control.services().get(&job()).map(|service| service.endpoints).unwrap_or_default()
}

fn ports(control: &Control) -> BTreeSet<u16> {
    endpoints(control).iter().map(|endpoint| endpoint.socket("http").unwrap().port()).collect()
}

/// Runs `scenario` once each of three workers serves one instance.
fn run(scenario: impl AsyncFn(&Cluster, &Server) + Copy) {
    let server = Server::default();
    let handler = server.clone();
    let sim = sim::cluster().controls(3).workers(3);
    let sim = sim
        .worker(move |builder, _| builder.service_address([10, 0, 0, 1].into()).job::<Web>(handler.clone()));
    let report = sim.run_seed(1, async |cluster: Cluster| {
        cluster.formed().await;
        // Give the cluster time to reach quorum mode.
        cluster.sleep(30 * SECOND).await;
        let requirements = Requirements::default().checked().unwrap().service(DELAY).unwrap();
        let mut spec = JobSpec { requirements, ..Jobs::spec::<Web>(job(), &(), Count::PerNode).unwrap() };
        spec.update.healthy_after = Duration::ZERO;
        let control = cluster.any_control();
        let mut watch = control.services().watch(job());
        control.jobs().apply(spec).await.unwrap();
        while watch.next().await.unwrap().len() < 3 {}
        cluster.sleep(SECOND).await;
        scenario(&cluster, &server).await;
    });
    assert!(report.is_good(), "{}", sim::explain(&report));
}

fn crash(cluster: &Cluster, node: &str, silent: bool) {
    cluster.fault(Fault::Crash { node: node.to_owned(), silent, wipe: false }, 90 * SECOND);
}

/// Returns the owner of `worker-1`, and another control node.
fn owner_and_other(cluster: &Cluster) -> (String, Control) {
    let owner = cluster.worker(1).unwrap().owner().unwrap().to_string();
    let other = cluster.control(if owner == "control-1" { 2 } else { 1 }).unwrap();
    (owner, other)
}

#[test]
fn client_with_a_stale_list_reaches_only_serving_tasks_during_an_update_and_a_shutdown() {
    run(async |cluster, server| {
        let control = cluster.any_control();
        control.jobs().restart(&job()).await.unwrap();
        let mut lists = Vec::new();
        for step in 0..360 {
            if step == 280 {
                assert_eq!(ports(&control), BTreeSet::from([4, 5, 6]));
                cluster.fault(Fault::Leave { node: "worker-1".to_owned() }, 60 * SECOND);
            }
            lists.push(ports(&control));
            let serving = server.0.lock().unwrap().1.clone();
            // The lists of the last seven seconds.
            for list in lists.iter().rev().take(28) {
                assert!(list.len() >= 2 && list.is_subset(&serving), "step {step}: {list:?} of {serving:?}");
            }
            cluster.sleep(STEP).await;
        }
        assert_eq!(ports(&control).len(), 2);
    });
}

#[test]
#[ignore = "slow: a long simulation"]
fn endpoints_survive_the_loss_of_their_owner_and_of_the_quorum() {
    for silent in [false, true] {
        run(async |cluster, _| {
            let (_, survivor) = owner_and_other(cluster);
            let others = ["control-1", "control-2", "control-3"].into_iter();
            for node in others.filter(|node| *node != survivor.boot().node.as_str()) {
                crash(cluster, node, silent);
            }
            for step in 0..200 {
                cluster.sleep(STEP).await;
                assert_eq!(ports(&survivor).len(), 3, "step {step}, silent: {silent}");
            }
            // Without a quorum, the node cannot distinguish a lost worker or a missing job from a partition.
            assert!(!survivor.services().catalog().borrow().is_known);
            crash(cluster, "worker-1", false);
            cluster.wait_for("the endpoint is removed", 30 * SECOND, || ports(&survivor).len() < 3).await;
            assert!(!survivor.services().get(&job()).unwrap().is_complete);
        });
    }
}

#[test]
#[ignore = "slow: a long simulation"]
fn endpoints_of_a_crashed_worker_are_removed_even_if_its_owner_crashes_too() {
    for (with_owner, seconds) in [(false, 20), (true, 30)] {
        run(async |cluster, _| {
            let (owner, other) = owner_and_other(cluster);
            crash(cluster, "worker-1", true);
            if with_owner {
                crash(cluster, &owner, true);
            }
            cluster.wait_for("the endpoint is removed", seconds * SECOND, || ports(&other).len() < 3).await;
            let workers: Vec<_> = endpoints(&other).iter().map(|one| one.worker.to_string()).collect();
            assert_eq!(workers, ["worker-2", "worker-3"]);
        });
    }
}
