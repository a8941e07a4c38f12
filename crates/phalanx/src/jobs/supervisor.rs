//! Drives the job supervisor for this control node's share of the jobs. Feeds the supervisor core with job
//! metadata and the state of the workers, and runs the actions that the core decides on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{AbortHandle, BoxFuture, abortable};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use phalanx_base::{Generation, NodeId};
use phalanx_jobs::wire::TaskId;
use phalanx_jobs::{ControlService, Nodes};
use phalanx_membership::ClusterView;
use phalanx_metadata::Key;
use phalanx_node::internal::{
    Authority, CertificateRegistry, ControlContext, MetadataHandle, Owned, OwnershipChange, until,
};
use phalanx_supervision::{
    Action, End, HealthQuestion, InstanceName, InstanceRecord, InstanceState, JobError, JobEvent, JobName,
    JobRecord, JobSpec, Listing, Supervisor, Tag,
};
use tokio::sync::{broadcast, watch};
use tokio::time::{Instant, sleep};

use super::records::{self, Snapshot, StoredJob};
use super::task_calls::{self, NotStarted, Start};
use super::workers::Workers;
use crate::data::{DataSets, ObjectLocation};
use crate::event::event_log::EventLog;
use crate::event::events::ClusterEvent;
use crate::labels::with_assigned_labels;

/// The interval at which the cluster's workers are listed while there are jobs to supervise. It is one second
/// in a small cluster, and grows to two seconds with 10,000 workers, where listing is most of the cost of
/// supervision.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const POLL_INTERVAL_PER_WORKER: Duration = Duration::from_micros(200);

/// How long metadata changes are batched before they are read. A rolling update writes many at once.
const READ_DELAY: Duration = Duration::from_millis(50);

/// If two iterations of the supervisor's loop are this far apart, the node may have stalled. A stall matters
/// because after five seconds, other nodes can declare this node dead and take over its jobs.
const STALL_THRESHOLD: Duration = Duration::from_secs(4);

/// The result of one of the supervisor driver's asynchronous operations.
enum Completion {
    /// The metadata after catching up with what other nodes wrote during a stall.
    CaughtUp(Snapshot),
    Read(Authority, Snapshot),
    Polled(Nodes, Vec<ObjectLocation>),
    Recorded(JobName, InstanceName, u64),
    Started(Tag, NodeId, Generation, Result<TaskId, NotStarted>),
    Ended(Tag, NodeId, End),
    Listed(NodeId, u64, Option<Listing>),
    /// The result of a health query: `None` if the task has no health check or its worker did not respond.
    Health(Tag, NodeId, Option<bool>),
    Nothing,
}

/// The task that supervises the jobs assigned to this control node.
pub(crate) struct SupervisorDriver {
    core: Supervisor,
    metadata: MetadataHandle,
    service: ControlService,
    data: DataSets,
    objects: Objects,
    certificates: Arc<CertificateRegistry>,
    owned: Owned<JobName>,
    view: watch::Receiver<Arc<ClusterView>>,
    changes: watch::Receiver<u64>,
    forgotten: broadcast::Receiver<NodeId>,
    log: EventLog,
    workers: Workers,
    followed: BTreeMap<(Tag, NodeId), Follower>,
    job_record_writes: BTreeMap<JobName, CancelOnDrop>,
    work: FuturesUnordered<BoxFuture<'static, Completion>>,
    read_at: Option<Instant>,
    poll_at: Option<Instant>,
    /// When the driver's loop last ran, for detecting stalls.
    acted_at: Instant,
    /// The number of suspected stalls of this node that it has not yet recovered from by catching up with the
    /// cluster metadata. The supervisor takes no action until this is 0.
    pending_stalls: usize,
}

impl SupervisorDriver {
    pub(super) fn new(cx: &ControlContext, owned: Owned<JobName>, log: EventLog, data: DataSets) -> Self {
        Self {
            core: Supervisor::new(now(), cx.node.environment.entropy.bits64()),
            metadata: cx.control.metadata.clone(),
            service: cx.control.service.clone(),
            data,
            objects: Objects::default(),
            certificates: cx.control.registry.clone(),
            owned,
            view: cx.control.membership.view(),
            changes: cx.control.metadata.changes(),
            forgotten: cx.control.subscribe_forgotten(),
            log,
            workers: Workers::default(),
            followed: BTreeMap::new(),
            job_record_writes: BTreeMap::new(),
            work: FuturesUnordered::new(),
            read_at: Some(Instant::now()),
            poll_at: None,
            acted_at: Instant::now(),
            pending_stalls: 0,
        }
    }

