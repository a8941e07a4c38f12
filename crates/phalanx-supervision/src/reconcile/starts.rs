//! Starts pending instances: chooses a worker, persists the choice, and only then sends the start request.

use phalanx_base::NodeId;

use crate::action::Action;
use crate::backoff::hashed;
use crate::event::JobEvent;
use crate::instance::{Change, Instance, Resend};
use crate::job::{Job, Wait};
use crate::name::InstanceName;
use crate::placement::{InstanceCounts, Obstacle};
use crate::reconcile::{Pass, STARTS_IN_FLIGHT_MAX};
use crate::record::Place;
use crate::spec::Count;
use crate::state::InstanceState;

/// The minimum interval between `Waiting` events for one job.
const WAITING_EVENT_INTERVAL: std::time::Duration = std::time::Duration::from_secs(5);

/// The reason why an instance cannot be placed.
struct Reason {
    text: String,
    is_transient: bool,
    /// The instance that cannot be placed, if its record must show the reason: a lack of capacity or of a secret.
    awaiting_capacity: Option<InstanceName>,
}

impl Reason {
    fn transient(text: impl Into<String>) -> Self {
        Self { text: text.into(), is_transient: true, awaiting_capacity: None }
    }

    fn obstacle(name: &InstanceName, obstacle: &Obstacle) -> Self {
        let awaiting_capacity =
            matches!(obstacle, Obstacle::Full { .. } | Obstacle::Occupied(_)).then(|| name.clone());
        let text = crate::text::reason(obstacle.to_string());
        Self { text, is_transient: obstacle.is_transient(), awaiting_capacity }
    }
}

/// The number of instances that cannot be placed, and the first reason.
#[derive(Default)]
struct Waiting {
    instances: usize,
    reason: Option<Reason>,
}

impl Waiting {
    fn count(&mut self, reason: impl FnOnce() -> Reason) {
        self.instances += 1;
        self.reason.get_or_insert_with(reason);
    }
}

/// Chooses workers for the pending instances that may start now.
pub(crate) fn place(job: &mut Job, pass: &mut Pass<'_>) {
    let starting = job.instances.active().filter(|instance| instance.state() == InstanceState::Starting);
    let in_flight = starting.count();
    let slots = STARTS_IN_FLIGHT_MAX.saturating_sub(in_flight);
    job.instances.activate_first(Wait::Placement, slots);
    let pending = job.active_wanted(pass.nodes).filter(|instance| instance.state() == InstanceState::Pending);
    let pending: Vec<InstanceName> = pending.map(|instance| instance.record.instance.clone()).collect();
    if let Some(until) = pass.nodes.starts_delayed_until(pass.now).filter(|_| !pending.is_empty()) {
        return pass.wake(until);
    }
    let is_placing = in_flight + pending.len() + job.instances.waiting_for(Wait::Backoff) > 0;
    job.refusals.retain(|node| is_placing && pass.nodes.node(node).is_some());
    let mut waiting = Waiting::default();
    let (slots, is_unplaceable) = place_each(job, &pending, slots, &mut waiting, pass);
    let queued = job.instances.waiting_for(Wait::Placement);
    if is_unplaceable {
        waiting.instances += queued;
    } else {
        pass.is_unfinished |= slots > 0 && queued > 0;
    }
    job.refusals.next_retry(pass.now).into_iter().for_each(|at| pass.wake(at));
    report_waiting(job, waiting, pass);
}

/// Places up to `slots` of the `pending` instances. Returns the slots that are left, and whether no worker can take
/// any further instance of the current version.
fn place_each(
    job: &mut Job,
    pending: &[InstanceName],
    mut slots: usize,
    waiting: &mut Waiting,
    pass: &mut Pass<'_>,
) -> (usize, bool) {
    let needs_counts = !pending.is_empty() && slots > 0 && job.spec.count != Count::PerNode;
    let mut counts = if needs_counts { job.instances.live_counts() } else { InstanceCounts::new() };
    let mut is_unplaceable = false;
    let (mut has_freed_capacity, mut full) = (None, None);
    job.awaits_capacity = false;
    for name in pending {
        let Some(instance) = job.instances.get(name) else { continue };
        let is_freed =
            |_: &_| *has_freed_capacity.get_or_insert_with(|| job.placement.has_freed_capacity(pass.nodes));
        let early = instance.capacity_retry_from.filter(is_freed);
        let until = instance.wait_until.map(|until| early.map_or(until, |early| until.min(early)));
        if let Some(until) = until.filter(|until| *until > pass.now) {
            if instance.capacity_retry_from.is_some() {
                job.awaits_capacity = true;
                if let Some(full) = full.get_or_insert_with(|| missing_capacity(job, pass)) {
                    waiting.count(|| Reason::obstacle(name, full));
                }
                // Any worker can end this backoff early, so the instance gets no timer that would park it.
                pass.wake(until);
            } else if let Some(instance) = job.instances.get_mut(name) {
                instance.visit.wake(until);
            }
            continue;
        }
        if let Some(reason) = suspension(job, instance, pass) {
            waiting.count(|| reason);
            continue;
        }
        let is_current = job.stable_for(instance).is_none();
        let retainer = retainer(job, instance, pass);
        if is_unplaceable && is_current && retainer.is_none() || slots == 0 {
            waiting.instances += usize::from(is_unplaceable);
            if let Some(instance) = job.instances.get_mut(name) {
                instance.visit.is_queued = true;
            }
            continue;
        }
        job.placements += 1;
        match retainer.map_or_else(|| choose(job, name, instance, pass, &counts), Ok) {
            Ok(node) => {
                slots -= 1;
                *counts.entry(node.clone()).or_default() += 1;
                begin(job, name, node, pass);
            }
            Err(reason) => {
                // All numbered instances of one version have the same requirements.
                is_unplaceable |= is_current && matches!(name, InstanceName::Index(_));
                waiting.count(|| reason);
            }
        }
    }
    (slots, is_unplaceable)
}

