//! A simulated cluster: workers with tasks, a record store, and a supervisor.
//!
//! The simulation performs each of the supervisor's actions at once, and panics if an invariant is violated.

mod actions;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use phalanx_base::{Generation, Labels, NodeId, NodeStatus};
use phalanx_placement::{Class, Metrics};
use phalanx_supervision::{
    Action, Attempt, Count, End, EndKind, HealthQuestion, InstanceName, InstanceRecord, InstanceState,
    JobEvent, JobName, JobRecord, JobSpec, JobState, JobView, LostPolicy, NodeReport, RestartWhen,
    Supervisor, Tag, TaskName,
};

/// The time within which the supervisor retries every unanswered request. Stop requests take the longest,
/// because they are retried only after the grace period plus a further delay.
const RETRIED_AFTER: Duration = Duration::from_secs(60);

pub(crate) type Instance = (JobName, InstanceName);

/// The simulated outcome of a start request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Runs,
    Refused,
    /// The task runs, but the response is lost.
    ResponseLost,
    /// The request is lost, so the task does not run and its outcome is unknown.
    RequestLost,
}

#[derive(Debug)]
pub(crate) struct Worker {
    pub(crate) generation: u64,
    pub(crate) is_connected: bool,
    pub(crate) status: NodeStatus,
    pub(crate) labels: String,
    pub(crate) cpu: f64,
    pub(crate) tasks: BTreeMap<TaskName, Tag>,
    /// For each instance, the latest attempt that this worker has seen since it last restarted. An entry
    /// remains after its instance is deleted.
    latest: BTreeMap<Instance, Attempt>,
}

pub(crate) struct World {
    pub(crate) now: Instant,
    pub(crate) supervisor: Supervisor,
    pub(crate) workers: BTreeMap<NodeId, Worker>,
    pub(crate) records: BTreeMap<Instance, InstanceRecord>,
    pub(crate) job_record: Option<JobRecord>,
    pub(crate) spec: JobSpec,
    /// The body of each attempt that was started.
    pub(crate) bodies: BTreeMap<Tag, Bytes>,
    pub(crate) may_replace: bool,
    pub(crate) outcomes: VecDeque<Outcome>,
    /// The exit status that a task reports after it was asked to stop. Workers of version 0.1.0 report
    /// success.
    pub(crate) stopped_as: EndKind,
    /// The minimum number of instances that must be running at all times.
    pub(crate) running_min: usize,
    /// The health that all tasks report. `health_queries` counts the queries so far.
    pub(crate) health: Option<bool>,
    pub(crate) health_queries: usize,
    /// Whether the workers support health checks.
    pub(crate) supports_checks: bool,
    answers_listings: bool,
    holds_records: bool,
    /// The record writes and deletions that are not durable yet.
    held: VecDeque<Action>,
    obeys_stops: bool,
    /// The time from which the test checks that no instance has more than one running attempt. The time is
    /// postponed whenever the test enables or disables task listings or stop requests.
    check_from: Instant,
    pub(crate) events: Vec<JobEvent>,
    /// The number of actions that the supervisor has requested, excluding requests for task lists. Those are
    /// counted in `listings`.
    pub(crate) actions: usize,
    pub(crate) listings: usize,
    pub(crate) starts: Vec<(Instant, Tag, NodeId)>,
    started: BTreeMap<Instance, Attempt>,
    ended: BTreeMap<Tag, InstanceState>,
    /// The earliest time at which each instance may restart, and the task version that this applies to.
    backoffs: BTreeMap<Instance, (Instant, u64)>,
    tasks_made: u64,
    seed: u64,
}

pub(crate) fn id(name: &str) -> NodeId {
    name.parse().unwrap()
}

/// Returns a policy that replaces a task once its worker has been lost for `time` seconds.
pub(crate) fn replace_after(time: u64) -> LostPolicy {
    LostPolicy::Replace { lost_after: seconds(time) }
}

pub(crate) fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

pub(crate) fn class() -> Class {
    Class { name: "shop.web".into(), version: 1 }
}