    /// Runs until the node stops.
    pub(crate) async fn run(mut self) {
        while self.turn().await {}
    }

    async fn turn(&mut self) -> bool {
        let core = self.core.poll_timeout().filter(|_| self.pending_stalls == 0).map(Instant::from_std);
        let timeout = [core, self.read_at, self.poll_at].into_iter().flatten().min();
        let mut read_soon = false;
        tokio::select! {
            biased;
            Some(done) = self.work.next() => {
                self.handle(done);
                self.emit_events();
                // Handle all ready completions first, so that the core evaluates their jobs only once.
                while let Some(Some(done)) = self.work.next().now_or_never() {
                    self.handle(done);
                    self.emit_events();
                }
            }
            Ok(node) = self.forgotten.recv() => self.core.handle_node_removed(now(), &node),
            changed = self.changes.changed() => match changed {
                Ok(()) => read_soon = true,
                Err(_) => return false,
            },
            changed = self.owned.changed() => match changed {
                Some(OwnershipChange::Cluster) => read_soon = true,
                // Read at once: jobs are waiting for the sync, and its state changes rarely.
                Some(OwnershipChange::Sync) => self.read_at = Some(Instant::now()),
                None => return false,
            },
            () = until(timeout) => self.handle_time(),
        }
        if read_soon {
            self.read_at.get_or_insert(Instant::now() + READ_DELAY);
        }
        self.check_for_stall();
        if self.pending_stalls == 0 {
            self.act();
        }
        true
    }

    /// Checks whether so much time has passed since the driver last ran that the process may have been
    /// suspended. If so, starts catching up with the cluster metadata, which must finish before the driver
    /// acts again.
    fn check_for_stall(&mut self) {
        let now = Instant::now();
        let elapsed = now.saturating_duration_since(std::mem::replace(&mut self.acted_at, now));
        if elapsed < STALL_THRESHOLD {
            return;
        }
        self.pending_stalls += 1;
        let metadata = self.metadata.clone();
        self.work.push(Box::pin(async move {
            metadata.wait_caught_up().await;
            Completion::CaughtUp(Snapshot::read(&metadata).await)
        }));
    }

    fn handle_time(&mut self) {
        let now = Instant::now();
        if self.read_at.is_some_and(|at| at <= now) {
            self.read_at = None;
            let (metadata, authority) = (self.metadata.clone(), self.owned.authority());
            self.work
                .push(Box::pin(async move { Completion::Read(authority, Snapshot::read(&metadata).await) }));
        }
        if self.poll_at.is_some_and(|at| at <= now) {
            // Set again when the poll completes.
            self.poll_at = None;
            let (service, metadata) = (self.service.clone(), self.metadata.clone());
            let (data, objects) = (self.data.clone(), self.objects_to_find());
            self.work.push(Box::pin(async move {
                let near = ObjectLocation::locate_all(&data, objects).await;
                Completion::Polled(with_assigned_labels(&metadata, service.nodes().await).await, near)
            }));
        }
        self.core.handle_timeout(now.into_std());
    }

    fn handle(&mut self, done: Completion) {
        match done {
            Completion::Read(then, snapshot) => self.handle_read(then, snapshot),
            Completion::CaughtUp(snapshot) => {
                self.pending_stalls -= 1;
                self.handle_read(self.owned.authority(), snapshot);
            }
            Completion::Polled(nodes, near) => {
                let nodes = self.labelled(nodes, near);
                self.handle_nodes(nodes);
            }
            Completion::Recorded(job, instance, revision) => {
                self.core.handle_recorded(now(), &job, &instance, revision);
            }
            Completion::Started(tag, node, generation, answer) => {
                if let Ok(task) = &answer {
                    self.follow(tag.clone(), node.clone(), generation, task.clone());
                }
                if answer.as_ref().is_err_and(|not_started| not_started.is_full) {
                    self.core.handle_full_worker(now(), &tag, &node);
                }
                let answer = answer.map(|task| task_calls::name_of(&task)).map_err(|error| error.failure);
                self.core.handle_start_answered(now(), &tag, &node, answer);
            }
            Completion::Ended(tag, node, end) => {
                self.followed.remove(&(tag.clone(), node.clone()));
                if task_calls::ended_by_worker_stop(&end) {
                    self.core.handle_node_stopping(now(), &node);
                }
                self.core.handle_ended(now(), &tag, &node, end);
            }
            Completion::Listed(node, listing, answer) => {
                for found in answer.iter().flat_map(|answer| &answer.tasks) {
                    if let (None, Some(task), Some(answer)) =
                        (&found.end, task_calls::task_of(&found.task), &answer)
                    {
                        self.follow(found.tag.clone(), node.clone(), answer.generation, task);
                    }
                }
                self.core.handle_listing(now(), &node, listing, answer);
            }
            Completion::Health(tag, node, is_healthy) => {
                self.core.handle_health(now(), &tag, &node, is_healthy)
            }
            Completion::Nothing => {}
        }
    }

