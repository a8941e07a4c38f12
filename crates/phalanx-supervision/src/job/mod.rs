//! A supervised job: its spec and its instances.
//!
//! This module only records input from workers. [`reconcile`](crate::reconcile) decides what to do about it,
//! once per batch of inputs.

mod instances;
mod orphans;
mod versions;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use phalanx_base::sorted::SortedMap;
use phalanx_base::{Generation, NodeId, NodeStatus, planted};

use self::instances::Instances;
use self::orphans::OrphanKey;
use self::versions::{RecordKey, Stable};
use crate::end::{End, EndKind, StartFailure, StartFailureKind};
use crate::event::{JobEvent, JobStatus};
use crate::instance::{Change, Context, Instance, Resend};
use crate::job_record::TaskIdentity;
use crate::name::{Attempt, InstanceName, Tag};
use crate::node::Found;
use crate::nodes::Nodes;
use crate::placement::PlacementRules;
use crate::policy::{LostPolicy, RestartWhen};
use crate::reconcile::INSTANCES_MAX;
use crate::record::{EndedAttempt, InstanceRecord, Place, TaskName};
use crate::refusals::{self, Refusals};
use crate::rollout::Rollout;
use crate::spec::{Count, JobSpec};
use crate::state::InstanceState;

pub(crate) use instances::Wait;
pub(crate) use orphans::Orphans;

/// The desired state of an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Desired {
    /// The instance should run.
    Run,
    /// The instance should not run for now, but its record is kept.
    Idle,
    /// The instance should be stopped and its record deleted.
    Remove,
}

#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) spec: JobSpec,
    pub(crate) placement: PlacementRules,
    pub(crate) refusals: Refusals,
    /// Why no task of a task version can start, whichever worker is chosen.
    pub(crate) blocked: SortedMap<u64, String>,
    task: TaskIdentity,
    pub(crate) stable: Option<Stable>,
    /// Identifies the job record that was last given to the I/O driver to be stored.
    recorded: Option<RecordKey>,
    pub(crate) is_removed: bool,
    pub(crate) instances: Instances,
    /// Whether every instance that the job needs has been created.
    pub(crate) has_all_instances: bool,
    pub(crate) orphans: Orphans,
    /// The workers whose tasks must be listed as soon as they are connected.
    pub(crate) workers_to_list: BTreeSet<NodeId>,
    pub(crate) rollout: Option<Rollout>,
    pub(crate) status: JobStatus,
    /// The instance count, reason and time of the last `JobEvent::Waiting`.
    pub(crate) last_waiting_event: Option<(usize, String, Instant)>,
    /// Whether an instance of this job is waiting for capacity. If so, its backoff ends as soon as a full
    /// worker can take a task again.
    pub(crate) awaits_capacity: bool,
    /// The number of placement decisions so far. The count is used to give each decision a different random
    /// seed.
    pub(crate) placements: u64,
    pub(crate) wake_at: Option<Instant>,
}

impl Job {
    pub(crate) fn new(spec: JobSpec) -> Self {
        Self {
            placement: PlacementRules::new(&spec),
            refusals: Refusals::default(),
            blocked: SortedMap::new(),
            task: TaskIdentity::of(&spec),
            stable: None,
            recorded: None,
            spec,
            is_removed: false,
            instances: Instances::default(),
            has_all_instances: false,
            orphans: Orphans::default(),
            workers_to_list: BTreeSet::new(),
            rollout: None,
            status: JobStatus::default(),
            last_waiting_event: None,
            awaits_capacity: false,
            placements: 0,
            wake_at: None,
        }
    }

    pub(crate) fn max_parallel(&self) -> usize {
        usize::try_from(self.spec.update.max_parallel).unwrap_or(usize::MAX)
    }

    /// Returns all instances that should run.
    pub(crate) fn wanted<'a>(&'a self, nodes: &'a Nodes) -> impl Iterator<Item = &'a Instance> {
        self.instances.all().filter(|one| self.desired(&one.record.instance, nodes) == Desired::Run)
    }

    /// Returns the active instances that should run.
    pub(crate) fn active_wanted<'a>(&'a self, nodes: &'a Nodes) -> impl Iterator<Item = &'a Instance> {
        self.instances.active().filter(|one| self.desired(&one.record.instance, nodes) == Desired::Run)
    }

