//! Fails a batch's scheduler, a worker or the whole cluster at a chosen moment, and counts the executions of each
//! item. Also runs the built-in batch workload.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use phalanx::{Batch, Control, JobHandler, Resources, StateEntry, TaskContext, Transaction, job_class};
use phalanx_batch::internal::{Request, Response, Start};
use phalanx_sim::properties::name;
use phalanx_sim::{self as sim, Blackout, Cluster, Effect, Fault, Faults};
use tokio::sync::Notify;
use tokio::time::timeout;

const SECOND: Duration = Duration::from_secs(1);
const WORKERS: usize = 6;

/// The number of items that the workers run at a time, and the number of items in a batch.
const SLOTS: usize = 2 * WORKERS;
const ITEMS: usize = 3 * SLOTS;

/// Every fifth output has this size, so that it is stored in chunks instead of the cluster state.
const LARGE_BYTES: usize = 70_000;

job_class! { struct Held = "held", version 1 { task: usize => (usize, Vec<u8>), error: String } }

/// Runs each item until the test releases it. The output begins with the number of the execution.
#[derive(Clone, Default)]
struct Handler {
    release: Arc<Notify>,
    /// The item of each execution that has started.
    starts: Arc<Mutex<Vec<usize>>>,
}

fn payload(item: usize) -> Vec<u8> {
    vec![item as u8; if item.is_multiple_of(5) { LARGE_BYTES } else { 1 }]
}

impl JobHandler<Held> for Handler {
    async fn task(&self, _: TaskContext<Held>, item: usize) -> Result<(usize, Vec<u8>), String> {
        let execution = {
            let mut starts = self.starts.lock().unwrap();
            starts.push(item);
            starts.len() - 1
        };
        self.release.notified().await;
        Ok((execution, payload(item)))
    }
}

/// A batch with a third of its items recorded and another third running. Its scheduler hosts a worker, and is not
/// the leader.
struct Scene {
    cluster: Cluster,
    handler: Handler,
    batch: Batch<Held>,
    scheduler: String,
    leader: Control,
}

impl Scene {
    fn run(test: impl AsyncFn(Scene)) {
        let handler = Handler::default();
        let shared = handler.clone();
        let sim = sim::cluster().controls(3).workers(WORKERS).worker(move |builder, _| {
            builder.resources(Resources::new().cores(2.0)).job::<Held>(shared.clone())
        });
        sim.run(async |cluster| {
            handler.starts.lock().unwrap().clear();
            let scene = Box::pin(Self::new(cluster, handler.clone())).await;
            scene.batch.add(0..ITEMS).await.unwrap();
            scene.batch.close().await.unwrap();
            scene.wait_for_starts(SLOTS).await;
            scene.handler.release.notify_waiters();
            scene.wait_for_starts(2 * SLOTS).await;
            scene.cluster.sleep(2 * SECOND).await;
            assert_eq!(scene.batch.progress().await.unwrap().succeeded, SLOTS as u64);
            Box::pin(test(scene)).await;
        });
    }

    /// Submits empty queues until the ring assigns one to a suitable node.
    async fn new(cluster: Cluster, handler: Handler) -> Self {
        cluster.formed().await;
        cluster.sleep(30 * SECOND).await;
        let leader = cluster.any_control().consensus().local_status().leader;
        let mut controls = (1..=3).filter_map(|number| cluster.control(number));
        let leader = controls.find(|control| Some(control.id()) == leader.as_ref()).unwrap();
        for letter in 'a'..='z' {
            let batch = leader.batch::<Held>([]).name(letter).queue().submit().await.unwrap();
            cluster.sleep(2 * SECOND).await;
            let claim = claim(&leader, &batch).await;
            let mut owners = (1..=WORKERS).filter_map(|number| cluster.worker(number)?.owner());
            let owner = owners.find(|owner| claim.value.ends_with(owner.as_str().as_bytes()));
            if let Some(scheduler) = owner.filter(|owner| owner != leader.id()) {
                return Self { cluster, handler, batch, scheduler: scheduler.to_string(), leader };
            }
            batch.cancel().await.unwrap();
        }
        panic!("no follower schedules a batch and hosts a worker");
    }

    fn starts(&self) -> Vec<usize> {
        self.handler.starts.lock().unwrap().clone()
    }

    async fn wait_for_starts(&self, count: usize) {
        let what = format!("{count} executions have started");
        self.cluster.wait_for(&what, 90 * SECOND, || self.starts().len() >= count).await;
    }

    fn crash_scheduler(&self, silent: bool, length: Duration) {
        self.cluster.fault(Fault::Crash { node: self.scheduler.clone(), silent, wipe: false }, length);
    }

    /// Cuts `node` off from the control nodes.
    fn cut(&self, node: &str, length: Duration) {
        let to = (1..=3).map(|number| format!("control-{number}")).filter(|other| other != node).collect();
        let from = vec![node.to_owned()];
        self.cluster.fault(Fault::Network { effect: Effect::Cut, from, to, both_ways: true }, length);
    }