    /// Starts supervising the jobs in `snapshot` that are assigned to this node, and stops supervising all
    /// others. `read_under` is the authority that the node had before it read the snapshot.
    fn handle_read(&mut self, read_under: Authority, snapshot: Snapshot) {
        let Snapshot { jobs, mut instances, job_records } = snapshot;
        let now = now();
        let before = self.owned.keys().len();
        let lost = self.owned.update(read_under, jobs.keys().cloned());
        if !lost.is_empty() || self.owned.keys().len() != before {
            tracing::debug!(jobs = ?self.owned.keys(), "the jobs assigned to this node changed");
        }
        for released in &lost {
            self.core.handle_release(released);
            self.job_record_writes.remove(released);
            self.followed.retain(|(tag, _), _| tag.job != *released);
        }
        self.core.handle_may_replace(now, self.may_replace());
        for (name, stored) in jobs.into_iter().filter(|(name, _)| self.owned.keys().contains(name)) {
            let (spec, is_removed) = match stored {
                StoredJob::Job(spec) => (spec, false),
                StoredJob::Removing(spec) => (spec, true),
            };
            let records = instances.remove(&name).unwrap_or_default();
            let rebased = self.core.job(&name).and_then(|job| spec.rebased(job.spec()));
            let is_new = self.core.job(&name).is_none();
            let taken = self.core.handle_job(now, spec, records);
            let job_record = is_new.then(|| job_records.get(&records::job_record_key(&name))).flatten();
            if let Some(record) = job_record.and_then(|value| records::decode_job_record(value)) {
                self.core.handle_job_record(now, record);
            }
            match taken {
                // A removal applies whichever version of the job the operator saw.
                Ok(()) | Err(JobError::Stale { .. }) if is_removed => {
                    self.core.handle_job_removed(now, &name)
                }
                Ok(()) | Err(JobError::Stale { .. }) => {
                    self.work.extend(rebased.map(|spec| self.write_job(spec)))
                }
                Err(error) => {
                    tracing::debug!(job = %name, %error, "ignoring a job that the supervisor rejected")
                }
            }
        }
        self.send_stop_graces();
        if !self.owned.keys().is_empty() && self.poll_at.is_none() {
            self.poll_at = Some(Instant::now());
        }
    }

    fn may_replace(&self) -> bool {
        self.service.may_replace() && !self.workers.has_mass_failure()
    }

    fn handle_nodes(&mut self, mut nodes: Nodes) {
        // A control node that is down hosts no workers. Its former workers have failed over or are lost.
        let view = self.view.borrow().clone();
        nodes.silent.retain(|control| view.is_alive(control));
        let workers = u32::try_from(nodes.nodes.len()).unwrap_or(u32::MAX);
        let changes = self.workers.update(Instant::now(), nodes, |control| view.is_alive(control));
        let now = now();
        self.core.handle_may_replace(now, self.may_replace());
        self.core.handle_revoked(now, self.certificates.revoked());
        for report in changes.connected {
            self.core.handle_node(now, report);
        }
        for node in changes.lost {
            self.core.handle_node_lost(now, &node);
        }
        for node in changes.left {
            self.core.handle_node_left(now, &node);
        }
        let interval = POLL_INTERVAL.max(POLL_INTERVAL_PER_WORKER.saturating_mul(workers));
        self.poll_at = (!self.owned.keys().is_empty()).then(|| Instant::now() + interval);
    }
}

fn now() -> std::time::Instant {
    Instant::now().into_std()
}

// Tracks which workers hold the objects that jobs must run next to, for scheduling.

/// How often the location of an object that a job must run near is looked up while none of the job's
/// instances is pending. The location is needed even then, in order to move instances off a drained worker.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// The data objects that this node's jobs require. Each is stored with the time and result of the last lookup
/// of its location.
#[derive(Default)]
struct Objects(BTreeMap<String, (Instant, ObjectLocation)>);