    /// Makes the next pass examine what depends on the worker `node`.
    pub(crate) fn handle_worker_changed(&mut self, node: &NodeId) {
        self.instances.activate_on(node);
        self.has_all_instances &= self.spec.count != Count::PerNode;
    }

    /// Merges another supervisor's record of an instance. The newer record wins. If the local record is
    /// replaced by one for a different attempt or worker, the task of the local record is stopped.
    pub(crate) fn adopt(&mut self, record: InstanceRecord, nodes: &Nodes, context: &mut Context<'_>) {
        let name = record.instance.clone();
        if let Some(own) = self.instances.get_mut(&name) {
            let recency = |record: &InstanceRecord| (record.attempt, record.revision);
            if recency(&record) <= recency(&own.record) {
                let is_conflict = record.attempt == own.record.attempt && !own.is_same_run(&record);
                if is_conflict && record.state.is_live() {
                    // Two supervisors each started this attempt. List the other worker so that its task is
                    // found and stopped.
                    self.workers_to_list.extend(record.place.as_ref().map(|place| place.node.clone()));
                }
                own.rewrite_if_overwritten(&record);
                return;
            }
            if own.keep_local_state(&record) {
                return;
            }
            if !own.is_same_run(&record) {
                self.abandon(&name, nodes, context.now);
            }
        } else if self.instances.len() >= INSTANCES_MAX {
            return;
        }
        if let Some(place) = &record.place {
            self.orphans.remove(&(name.clone(), record.attempt, place.node.clone()));
        }
        let lost = record.ended.iter().filter(|ended| ended.may_run);
        self.workers_to_list.extend(lost.filter_map(|ended| ended.node.clone()));
        self.instances.insert(name, Instance::adopt(record, &self.spec, context));
    }

    /// Records the instance's live task as an orphan: a task that runs but should not, because it is no
    /// longer the instance's current attempt.
    fn abandon(&mut self, name: &InstanceName, nodes: &Nodes, now: Instant) {
        let Some(own) = self.instances.get(name).filter(|own| own.state().is_live()) else { return };
        let Some(place) = &own.record.place else { return };
        self.workers_to_list.insert(place.node.clone());
        if let Some(task) = &place.task {
            let orphan = (name.clone(), own.record.attempt, place.node.clone());
            self.orphans.add(now, orphan, task.clone(), nodes.listings());
        }
    }

    pub(crate) fn desired(&self, name: &InstanceName, nodes: &Nodes) -> Desired {
        let desired = match (name, self.spec.count) {
            _ if self.is_removed => Desired::Remove,
            (InstanceName::Index(index), Count::Exactly(count)) if *index < count => Desired::Run,
            (InstanceName::Node(node), Count::PerNode) => {
                self.desired_on(node, self.instances.get(name), nodes)
            }
            _ => Desired::Remove,
        };
        if desired == Desired::Run && self.spec.stopped { Desired::Idle } else { desired }
    }

    /// For a job that runs one instance per worker, returns the desired state of the instance on worker
    /// `name`.
    fn desired_on(&self, name: &NodeId, instance: Option<&Instance>, nodes: &Nodes) -> Desired {
        let is_live = instance.is_some_and(|one| one.state().is_live());
        // A final result is kept while its worker is away, or the task would run again when the worker returns.
        let is_final =
            instance.is_some_and(|one| one.state().is_terminal() && !one.record.has_successor(&self.spec));
        let is_kept = is_live || is_final;
        let Some(node) = nodes.node(name) else {
            return if is_kept { Desired::Run } else { Desired::Remove };
        };
        let matches = self.placement.matches(node) || is_live && self.placement.may_stay_on(node);
        let takes_tasks = node.report.status.takes_tasks() || node.report.status == NodeStatus::NotConnected;
        match () {
            () if !matches || !is_live && nodes.is_revoked(name) => Desired::Remove,
            () if is_kept || takes_tasks => Desired::Run,
            // Keep the record, because it holds the attempt number, which the running worker process also
            // remembers.
            () if node.is_connected() => Desired::Idle,
            () => Desired::Remove,
        }
    }
}