    /// Releases items until the batch has finished. Checks that each has one result, from one of its executions,
    /// and that no item with an earlier result ran again. Returns the number of repeated executions.
    async fn finish(&self) -> usize {
        let control = (1..=3).filter_map(|number| self.cluster.control(number));
        let control = control.min_by_key(|control| control.id().as_str() == self.scheduler).unwrap();
        let reading = async {
            let mut results = control.batches().attach::<Held>(self.batch.name()).await.unwrap().results();
            let mut items = BTreeSet::new();
            while let Some(result) = results.next().await {
                let (item, (execution, bytes)) =
                    result.map(|(item, end)| (item as usize, end.unwrap())).unwrap();
                assert!(items.insert(item), "item {item} has two results");
                assert!(self.starts()[execution] == item && bytes == payload(item), "item {item} is wrong");
            }
            assert!(items.into_iter().eq(0..ITEMS), "an item has no result");
        };
        let releasing = async {
            for _ in 0..120 {
                self.handler.release.notify_waiters();
                self.cluster.sleep(SECOND).await;
            }
        };
        tokio::select! {
            biased;
            () = Box::pin(reading) => {}
            () = releasing => panic!("the batch has not finished; these items started: {:?}", self.starts()),
        }
        let starts = self.starts();
        let (recorded, later) = starts.split_at(SLOTS);
        assert!(later.iter().all(|item| !recorded.contains(item)), "a recorded item ran again: {starts:?}");
        starts.len() - ITEMS
    }
}

async fn claim(control: &Control, batch: &Batch<Held>) -> StateEntry {
    let claim = control.consensus().local_entry(format!("claim/batch/{}", batch.id())).await;
    claim.unwrap().expect("a scheduler should have claimed the batch")
}

async fn indexes(control: &Control, request: Request) -> BTreeSet<usize> {
    let Ok(Response::Indexes(ranges)) = control.batches().call(request).await else { panic!("no indexes") };
    ranges.into_iter().flatten().map(|index| index as usize).collect()
}

#[test]
fn a_cancellation_of_items_has_the_same_answer_after_a_takeover() {
    Scene::run(async |scene| {
        let (id, starts, control) = (scene.batch.id(), scene.starts(), &scene.leader);
        let cancel =
            |kills| Request::CancelItems { id, indexes: (0..ITEMS as u64).collect(), kills, cursor: 0 };
        let running: BTreeSet<_> = starts[SLOTS..].iter().copied().collect();
        let unstarted: BTreeSet<_> = (0..ITEMS).filter(|item| !starts.contains(item)).collect();
        assert_eq!(indexes(control, Request::Running(id)).await, running);
        assert_eq!(indexes(control, cancel(false)).await, unstarted);
        scene.crash_scheduler(false, 30 * SECOND);
        scene.cluster.sleep(SECOND / 10).await;
        assert_eq!(indexes(control, cancel(false)).await, unstarted);
        assert_eq!(indexes(control, cancel(true)).await, &running | &unstarted);
        scene.cluster.sleep(10 * SECOND).await;
        assert_eq!(scene.starts(), starts);
    });
}

#[test]
#[ignore = "slow: a long simulation"]
fn a_lease_outlasts_an_outage_but_not_its_client() {
    Scene::run(async |scene| {
        let (batches, mut id) = (scene.leader.batches(), scene.batch.id());
        let find = async |name: &str| batches.call(Request::Find(name.to_owned())).await;
        let Ok(Response::Status(status)) = find(scene.batch.name()).await else { panic!("no status") };
        let (mut spec, start) = (Box::new(status.spec), Some(Start { is_open: true }));
        (spec.name, spec.lease, id.0) = ("leased".to_owned(), Some(30 * SECOND), !id.0);
        let items = phalanx_batch::internal::Items::List(Vec::new());
        batches.call(Request::Create { id, spec, items, start }).await.unwrap();
        scene.cluster.sleep(20 * SECOND).await;
        (1..=2).for_each(|number| scene.cut(&format!("control-{number}"), 40 * SECOND));
        scene.cluster.sleep(55 * SECOND).await;
        batches.call(Request::Renew(id)).await.unwrap();
        scene.cluster.sleep(29 * SECOND).await;
        find("leased").await.unwrap();
        scene.cluster.sleep(10 * SECOND).await;
        assert_eq!(find("leased").await.unwrap_err().kind(), phalanx::BatchErrorKind::NotFound);
    });
}

/// The running items outlast both the takeover and `lost_after`.
#[test]
fn no_item_runs_twice_after_the_scheduler_dies() {
    for silent in [false, true] {
        Scene::run(async |scene| {
            scene.crash_scheduler(silent, 100 * SECOND);
            scene.cluster.sleep(60 * SECOND).await;
            assert_eq!(scene.finish().await, 0);
        });
    }
}

