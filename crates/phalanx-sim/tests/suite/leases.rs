//! Tests that a task with `stop-after` ends before its replacement starts, and survives a failover.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use phalanx::{Count, JobClass, JobHandler, JobSpec, Jobs, LostPolicy, NodeId, Nothing, Signal, TaskContext};
use phalanx_sim as sim;
use phalanx_sim::{Cluster, Effect, Fault};

const SECOND: Duration = Duration::from_secs(1);
const CONTROLS: [&str; 3] = ["control-1", "control-2", "control-3"];
const WORKERS: [&str; 4] = ["worker-1", "worker-2", "worker-3", "worker-4"];

struct Singleton;

impl JobClass for Singleton {
    const NAME: &'static str = "singleton";
    const VERSION: u32 = 1;
    type Request = Nothing;
    type Reply = Nothing;
    type Task = ();
    type Output = ();
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = Nothing;
    type Error = Nothing;
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Step {
    Started { worker: NodeId, token: Option<u64> },
    Stopped,
}

/// A handler that records the starts and stops of its tasks on all workers.
#[derive(Clone, Default)]
struct Recorder(Arc<Mutex<Vec<Step>>>);

impl JobHandler<Singleton> for Recorder {
    async fn task(&self, cx: TaskContext<Singleton>, (): ()) -> Result<(), Nothing> {
        self.0.lock().unwrap().push(Step::Started { worker: cx.worker().clone(), token: cx.fencing_token() });
        while !matches!(cx.recv().await, Some(Signal::Stop { .. }) | None) {}
        self.0.lock().unwrap().push(Step::Stopped);
        Ok(())
    }
}

/// Starts a singleton with a `stop-after` of 10 s, and injects the fault that `fault` returns for its worker
/// and that worker's owner. Returns the steps up to the end of the fault.
fn steps_during(fault: fn(&str, &str) -> Fault) -> Vec<Step> {
    let (recorder, seen) = (Recorder::default(), Mutex::new(Vec::new()));
    let handler = recorder.clone();
    let sim = sim::cluster().controls(CONTROLS.len()).workers(WORKERS.len());
    let sim = sim.worker(move |builder, _| builder.job::<Singleton>(handler.clone()));
    let steps = || recorder.0.lock().unwrap().clone();
    let report = sim.run_seed(1, async |cluster: Cluster| {
        cluster.formed().await;
        // Give the cluster time to reach quorum mode.
        cluster.sleep(30 * SECOND).await;
        let spec = Jobs::spec::<Singleton>("one".parse().unwrap(), &(), Count::Exactly(1)).unwrap();
        let spec = JobSpec { on_lost: LostPolicy::StopAfter(10 * SECOND), ..spec };
        cluster.any_control().jobs().apply(spec).await.unwrap();
        cluster.sleep(60 * SECOND).await;
        let first = steps();
        let [Step::Started { worker, .. }] = &first[..] else {
            panic!("the lease was not renewed: {first:?}")
        };
        let number = WORKERS.iter().position(|name| *name == worker.as_str()).unwrap() + 1;
        let owner = cluster.worker(number).unwrap().owner().unwrap();
        cluster.fault(fault(worker.as_str(), owner.as_str()), 130 * SECOND);
        cluster.sleep(129 * SECOND).await;
        *seen.lock().unwrap() = steps();
    });
    assert!(report.is_good(), "{}", sim::explain(&report));
    seen.lock().unwrap().clone()
}

#[test]
fn task_whose_owner_is_in_the_minority_stops_before_its_replacement_starts() {
    let steps = steps_during(|worker, owner| {
        let nodes = CONTROLS.iter().chain(&WORKERS).map(|name| (*name).to_owned());
        let (from, to) = nodes.partition(|name| name == worker || name == owner);
        Fault::Network { effect: Effect::Cut, from, to, both_ways: true }
    });
    let [Step::Started { token: old, .. }, Step::Stopped, Step::Started { token: new, .. }] = &steps[..]
    else {
        panic!("{steps:?}")
    };
    assert!(old.is_some() && old < new, "{steps:?}");
}

#[test]
fn task_survives_a_silent_crash_of_its_owner() {
    let steps = steps_during(|_, owner| Fault::Crash { node: owner.to_owned(), silent: true, wipe: false });
    assert_eq!(steps.len(), 1, "{steps:?}");
}