/// Returns why an instance must not start on any worker.
fn suspension(job: &Job, instance: &Instance, pass: &Pass<'_>) -> Option<Reason> {
    if instance.record.replaces_lost && !pass.may_replace {
        let reason = "replacement is suspended: too many workers are lost, or there is no majority";
        return Some(Reason::transient(reason));
    }
    let text = crate::text::reason(job.blocked.get(&job.spec_of(instance).task_version)?.clone());
    Some(Reason { awaiting_capacity: Some(instance.record.instance.clone()), ..Reason::transient(text) })
}

/// Returns why an instance that a worker has refused must wait, if the reason still applies.
fn missing_capacity(job: &Job, pass: &Pass<'_>) -> Option<Obstacle> {
    let occupied = || job.placement.occupied(job.refusals.lacks_ports);
    job.placement.full(pass.nodes).or_else(|| (!job.refusals.is_empty()).then(occupied))
}

/// Returns the worker that retains the resources of the instance's last run, if workers are refusing the job and that
/// one may be tried. Its refusal of another instance says nothing about this one.
fn retainer(job: &Job, instance: &Instance, pass: &Pass<'_>) -> Option<NodeId> {
    let node = instance.last_worker().filter(|_| !job.refusals.is_empty())?;
    let is_due =
        !instance.has_tried_last_worker || job.refusals.contains(node) && job.refusals.allows(pass.now, node);
    let has_needs = || !job.spec_of(instance).requirements.needed().is_empty();
    (is_due && has_needs() && job.placement_of(instance).check(pass.nodes.node(node)?).is_ok())
        .then(|| node.clone())
}

/// Chooses the worker for an instance, or returns the reason why there is none.
fn choose(
    job: &Job,
    name: &InstanceName,
    instance: &Instance,
    pass: &Pass<'_>,
    counts: &InstanceCounts,
) -> Result<NodeId, Reason> {
    let (rules, refusals, now) = (job.placement_of(instance), &job.refusals, pass.now);
    let seed = hashed(pass.seed, job.spec.name.as_str()).wrapping_add(job.placements);
    let failing = instance.failing_workers();
    let place = |allowed: &dyn Fn(&NodeId) -> bool| {
        let among = |allowed| rules.place(pass.nodes, counts, instance.avoided.as_ref(), seed, allowed);
        if failing.is_empty() {
            return among(allowed);
        }

        let is_untried = |node: &NodeId| allowed(node) && !failing.contains(&node);
        rules
            .place(pass.nodes, counts, instance.avoided.as_ref(), seed, &is_untried)
            .or_else(|_| among(allowed))
    };
    let retry = |node: &NodeId| {
        rules.check(pass.nodes.node(node)?).ok()?;
        place(&|other| other == node).ok()
    };
    let occupied = || rules.occupied(refusals.lacks_ports);
    let chosen = match name {
        InstanceName::Index(_) if refusals.is_empty() => place(&|_| true),
        InstanceName::Index(_) => (refusals.due_holder(now).and_then(retry))
            .or_else(|| place(&|node| !refusals.contains(node)).ok())
            .or_else(|| refusals.due(now).find_map(retry))
            .ok_or_else(|| place(&|_| true).err().unwrap_or_else(occupied)),
        InstanceName::Node(node) => match pass.nodes.node(node) {
            Some(found) if !refusals.allows(now, node) => rules.check(found).and(Err(occupied())),
            Some(found) => rules.check(found).map(|()| node.clone()),
            None => return Err(Reason::transient(format!("worker {node} is unknown"))),
        },
    };
    chosen.map_err(|obstacle| Reason::obstacle(name, &obstacle))
}

