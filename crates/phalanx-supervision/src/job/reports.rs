//! Handles workers' reports about a job's tasks.

use std::time::{Duration, Instant};

use phalanx_base::{Generation, NodeId, planted};

use crate::end::{End, EndKind, StartFailure, StartFailureKind};
use crate::instance::{Change, Context, Instance};
use crate::job::Job;
use crate::name::{Attempt, InstanceName, Tag};
use crate::node::Found;
use crate::nodes::Nodes;
use crate::policy::{LostPolicy, RestartWhen};
use crate::record::{EndedAttempt, InstanceRecord, Place, TaskName};
use crate::spec::JobSpec;
use crate::state::InstanceState;

/// How long to wait before stopping an unrecorded attempt that is later than the running one.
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
        match response {
            Ok(task) => {
                let Some(place) = &mut instance.record.place else { return };
                place.task = Some(task);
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
                    _ => instance.refuse(&reason, &self.spec, context),
                }
            }
            Err(_) => {}
        }
    }

    /// Handles the start response of an attempt that has since been abandoned, or that another supervisor has
    /// started elsewhere.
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
        // Do not abandon a running attempt on another worker's report alone. A supervisor that started a
        // later attempt also persists a record of it.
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

    /// Adopts an attempt that another control node started and that no local record contains.
    fn handle_newer(&mut self, tag: &Tag, place: Place, nodes: &Nodes, context: &mut Context<'_>) {
        self.abandon(&tag.instance, nodes, context.now);
        let Some(instance) = self.instances.get_mut(&tag.instance) else { return };
        // If the attempt has replaced an outdated one, it may be of the new version, so it holds a slot of the update.
        let may_be_updated = instance.record.task_version > 0 && instance.is_outdated(&self.spec);
        instance.record = InstanceRecord {
            attempt: tag.attempt,
            state: InstanceState::Pending,
            place: Some(place),
            ..instance.record.clone()
        };
        (instance.change, instance.is_verified) = (may_be_updated.then_some(Change::Update), false);
        instance.is_start_sent = true;
        instance.transition(InstanceState::Starting, "another supervisor started it", context);
        instance.transition(InstanceState::Running, "the task was found on its worker", context);
    }

    /// Handles the end of a complete task listing. An attempt that was unresolved before the listing and is
    /// not in it is not running. Returns whether anything changed.
    pub(crate) fn handle_listed(
        &mut self,
        node: &NodeId,
        generation: Generation,
        listing: u64,
        context: &mut Context<'_>,
    ) -> bool {
        let mut is_changed = self.orphans.handle_listed(node, listing);
        for (name, instance) in &mut self.instances {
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
                    if may_run_twice || !instance.await_inherited_start(context.now) {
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
        // Clearing the version makes the result non-final, so that the per-node instance's record is deleted.
        if let Some(instance) = self.instances.get_mut(&InstanceName::Node(node.clone())) {
            instance.set_task_version(0);
        }
    }

    /// Calls `end` for each live attempt on `node`, where nothing is running any more, and drops the orphans
    /// there.
    fn clear(&mut self, node: &NodeId, mut end: impl FnMut(&mut Instance, &JobSpec)) {
        self.orphans.remove_on_node(node);
        self.workers_to_list.remove(node);
        for instance in self.instances.values_mut() {
            instance.confirm_ended(node, |_| false);
            if instance.node() == Some(node) && instance.state().is_live() {
                end(instance, &self.spec);
            }
        }
    }
}