impl SupervisorDriver {
    /// Returns the objects that are due for a lookup, and drops those that no job requires any more.
    fn objects_to_find(&mut self) -> BTreeSet<String> {
        let now = Instant::now();
        let (mut all, mut wanted) = (BTreeSet::new(), BTreeSet::new());
        for job in self.owned.keys().iter().filter_map(|name| self.core.job(name)) {
            let Some(object) = job.spec().requirements.object() else { continue };
            let is_known = self.objects.0.get(object).is_some_and(|(at, _)| now < *at + REFRESH_INTERVAL);
            if !is_known || job.records().any(|record| record.state == InstanceState::Pending) {
                wanted.insert(object.to_owned());
            }
            all.insert(object.to_owned());
        }
        self.objects.0.retain(|object, _| all.contains(object));
        wanted
    }

    /// Caches the object locations in `found`, and returns `nodes` with each worker labelled by the stored
    /// objects that it holds.
    fn labelled(&mut self, mut nodes: Nodes, found: Vec<ObjectLocation>) -> Nodes {
        let now = Instant::now();
        self.objects.0.extend(found.into_iter().map(|near| (near.object().to_owned(), (now, near))));
        self.objects.0.values().for_each(|(_, near)| near.label(&mut nodes.nodes));
        nodes
    }
}

// Follows each running task to its end, and keeps its worker informed of the job's stop grace.

/// Cancels one of the supervisor's operations when dropped.
struct CancelOnDrop(AbortHandle);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The operations in flight for one running task. Dropping this cancels them.
struct Follower {
    task: TaskId,
    generation: Generation,
    _outcome: CancelOnDrop,
    /// The grace period for stopping the task that was last sent to the worker, and the operation that sends
    /// it.
    grace: (Duration, CancelOnDrop),
}

impl SupervisorDriver {
    fn start_cancellable(&self, work: impl Future<Output = Completion> + Send + 'static) -> CancelOnDrop {
        let (work, abort) = abortable(work);
        self.work.push(Box::pin(work.map(|done| done.unwrap_or(Completion::Nothing))));
        CancelOnDrop(abort)
    }

    /// Starts watching a task until it ends. Replaces the follower of any other task with this tag, such as a
    /// task from before the worker restarted.
    fn follow(&mut self, tag: Tag, node: NodeId, generation: Generation, task: TaskId) {
        let key = (tag.clone(), node.clone());
        let is_followed =
            self.followed.get(&key).is_some_and(|own| (&own.task, own.generation) == (&task, generation));
        let Some(grace) = self.stop_grace(&tag).filter(|_| !is_followed) else { return };
        let grace = self.send_stop_grace(&node, &task, grace);
        let outcome = task_calls::follow(self.service.worker(node.clone()), task.clone(), generation);
        let _outcome = self.start_cancellable(outcome.map(|end| Completion::Ended(tag, node, end)));
        self.followed.insert(key, Follower { task, generation, _outcome, grace });
    }

    /// For each job whose `stop-grace` period has changed, sends the new value to the workers that run its
    /// tasks.
    fn send_stop_graces(&mut self) {
        let mut followed = std::mem::take(&mut self.followed);
        for ((tag, node), follower) in &mut followed {
            if let Some(grace) = self.stop_grace(tag).filter(|grace| *grace != follower.grace.0) {
                follower.grace = self.send_stop_grace(node, &follower.task, grace);
            }
        }
        self.followed = followed;
    }

    /// Returns the `stop-grace` period of the job that `tag` names, or `None` if this node does not supervise
    /// that job.
    fn stop_grace(&self, tag: &Tag) -> Option<Duration> {
        self.core.job(&tag.job).map(|job| job.spec().stop_grace)
    }

    fn send_stop_grace(&self, node: &NodeId, task: &TaskId, grace: Duration) -> (Duration, CancelOnDrop) {
        let sending = task_calls::send_stop_grace(self.service.worker(node.clone()), task.clone(), grace);
        (grace, self.start_cancellable(sending.map(|()| Completion::Nothing)))
    }
}

// Runs the actions of the supervisor core: starts and stops tasks, records the state of instances, and emits
// job events.

/// The delay before a failed metadata write is retried.
const WRITE_RETRY: Duration = Duration::from_secs(2);

