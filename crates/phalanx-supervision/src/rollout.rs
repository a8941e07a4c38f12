//! Rolling updates: a new task version replaces the old one, `max_parallel` instances at a time.
//!
//! An instance holds one of those slots from the moment its old task is stopped until the new one has been
//! healthy for `healthy_after`, or has succeeded. Nothing else frees a slot: an instance whose state is
//! unknown keeps it. Until it gets a slot, an instance restarts and moves in the [stable
//! version](crate::job::Job::stable_for), so that only the update spreads the new one.

use std::time::Instant;

use phalanx_base::planted;

use crate::event::JobEvent;
use crate::instance::{Change, Instance};
use crate::job::{Job, Wait};
use crate::job_record::{UpdateState, reverted};
use crate::name::InstanceName;
use crate::nodes::{Node, Nodes};
use crate::reconcile::Pass;
use crate::spec::JobSpec;
use crate::state::InstanceState;
use crate::text;

/// A rolling update that has not completed.
#[derive(Debug)]
pub(crate) struct Rollout {
    pub(crate) state: UpdateState,
    /// When the update last made progress. The progress deadline counts from this time.
    pub(crate) progress_at: Instant,
}

impl Rollout {
    pub(crate) fn new(state: UpdateState, now: Instant) -> Self {
        Self { state, progress_at: now }
    }
}

impl Instance {
    /// Returns whether the instance runs an old task version, or is about to restart in one.
    pub(crate) fn is_outdated(&self, spec: &JobSpec) -> bool {
        let version = self.record.task_version;
        version < spec.task_version
            && (self.state().is_live() || self.state() == InstanceState::Pending && version > 0)
    }

    /// Returns whether the instance counts against the update's `max_parallel`, assuming that an update is in
    /// progress.
    pub(crate) fn holds_update_slot(&self, spec: &JobSpec) -> bool {
        match self.record.task_version == spec.task_version {
            true => !self.is_verified,
            false => self.change == Some(Change::Update),
        }
    }

    /// Returns whether the previous job supervisor stopped this instance's old task in order to start a new
    /// version, according to the record that it left.
    pub(crate) fn was_stopped_for_update(&self, spec: &JobSpec) -> bool {
        let record = &self.record;
        let was_requested = || record.last_run().is_some_and(|run| run.was_asked);
        match record.state {
            InstanceState::Stopping => record.task_version < spec.task_version,
            InstanceState::Pending => record.task_version == 0 && was_requested(),
            _ => false,
        }
    }
}

/// Starts an update if the job has instances of an old version, or of one that must prove healthy.
pub(crate) fn begin(job: &mut Job, pass: &mut Pass<'_>) {
    if job.spec.stopped || job.is_removed {
        job.rollout = None;
        return;
    }
    let is_unproven = job.is_unproven();
    let needs_update = |one: &Instance| {
        one.is_outdated(&job.spec)
            || one.change == Some(Change::Update)
            || is_unproven && one.holds_update_slot(&job.spec)
    };
    if job.rollout.is_none() && job.active_wanted(pass.nodes).any(needs_update) {
        job.rollout = Some(Rollout::new(UpdateState::InProgress, pass.now));
        job.instances.activate_all();
        let (job, task_version) = (job.spec.name.clone(), job.spec.task_version);
        pass.events.push(JobEvent::RolloutStarted { job, task_version });
    }
}

/// Advances a rolling update. First, updated instances that have become healthy stop counting towards the
/// `max_parallel` limit. Then the update completes, pauses or continues.
pub(crate) fn advance(job: &mut Job, pass: &mut Pass<'_>) {
    if job.rollout.is_none() {
        return job.mark_stable(pass.nodes);
    }
    let has_progressed = free_slots(job, pass);
    let (name, task_version) = (job.spec.name.clone(), job.spec.task_version);
    let outdated = job.active_wanted(pass.nodes).filter(|one| one.is_outdated(&job.spec)).count()
        + job.instances.waiting_for(Wait::Update);
    let held = job.active_wanted(pass.nodes).filter(|one| one.holds_update_slot(&job.spec)).count();
    if has_progressed {
        pass.events.push(JobEvent::RolloutProgressed { job: name.clone(), outdated });
    }
    if outdated + held == 0 {
        job.rollout = None;
        job.mark_stable(pass.nodes);
        return pass.events.push(JobEvent::RolloutComplete { job: name, task_version });
    }
    if job.is_paused() {
        return;
    }
    let failure = failure(job, pass.nodes);
    // An update whose tasks cannot start stops no old ones, and has no deadline.
    if failure.is_none() && job.is_blocked() {
        return;
    }
    let Some(rollout) = &mut job.rollout else { return };
    // An update that only waits for old instances on lost workers has no deadline: it continues when they return.
    if has_progressed || held == 0 {
        rollout.progress_at = pass.now;
    }
    let deadline = rollout.progress_at + job.spec.update.progress_deadline;
    let reason = match failure {
        Some(reason) => text::reason(reason),
        None if pass.now < deadline || held == 0 => {
            if replace(job, held, pass) > 0 {
                pass.wake(deadline);
            }
            return;
        }
        None if job.spec.requirements.is_checked() => {
            "no instance passed its health check for long enough before the deadline".to_owned()
        }
        None => "no instance became healthy before the deadline".to_owned(),
    };
    let reason = match job.stable.as_ref().filter(|stable| reverted(&job.spec, &stable.spec).is_some()) {
        Some(stable) => text::reason(crate::compat::reverting(stable.spec.version, &reason)),
        None => reason,
    };
    rollout.state = UpdateState::Paused { reason: reason.clone() };
    pass.events.push(JobEvent::RolloutPaused { job: name, reason });
}