// Set-aside attempts: an instance that moves keeps running on its old worker until the next attempt is
// healthy elsewhere.
//
// The instance's record describes the next attempt, and lists the old one in `ended` with `was_asked` and
// `may_run` set. After a failover, the new supervisor sees that entry, lists the worker's tasks and
// continues the move. The old task is stopped like any other orphan, only later.
impl Job {
    /// Returns whether two attempts of an instance may run at the same time while it moves.
    pub(crate) fn may_overlap(&self) -> bool {
        planted!("beside-each-other")
            || !matches!(self.spec.on_lost, LostPolicy::StopAfter(_))
                && self.spec.restart.when != RestartWhen::Never
    }

    /// Starts the instance's next attempt. The current attempt keeps running until the new one is healthy.
    pub(crate) fn set_aside(
        &mut self,
        name: &InstanceName,
        reason: &str,
        nodes: &Nodes,
        context: &mut Context<'_>,
    ) {
        let Some(instance) = self.instances.get_mut(name) else { return };
        let Some((attempt, place)) = instance.set_aside(reason, context) else { return };
        match place.task {
            Some(task) => {
                let orphan = (name.clone(), attempt, place.node);
                self.orphans.add_set_aside(context.now, &orphan, task, nodes.listings());
            }
            None => {
                self.workers_to_list.insert(place.node);
            }
        }
    }

    /// Returns the old attempts that must keep running while their instances move to other workers. The value
    /// for each is the time when the attempt that replaces it will count as healthy, if that is known.
    pub(crate) fn set_asides(&self, nodes: &Nodes, now: Instant) -> SortedMap<OrphanKey, Option<Instant>> {
        if self.orphans.is_empty() || !self.may_overlap() {
            return SortedMap::new();
        }
        let still_needed = |instance: &Instance| {
            let (name, aside) = (&instance.record.instance, instance.record.set_aside()?);
            let healthy_at = instance.healthy_at(self.spec_of(instance));
            let is_needed = instance.state() != InstanceState::Succeeded
                && !instance.record.has_succeeded(self.spec_of(instance))
                && healthy_at.is_none_or(|at| now < at)
                && self.desired(name, nodes) == Desired::Run;
            let orphan = (name.clone(), aside.attempt, aside.node.clone()?);
            is_needed.then_some((orphan, healthy_at))
        };
        self.instances.active().filter_map(still_needed).collect()
    }

    /// Handles the end of an old attempt that was left running while its instance moved to another worker. If
    /// the attempt succeeded, the instance succeeds too and the work is not repeated. A success does not
    /// count if the attempt had been asked to stop.
    pub(crate) fn handle_aside_ended(
        &mut self,
        tag: &Tag,
        node: &NodeId,
        end: &End,
        was_stop_sent: bool,
        nodes: &Nodes,
        context: &mut Context<'_>,
    ) {
        context.events.push(JobEvent::InstanceChanged {
            tag: tag.clone(),
            from: InstanceState::Stopping,
            to: end.state(),
            node: Some(node.clone()),
            reason: crate::text::reason(end.reason.clone()),
        });
        if was_stop_sent || end.kind != EndKind::Succeeded || self.spec.restart.when != RestartWhen::OnFailure
        {
            return;
        }
        self.abandon(&tag.instance, nodes, context.now);
        let Some(instance) = self.instances.get_mut(&tag.instance) else { return };
        let reason = format!("attempt {} already completed the work", tag.attempt);
        // A `Pending` attempt cannot become `Succeeded` directly.
        instance.transition(InstanceState::Starting, &reason, context);
        instance.end(End { reason, ..End::new(EndKind::Succeeded) }, &self.spec, context);
    }
}

// Handles workers' reports about a job's tasks.

/// How long to wait before stopping an unexpected task whose attempt number is higher than the running
/// attempt's. The wait is needed because the record of that later attempt may not have arrived yet.
const LATER_ATTEMPT_GRACE: Duration = Duration::from_secs(10);

