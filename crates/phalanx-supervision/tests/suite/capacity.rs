//! Several independent supervisors place many single-task jobs on workers with a task limit.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use phalanx_base::{Generation, NodeId, NodeStatus};
use phalanx_placement::{Class, Metrics};
use phalanx_supervision::{
    Action, Count, End, EndKind, InstanceRecord, InstanceState, JobEvent, JobSpec, JobStatus, Listing,
    NodeReport, StartFailure, StartFailureKind, Supervisor, Tag, TaskName,
};
use proptest::prelude::*;

/// The interval between worker reports. A report lags the worker's state by `REPORT_LAG` intervals.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const REPORT_LAG: usize = 5;

struct Worker {
    cap: usize,
    /// Whether the worker holds resources for a task that it refuses.
    holds: bool,
    used: f64,
    tasks: Vec<Tag>,
    /// The worker's task count at each recent report, newest first.
    task_counts: VecDeque<u32>,
}

struct World {
    now: Instant,
    supervisors: Vec<Supervisor>,
    workers: BTreeMap<NodeId, Worker>,
    refused: BTreeMap<String, u32>,
    events: Vec<JobEvent>,
    status: BTreeMap<String, JobStatus>,
}

fn class() -> Class {
    Class { name: "shop.web".into(), version: 1 }
}

fn job(number: usize) -> JobSpec {
    JobSpec::new(format!("job-{number:03}").parse().unwrap(), class(), Bytes::new(), Count::Exactly(1))
}

impl World {
    #[allow(clippy::disallowed_methods, reason = "a test may start at any time")]
    fn new(supervisors: usize, workers: impl IntoIterator<Item = (usize, f64)>) -> Self {
        let now = Instant::now();
        let worker = |(number, (cap, used))| {
            let name: NodeId = format!("w{number}").parse().unwrap();
            (
                name,
                Worker {
                    cap,
                    holds: false,
                    used,
                    tasks: Vec::new(),
                    task_counts: VecDeque::from([0; REPORT_LAG]),
                },
            )
        };
        let mut world = Self {
            now,
            supervisors: (0..supervisors).map(|seed| Supervisor::new(now, seed as u64)).collect(),
            workers: workers.into_iter().enumerate().map(worker).collect(),
            refused: BTreeMap::new(),
            events: Vec::new(),
            status: BTreeMap::new(),
        };
        world.report_workers();
        world
    }

    /// Applies the jobs all at once, distributed round-robin across the supervisors.
    fn apply(&mut self, jobs: std::ops::Range<usize>) {
        for number in jobs {
            let share = number % self.supervisors.len();
            self.supervisors[share].handle_job(self.now, job(number), []).unwrap();
        }
        self.settle();
    }

    fn report_workers(&mut self) {
        for worker in self.workers.values_mut() {
            worker.task_counts.push_front(worker.tasks.len() as u32);
            worker.task_counts.truncate(REPORT_LAG);
        }
        for supervisor in &mut self.supervisors {
            for (node, worker) in &self.workers {
                let report = NodeReport {
                    node: node.clone(),
                    generation: Generation::from_u64(1),
                    status: NodeStatus::Ready,
                    labels: Default::default(),
                    classes: vec![class(), Class { name: "phalanx.has.gpu.1000".into(), version: 1 }],
                    metrics: Metrics { cpu: Some(worker.used), ..Metrics::default() },
                    tasks: *worker.task_counts.back().unwrap(),
                };
                supervisor.handle_node(self.now, report);
            }
        }
        self.settle();
    }