fn health_class() -> Class {
    Class { name: "phalanx.health".into(), version: 1 }
}

pub(crate) fn spec(count: Count) -> JobSpec {
    let mut spec = JobSpec::new("web".parse().unwrap(), class(), Bytes::from_static(b"1"), count);
    spec.requirements.selector = "fit".parse().unwrap();
    spec
}

impl World {
    /// Creates a world with the named workers, and submits the job.
    #[allow(clippy::disallowed_methods, reason = "a test may start at any time")]
    pub(crate) fn new(workers: &[&str], spec: JobSpec) -> Self {
        let now = Instant::now();
        let mut world = Self {
            now,
            supervisor: Supervisor::new(now, 1),
            workers: BTreeMap::new(),
            records: BTreeMap::new(),
            job_record: None,
            spec,
            bodies: BTreeMap::new(),
            may_replace: true,
            outcomes: VecDeque::new(),
            stopped_as: EndKind::Killed,
            running_min: 0,
            health: None,
            health_queries: 0,
            supports_checks: true,
            answers_listings: true,
            holds_records: false,
            held: VecDeque::new(),
            obeys_stops: true,
            check_from: now,
            events: Vec::new(),
            actions: 0,
            listings: 0,
            starts: Vec::new(),
            started: BTreeMap::new(),
            ended: BTreeMap::new(),
            backoffs: BTreeMap::new(),
            tasks_made: 0,
            seed: 1,
        };
        world.supervisor.handle_may_replace(now, true);
        for name in workers {
            world.join(name);
        }
        world.submit();
        world.advance(seconds(1));
        world
    }

    pub(crate) fn submit(&mut self) {
        self.supervisor.handle_job(self.now, self.spec.clone(), []).unwrap();
        self.settle();
    }

    pub(crate) fn change(&mut self, change: impl FnOnce(&mut JobSpec)) {
        let mut next = self.spec.clone();
        change(&mut next);
        self.spec = next.after(&self.spec);
        self.submit();
    }

    /// Fails over to a new supervisor, which gets the stored records and the reports of the connected
    /// workers.
    pub(crate) fn take_over(&mut self) {
        self.seed += 1;
        if !self.held.is_empty() {
            // A failure whose record was not durable is forgotten, and so is its backoff.
            self.backoffs.clear();
        }
        self.held.clear();
        self.supervisor = Supervisor::new(self.now, self.seed);
        self.supervisor.handle_may_replace(self.now, self.may_replace);
        let records: Vec<_> = self.records.values().cloned().collect();
        self.supervisor.handle_job(self.now, self.spec.clone(), records).unwrap();
        if let Some(record) = self.job_record.clone() {
            self.supervisor.handle_job_record(self.now, record);
        }
        let names: Vec<NodeId> = self.workers.keys().cloned().collect();
        names.iter().for_each(|name| self.send_report(name));
        self.settle();
    }

    /// Like [`take_over`](Self::take_over), but the new supervisor has seen the worker's previous process
    /// leave and has not seen the restarted one.
    pub(crate) fn take_over_with_stale_boot(&mut self, name: &str) {
        self.worker(name).generation -= 1;
        self.set_answers_listings(false);
        self.take_over();
        self.supervisor.handle_node_left(self.now, &id(name));
        self.settle();
        self.worker(name).generation += 1;
        self.set_answers_listings(true);
    }

    /// Simulates a crash of all control nodes before any record reached a disk.
    pub(crate) fn lose_records(&mut self) {
        self.records.clear();
        self.started.clear();
        self.take_over();
    }

    /// Simulates a second supervisor that briefly supervises the same job. The second supervisor marks the
    /// attempts as `Unknown` in their records, and the first one then reads those records.
    pub(crate) fn second_supervisor(&mut self) {
        if self.held.is_empty() {
            self.second_supervisor_with(self.records.values().cloned().collect());
        }
    }

