//! Drives the job supervisor for this control node's share of the jobs. Feeds the supervisor core with job
//! records and the state of the workers, and runs the actions that the core decides on.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, abortable, join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_base::{Generation, NodeId, planted};
use phalanx_jobs::internal::{Refreshed, WorkerFeed};
use phalanx_jobs::wire::TaskId;
use phalanx_jobs::{Cap, ControlService, Nodes, Reason};
use phalanx_membership::ClusterView;
use phalanx_node_core::internal::{
    CertificateRegistry, ControlContext, Owned, Record, RecordObserver, Records, Write, until,
};
use phalanx_supervision::{
    Action, End, HealthQuestion, InstanceState, JobError, JobEvent, JobName, JobSpec, Listing, Supervisor,
    Tag,
};
use phalanx_vault::internal::Vault;
use tokio::sync::{Notify, broadcast, watch};
use tokio::time::Instant;

use super::claims::{Claims, Progress};
use super::records::{self, CLAIMS, INSTANCES, JOBS, StoredJob};
use super::task_calls::{self, NotStarted, Start, StopTiming};
use super::workers::Workers;
use super::{CancelOnDrop, Jobs};
use crate::data::DataSets;
use crate::event::event_log::EventLog;
use crate::event::events::ClusterEvent;
use crate::labels::with_assigned_labels;
use crate::locality::ObjectLocation;
use crate::log;

/// The interval at which the changes to the cluster's workers are fetched while there are jobs to supervise. A worker
/// that moves to another control node within it does not appear lost.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long after its last write a supervisor may send a start without confirming its claim again. A successor waits
/// much longer before it concludes that a recorded start was never sent.
const START_DELAY_MAX: Duration = Duration::from_secs(1);

/// The result of one of the supervisor driver's asynchronous operations.
enum Completion {
    Polled(WorkerFeed, Refreshed, Vec<ObjectLocation>),
    Started(Tag, NodeId, Generation, Result<TaskId, NotStarted>),
    Ended(Tag, NodeId, End),
    Listed(NodeId, u64, Option<Listing>),
    /// The result of a health query: `None` if the task has no health check or its worker did not respond.
    Health(Tag, NodeId, Option<bool>),
    Nothing,
}

/// The jobs whose records have changed since the supervisor read them, each with the keys of its changed instances.
#[derive(Default)]
struct ChangedJobs {
    jobs: Mutex<SortedMap<JobName, SortedSet<String>>>,
    wake: Notify,
}

impl RecordObserver for ChangedJobs {
    fn changed(&self, name: &str, _: Option<&Bytes>) {
        let (job, instance) =
            name.split_once(' ').map_or((name, None), |(job, _)| (job, Some(name.to_owned())));
        if let Ok(job) = JobName::new(job) {
            self.jobs.lock().unwrap_or_else(PoisonError::into_inner).entry(job).or_default().extend(instance);
            self.wake.notify_one();
        }
    }
}

/// The task that supervises the jobs assigned to this control node.
pub(crate) struct SupervisorDriver {
    core: Supervisor,
    records: Records,
    claims: Claims,
    service: ControlService,
    data: DataSets,
    vault: Vault,
    vault_changes: watch::Receiver<()>,
    objects: Objects,
    certificates: Arc<CertificateRegistry>,
    owned: Owned<JobName>,
    view: watch::Receiver<Arc<ClusterView>>,
    changed: Arc<ChangedJobs>,
    /// The names of all jobs of the cluster.
    jobs: SortedSet<JobName>,
    forgotten: broadcast::Receiver<NodeId>,
    log: EventLog,
    workers: Workers,
    followed: SortedMap<(Tag, NodeId), Follower>,
    /// The ended attempts whose workers retain their resources, and have not been sent a decision yet.
    undecided: Vec<(Tag, NodeId)>,
    /// The ended attempts for which a successor has been announced.
    retained: Vec<(Tag, NodeId)>,
    work: FuturesUnordered<BoxFuture<'static, Completion>>,
    poll_at: Option<Instant>,
    /// The cluster's workers, or `None` while a poll is updating them.
    feed: Option<WorkerFeed>,
    /// The workers to report to the core after the next poll, even if their hosts see no change.
    to_report: BTreeSet<NodeId>,
}