impl Job {
    /// Handles a worker's response to a start request.
    pub(crate) fn handle_started(
        &mut self,
        tag: &Tag,
        node: &NodeId,
        response: Result<TaskName, StartFailure>,
        nodes: &Nodes,
        context: &mut Context<'_>,
    ) {
        let Some(instance) = self.instances.get_mut(&tag.instance) else { return };
        let is_current = instance.record.attempt == tag.attempt
            && instance.node() == Some(node)
            && instance.state().is_live();
        if !is_current {
            return self.handle_started_late(tag, node, response, nodes, context.now);
        }
        let is_starting = instance.state() == InstanceState::Starting;
        let is_resent = instance.resend == Some(Resend::InFlight);
        instance.resend = instance.resend.map(|_| Resend::Done);
        match response {
            // The previous supervisor's request may have started the task, which a new listing then shows.
            Err(_) if is_resent => (instance.unresolved_since_listing, instance.wait_until) = (None, None),
            Ok(task) => {
                let Some(place) = &mut instance.record.place else { return };
                place.task = Some(task);
                self.refusals.retain(|refused| refused != node);
                let is_connected = nodes.is_connected(&place.node, place.generation);
                instance.touch();
                if is_starting || is_connected {
                    instance.transition(InstanceState::Running, "the task started on its worker", context);
                }
            }
            Err(StartFailure { kind: StartFailureKind::InDoubt, reason }) => {
                if is_starting {
                    instance.mark_unknown(context, &reason);
                }
            }
            Err(StartFailure { kind, reason })
                if is_starting || instance.state() == InstanceState::Unknown =>
            {
                match kind {
                    StartFailureKind::Superseded => instance.mark_superseded(&reason, context),
                    _ if instance.capacity_retry_from.is_none()
                        && instance.may_have_inherited_start(context.now) =>
                    {
                        instance.mark_unknown(context, &reason)
                    }
                    _ if instance.capacity_retry_from.is_some() && self.refusals.contains(node) => {
                        self.refusals.lacks_ports |= crate::compat::lacks_ports(&reason);
                        instance.refuse(&reason, &self.spec, context);
                        instance.back_off(refusals::backoff(instance.refusals), context);
                    }
                    _ => instance.refuse(&reason, &self.spec, context),
                }
            }
            Err(_) => {}
        }
    }

    /// Handles a late response to a start request. In the meantime, the attempt was abandoned, or another
    /// supervisor started it on a different worker.
    fn handle_started_late(
        &mut self,
        tag: &Tag,
        node: &NodeId,
        response: Result<TaskName, StartFailure>,
        nodes: &Nodes,
        now: Instant,
    ) {
        let Some(instance) = self.instances.get_mut(&tag.instance) else { return };
        match response {
            Ok(task) => {
                let orphan = (tag.instance.clone(), tag.attempt, node.clone());
                self.orphans.add(now, orphan, task, nodes.listings());
            }
            Err(StartFailure { kind: StartFailureKind::InDoubt, .. }) => {
                self.workers_to_list.insert(node.clone());
            }
            Err(_) => {
                let is_same_attempt = |ended: &&mut EndedAttempt| {
                    ended.attempt == tag.attempt && ended.node.as_ref() == Some(node)
                };
                instance
                    .record
                    .ended
                    .iter_mut()
                    .filter(is_same_attempt)
                    .for_each(|ended| ended.may_run = false);
            }
        }
    }

    /// Handles the end of a task on `node`.
    pub(crate) fn handle_ended(
        &mut self,
        tag: &Tag,
        node: &NodeId,
        end: End,
        nodes: &Nodes,
        context: &mut Context<'_>,
    ) {
        let orphan = self.orphans.remove(&(tag.instance.clone(), tag.attempt, node.clone()));
        let Some(instance) = self.instances.get_mut(&tag.instance) else { return };
        let aside = instance.record.set_aside();
        let was_aside =
            aside.is_some_and(|aside| aside.attempt == tag.attempt && aside.node.as_ref() == Some(node));
        instance.confirm_ended(node, |attempt| attempt != tag.attempt);
        if was_aside {
            let was_stop_sent = orphan.is_none_or(|orphan| orphan.is_stop_sent);
            return self.handle_aside_ended(tag, node, &end, was_stop_sent, nodes, context);
        }
        if instance.record.attempt == tag.attempt && instance.node() == Some(node) {
            match instance.state() {
                InstanceState::Stopping => {
                    let state = if end.kind == EndKind::Lost { InstanceState::Killed } else { end.state() };
                    instance.end_as_requested(state, &end.reason, context);
                }
                state
                    if state.is_live()
                        && matches!(end.kind, EndKind::Killed | EndKind::Lost)
                        && !planted!("stop-is-an-end") =>
                {
                    instance.interrupt(end, &self.spec, context);
                }
                state if state.is_live() => instance.end(end, &self.spec, context),
                _ => {}
            }
        }
    }