    /// Like [`second_supervisor`](Self::second_supervisor), but the second supervisor starts from `records`.
    pub(crate) fn second_supervisor_with(&mut self, records: Vec<InstanceRecord>) {
        let mut second = Supervisor::new(self.now, self.seed + 1_000);
        second.handle_job(self.now, self.spec.clone(), records).unwrap();
        while let Some(action) = second.poll_action() {
            if let Action::Record(record) = action {
                let name = (record.job.clone(), record.instance.clone());
                self.records.insert(name, *record);
            }
        }
        let records: Vec<_> = self.records.values().cloned().collect();
        self.supervisor.handle_job(self.now, self.spec.clone(), records).unwrap();
        self.settle();
    }

    // Workers.

    pub(crate) fn join(&mut self, name: &str) {
        let worker = Worker {
            generation: 1,
            is_connected: true,
            status: NodeStatus::Ready,
            labels: "fit".into(),
            cpu: 0.5,
            tasks: BTreeMap::new(),
            latest: BTreeMap::new(),
        };
        self.workers.entry(id(name)).or_insert(worker);
        self.report(&id(name));
    }

    pub(crate) fn worker(&mut self, name: &str) -> &mut Worker {
        self.workers.get_mut(&id(name)).unwrap()
    }

    /// Reports a worker's state to the supervisor, and performs the resulting actions.
    pub(crate) fn report(&mut self, name: &NodeId) {
        self.send_report(name);
        if self.workers[name].is_connected {
            self.settle();
        }
    }

    fn send_report(&mut self, name: &NodeId) {
        let worker = &self.workers[name];
        if !worker.is_connected {
            return;
        }
        let report = NodeReport {
            node: name.clone(),
            generation: Generation::from_u64(worker.generation),
            status: worker.status,
            labels: worker.labels.parse().unwrap(),
            classes: [class()].into_iter().chain(self.supports_checks.then(health_class)).collect(),
            metrics: Metrics { cpu: Some(worker.cpu), ..Metrics::default() },
            tasks: worker.tasks.len() as u32,
        };
        self.supervisor.handle_node(self.now, report);
    }

    pub(crate) fn lose(&mut self, name: &str) {
        self.worker(name).is_connected = false;
        self.supervisor.handle_node_lost(self.now, &id(name));
        self.settle();
    }

    pub(crate) fn reconnect(&mut self, name: &str) {
        self.worker(name).is_connected = true;
        self.report(&id(name));
    }

    pub(crate) fn reboot(&mut self, name: &str) {
        let worker = self.worker(name);
        worker.tasks.clear();
        worker.latest.clear();
        worker.generation += 1;
        worker.is_connected = true;
        self.report(&id(name));
    }

    /// Restarts a worker's process while its tasks keep running.
    pub(crate) fn restart(&mut self, name: &str) {
        let worker = self.worker(name);
        worker.generation += 1;
        (worker.is_connected, worker.status, worker.labels) = (true, NodeStatus::Ready, "fit".into());
        self.report(&id(name));
    }

    /// Drains a worker: it accepts no new tasks, and its current ones should move.
    pub(crate) fn drain(&mut self, name: &str) {
        let worker = self.worker(name);
        (worker.status, worker.labels) = (NodeStatus::Standby, format!("fit,{}", Labels::DRAINING));
        self.report(&id(name));
    }

    /// Makes a worker accept tasks again.
    pub(crate) fn ready(&mut self, name: &str) {
        let worker = self.worker(name);
        (worker.status, worker.labels) = (NodeStatus::Ready, "fit".into());
        self.report(&id(name));
    }

    /// Makes a worker stop its tasks and leave gracefully. `reports_ends` is whether the supervisor receives
    /// the ends of those tasks.
    pub(crate) fn leave(&mut self, name: &str, reports_ends: bool) {
        let node = id(name);
        let worker = self.worker(name);
        if !worker.is_connected {
            return;
        }
        worker.status = NodeStatus::Stopping;
        let tasks = std::mem::take(&mut worker.tasks);
        self.report(&node);
        for tag in tasks.into_values().filter(|_| reports_ends) {
            self.report_end(&tag, &node, EndKind::Killed);
            self.settle();
        }
        self.worker(name).is_connected = false;
        self.supervisor.handle_node_left(self.now, &node);
        self.settle();
    }

