//! Tests the failover of idle workers whose owner's process is killed.

use std::time::Duration;

use phalanx::{CallOptions, Config, NodeId};
use phalanx_sim::{self as sim, Cluster, Effect, Fault};

const SECOND: Duration = Duration::from_secs(1);

/// More workers than control nodes, so that two workers share an owner.
const CONTROLS: usize = 3;
const WORKERS: usize = CONTROLS + 1;

/// Returns a configuration in which a worker stays idle for much longer than a call's retry timeout.
fn rare_keep_alives() -> Config {
    let mut config = Config::default();
    config.jobs.beat_interval *= 10;
    config.jobs.silence_max *= 10;
    config.endpoint.worker_keep_alive_interval *= 10;
    config.endpoint.idle_timeout *= 10;
    config
}

fn owner_of(cluster: &Cluster, worker: usize) -> Option<NodeId> {
    cluster.worker(worker).unwrap().owner()
}

#[test]
fn removed_control_node_is_not_a_missing_worker() {
    sim::cluster().controls(5).workers(1).run(async |cluster| {
        cluster.formed().await;
        cluster.sleep(20 * SECOND).await;
        // The host of its built-in worker fails too, so only a location record remains.
        let removed = NodeId::new("control-5").unwrap();
        let host = cluster.any_control().location_of(&removed).unwrap();
        let control = (1..5).filter_map(|number| cluster.control(number)).find(|it| *it.id() != host);
        let control = control.unwrap();
        for node in std::collections::BTreeSet::from([removed.to_string(), host.to_string()]) {
            cluster.fault(Fault::Crash { node, silent: false, wipe: false }, 70 * SECOND);
        }
        cluster.sleep(6 * SECOND).await;
        control.remove(&removed).await.unwrap();
        cluster.sleep(60 * SECOND).await;
        assert!(control.missing_worker(&removed).is_none());
    });
}

#[test]
fn waiting_call_makes_an_idle_worker_fail_over() {
    sim::cluster().controls(CONTROLS).workers(WORKERS).config(rare_keep_alives()).run(async |cluster| {
        cluster.formed().await;
        cluster.sleep(3 * SECOND).await;
        let mut pairs = (1..=WORKERS).flat_map(|first| (1..first).map(move |second| (first, second)));
        let (called, idle) =
            pairs.find(|(first, second)| owner_of(&cluster, *first) == owner_of(&cluster, *second)).unwrap();
        let owner = owner_of(&cluster, called).unwrap();
        let mut controls = (1..=CONTROLS).filter_map(|number| cluster.control(number));
        let caller = controls.find(|control| control.boot().node != owner).unwrap();

        cluster.fault(Fault::Crash { node: owner.to_string(), silent: false, wipe: false }, 30 * SECOND);
        cluster.sleep(SECOND / 10).await;
        let worker = caller.worker(NodeId::new(&format!("worker-{called}")).unwrap());
        worker.info().await.expect("the call should survive the failover");
        assert_eq!(owner_of(&cluster, idle), Some(owner), "only the call should have started a failover");
    });
}

#[test]
fn call_outwaits_its_default_retry_timeout_while_other_workers_fail_over() {
    const WORKERS: usize = 4 * CONTROLS + 1;
    sim::cluster().controls(CONTROLS).workers(WORKERS).config(rare_keep_alives()).run(async |cluster| {
        cluster.formed().await;
        cluster.sleep(3 * SECOND).await;
        let hosted_by = |owner: &NodeId| {
            let numbers = (1..=WORKERS).filter(|number| owner_of(&cluster, *number).as_ref() == Some(owner));
            Vec::from_iter(numbers.map(|number| format!("worker-{number}")))
        };
        let mut controls = Vec::from_iter((1..=CONTROLS).filter_map(|number| cluster.control(number)));
        controls.sort_by_key(|control| hosted_by(control.id()).len());
        let to = Vec::from_iter(controls.iter().map(|control| control.id().to_string()));
        let owner = controls.pop().unwrap().id().clone();
        let workers = hosted_by(&owner);

        // The workers return one by one, and the fifth stays away.
        for (worker, seconds) in workers.iter().zip([4, 8, 12, 16, 60]) {
            let (from, to) = (vec![worker.clone()], to.clone());
            cluster
                .fault(Fault::Network { effect: Effect::Cut, from, to, both_ways: true }, seconds * SECOND);
        }
        cluster.fault(Fault::Crash { node: owner.to_string(), silent: false, wipe: false }, 60 * SECOND);
        cluster.sleep(SECOND / 10).await;
        let start = cluster.elapsed();
        let call = async |number: usize, options| {
            let worker = controls[0].worker(NodeId::new(&workers[number]).unwrap()).with(options);
            (worker.info().await.is_ok(), (cluster.elapsed() - start).as_secs())
        };
        let default = CallOptions { deadline: 50 * SECOND, ..CallOptions::default() };
        let (waiting, limited) = tokio::join!(
            futures_util::future::join_all((0..5).map(|number| call(number, default.clone()))),
            call(3, default.clone().with_retry_timeout(10 * SECOND)),
        );
        assert!(
            matches!(waiting[..], [(true, _), (true, _), (true, _), (true, 15..), (false, 23..32)]),
            "{waiting:?}"
        );
        assert!(matches!(limited, (false, 10..13)), "{limited:?}");
    });
}

/// A node replaces no lost task during its mass failure, so that must not last while the workers are known to be alive.
#[test]
fn mass_failure_ends_when_the_workers_are_found_on_other_control_nodes() {
    let report = sim::cluster().controls(CONTROLS).workers(10).run_seed(1, async |cluster| {
        cluster.formed().await;
        let hosted = |control: &phalanx::Control| {
            (1..=10).filter(|worker| owner_of(&cluster, *worker).as_ref() == Some(control.id())).count()
        };
        let busiest = (1..=CONTROLS).filter_map(|number| cluster.control(number)).max_by_key(hosted).unwrap();
        let (node, mut events) = (busiest.id().to_string(), busiest.subscribe());
        // The workers fail over during the pause, and cannot return to the node afterwards.
        let (from, to) = (vec![node.clone()], (1..=10).map(|worker| format!("worker-{worker}")).collect());
        cluster.fault(Fault::Network { effect: Effect::Cut, from, to, both_ways: true }, 40 * SECOND);
        cluster.during(Fault::Pause { node }, 18 * SECOND).await;
        let ended =
            async { while events.next().await.unwrap() != phalanx::ClusterEvent::MassFailureEnded {} };
        tokio::time::timeout(20 * SECOND, ended).await.expect("a mass failure should begin and end");
    });
    assert!(report.is_good(), "{}", sim::explain(&report));
}