    /// Handles a task that was found on `node`: adopts it as the current attempt, records its end, or marks
    /// it as an orphan.
    pub(crate) fn handle_found(
        &mut self,
        node: &NodeId,
        generation: Generation,
        found: Found,
        nodes: &Nodes,
        context: &mut Context<'_>,
    ) {
        let Found { tag, task, end } = found;
        if let Some(end) = end {
            // The start response may have been lost. Keep the task's name, which is needed to read its log.
            let current =
                self.instances.get_mut(&tag.instance).filter(|one| one.record.attempt == tag.attempt);
            let place = current.and_then(|one| one.record.place.as_mut()).filter(|place| place.node == *node);
            if let Some(place) = place.filter(|_| !task.0.is_empty()) {
                place.task.get_or_insert(task);
            }
            return self.handle_ended(&tag, node, end, nodes, context);
        }
        let Some(instance) = self.instances.get_mut(&tag.instance) else {
            let orphan = (tag.instance, tag.attempt, node.clone());
            return self.orphans.add(context.now, orphan, task, nodes.listings());
        };
        let record = &instance.record;
        // Do not abandon a running attempt only because another worker reports a later one. If a supervisor
        // did start a later attempt, it also persisted a record of it.
        let runs_elsewhere = record.state == InstanceState::Running
            && record.place.as_ref().is_some_and(|place| {
                place.node != *node && nodes.is_connected(&place.node, place.generation)
            });
        let is_newer = !runs_elsewhere
            && tag.attempt <= Attempt::TRUSTED_MAX
            && (tag.attempt > record.attempt
                || tag.attempt == record.attempt && record.state == InstanceState::Pending);
        let is_current = tag.attempt == record.attempt && record.state.is_live();
        let place = Place { node: node.clone(), generation, task: Some(task.clone()) };
        if is_newer {
            self.handle_newer(&tag, place, nodes, context);
        } else if is_current && instance.node() == Some(node) {
            if instance.record.place.as_ref() != Some(&place) {
                instance.record.place = Some(place);
                instance.touch();
            }
            instance.unresolved_since_listing = None;
            instance.is_start_sent = true;
            if instance.is_behind {
                // The task was started earlier and its version is unknown, so a rolling update replaces it
                // with the current one.
                instance.record.task_version = 0;
            }
            instance.transition(InstanceState::Running, "the task was found on its worker", context);
        } else {
            // The record of a later attempt may still be in flight.
            let stop_at =
                context.now + if tag.attempt > record.attempt { LATER_ATTEMPT_GRACE } else { Duration::ZERO };
            let orphan = (tag.instance, tag.attempt, node.clone());
            self.orphans.add(stop_at, orphan, task, nodes.listings());
        }
    }

    /// Adopts an attempt of an instance that another control node started, and that this node has no record
    /// of.
    fn handle_newer(&mut self, tag: &Tag, place: Place, nodes: &Nodes, context: &mut Context<'_>) {
        self.abandon(&tag.instance, nodes, context.now);
        let Some(instance) = self.instances.get_mut(&tag.instance) else { return };
        // An attempt that replaced an outdated one might run the new version, so count it against the
        // update's `max_parallel`.
        let may_be_updated = instance.record.task_version > 0 && instance.is_outdated(&self.spec);
        // The record of a later attempt was lost, as in a restore, and with it the version that the task runs.
        let task_version =
            if tag.attempt == instance.record.attempt { instance.record.task_version } else { 0 };
        instance.record = InstanceRecord {
            attempt: tag.attempt,
            task_version,
            state: InstanceState::Pending,
            place: Some(place),
            ..instance.record.clone()
        };
        (instance.change, instance.is_verified) = (may_be_updated.then_some(Change::Update), false);
        instance.is_start_sent = true;
        instance.transition(InstanceState::Starting, "another supervisor started it", context);
        instance.transition(InstanceState::Running, "the task was found on its worker", context);
    }