    pub(crate) fn remove(&mut self, name: &str) {
        self.workers.remove(&id(name));
        self.supervisor.handle_node_removed(self.now, &id(name));
        self.settle();
    }

    pub(crate) fn set_may_replace(&mut self, may_replace: bool) {
        self.may_replace = may_replace;
        self.supervisor.handle_may_replace(self.now, may_replace);
        self.settle();
    }

    pub(crate) fn set_answers_listings(&mut self, answers: bool) {
        (self.answers_listings, self.check_from) = (answers, self.now + RETRIED_AFTER);
    }

    /// Sets whether record writes are held back instead of becoming durable. Held writes are lost in a
    /// failover.
    pub(crate) fn set_holds_records(&mut self, holds: bool) {
        self.holds_records = holds;
        if !holds {
            while let Some(action) = self.held.pop_front() {
                self.persist(action);
            }
            self.settle();
        }
    }

    pub(crate) fn set_obeys_stops(&mut self, obeys: bool) {
        (self.obeys_stops, self.check_from) = (obeys, self.now + RETRIED_AFTER);
    }

    /// Returns the running tasks and their workers, optionally only those on connected workers.
    pub(crate) fn running(&self, only_connected: bool) -> Vec<(Tag, NodeId)> {
        let workers = self.workers.iter().filter(|(_, worker)| worker.is_connected || !only_connected);
        let tasks =
            workers.flat_map(|(node, worker)| worker.tasks.values().map(|tag| (tag.clone(), node.clone())));
        let mut tasks: Vec<_> = tasks.collect();
        tasks.sort();
        tasks
    }

    /// Returns the connected worker that runs instance `index`.
    pub(crate) fn node_of(&self, index: u32) -> Option<NodeId> {
        let is_instance = |tag: &Tag| tag.instance == InstanceName::Index(index);
        self.running(true).into_iter().find(|(tag, _)| is_instance(tag)).map(|(_, node)| node)
    }

    /// Returns the encoded inputs of the running tasks, concatenated in instance order.
    pub(crate) fn running_bodies(&self) -> String {
        let body = |(tag, _): (Tag, NodeId)| String::from_utf8(self.bodies[&tag].to_vec()).unwrap();
        self.running(false).into_iter().map(body).collect()
    }

    /// Returns the job's state as any control node would compute it from the stored records.
    pub(crate) fn state(&self) -> JobState {
        let update = self.job_record.as_ref().and_then(|record| record.update(&self.spec));
        JobState::of(&self.spec, self.records.values(), update.as_ref())
    }

    pub(crate) fn count_at(&self, name: &str) -> usize {
        self.workers[&id(name)].tasks.len()
    }

    pub(crate) fn record(&self, index: u32) -> &InstanceRecord {
        &self.records[&(self.spec.name.clone(), InstanceName::Index(index))]
    }

    /// Ends a task on its worker. The supervisor is notified only if the worker is connected.
    pub(crate) fn end(&mut self, tag: &Tag, node: &NodeId, kind: EndKind) {
        let Some(worker) = self.workers.get_mut(node) else { return };
        worker.tasks.retain(|_, own| own != tag);
        if worker.is_connected {
            self.report_end(tag, node, kind);
            self.settle();
        }
    }

    pub(crate) fn end_of(&mut self, index: u32, kind: EndKind) {
        let is_instance = |tag: &Tag| tag.instance == InstanceName::Index(index);
        let (tag, node) = self.running(true).into_iter().find(|(tag, _)| is_instance(tag)).unwrap();
        self.end(&tag, &node, kind);
    }