fn begin(job: &mut Job, name: &InstanceName, node: NodeId, pass: &mut Pass<'_>) {
    let Some(generation) = pass.nodes.node(&node).map(|node| node.report.generation) else { return };
    let Some(version) = job.instances.get(name).map(|one| job.spec_of(one).task_version) else { return };
    let Some(instance) = job.instances.get_mut(name) else { return };
    pass.nodes.count_sent(&node);
    job.refusals.count_start(pass.now, &node);
    instance.has_tried_last_worker |= instance.last_worker() == Some(&node);
    instance.change.take_if(|change| *change == Change::Update);
    instance.is_verified &= instance.record.task_version == version;
    instance.record.clear_no_capacity();
    instance.record.place = Some(Place { node, generation, task: None });
    instance.record.task_version = version;
    (instance.is_start_sent, instance.wait_until, instance.capacity_retry_from) = (false, None, None);
    instance.catch_up();
    instance.transition(InstanceState::Starting, "a worker was chosen", &mut pass.context());
}

/// Emits a `Waiting` event if the number of waiting instances or their reason has changed.
fn report_waiting(job: &mut Job, waiting: Waiting, pass: &mut Pass<'_>) {
    let Some(Reason { text: reason, is_transient, awaiting_capacity }) = waiting.reason else {
        job.last_waiting_event = None;
        return;
    };
    if let Some((instances, last_reason, at)) = &job.last_waiting_event {
        let is_unchanged = *instances == waiting.instances && *last_reason == reason;
        if is_unchanged {
            return;
        }
        if pass.now < *at + WAITING_EVENT_INTERVAL {
            return pass.wake(*at + WAITING_EVENT_INTERVAL);
        }
    }
    job.last_waiting_event = Some((waiting.instances, reason.clone(), pass.now));
    if let Some(instance) = awaiting_capacity.and_then(|name| job.instances.get_mut(&name))
        && instance.record.mark_no_capacity(&reason)
    {
        instance.touch();
    }
    let name = job.spec.name.clone();
    pass.events.push(JobEvent::Waiting {
        job: name,
        instances: waiting.instances,
        reason,
        may_pass: is_transient,
    });
}

/// Repeats each start of the previous supervisor that has not reached its worker, if it is still wanted as it was.
fn resend(job: &mut Job, pass: &mut Pass<'_>) {
    let is_due = |one: &&Instance| {
        let is_current = one.record.task_version == job.spec.task_version && !one.record.replaces_lost;
        one.resend == Some(Resend::Due)
            && one.state() == InstanceState::Unknown
            && !one.has_task()
            && is_current
    };
    let due: Vec<_> =
        job.active_wanted(pass.nodes).filter(is_due).map(|one| one.record.instance.clone()).collect();
    for name in due {
        let Some(instance) = job.instances.get_mut(&name) else { continue };
        let Some(Place { node, generation, .. }) = instance.record.place.clone() else { continue };
        let (tag, class, body) = (instance.record.tag(), job.spec.class.clone(), job.spec.body.clone());
        if !pass.enqueue(|| Action::Start { tag, node, generation, class, body, stop_after: None }) {
            return;
        }
        instance.resend = Some(Resend::InFlight);
    }
}

/// Sends a start request for each instance whose new attempt has been durably recorded.
pub(crate) fn send(job: &mut Job, pass: &mut Pass<'_>) {
    let stop_after = job.spec.on_lost.stop_after();
    // No lease is granted to an attempt that is `Unknown`.
    if stop_after.is_none() {
        resend(job, pass);
    }
    let is_ready = |one: &&Instance| {
        one.state() == InstanceState::Starting && !one.is_start_sent && one.durable >= one.record.revision
    };
    let task_of = |one: &Instance| {
        let spec = job.spec_of(one);
        (one.record.instance.clone(), spec.task_version, spec.class.clone(), spec.body.clone())
    };
    let ready: Vec<_> = job.instances.active().filter(is_ready).map(task_of).collect();
    for (name, version, class, body) in ready {
        let Some(instance) = job.instances.get_mut(&name) else { continue };
        let record = &instance.record;
        let Some(place) = record.place.clone() else { continue };
        let obstacle = if record.replaces_lost && !pass.may_replace {
            Some("replacement is suspended: too many workers are lost, or there is no majority")
        } else {
            (record.task_version != version).then_some("the task version changed before the start")
        };
        if let Some(reason) = obstacle {
            instance.end_as_requested(InstanceState::Killed, reason, &mut pass.context());
            pass.is_unfinished = true;
            continue;
        }
        let tag = record.tag();
        let start =
            || Action::Start { tag, node: place.node, generation: place.generation, class, body, stop_after };
        if !pass.enqueue(start) {
            return;
        }
        (instance.is_start_sent, instance.start_sent_at) = (true, Some(pass.now));
    }
}
