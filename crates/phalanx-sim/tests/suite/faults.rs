//! Tests that each fault has its documented effect, on small clusters with a job class that counts its runs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use phalanx::{
    Boot, CallError, CallOptions, Control, JobClass, JobHandler, NodeId, NodeStatus, Nothing, RequestContext,
};
use phalanx_sim as sim;
use phalanx_sim::{Cluster, Effect, Fault, Sim};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// A job class whose request returns the number of requests handled so far.
struct Count;

impl JobClass for Count {
    const NAME: &'static str = "count";
    const VERSION: u32 = 1;
    type Request = ();
    type Reply = u64;
    type Task = Nothing;
    type Output = Nothing;
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = Nothing;
    type Error = Nothing;
}

/// A request counter that outlives the worker, so that a run is visible even if its reply is lost.
#[derive(Clone, Default)]
struct Counter(Arc<AtomicU64>);

impl Counter {
    fn runs(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl JobHandler<Count> for Counter {
    async fn request(&self, _: RequestContext, (): ()) -> Result<u64, Nothing> {
        Ok(self.0.fetch_add(1, Ordering::Relaxed) + 1)
    }
}

/// Returns a simulation with one control node, one worker and no faults.
fn two(counter: &Counter) -> Sim {
    let counter = counter.clone();
    sim::cluster().workers(1).worker(move |builder, _| builder.job::<Count>(counter.clone()))
}

fn worker() -> NodeId {
    "worker-1".parse().unwrap()
}

/// Sends a request to the worker, with a deadline of two seconds.
async fn request(cluster: &Cluster) -> Result<u64, CallError<Nothing>> {
    let options = CallOptions { deadline: 2 * SECOND, ..CallOptions::default() };
    cluster.any_control().worker(worker()).with(options).request::<Count>(()).await
}

/// Returns the worker's status according to a control node.
async fn status(control: &Control) -> Option<NodeStatus> {
    let workers = control.workers().await;
    workers.into_iter().find(|info| info.worker == worker()).map(|info| info.status)
}

fn boot(cluster: &Cluster) -> Boot {
    cluster.worker(1).expect("the worker should be running").boot().clone()
}

/// Returns the time at which a node's process started, in milliseconds on its machine's wall clock.
fn begin_ms(boot: &Boot) -> u64 {
    boot.generation.as_u64() >> 16
}

fn crash(wipe: bool) -> Fault {
    Fault::Crash { node: "worker-1".to_owned(), silent: false, wipe }
}

fn cut(from: &str, to: &str) -> Fault {
    let (from, to) = (vec![from.to_owned()], vec![to.to_owned()]);
    Fault::Network { effect: Effect::Cut, from, to, both_ways: false }
}

#[test]
fn paused_worker_does_not_respond_until_it_resumes() {
    let counter = Counter::default();
    two(&counter).run(async |cluster| {
        cluster.formed().await;
        let before = boot(&cluster);
        cluster.fault(Fault::Pause { node: "worker-1".to_owned() }, 5 * SECOND);
        cluster.sleep(SECOND).await;
        assert!(request(&cluster).await.is_err());
        cluster.formed().await;
        cluster.sleep(5 * SECOND).await;
        assert!(request(&cluster).await.is_ok());
        assert_eq!(boot(&cluster), before, "a pause should not restart the worker");
    });
}

#[test]
fn slow_worker_responds_late() {
    let counter = Counter::default();
    two(&counter).run(async |cluster| {
        cluster.formed().await;
        let begin = cluster.elapsed();
        request(&cluster).await.unwrap();
        let usual = cluster.elapsed() - begin;
        let lag = Duration::from_millis(50);
        cluster.fault(Fault::Slow { node: "worker-1".to_owned(), lag }, 10 * SECOND);
        cluster.sleep(SECOND).await;
        let begin = cluster.elapsed();
        request(&cluster).await.unwrap();
        let slow = cluster.elapsed() - begin;
        assert!(slow >= usual + lag, "the request took {usual:?} normally and {slow:?} on the slow worker");
    });
}

#[test]
fn one_way_cut_does_not_affect_the_opposite_direction() {
    let counter = Counter::default();
    two(&counter).run(async |cluster| {
        cluster.formed().await;
        let before = counter.runs();
        cluster.fault(cut("control-1", "worker-1"), 3 * SECOND);
        // Let the injection task start the fault.
        cluster.sleep(Duration::from_millis(10)).await;
        assert!(request(&cluster).await.is_err());
        assert_eq!(counter.runs(), before, "the request should not arrive");
        cluster.sleep(5 * SECOND).await;
        cluster.formed().await;
        // The first request may have arrived after the cut ended.
        let before = counter.runs();
        cluster.fault(cut("worker-1", "control-1"), 3 * SECOND);
        cluster.sleep(Duration::from_millis(10)).await;
        assert!(request(&cluster).await.is_err());
        assert_eq!(counter.runs(), before + 1, "the request should arrive although the reply is lost");
    });
}

#[test]
fn process_crash_is_detected_faster_than_a_silent_crash() {
    let counter = Counter::default();
    two(&counter).run(async |cluster| {
        let mut noticed = Vec::new();
        for silent in [false, true] {
            cluster.formed().await;
            let control = cluster.any_control();
            cluster.fault(Fault::Crash { node: "worker-1".to_owned(), silent, wipe: false }, 30 * SECOND);
            let begin = cluster.elapsed();
            while status(&control).await == Some(NodeStatus::Ready) {
                assert!(cluster.elapsed() - begin < 3_600 * SECOND, "the crash should be noticed");
                cluster.sleep(Duration::from_millis(100)).await;
            }
            assert!(cluster.worker(1).is_none(), "the worker should stay down until the episode ends");
            noticed.push(cluster.elapsed() - begin);
            cluster.sleep(30 * SECOND).await;
        }
        let [evidence, silence] = noticed[..] else { unreachable!("the loop runs twice") };
        assert!(evidence < 3 * SECOND, "noticed after {evidence:?}");
        assert!(silence > 5 * SECOND, "noticed after {silence:?}");
    });
}

/// Crashes the worker for long enough that the control node forgets it, and restarts it while DNS lookups
/// fail. Returns whether the worker reconnects without DNS.
async fn reconnects_without_dns(cluster: &Cluster, wipe: bool) -> bool {
    cluster.formed().await;
    let before = boot(cluster);
    cluster.fault(Fault::NameService { node: "worker-1".to_owned() }, 180 * SECOND);
    cluster.during(crash(wipe), 150 * SECOND).await;
    cluster.sleep(20 * SECOND).await;
    let found = cluster.worker(1).is_some_and(|worker| worker.status() == NodeStatus::Ready);
    cluster.sleep(10 * SECOND).await;
    cluster.formed().await;
    assert!(boot(cluster).generation > before.generation, "the worker should have restarted");
    found
}

#[test]
fn worker_reconnects_without_dns_only_if_its_disk_survives() {
    let counter = Counter::default();
    two(&counter).run(async |cluster| {
        assert!(
            reconnects_without_dns(&cluster, false).await,
            "the worker should use the address stored on its disk"
        );
        assert!(
            !reconnects_without_dns(&cluster, true).await,
            "the worker should not reconnect without its disk and without DNS"
        );
    });
}

#[test]
fn clock_jump_affects_the_next_boot_but_not_links() {
    let counter = Counter::default();
    two(&counter).run(async |cluster| {
        cluster.formed().await;
        let before = boot(&cluster);
        let ahead_ms = 3_600_000;
        cluster.fault(Fault::ClockJump { node: "worker-1".to_owned(), ahead_ms }, MINUTE);
        cluster.sleep(20 * SECOND).await;
        assert_eq!(boot(&cluster), before);
        assert!(request(&cluster).await.is_ok());
        cluster.during(crash(false), SECOND).await;
        cluster.formed().await;
        assert!(begin_ms(&boot(&cluster)) >= begin_ms(&before) + 3_600_000);
    });
}

#[test]
fn node_with_a_full_disk_keeps_working_and_restarts() {
    let counter = Counter::default();
    two(&counter).run(async |cluster| {
        cluster.formed().await;
        cluster.fault(Fault::DiskFull { node: "worker-1".to_owned() }, 20 * SECOND);
        cluster.sleep(5 * SECOND).await;
        assert!(request(&cluster).await.is_ok());
        cluster.during(crash(false), SECOND).await;
        cluster.sleep(5 * SECOND).await;
        assert!(cluster.worker(1).is_some(), "the worker should derive its next generation from its clock");
        cluster.formed().await;
        assert!(request(&cluster).await.is_ok());
    });
}

#[test]
fn control_node_hands_its_workers_over_on_graceful_shutdown() {
    let counter = Counter::default();
    let report = two(&counter).controls(2).workers(3).run_seed(1, async |cluster| {
        cluster.formed().await;
        for node in ["control-1", "control-2"] {
            cluster.during(Fault::Leave { node: node.to_owned() }, 10 * SECOND).await;
            cluster.formed().await;
        }
    });
    assert!(report.is_good(), "{}", sim::explain(&report));
    // Wherever the workers start, the second control node to leave hosts all three when it leaves, and must
    // hand them over.
    assert!(report.counts.handovers >= 3, "{:?}", report.counts);
}