impl SupervisorDriver {
    /// Starts all actions that the core has queued, and emits its events.
    fn act(&mut self) {
        while let Some(action) = self.core.poll_action() {
            match action {
                Action::Record(record) => self.record(*record),
                Action::Forget(record) => {
                    let key = records::instance_key(&record.job, &record.instance);
                    self.remove(key);
                }
                Action::Start { tag, node, generation, class, body, stop_after } => {
                    let worker = self.service.worker(node.clone());
                    let object = self.core.job(&tag.job).and_then(|job| job.spec().requirements.object());
                    let (object, data) = (object.map(str::to_owned), self.data.clone());
                    self.work.push(Box::pin(async move {
                        let near = match object {
                            Some(object) => Some(ObjectLocation::locate(&data, &object).await),
                            None => None,
                        };
                        let start = Start { tag: tag.clone(), generation, class, body, stop_after, near };
                        let answer = task_calls::start(worker, start).await;
                        Completion::Started(tag, node, generation, answer)
                    }));
                }
                Action::Stop { tag: _, node, task, grace } => {
                    let Some(task) = task_calls::task_of(&task) else { continue };
                    let worker = self.service.worker(node);
                    self.work.push(Box::pin(async move {
                        // The core repeats the stop if it has no effect.
                        if let Err(error) = worker.stop_task(&task, grace).await {
                            tracing::debug!(%task, %error, "cannot send a stop request for a task");
                        }
                        Completion::Nothing
                    }));
                }
                Action::List { node, listing, known } => {
                    let unanswered = self.core.unanswered_starts(&node);
                    let work = task_calls::list(self.service.worker(node.clone()), known, unanswered);
                    self.work.push(Box::pin(async move { Completion::Listed(node, listing, work.await) }));
                }
            }
        }
        while let Some(record) = self.core.poll_job_record() {
            self.store_job_record(&record);
        }
        while let Some(HealthQuestion { tag, node, task, .. }) = self.core.poll_health() {
            let worker = self.service.worker(node.clone());
            self.work.push(Box::pin(async move {
                Completion::Health(tag, node, task_calls::health(worker, &task).await)
            }));
        }
        self.emit_events();
    }

    /// Emits the pending events of the supervisor's state machine. Call this after each input. Otherwise the
    /// end of a task could stop the driver from following the task that replaced it.
    fn emit_events(&mut self) {
        while let Some(event) = self.core.poll_event() {
            tracing::debug!(?event, "job event");
            match &event {
                JobEvent::JobRemoved { job } => {
                    self.remove(records::job_record_key(job));
                    self.remove(records::job_key(job));
                }
                // Stop following the task. If the worker returns and still runs it, the next listing of its
                // tasks finds it again.
                JobEvent::InstanceChanged { tag, to, node: Some(node), .. } if to.is_terminal() => {
                    self.followed.remove(&(tag.clone(), node.clone()));
                }
                _ => {}
            }
            self.log.push(ClusterEvent::Job(event));
        }
    }

    /// Stores a job's spec after it was rebased. Rebasing is needed when an operator's change was based on an
    /// outdated version, and makes the change the successor of the latest version. The write makes the
    /// supervisor read the jobs again.
    fn write_job(&self, spec: JobSpec) -> BoxFuture<'static, Completion> {
        let metadata = self.metadata.clone();
        Box::pin(async move {
            let (key, name) = (records::job_key(&spec.name), spec.name.clone());
            if let Err(error) = metadata.set(key, StoredJob::Job(spec).encode()).await {
                tracing::warn!(job = %name, %error, "cannot store a change to a job, so it will not take effect; apply it again");
            }
            Completion::Nothing
        })
    }

    /// Writes an instance record, and retries until that succeeds. The instance's next step waits for it.
    fn record(&mut self, record: InstanceRecord) {
        let metadata = self.metadata.clone();
        self.work.push(Box::pin(async move {
            let InstanceRecord { job, instance, revision, .. } = record.clone();
            let (key, value) = (records::instance_key(&job, &instance), records::encode(&record));
            while let Err(error) = metadata.set(key.clone(), value.clone()).await {
                tracing::warn!(%job, %error, "cannot store the record of a job's instance; retrying");
                sleep(WRITE_RETRY).await;
            }
            Completion::Recorded(job, instance, revision)
        }));
    }

    /// Stores a job record, and retries if that fails. A newer record of the job cancels the retries.
    fn store_job_record(&mut self, record: &JobRecord) {
        let (metadata, job) = (self.metadata.clone(), record.job().clone());
        let (key, value) = (records::job_record_key(&job), records::encode_job_record(record));
        let write = self.start_cancellable(async move {
            while let Err(error) = metadata.set(key.clone(), value.clone()).await {
                tracing::warn!(%job, %error, "cannot store the state of a job's update; retrying");
                sleep(WRITE_RETRY).await;
            }
            Completion::Nothing
        });
        self.job_record_writes.insert(record.job().clone(), write);
    }

    fn remove(&mut self, key: Key) {
        let metadata = self.metadata.clone();
        self.work.push(Box::pin(async move {
            if let Err(error) = metadata.remove(key).await {
                tracing::warn!(%error, "cannot delete an obsolete job record");
            }
            Completion::Nothing
        }));
    }
}