    fn report_end(&mut self, tag: &Tag, node: &NodeId, kind: EndKind) {
        let end = End { reason: format!("{kind:?}"), last_lines: vec!["last words".into()], kind };
        self.supervisor.handle_ended(self.now, tag, node, end);
        let job = self.supervisor.job(&tag.job);
        let record = job.and_then(|job| job.records().find(|record| record.instance == tag.instance));
        if let Some(record) = record.filter(|record| record.end().is_some_and(|end| end.counts)) {
            let restart = &self.spec.restart;
            let backoff = restart.pause_initial * 2_u32.saturating_pow(record.failures.clamp(1, 16) - 1);
            let until = self.now + backoff.min(restart.pause_max);
            self.backoffs.insert((tag.job.clone(), tag.instance.clone()), (until, record.task_version));
        }
    }

    // Time.

    pub(crate) fn advance(&mut self, time: Duration) {
        let until = self.now + time;
        while let Some(at) = self.supervisor.poll_timeout().filter(|at| *at <= until) {
            assert!(at > self.now || self.now == until, "the supervisor's timeout does not advance");
            self.now = at.max(self.now);
            self.supervisor.handle_timeout(self.now);
            self.settle();
        }
        self.now = until;
        self.supervisor.handle_timeout(self.now);
        self.settle();
    }

    /// Performs all pending actions, and then checks the invariants.
    pub(crate) fn settle(&mut self) {
        let mut steps = 0;
        while let Some(action) = self.supervisor.poll_action() {
            steps += 1;
            assert!(steps < 5_000, "the supervisor never stops producing actions: {action:?}");
            match action {
                Action::List { .. } => self.listings += 1,
                _ => self.actions += 1,
            }
            self.perform(action);
            // The minimum number of running instances must also hold between a stop and the start that
            // follows it.
            self.check_running_min();
        }
        if let Some(record) = self.supervisor.poll_job_record() {
            self.job_record = Some(record);
        }
        if self.answer_health() {
            return self.settle();
        }
        while let Some(event) = self.supervisor.poll_event() {
            if let JobEvent::InstanceChanged { from, to, tag, .. } = &event {
                assert!(from.may_become(*to), "{tag}: {from} to {to}");
            }
            self.events.push(event);
        }
        if self.answers_listings && self.obeys_stops && self.now >= self.check_from {
            self.check_one_attempt();
        }
    }

    /// Responds to all pending health queries. Returns whether there were any.
    fn answer_health(&mut self) -> bool {
        let before = self.health_queries;
        while let Some(HealthQuestion { tag, node, task, .. }) = self.supervisor.poll_health() {
            self.health_queries += 1;
            let runs = self.workers.get(&node).is_some_and(|worker| worker.tasks.contains_key(&task));
            self.supervisor.handle_health(self.now, &tag, &node, self.health.filter(|_| runs));
        }
        self.health_queries > before
    }

    /// Asserts that each instance has at most one running attempt. An old attempt that keeps running while
    /// its instance moves to another worker is not counted.
    fn check_one_attempt(&self) {
        let may_overlap = !matches!(self.spec.on_lost, LostPolicy::StopAfter(_))
            && self.spec.restart.when != RestartWhen::Never;
        let job = self.supervisor.job(&self.spec.name);
        let set_aside: BTreeSet<Tag> = job
            .iter()
            .flat_map(JobView::records)
            .filter_map(|record| Some(Tag { attempt: record.set_aside()?.attempt, ..record.tag() }))
            .filter(|_| may_overlap)
            .collect();
        let running = self.running(true);
        let mut counted = running.iter().filter(|(tag, _)| !set_aside.contains(tag));
        let mut instances = BTreeSet::new();
        assert!(
            counted.all(|(tag, _)| instances.insert(&tag.instance)),
            "two attempts of one instance are running: {running:?}"
        );
    }

    fn check_running_min(&self) {
        let running = self.instances_running();
        assert!(
            running >= self.running_min,
            "{running} instances are running, but the minimum is {}: {:#?}",
            self.running_min,
            self.records
        );
    }

    /// Counts the instances that have a running task on any worker.
    pub(crate) fn instances_running(&self) -> usize {
        let running = self.running(false);
        running.iter().map(|(tag, _)| &tag.instance).collect::<BTreeSet<_>>().len()
    }
}