/// Marks an instance as verified if it has been healthy in the new version for long enough, or has succeeded.
/// Returns whether any instance was newly marked.
fn free_slots(job: &mut Job, pass: &mut Pass<'_>) -> bool {
    let mut has_progressed = false;
    let is_unverified =
        |one: &&mut Instance| one.record.task_version == job.spec.task_version && !one.is_verified;
    for instance in job.instances.active_mut().filter(is_unverified) {
        match instance.healthy_at(&job.spec) {
            _ if instance.record.has_succeeded(&job.spec) => instance.is_verified = true,
            Some(at) if at <= pass.now => instance.is_verified = true,
            Some(at) => pass.wake(at),
            None => {
                instance.is_verified =
                    planted!("unknown-is-healthy") && instance.state() == InstanceState::Unknown
            }
        }
        has_progressed |= instance.is_verified;
    }
    has_progressed
}

/// Describes why an instance failed in the new version of a rolling update. Returns `None` if none has
/// failed.
fn failure(job: &Job, nodes: &Nodes) -> Option<String> {
    job.active_wanted(nodes).filter(|one| one.holds_update_slot(&job.spec)).find_map(
        |Instance { record, .. }| {
            let run = record.last_run().filter(|run| run.task_version == job.spec.task_version)?;
            (run.counts && record.failures > 0 || record.has_failed(&job.spec)).then(|| {
                format!("instance {} of the new version {}: {}", record.instance, run.state, run.reason)
            })
        },
    )
}

/// Stops as many tasks of the old version as the rolling update's `max_parallel` allows. `held` is the number
/// of instances that are already being replaced. Returns the updated number.
fn replace(job: &mut Job, mut held: usize, pass: &mut Pass<'_>) -> usize {
    let is_old = |one: &&Instance| one.is_outdated(&job.spec) && is_reachable(one, pass.nodes);
    // Count an old instance as down if it is moving with its old task stopped first, or if its state is
    // unknown until a listing finds it.
    let is_down = |one: &&Instance| match one.change {
        Some(Change::Move) => !job.may_overlap(),
        Some(Change::Update) => false,
        None => one.state() == InstanceState::Unknown && is_old(one),
    };
    let slots = job.max_parallel().saturating_sub(job.active_wanted(pass.nodes).filter(is_down).count());
    // Activate one even without a free slot, because the update must not reach its last step before it.
    job.instances.activate_first(Wait::Update, slots.saturating_sub(held).max(1));
    let old = job.active_wanted(pass.nodes).filter(|one| one.is_outdated(&job.spec));
    let running = old.filter(|one| is_replaceable(one, pass.nodes));
    let names: Vec<InstanceName> = running.map(|one| one.record.instance.clone()).collect();
    for name in &names {
        let Some(instance) = job.instances.get_mut(name) else { continue };
        // An instance that the previous update was still replacing is replaced at once, regardless of
        // `max_parallel`. A rollback depends on this.
        if instance.change != Some(Change::Update) {
            if held >= slots {
                continue;
            }
            held += 1;
        }
        instance.change = Some(Change::Update);
        instance.transition(
            InstanceState::Stopping,
            "the instance is being replaced by a new version",
            &mut pass.context(),
        );
    }
    if held == 0 && names.is_empty() {
        release_pending(job, pass);
    }
    held
}

fn is_reachable(instance: &Instance, nodes: &Nodes) -> bool {
    instance.node().and_then(|node| nodes.node(node)).is_some_and(Node::is_connected)
}

/// Returns whether an instance's task can be stopped now and started in another version.
pub(crate) fn is_replaceable(instance: &Instance, nodes: &Nodes) -> bool {
    // A per-node instance can restart only on its own worker.
    let can_restart = match &instance.record.instance {
        InstanceName::Node(node) => nodes.node(node).is_some_and(|node| node.status().takes_tasks()),
        InstanceName::Index(_) => true,
    };
    instance.state() == InstanceState::Running && is_reachable(instance, nodes) && can_restart
}

/// Switches the instances that are waiting to restart from the old (stable) task version to the new one. This
/// is the last step of an update, after all other instances are healthy in the new version.
fn release_pending(job: &mut Job, pass: &mut Pass<'_>) {
    let is_waiting = |one: &&Instance| one.state() == InstanceState::Pending && one.is_outdated(&job.spec);
    let waiting = job.active_wanted(pass.nodes).filter(is_waiting);
    let names: Vec<InstanceName> = waiting.map(|one| one.record.instance.clone()).collect();
    for name in &names {
        if let Some(instance) = job.instances.get_mut(name) {
            instance.set_task_version(0);
            pass.is_unfinished = true;
        }
    }
}