impl SupervisorDriver {
    pub(super) fn new(
        cx: &mut ControlContext,
        owned: Owned<JobName>,
        log: EventLog,
        data: DataSets,
        vault: Vault,
    ) -> Self {
        let changed = Arc::<ChangedJobs>::default();
        [JOBS, INSTANCES, CLAIMS].into_iter().for_each(|table| cx.observed_table(table, changed.clone()));
        Self {
            core: Supervisor::new(now(), cx.node.environment.entropy.bits64()),
            records: cx.control.records.clone(),
            claims: Claims::new(cx.control.records.clone(), cx.control.membership.view()),
            service: cx.control.service.clone(),
            data,
            vault_changes: vault.changes(),
            vault,
            objects: Objects::default(),
            certificates: cx.control.registry.clone(),
            owned,
            view: cx.control.membership.view(),
            changed,
            jobs: SortedSet::new(),
            forgotten: cx.control.subscribe_forgotten(),
            log,
            workers: Workers::default(),
            followed: SortedMap::new(),
            undecided: Vec::new(),
            retained: Vec::new(),
            work: FuturesUnordered::new(),
            poll_at: None,
            feed: Some(WorkerFeed::default()),
            to_report: BTreeSet::new(),
        }
    }

    /// Runs until the node stops.
    pub(crate) async fn run(mut self, jobs: Jobs) {
        while self.turn(&jobs).await {}
    }