#[test]
fn results_flow_within_five_seconds_after_the_scheduler_is_killed() {
    Scene::run(async |scene| {
        scene.crash_scheduler(false, 30 * SECOND);
        scene.handler.release.notify_waiters();
        let mut results = scene.leader.batches().attach::<Held>(scene.batch.name()).await.unwrap().results();
        let reading = async {
            for _ in 0..=SLOTS {
                results.next().await.unwrap().unwrap().1.unwrap();
            }
        };
        timeout(5 * SECOND, reading).await.expect("a new result should be recorded");
        assert_eq!(scene.finish().await, 0);
    });
}

/// The scheduler still reaches its own workers, so it receives results that it cannot commit.
#[test]
fn uncommitted_results_survive_the_scheduler() {
    Scene::run(async |scene| {
        scene.cut(&scene.scheduler, 3 * SECOND);
        scene.cluster.sleep(SECOND / 10).await;
        scene.handler.release.notify_waiters();
        scene.cluster.sleep(2 * SECOND).await;
        scene.crash_scheduler(false, 30 * SECOND);
        assert_eq!(scene.finish().await, 0);
    });
}

/// The scheduler has results in flight when it is isolated or paused, and returns after a successor has taken over.
#[test]
#[ignore = "slow: a long simulation"]
fn returning_scheduler_records_no_second_result() {
    for is_paused in [false, true] {
        Scene::run(async |scene| {
            scene.cut(&scene.scheduler, if is_paused { SECOND } else { 45 * SECOND });
            scene.cluster.sleep(SECOND / 10).await;
            scene.handler.release.notify_waiters();
            scene.cluster.sleep(SECOND / 2).await;
            if is_paused {
                scene.cluster.fault(Fault::Pause { node: scene.scheduler.clone() }, 45 * SECOND);
            }
            scene.cluster.sleep(60 * SECOND).await;
            scene.finish().await;
        });
    }
}

/// The test claims the batch in place of a successor. A real one takes over only after the commit has timed out,
/// unless the two nodes disagree about the ring.
#[test]
fn late_commit_of_a_deposed_scheduler_is_rejected() {
    Scene::run(async |scene| {
        let (state, id) = (scene.leader.consensus(), scene.batch.id());
        scene.cut(&scene.scheduler, SECOND / 2);
        scene.cluster.sleep(SECOND / 10).await;
        scene.handler.release.notify_waiters();
        scene.cluster.sleep(SECOND / 5).await;
        let old = claim(&scene.leader, &scene.batch).await;
        let deposed_at = state.commit(Transaction::new().put(old.key, old.value)).await.unwrap();
        scene.cluster.sleep(15 * SECOND).await;
        let epoch = claim(&scene.leader, &scene.batch).await.revision;
        assert!(epoch > deposed_at, "the scheduler has not claimed the batch again");
        let pages = state.local_entries(format!("batch/{id}\0r")).await.unwrap();
        let late = pages.iter().find(|page| (deposed_at..epoch).contains(&page.revision));
        assert!(late.is_none(), "the deposed scheduler has recorded {late:?}");
        assert_eq!(scene.finish().await, 0);
    });
}

#[test]
fn worker_that_is_briefly_cut_off_keeps_its_items() {
    Scene::run(async |scene| {
        scene.cut("worker-1", 15 * SECOND);
        assert_eq!(scene.finish().await, 0);
    });
}

/// Both attempts of the worker's two items return a result.
#[test]
fn items_of_a_lost_worker_run_elsewhere_and_have_one_result() {
    Scene::run(async |scene| {
        scene.cut("worker-1", 70 * SECOND);
        for _ in 0..2 {
            scene.handler.release.notify_waiters();
            scene.cluster.sleep(5 * SECOND).await;
        }
        scene.cluster.sleep(50 * SECOND).await;
        let starts = scene.starts();
        assert!(starts.iter().collect::<BTreeSet<_>>().len() + 2 <= starts.len(), "{starts:?}");
        scene.cluster.sleep(10 * SECOND).await;
        assert!(scene.finish().await <= 4);
    });
}

#[test]
#[ignore = "slow: a long simulation"]
fn only_unrecorded_items_run_again_after_all_nodes_restart() {
    for how in [Blackout::Crash, Blackout::Leave] {
        Scene::run(async |scene| {
            scene.cluster.blackout(how, 60 * SECOND).await;
            assert_eq!(scene.finish().await, SLOTS);
        });
    }
}

#[test]
fn properties_hold_under_every_fault_class() {
    let sim = sim::cluster().controls(3).workers(3).batches().faults(Faults::all().episodes_per_minute(17.0));
    let report = sim.run_seed(1, async |cluster| cluster.sleep(60 * SECOND).await);
    assert!(report.is_good(), "{}", sim::explain(&report));
}

#[test]
fn lost_batch_is_a_violation() {
    let report = sim::cluster().controls(3).workers(3).batches().run_seed(1, async |cluster| {
        cluster.sleep(60 * SECOND).await;
        cluster.any_control().consensus().commit(Transaction::new().delete_prefix("batch/")).await.unwrap();
    });
    let violated = report.violations.first().map(|violation| violation.property);
    assert_eq!(violated, Some(name::RESULT_KEPT), "{}", sim::explain(&report));
}