    fn run_for(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.now += REPORT_INTERVAL;
            for index in 0..self.supervisors.len() {
                self.supervisors[index].handle_timeout(self.now);
            }
            self.settle();
            self.report_workers();
        }
    }

    /// Performs the supervisors' actions in turn, until none is left.
    fn settle(&mut self) {
        loop {
            let mut is_done = true;
            for index in 0..self.supervisors.len() {
                if let Some(action) = self.supervisors[index].poll_action() {
                    is_done = false;
                    self.perform(index, action);
                }
                while let Some(event) = self.supervisors[index].poll_event() {
                    if let JobEvent::JobChanged { job, status } = &event {
                        self.status.insert(job.to_string(), *status);
                    }
                    self.events.push(event);
                }
            }
            if is_done {
                return;
            }
        }
    }

    fn perform(&mut self, index: usize, action: Action) {
        let (now, supervisor) = (self.now, &mut self.supervisors[index]);
        match action {
            Action::Record(record) => {
                supervisor.handle_recorded(now, &record.job, &record.instance, record.revision)
            }
            Action::Start { tag, node, .. } => {
                let worker = self.workers.get_mut(&node).unwrap();
                if worker.tasks.len() < worker.cap {
                    worker.tasks.push(tag.clone());
                    let task = TaskName(Bytes::from(tag.to_string()));
                    return supervisor.handle_start_answered(now, &tag, &node, Ok(task));
                }
                *self.refused.entry(tag.job.to_string()).or_default() += 1;
                let (kind, reason) = (StartFailureKind::Refused, "the worker is full".to_owned());
                if supervisor.limits(&tag).0.is_empty() {
                    supervisor.handle_full_worker(now, &tag, &node);
                } else {
                    supervisor.handle_no_capacity(now, &tag, &node, worker.holds);
                }
                supervisor.handle_start_answered(now, &tag, &node, Err(StartFailure { kind, reason }));
            }
            Action::List { node, listing, .. } => {
                let answer = Listing { generation: Generation::from_u64(1), tasks: Vec::new() };
                supervisor.handle_listing(now, &node, listing, Some(answer));
            }
            Action::Forget(_) | Action::Stop { .. } => {}
        }
    }

    /// Ends the `count` oldest tasks of a worker.
    fn end(&mut self, node: &str, count: usize) {
        let node: NodeId = node.parse().unwrap();
        let ended: Vec<Tag> = self.workers.get_mut(&node).unwrap().tasks.drain(..count).collect();
        for tag in ended {
            let share = tag.job.as_str()[4..].parse::<usize>().unwrap() % self.supervisors.len();
            self.supervisors[share].handle_ended(self.now, &tag, &node, End::new(EndKind::Succeeded));
        }
        self.settle();
    }

    fn tasks(&self) -> Vec<usize> {
        self.workers.values().map(|worker| worker.tasks.len()).collect()
    }

    fn running(&self) -> usize {
        self.tasks().iter().sum()
    }

    /// Returns the recorded reason why each waiting instance is waiting, across all jobs.
    fn waits(&self) -> Vec<String> {
        self.records().iter().filter_map(|record| record.waits_for().map(str::to_owned)).collect()
    }

    fn records(&self) -> Vec<InstanceRecord> {
        let jobs = self.supervisors.iter().flat_map(Supervisor::jobs);
        jobs.flat_map(|job| job.records().cloned().collect::<Vec<_>>()).collect()
    }
}

fn needing_a_gpu(count: u32) -> JobSpec {
    let requirements = job(0).requirements.needs(&"gpu=1".parse().unwrap()).unwrap();
    JobSpec { requirements, count: Count::Exactly(count), ..job(0) }
}

#[test]
fn a_job_finds_the_one_worker_with_free_resources() {
    let mut world = World::new(1, (0..20).map(|number| if number == 7 { (1, 0.9) } else { (0, 0.1) }));
    world.supervisors[0].handle_job(world.now, needing_a_gpu(1), []).unwrap();
    world.run_for(45);
    assert_eq!((world.running(), world.refused["job-000"]), (1, 19));
}

#[test]
fn waiting_instances_try_one_start_per_worker_and_start_when_resources_are_free() {
    let mut world = World::new(1, [(1, 0.1), (1, 0.1)]);
    world.supervisors[0].handle_job(world.now, needing_a_gpu(30), []).unwrap();
    world.run_for(3);
    assert_eq!(world.waits().first().unwrap(), "waiting for a worker with gpu=1 free");
    world.refused.clear();
    world.run_for(50);
    assert!((16..=22).contains(&world.refused["job-000"]), "{:?}", world.refused);
    world.workers.values_mut().for_each(|worker| worker.cap = 15);
    world.run_for(8);
    assert_eq!(world.running(), 30);
    assert!(world.records().iter().all(|record| record.attempt.0 == 1), "a refusal is not an attempt");
}

#[test]
fn a_worker_that_holds_resources_is_retried_before_its_hold_expires() {
    let mut world = World::new(1, (0..60).map(|number| (0, if number == 0 { 0.1 } else { 0.9 })));
    let first: NodeId = "w0".parse().unwrap();
    world.workers.get_mut(&first).unwrap().holds = true;
    world.supervisors[0].handle_job(world.now, needing_a_gpu(1), []).unwrap();
    world.run_for(20);
    world.workers.get_mut(&first).unwrap().cap = 1;
    world.run_for(9);
    assert_eq!(world.running(), 1);
}

#[test]
fn a_successor_returns_to_the_worker_that_retains_its_resources() {
    let mut world = World::new(1, (0..20).map(|number| if number == 7 { (1, 0.9) } else { (0, 0.1) }));
    world.supervisors[0].handle_job(world.now, needing_a_gpu(1), []).unwrap();
    world.run_for(45);
    world.refused.clear();
    let node: NodeId = "w7".parse().unwrap();
    for (kind, restarts) in [(EndKind::Failed, true), (EndKind::Succeeded, false)] {
        let tag = world.workers.get_mut(&node).unwrap().tasks.pop().unwrap();
        world.supervisors[0].handle_ended(world.now, &tag, &node, End::new(kind));
        world.settle();
        let backoff = |world: &World| world.supervisors[0].successor_backoff(world.now, &tag, &node);
        assert_eq!(backoff(&world).map(|backoff| backoff.as_secs()), restarts.then_some(1));
        world.run_for(4);
        assert_eq!((world.running(), world.refused["job-000"], backoff(&world)), (restarts.into(), 1, None));
    }
}