    async fn turn(&mut self, jobs: &Jobs) -> bool {
        let core = self.core.poll_timeout().map(Instant::from_std);
        let timeout = [core, self.poll_at].into_iter().flatten().min();
        let mut must_reassign = false;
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
            Ok(node) = self.forgotten.recv() => {
                self.core.handle_node_removed(now(), &node);
                // The worker may be connected to another control node.
                if self.feed.as_ref().is_none_or(|feed| feed.get(&node).is_some()) {
                    self.to_report.insert(node);
                }
            }
            progress = self.claims.next() => {
                self.handle_progress(progress);
                while let Some(progress) = self.claims.next().now_or_never() {
                    self.handle_progress(progress);
                }
            }
            changed = self.owned.changed() => match changed {
                Some(_) => must_reassign = true,
                None => return false,
            },
            () = until(timeout) => self.handle_time(jobs.clone()),
            Ok(()) = self.vault_changes.changed() => {
                self.owned.keys().clone().iter().for_each(|job| self.check_secrets(job));
            }
            () = self.changed.wake.notified() => {}
        }
        self.read_changes(must_reassign);
        self.act();
        true
    }

    fn handle_time(&mut self, jobs: Jobs) {
        let now = Instant::now();
        // Both are set again when the poll completes.
        if let Some(mut feed) = self.poll_at.take_if(|at| *at <= now).and_then(|_| self.feed.take()) {
            let (service, data, objects) = (self.service.clone(), self.data.clone(), self.objects_to_find());
            let specs = self.owned.keys().iter().filter_map(|name| Some(self.core.job(name)?.spec()));
            let specs: Vec<_> = specs.filter(|spec| spec.requirements.auto_reverts()).cloned().collect();
            self.work.push(Box::pin(async move {
                join_all(specs.iter().map(|spec| jobs.revert_if_due(spec))).await;
                let near = ObjectLocation::locate_all(&data, objects).await;
                let refreshed = feed.refresh(&service).await;
                Completion::Polled(feed, refreshed, near)
            }));
        }
        self.core.handle_timeout(now.into_std());
    }

    fn handle(&mut self, done: Completion) {
        match done {
            Completion::Polled(feed, refreshed, near) => {
                self.cache_locations(near);
                self.handle_workers(&feed, refreshed);
                self.feed = Some(feed);
                self.free_retained();
            }
            Completion::Started(tag, node, generation, answer) => {
                if let Ok(task) = &answer {
                    self.follow(tag.clone(), node.clone(), generation, task.clone());
                }
                match answer.as_ref().err().and_then(|not_started| not_started.refusal.as_ref()) {
                    Some(Reason::Busy(Cap::Tasks | Cap::EventLogs)) => {
                        self.core.handle_full_worker(now(), &tag, &node);
                    }
                    Some(reason) if reason.is_no_capacity() => {
                        self.core.handle_no_capacity(now(), &tag, &node, reason.is_holding());
                    }
                    _ => {}
                }
                let answer = answer.map(|task| task_calls::name_of(&task)).map_err(|error| error.failure);
                self.core.handle_start_answered(now(), &tag, &node, answer);
            }
            Completion::Ended(tag, node, end) => {
                self.followed.remove(&(tag.clone(), node.clone()));
                if crate::compat::ended_by_worker_stop(&end) {
                    self.core.handle_node_stopping(now(), &node);
                }
                self.note_end(&tag, &node);
                self.core.handle_ended(now(), &tag, &node, end);
            }
            Completion::Listed(node, listing, answer) => {
                for found in answer.iter().flat_map(|answer| &answer.tasks) {
                    if found.end.is_some() {
                        self.note_end(&found.tag, &node);
                    }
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

    fn handle_progress(&mut self, (job, durable): Progress) {
        self.read(&job, SortedSet::new());
        for (instance, revision) in durable {
            self.core.handle_recorded(now(), &job, &instance, revision);
        }
    }

    /// Passes the changed records to the core. Also works out this node's share of the jobs again, if a job has come
    /// or gone or `must_reassign` is set.
    fn read_changes(&mut self, mut must_reassign: bool) {
        let mut changed =
            std::mem::take(&mut *self.changed.jobs.lock().unwrap_or_else(PoisonError::into_inner));
        for job in changed.keys() {
            must_reassign |= match self.records.get(JOBS, job.as_str()) {
                Some(_) => self.jobs.insert(job.clone()),
                None => self.jobs.remove(job),
            };
        }
        if must_reassign {
            let before = self.owned.keys().len();
            let lost = self.owned.update(self.owned.authority(), self.jobs.iter().cloned());
            if !lost.is_empty() || self.owned.keys().len() != before {
                log::debug!(jobs = ?self.owned.keys(), "the jobs assigned to this node changed");
            }
            let unsupervised = self.owned.keys().iter().filter(|job| self.core.job(job).is_none());
            unsupervised.cloned().chain(lost).for_each(|job| _ = changed.entry(job).or_default());
            self.core.handle_may_replace(now(), self.may_replace());
        }
        changed.into_iter().for_each(|(job, instances)| self.read(&job, instances));
    }

    /// Makes a job wait while a secret of its tasks is unavailable.
    fn check_secrets(&mut self, name: &JobName) {
        self.core.check_versions(now(), name, &|spec| self.vault.resolve_job(&spec.body).err());
    }

    /// Takes over, updates or releases a job. `changed` has the keys of the instance records that have changed.
    fn read(&mut self, name: &JobName, changed: SortedSet<String>) {
        if !self.claims.want(name, self.owned.keys().contains(name)) {
            self.core.handle_release(name);
            // The job's next supervisor will start the successors.
            if self.records.get(JOBS, name.as_str()).is_some() {
                self.undecided.retain(|(tag, _)| tag.job != *name);
                self.retained.retain(|(tag, _)| tag.job != *name);
            }
            return self.followed.retain(|(tag, _), _| tag.job != *name);
        }
        let Some(changed) = self.claims.readable(name, changed) else { return };
        let Some(Record { value, revision }) = self.records.get(JOBS, name.as_str()) else { return };
        let Some(stored) = StoredJob::decode(&value) else { return };
        let is_removed = matches!(stored, StoredJob::Removing(_));
        let (StoredJob::Job(spec) | StoredJob::Removing(spec)) = stored;
        let (now, known) = (now(), self.core.job(name).map(|job| job.spec()));
        let (is_new, rebased) = (known.is_none(), known.and_then(|known| spec.rebased(known)));
        let has_new_grace = known.is_some_and(|known| stop_timing(known) != stop_timing(&spec));
        let instances = match is_new {
            true => records::instances(&self.records, name),
            false => {
                let stored = changed.iter().filter_map(|key| self.records.get(INSTANCES, key));
                stored.filter_map(|record| postcard::from_bytes(&record.value).ok()).collect()
            }
        };
        let taken = self.core.handle_job(now, spec, instances);
        if let Some(record) = is_new.then(|| records::job_record(&self.records, name)).flatten() {
            self.core.handle_job_record(now, record);
        }
        self.check_secrets(name);
        match taken {
            // A removal applies whichever version of the job the operator saw.
            Ok(()) | Err(JobError::Stale { .. }) if is_removed => self.core.handle_job_removed(now, name),
            Ok(()) | Err(JobError::Stale { .. }) => {
                self.work.extend(rebased.map(|spec| self.write_job(spec, revision)))
            }
            Err(JobError::BeingRemoved(_)) => {}
            Err(error @ JobError::TooManyJobs) => log::warn!(job = %name, %error, "cannot start a job"),
            Err(error) => log::debug!(job = %name, %error, "ignoring a job that the supervisor rejected"),
        }
        if has_new_grace {
            self.send_stop_graces();
        }
        if self.feed.is_some() {
            self.poll_at.get_or_insert_with(Instant::now);
        }
    }

    fn may_replace(&self) -> bool {
        self.service.may_replace() && !self.workers.has_mass_failure()
    }

    fn handle_workers(&mut self, feed: &WorkerFeed, Refreshed { mut changed, mut silent }: Refreshed) {
        // A control node that is down hosts no workers. Its former workers have failed over or are lost.
        let view = self.view.borrow().clone();
        silent.retain(|control| view.is_alive(control));
        changed.extend(std::mem::take(&mut self.to_report));
        changed.extend(self.core.take_workers_to_report());
        let (mut nodes, mut absent) = (Vec::new(), Vec::new());
        for worker in changed {
            match feed.get(&worker) {
                Some(summary) => nodes.push(summary),
                None => absent.push(worker),
            }
        }
        let nodes = self.labelled(Nodes { nodes, silent });
        let changes = self.workers.update(Instant::now(), nodes, absent, |control| view.is_alive(control));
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
        self.poll_at = (!self.owned.keys().is_empty()).then(|| Instant::now() + POLL_INTERVAL);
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
struct Objects(SortedMap<String, (Instant, ObjectLocation)>);

impl SupervisorDriver {
    /// Returns the objects that are due for a lookup, and drops those that no job requires any more.
    fn objects_to_find(&mut self) -> SortedSet<String> {
        let now = Instant::now();
        let (mut all, mut wanted) = (SortedSet::new(), SortedSet::new());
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

    fn cache_locations(&mut self, found: Vec<ObjectLocation>) {
        for near in found {
            self.to_report.extend(near.workers().iter().cloned());
            self.objects.0.insert(near.object().to_owned(), (Instant::now(), near));
        }
    }

    /// Adds the workers' assigned labels and drains, and the labels of the objects that they hold. A worker that
    /// this changes is reported again, because its host will not notice when the addition no longer applies.
    fn labelled(&mut self, plain: Nodes) -> Nodes {
        let mut nodes = with_assigned_labels(&self.records, plain.clone());
        self.objects.0.values().for_each(|(_, near)| near.label(&mut nodes.nodes));
        let changed =
            plain.nodes.into_iter().zip(&nodes.nodes).filter(|(plain, labelled)| plain != *labelled);
        self.to_report.extend(changed.map(|(plain, _)| plain.node));
        nodes
    }
}

// Follows each running task to its end, and keeps its worker informed of the job's stop grace.

fn stop_timing(spec: &JobSpec) -> StopTiming {
    (spec.stop_grace, spec.requirements.shutdown_delay())
}

/// The operations in flight for one running task. Dropping this cancels them.
struct Follower {
    task: TaskId,
    generation: Generation,
    _outcome: CancelOnDrop,
    /// The grace period for stopping the task that was last sent to the worker, and the operation that sends
    /// it.
    grace: (StopTiming, CancelOnDrop),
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
    fn stop_grace(&self, tag: &Tag) -> Option<StopTiming> {
        self.core.job(&tag.job).map(|job| stop_timing(job.spec()))
    }

    fn send_stop_grace(&self, node: &NodeId, task: &TaskId, grace: StopTiming) -> (StopTiming, CancelOnDrop) {
        let sending = task_calls::send_stop_grace(self.service.worker(node.clone()), task.clone(), grace);
        (grace, self.start_cancellable(sending.map(|()| Completion::Nothing)))
    }
}

// Announces successors, so that workers retain the resources of ended attempts for long enough.

impl SupervisorDriver {
    fn note_end(&mut self, tag: &Tag, node: &NodeId) {
        if !self.core.limits(tag).0.is_empty() {
            self.undecided.push((tag.clone(), node.clone()));
        }
    }

    fn announce_successors(&mut self) {
        for (tag, node) in std::mem::take(&mut self.undecided) {
            let backoff = self.core.successor_backoff(now(), &tag, &node);
            self.retained.extend(backoff.map(|_| (tag.clone(), node.clone())));
            let sending = task_calls::send_successor(self.service.worker(node), tag, backoff);
            self.work.push(Box::pin(sending.map(|()| Completion::Nothing)));
        }
    }

    /// Withdraws the announcement of each successor that has started, or is no longer wanted.
    fn free_retained(&mut self) {
        let is_over =
            |(tag, node): &mut (Tag, NodeId)| self.core.successor_backoff(now(), tag, node).is_none();
        self.undecided.extend(self.retained.extract_if(.., is_over));
    }
}

// Runs the actions of the supervisor core: starts and stops tasks, records the state of instances, and emits
// job events.

impl SupervisorDriver {
    /// Starts all actions that the core has queued, and emits its events.
    fn act(&mut self) {
        while let Some(action) = self.core.poll_action() {
            match action {
                Action::Record(record) => {
                    self.claims.put_instance(&record);
                    if planted!("start-before-commit") {
                        self.core.handle_recorded(now(), &record.job, &record.instance, record.revision);
                    }
                }
                Action::Forget(record) => self.claims.delete_instance(&record),
                Action::Start { tag, node, generation, class, body, stop_after } => {
                    let (fencing_token, limits) =
                        (self.claims.fencing_token(&tag.job), self.core.limits(&tag));
                    self.start(
                        node,
                        Start { tag, generation, class, body, stop_after, fencing_token, limits, near: None },
                    );
                }
                Action::Stop { tag, node, task, grace } => {
                    let Some(task) = task_calls::task_of(&task) else { continue };
                    let (worker, is_held) =
                        (self.service.worker(node), self.claims.confirm(&tag.job, Duration::ZERO));
                    self.work.push(Box::pin(async move {
                        // A deposed supervisor would take its successor's tasks for orphans. The core repeats the
                        // stop if it has no effect.
                        if is_held.await
                            && let Err(error) = worker.stop_task(&task, grace).await
                        {
                            log::debug!(%task, %error, "cannot send a stop request for a task");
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
        self.announce_successors();
        while let Some(record) = self.core.poll_job_record() {
            self.claims.put_job_record(&record);
        }
        while let Some(HealthQuestion { tag, node, task, .. }) = self.core.poll_health() {
            let worker = self.service.worker(node.clone());
            self.work.push(Box::pin(async move {
                Completion::Health(tag, node, task_calls::health(worker, &task).await)
            }));
        }
        self.emit_events();
    }

    fn start(&mut self, node: NodeId, mut start: Start) {
        let (tag, generation, worker) =
            (start.tag.clone(), start.generation, self.service.worker(node.clone()));
        let object =
            self.core.job(&tag.job).and_then(|job| job.spec().requirements.object().map(str::to_owned));
        let (data, records, vault) = (self.data.clone(), self.records.clone(), self.vault.clone());
        let is_held = self.claims.confirm(&tag.job, START_DELAY_MAX);
        self.work.push(Box::pin(async move {
            if let Some(object) = object {
                start.near = Some(ObjectLocation::locate(Some(&data), &object).await);
            }
            let answer = match planted!("start-before-commit") || is_held.await {
                true => task_calls::start(&records, &vault, worker, start).await,
                false => Err(NotStarted::refused("its supervisor has lost the quorum or the job".to_owned())),
            };
            Completion::Started(tag, node, generation, answer)
        }));
    }

    /// Emits the pending events of the supervisor's state machine. Call this after each input. Otherwise the
    /// end of a task could stop the driver from following the task that replaced it.
    fn emit_events(&mut self) {
        while let Some(event) = self.core.poll_event() {
            log::debug!(?event, "job event");
            match &event {
                JobEvent::JobRemoved { job } => self.claims.delete_job(job),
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

    /// Stores a spec that was rebased onto the latest version. An import or a merge can overwrite a version
    /// with one that was not based on it.
    fn write_job(&self, spec: JobSpec, revision: u64) -> BoxFuture<'static, Completion> {
        let (records, job) = (self.records.clone(), spec.name.clone());
        let write = Write::new().if_revision(JOBS, job.as_str(), Some(revision));
        let write = write.put(JOBS, job.as_str(), StoredJob::Job(spec).encode());
        Box::pin(async move {
            // After a conflict, the supervisor reads the job again.
            if let Err(error) = records.commit(write).await {
                log::debug!(%job, %error, "cannot store a rebased change to a job");
            }
            Completion::Nothing
        })
    }
}