    /// Handles the end of a worker's complete task list. If an attempt's state was unknown before the list
    /// was requested, and the list does not include it, then the attempt is not running. Returns whether
    /// the job needs a reconciliation pass.
    pub(crate) fn handle_listed(
        &mut self,
        node: &NodeId,
        generation: Generation,
        listing: u64,
        context: &mut Context<'_>,
    ) -> bool {
        let mut is_changed = self.orphans.handle_listed(node, listing);
        is_changed |= self.instances.activate_on(node);
        for instance in self.instances.active_mut() {
            let name = instance.record.instance.clone();
            is_changed |= instance
                .confirm_ended(node, |attempt| self.orphans.contains(&(name.clone(), attempt, node.clone())));
            let is_absent = instance.node() == Some(node)
                && instance.unresolved_since_listing.is_some_and(|since| listing > since);
            if !is_absent {
                continue;
            }
            is_changed = true;
            let is_same_boot =
                instance.record.place.as_ref().is_some_and(|place| place.generation == generation);
            match instance.state() {
                InstanceState::Stopping => {
                    instance.end_as_requested(
                        InstanceState::Killed,
                        "its worker no longer knows the task",
                        context,
                    );
                }
                InstanceState::Unknown if instance.is_behind => instance.end_superseded(&self.spec, context),
                InstanceState::Unknown if !is_same_boot => {
                    instance.lose(false, "its worker restarted", context);
                }
                InstanceState::Unknown if !instance.has_task() => {
                    let may_run_twice = self.spec.restart.when == RestartWhen::Always;
                    let is_exclusive = self.spec.on_lost.stop_after().is_some();
                    let is_awaited = is_exclusive && instance.await_late_start(context.now)
                        || !may_run_twice && instance.await_inherited_start(context.now);
                    if !is_awaited {
                        instance.miss_start(&self.spec, context);
                    }
                }
                InstanceState::Unknown if matches!(self.spec.on_lost, LostPolicy::StopAfter(_)) => {
                    instance.lose(
                        false,
                        "its worker lost contact with the cluster and stopped the task",
                        context,
                    );
                }
                InstanceState::Unknown => {
                    let reason =
                        "its worker does not know the task, and no exit status was reported".to_owned();
                    instance.end(End { reason, ..End::new(EndKind::Lost) }, &self.spec, context);
                }
                _ => {}
            }
        }
        is_changed
    }

    /// Ends the attempts on a worker that left gracefully.
    pub(crate) fn handle_node_left(&mut self, node: &NodeId, context: &mut Context<'_>) {
        let reason = "its worker has stopped";
        self.clear(node, |instance, spec| match instance.state() {
            InstanceState::Stopping => instance.end_as_requested(InstanceState::Killed, reason, context),
            // The task may have finished before its worker stopped.
            _ if spec.restart.when == RestartWhen::Never => {
                instance.lose(false, "its worker stopped before it reported the task's outcome", context);
            }
            _ => {
                let end = End { reason: reason.to_owned(), ..End::new(EndKind::Killed) };
                instance.interrupt(end, spec, context);
            }
        });
    }

    /// Ends the attempts on a worker that was removed permanently.
    pub(crate) fn handle_node_removed(&mut self, node: &NodeId, context: &mut Context<'_>) {
        self.clear(node, |instance, _| instance.lose(false, "its worker was removed", context));
        // Clear the task version so that the result no longer counts as final. The per-node instance's record
        // is then deleted.
        if let Some(instance) = self.instances.get_mut(&InstanceName::Node(node.clone())) {
            instance.set_task_version(0);
        }
    }

    /// Updates the job once it is known that nothing runs on `node` any more. Calls `end` for each instance
    /// whose attempt was still considered live there, and forgets the orphaned tasks on that node.
    fn clear(&mut self, node: &NodeId, mut end: impl FnMut(&mut Instance, &JobSpec)) {
        self.orphans.remove_on_node(node);
        self.workers_to_list.remove(node);
        self.handle_worker_changed(node);
        for instance in self.instances.active_mut() {
            instance.confirm_ended(node, |_| false);
            if instance.node() == Some(node) && instance.state().is_live() {
                end(instance, &self.spec);
            }
        }
    }
}
