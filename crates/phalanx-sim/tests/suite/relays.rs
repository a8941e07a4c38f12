//! Tests relaying between two control nodes that lose their link but still reach a third.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use phalanx::{
    CallError, CallOptions, Control, Count, JobClass, JobHandler, JobName, Jobs, NodeId, Nothing,
    RequestContext, Signal, TaskContext,
};
use phalanx_sim::{self as sim, Cluster, Effect, Fault, Sim};

const SECOND: Duration = Duration::from_secs(1);

/// Long enough for a cut link to time out and for a relay to be found.
const DETECTION: Duration = Duration::from_secs(15);

/// A job class whose request sleeps for some seconds. Its task runs until it is stopped, and returns the
/// number of bytes that it received.
struct Sleeper;

impl JobClass for Sleeper {
    const NAME: &'static str = "sleeper";
    const VERSION: u32 = 1;
    type Request = u32;
    type Reply = ();
    type Task = ();
    type Output = usize;
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = Nothing;
    type Error = String;
}

/// Counts the tasks that have started.
#[derive(Clone, Default)]
struct Starts(Arc<AtomicUsize>);

impl JobHandler<Sleeper> for Starts {
    async fn request(&self, _: RequestContext, seconds: u32) -> Result<(), String> {
        tokio::time::sleep(seconds * SECOND).await;
        Ok(())
    }

    async fn task(&self, cx: TaskContext<Sleeper>, (): ()) -> Result<usize, String> {
        self.0.fetch_add(1, Ordering::Relaxed);
        let mut bytes = 0;
        loop {
            tokio::select! {
                biased;
                signal = cx.recv() => if matches!(signal, Some(Signal::Stop { .. }) | None) {
                    return Ok(bytes);
                },
                Some(mut transfer) = cx.transfer() => while let Some(Ok(chunk)) = transfer.next().await {
                    bytes += chunk.len();
                },
            }
        }
    }
}

fn three_controls(starts: &Starts) -> Sim {
    let starts = starts.clone();
    sim::cluster()
        .controls(3)
        .workers(1)
        .seeds(1)
        .worker(move |builder, _| builder.job::<Sleeper>(starts.clone()))
}

fn worker() -> NodeId {
    NodeId::new("worker-1").unwrap()
}

fn cut(one: &Control, other: &Control) -> Fault {
    let (from, to) = (vec![one.id().to_string()], vec![other.id().to_string()]);
    Fault::Network { effect: Effect::Cut, from, to, both_ways: true }
}

/// Returns the control node that hosts the worker, followed by the other two.
async fn roles(cluster: &Cluster) -> [Control; 3] {
    cluster.formed().await;
    // Workers move to their owners once the roster has settled.
    cluster.sleep(DETECTION).await;
    let mut controls = [1, 2, 3].map(|number| cluster.control(number).unwrap());
    let nodes = controls[0].nodes().await.nodes;
    let host = &nodes.iter().find(|node| node.node == worker()).unwrap().owner;
    controls.sort_by_key(|control| control.id() != host);
    controls
}

#[test]
fn calls_tasks_and_transfers_are_relayed_until_the_link_is_back() {
    three_controls(&Starts::default()).run(async |cluster| {
        let [host, caller, relay] = roles(&cluster).await;
        cluster.fault(cut(&host, &caller), 2 * DETECTION);
        cluster.sleep(DETECTION).await;

        let nodes = caller.nodes().await;
        assert!(nodes.silent.is_empty() && nodes.nodes.iter().any(|node| node.node == worker()), "{nodes:?}");
        let remote = caller.worker(worker());
        let task = remote.start::<Sleeper>(()).await.unwrap();
        task.send_bytes(vec![7; 600_000]).await.unwrap();
        task.stop(SECOND).await.unwrap();
        assert_eq!(task.output().await.unwrap(), 600_000);

        // This call is in flight when the direct link comes back.
        let options = CallOptions { deadline: 60 * SECOND, ..Default::default() };
        remote.clone().with(options).request::<Sleeper>(45).await.unwrap();
        cluster.fault(cut(&caller, &relay), 5 * SECOND);
        let options = CallOptions { deadline: SECOND, ..Default::default() };
        remote.with(options).request::<Sleeper>(0).await.expect("the call should use the direct link again");
    });
}

#[test]
fn jobs_are_supervised_across_a_broken_link() {
    const JOBS: usize = 9;
    let starts = Starts::default();
    three_controls(&starts).run(async |cluster| {
        let [host, cut_off, _] = roles(&cluster).await;
        cluster.fault(cut(&host, &cut_off), 3 * DETECTION);
        cluster.sleep(DETECTION).await;

        // Apply enough jobs that each control node supervises some, so that job specs and records must be
        // relayed too.
        for number in 0..JOBS {
            let name: JobName = format!("job-{number}").parse().unwrap();
            host.jobs().apply(Jobs::spec::<Sleeper>(name, &(), Count::Exactly(1)).unwrap()).await.unwrap();
        }
        let has_started = |count| starts.0.load(Ordering::Relaxed) == count;
        cluster.wait_for("each job has a task", 10 * SECOND, || has_started(JOBS)).await;
        for (_, info) in host.tasks().await.tasks {
            host.task::<Sleeper>(worker(), &info.task).await.unwrap().kill().await.unwrap();
        }
        cluster.wait_for("each task is replaced", 12 * SECOND, || has_started(2 * JOBS)).await;
        cluster.sleep(5 * SECOND).await;
        for control in [host, cut_off] {
            let running: Vec<usize> = control.jobs().list().await.iter().map(|job| job.running()).collect();
            assert_eq!(running, [1; JOBS], "according to {}", control.id());
        }
    });
}

#[test]
fn call_does_not_wait_for_its_deadline_when_the_relay_loses_the_target() {
    three_controls(&Starts::default()).run(async |cluster| {
        let [host, caller, relay] = roles(&cluster).await;
        cluster.fault(cut(&host, &caller), 2 * DETECTION);
        cluster.sleep(DETECTION).await;
        let options = CallOptions { deadline: 200 * SECOND, ..Default::default() };
        let remote = caller.worker(worker()).with(options);
        remote.request::<Sleeper>(0).await.unwrap();

        cluster.fault(cut(&host, &relay), DETECTION);
        let outcome = tokio::time::timeout(2 * DETECTION, remote.request::<Sleeper>(0)).await;
        assert!(matches!(outcome, Ok(Ok(()) | Err(CallError::Unknown(_)))), "{outcome:?}");
    });
}
