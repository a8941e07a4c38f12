//! Creates and removes instances to match the job's spec.

use crate::action::Action;
use crate::instance::Instance;
use crate::job::{Fate, Job};
use crate::name::InstanceName;
use crate::reconcile::Turn;
use crate::spec::Count;
use crate::state::InstanceState;

/// Stops the instances that should not run, highest index first. Deletes an unwanted instance once none of
/// its attempts can still be running.
pub(crate) fn dismiss(job: &mut Job, turn: &mut Turn<'_>) {
    let names: Vec<InstanceName> = job.instances.keys().rev().cloned().collect();
    for name in names {
        let fate = job.fate(&name, turn.nodes);
        let Some(instance) = job.instances.get_mut(&name).filter(|_| fate != Fate::Run) else { continue };
        let reason = match (fate, job.is_removed) {
            (Fate::Rest, _) if job.spec.stopped => "the job is stopped",
            (Fate::Rest, _) => "its worker accepts no tasks",
            (_, true) => "the job was removed",
            _ => "the instance is no longer needed",
        };
        end(instance, fate, reason, turn);
        if fate == Fate::Go && instance.is_over() && !job.strays.has(&name) {
            let was_recorded = instance.sent > 0;
            if !was_recorded || turn.act(|| Action::Forget(Box::new(instance.record.clone()))) {
                *turn.last_revision = instance.record.revision.max(*turn.last_revision);
                job.instances.remove(&name);
                turn.room += 1;
            }
        }
    }
}

fn end(instance: &mut Instance, fate: Fate, reason: &str, turn: &mut Turn<'_>) {
    instance.change = None;
    match instance.state() {
        InstanceState::Running => {
            instance.go(InstanceState::Stopping, reason, &mut turn.moment());
        }
        InstanceState::Starting if !instance.is_start_sent => {
            instance.end_as_asked(InstanceState::Killed, reason, &mut turn.moment());
        }
        InstanceState::Pending if fate == Fate::Rest => {
            instance.end_as_asked(InstanceState::Killed, reason, &mut turn.moment());
        }
        _ => {}
    }
}

/// Creates the instances that the job is missing.
pub(crate) fn create(job: &mut Job, turn: &mut Turn<'_>) {
    if job.is_removed || job.spec.stopped {
        return;
    }
    let missing: Vec<InstanceName> = match job.spec.count {
        Count::Exactly(count) => {
            let names = (0..count).map(InstanceName::Index);
            names.filter(|name| !job.instances.contains_key(name)).take(turn.room).collect()
        }
        Count::PerNode => {
            let fit = turn
                .nodes
                .iter()
                .filter(|(_, node)| node.status().takes_tasks() && job.placing.matches(node));
            let names = fit.map(|(node, _)| InstanceName::Node(node.clone()));
            names.filter(|name| !job.instances.contains_key(name)).take(turn.room).collect()
        }
    };
    turn.room -= missing.len();
    for name in missing {
        let instance = Instance::new(job.spec.name.clone(), name.clone(), *turn.last_revision, turn.now);
        job.instances.insert(name, instance);
    }
}

/// Begins the next attempt of each instance that has ended and should run again.
pub(crate) fn succeed(job: &mut Job, turn: &mut Turn<'_>) {
    let ended = job.wanted(turn.nodes).filter(|instance| instance.record.has_successor(&job.spec));
    let next: Vec<(InstanceName, bool)> =
        ended.map(|instance| (instance.record.instance.clone(), job.restarts_in_stable(instance))).collect();
    for (name, keeps_version) in next {
        let Some(instance) = job.instances.get_mut(&name) else { continue };
        instance.begin_next();
        if instance.record.task_version < job.spec.task_version && !keeps_version {
            instance.set_task_version(0);
        }
    }
}