#[test]
fn a_hundred_jobs_share_two_empty_workers() {
    for supervisors in 1..=3 {
        let mut world = World::new(supervisors, [(64, 0.12), (64, 0.13)]);
        world.apply(0..100);
        assert_eq!(world.running(), 100, "all jobs must start at once");
        let tasks = world.tasks();
        assert!(tasks[0].abs_diff(tasks[1]) <= 12, "{supervisors}: {tasks:?}");
        assert!(world.refused.is_empty());
        assert!(world.status.values().all(|status| *status == JobStatus::Placed));
    }
}

/// A worker's refusal to start a task arrives late, after another control node has started the same attempt
/// on a second worker. The second worker must not be marked as full.
#[test]
fn late_refusal_does_not_affect_the_current_worker() {
    let mut world = World::new(1, [(64, 0.1), (64, 0.1)]);
    world.apply(0..1);
    let (here, tag) = world
        .workers
        .iter()
        .find_map(|(node, worker)| Some((node.clone(), worker.tasks.first()?.clone())))
        .unwrap();
    let there = world.workers.keys().find(|node| **node != here).unwrap().clone();
    world.supervisors[0].handle_full_worker(world.now, &tag, &there);
    world.apply(1..10);
    assert_eq!((world.workers[&here].tasks.len(), world.workers[&there].tasks.len()), (10, 0));
    // The deprecated method attributes the refusal to the worker in the record.
    #[allow(deprecated, reason = "tests the deprecated method")]
    world.supervisors[0].handle_full(world.now, &tag);
    world.apply(10..12);
    assert_eq!((world.running(), world.waits().len()), (10, 2));
}

#[test]
fn waiting_job_reports_full_workers_and_starts_when_capacity_frees_up() {
    let mut world = World::new(1, [(64, 0.1), (64, 0.1)]);
    world.apply(0..140);
    world.run_for(9);
    assert_eq!(
        (world.tasks(), world.refused.len()),
        (vec![64, 64], 2),
        "one refusal per worker is enough for all jobs"
    );
    world.apply(140..150);
    world.run_for(9);
    assert!(
        world.refused.len() <= 6 && world.refused.values().all(|times| *times <= 2),
        "{:?}",
        world.refused
    );
    let waits = world.waits();
    assert!(
        waits.len() >= 20 && waits.iter().all(|why| why == "2 workers are full (64 of 64 tasks)"),
        "{waits:?}"
    );
    let is_reported = |event: &JobEvent| {
        matches!(event, JobEvent::Waiting { reason, may_pass: true, instances: 1, .. }
            if reason == "2 workers are full (64 of 64 tasks)")
    };
    assert!(world.events.iter().any(is_reported));
    assert!(
        !world.status.values().any(|status| *status == JobStatus::Degraded),
        "jobs that wait for their first worker are not degraded"
    );

    world.end("w1", 22);
    world.run_for(3);
    assert_eq!((world.tasks(), world.waits()), (vec![64, 64], Vec::new()));
    let is_over =
        |record: &InstanceRecord| matches!(record.state, InstanceState::Running | InstanceState::Succeeded);
    assert!(world.records().iter().all(is_over));
}

#[test]
fn long_refused_job_starts_as_soon_as_there_is_capacity() {
    let mut world = World::new(1, [(3, 0.1), (4, 0.1)]);
    world.apply(0..7);
    world.run_for(10);
    world.apply(7..9);
    // Full workers are probed periodically, so by now the backoffs are minutes long.
    world.run_for(600);
    assert!(world.refused["job-007"] > 5, "{:?}", world.refused);
    for worker in ["w0", "w1"] {
        world.end(worker, 1);
        assert_eq!(world.running(), 6);
        world.run_for(REPORT_LAG as u64 + 1);
        assert_eq!(world.running(), 7, "a waiting job must take the free slot on {worker}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn equal_workers_get_similar_task_counts(
        supervisors in 1..4_usize, workers in 1..7_usize, jobs in 1..150_usize, spare in 0..30_usize
    ) {
        let cap = jobs.div_ceil(workers) + spare;
        let mut world = World::new(supervisors, vec![(cap, 0.2); workers]);
        // The second half of the jobs arrives later than the first.
        world.apply(0..jobs / 2);
        world.run_for(2);
        world.apply(jobs / 2..jobs);
        // Without spare capacity, every full worker may refuse the last job before it is placed.
        world.run_for(60);
        let tasks = world.tasks();
        prop_assert_eq!(world.running(), jobs, "{:?}", tasks);
        prop_assert!(tasks.iter().max().unwrap() - tasks.iter().min().unwrap() <= 2 + 3 * supervisors, "{:?}", tasks);
        let most = workers.max(3) as u32;
        prop_assert!(world.refused.values().all(|times| *times <= most), "{:?}", world.refused);
    }

    #[test]
    fn all_free_capacity_is_used(caps in prop::collection::vec(0..40_usize, 1..6), supervisors in 1..4_usize, jobs in 1..120_usize) {
        let capacity: usize = caps.iter().sum();
        let mut world = World::new(supervisors, caps.iter().map(|cap| (*cap, 0.2)));
        world.apply(0..jobs);
        world.run_for(60);
        prop_assert_eq!(world.running(), jobs.min(capacity), "{:?} of {:?}", world.tasks(), caps);
    }
}
