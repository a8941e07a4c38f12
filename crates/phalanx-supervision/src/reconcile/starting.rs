//! Starts pending instances: chooses a worker, persists the choice, and only then sends the start request.

use phalanx_base::NodeId;

use crate::action::Action;
use crate::backoff::hashed;
use crate::event::JobEvent;
use crate::instance::{Change, Instance};
use crate::job::Job;
use crate::name::InstanceName;
use crate::placing::{Crowd, Obstacle};
use crate::reconcile::{STARTS_IN_FLIGHT_MAX, Turn};
use crate::record::Place;
use crate::state::InstanceState;

/// The minimum interval between `Waiting` events for one job.
const EXPLAIN_PAUSE: std::time::Duration = std::time::Duration::from_secs(5);

/// The reason why an instance cannot be placed.
struct Reason {
    words: String,
    may_pass: bool,
    /// The instance that waits for capacity, if that is the reason.
    for_room: Option<InstanceName>,
}

impl Reason {
    fn passing(words: impl Into<String>) -> Self {
        Self { words: words.into(), may_pass: true, for_room: None }
    }

    fn obstacle(name: &InstanceName, obstacle: &Obstacle) -> Self {
        let for_room = matches!(obstacle, Obstacle::Full { .. }).then(|| name.clone());
        let words = crate::text::reason(obstacle.to_string());
        Self { words, may_pass: obstacle.may_pass(), for_room }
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
pub(crate) fn place(job: &mut Job, turn: &mut Turn<'_>) {
    let pending = job.wanted(turn.nodes).filter(|instance| instance.state() == InstanceState::Pending);
    let pending: Vec<InstanceName> = pending.map(|instance| instance.record.instance.clone()).collect();
    if let Some(until) = turn.nodes.listens(turn.now).filter(|_| !pending.is_empty()) {
        return turn.wake(until);
    }
    let mut waiting = Waiting::default();
    let starting = job.instances.values().filter(|instance| instance.state() == InstanceState::Starting);
    let mut in_flight = starting.count();
    let mut crowd = if pending.is_empty() { Crowd::new() } else { crowd(job) };
    let mut is_hopeless = false;
    let (mut has_room_again, mut full) = (None, None);
    job.awaits_room = false;
    for name in pending {
        let Some(instance) = job.instances.get(&name) else { continue };
        if let Some(mut until) = instance.wait_until {
            if let Some(from) = instance.room_from
                && *has_room_again.get_or_insert_with(|| job.placing.has_room_again(turn.nodes))
            {
                until = until.min(from);
            }
            if until > turn.now {
                if instance.room_from.is_some() {
                    job.awaits_room = true;
                    if let Some(full) = full.get_or_insert_with(|| job.placing.full(turn.nodes)) {
                        waiting.count(|| Reason::obstacle(&name, full));
                    }
                }
                turn.wake(until);
                continue;
            }
        }
        if instance.record.replaces_lost && !turn.may_replace {
            waiting.count(|| {
                Reason::passing(
                    "replacement is suspended: too many workers are lost, or there is no majority",
                )
            });
            continue;
        }
        let is_current = job.stable_for(instance).is_none();
        if is_hopeless && is_current || in_flight >= STARTS_IN_FLIGHT_MAX {
            waiting.instances += usize::from(is_hopeless);
            continue;
        }
        job.draws += 1;
        match choose(job, &name, instance, turn, &crowd) {
            Ok(node) => {
                in_flight += 1;
                *crowd.entry(node.clone()).or_default() += 1;
                begin(job, &name, node, turn);
            }
            Err(reason) => {
                // All numbered instances of one version have the same requirements.
                is_hopeless |= is_current && matches!(name, InstanceName::Index(_));
                waiting.count(|| reason);
            }
        }
    }
    explain(job, waiting, turn);
}

/// Chooses the worker for an instance, or returns the reason why there is none.
fn choose(
    job: &Job,
    name: &InstanceName,
    instance: &Instance,
    turn: &Turn<'_>,
    crowd: &Crowd,
) -> Result<NodeId, Reason> {
    let chosen = match name {
        InstanceName::Index(_) => {
            let seed = hashed(turn.seed, job.spec.name.as_str()).wrapping_add(job.draws);
            job.placing_of(instance).place(turn.nodes, crowd, instance.avoided.as_ref(), seed)
        }
        InstanceName::Node(node) => match turn.nodes.node(node) {
            Some(found) => job.placing_of(instance).check(found).map(|()| node.clone()),
            None => return Err(Reason::passing(format!("worker {node} is unknown"))),
        },
    };
    chosen.map_err(|obstacle| Reason::obstacle(name, &obstacle))
}

fn crowd(job: &Job) -> Crowd {
    let mut crowd = Crowd::new();
    for node in job.instances.values().filter(|one| one.state().is_live()).filter_map(Instance::node) {
        *crowd.entry(node.clone()).or_default() += 1;
    }
    crowd
}

fn begin(job: &mut Job, name: &InstanceName, node: NodeId, turn: &mut Turn<'_>) {
    let Some(generation) = turn.nodes.node(&node).map(|node| node.report.generation) else { return };
    let Some(version) = job.instances.get(name).map(|one| job.spec_of(one).task_version) else { return };
    let Some(instance) = job.instances.get_mut(name) else { return };
    turn.nodes.count_sent(&node);
    instance.change.take_if(|change| *change == Change::Update);
    instance.is_proven &= instance.record.task_version == version;
    instance.record.forget_no_room();
    instance.record.place = Some(Place { node, generation, task: None });
    instance.record.task_version = version;
    (instance.is_start_sent, instance.wait_until, instance.room_from) = (false, None, None);
    instance.catch_up();
    instance.go(InstanceState::Starting, "a worker was chosen", &mut turn.moment());
}

/// Emits a `Waiting` event if the number of waiting instances or their reason has changed.
fn explain(job: &mut Job, waiting: Waiting, turn: &mut Turn<'_>) {
    let Some(Reason { words: reason, may_pass, for_room }) = waiting.reason else {
        job.explained = None;
        return;
    };
    if let Some((instances, said, at)) = &job.explained {
        let is_said = *instances == waiting.instances && *said == reason;
        if is_said {
            return;
        }
        if turn.now < *at + EXPLAIN_PAUSE {
            return turn.wake(*at + EXPLAIN_PAUSE);
        }
    }
    job.explained = Some((waiting.instances, reason.clone(), turn.now));
    if let Some(instance) = for_room.and_then(|name| job.instances.get_mut(&name))
        && instance.record.note_no_room(&reason)
    {
        instance.touch();
    }
    let name = job.spec.name.clone();
    turn.events.push(JobEvent::Waiting { job: name, instances: waiting.instances, reason, may_pass });
}

/// Sends the start requests of the attempts whose records are durable.
pub(crate) fn send(job: &mut Job, turn: &mut Turn<'_>) {
    let stop_after = job.spec.on_lost.stop_after();
    let is_ready = |one: &&Instance| {
        one.state() == InstanceState::Starting && !one.is_start_sent && one.durable >= one.record.revision
    };
    let task_of = |one: &Instance| {
        let spec = job.spec_of(one);
        (one.record.instance.clone(), spec.task_version, spec.class.clone(), spec.body.clone())
    };
    let ready: Vec<_> = job.instances.values().filter(is_ready).map(task_of).collect();
    for (name, version, class, body) in ready {
        let Some(instance) = job.instances.get_mut(&name) else { continue };
        let record = &instance.record;
        let Some(place) = record.place.clone() else { continue };
        let obstacle = if record.replaces_lost && !turn.may_replace {
            Some("replacement is suspended: too many workers are lost, or there is no majority")
        } else {
            (record.task_version != version).then_some("the task version changed before the start")
        };
        if let Some(reason) = obstacle {
            instance.end_as_asked(InstanceState::Killed, reason, &mut turn.moment());
            turn.is_unfinished = true;
            continue;
        }
        let tag = record.tag();
        let start =
            || Action::Start { tag, node: place.node, generation: place.generation, class, body, stop_after };
        if !turn.act(start) {
            return;
        }
        (instance.is_start_sent, instance.start_sent_at) = (true, Some(turn.now));
    }
}
