//! Sends stop requests, and repeats them until the task's end is reported.

use crate::action::Action;
use crate::job::Job;
use crate::name::Tag;
use crate::reconcile::{STOP_REPEAT, Turn};
use crate::state::InstanceState;

/// Sends the stop requests that are due, to `Stopping` instances and to orphan tasks.
pub(crate) fn send(job: &mut Job, turn: &mut Turn<'_>) {
    let grace = job.spec.stop_grace;
    let repeat = grace + STOP_REPEAT;
    for instance in job.instances.values_mut().filter(|one| one.state() == InstanceState::Stopping) {
        let Some(at) = instance.stop_at else { continue };
        if at > turn.now {
            turn.wake(at);
            continue;
        }
        let Some(place) = instance.record.place.clone() else { continue };
        let tag = instance.record.tag();
        let Some(task) = place.task else { continue };
        if instance.stops > 0 {
            // The task's end may have been missed, so list the worker's tasks.
            instance.doubt = Some(turn.nodes.need_listing(&place.node));
        }
        let node = place.node;
        if !turn.act(|| Action::Stop { tag, node, task, grace }) {
            return;
        }
        instance.stops = instance.stops.saturating_add(1);
        instance.stop_at = Some(turn.now + repeat);
        turn.wake(turn.now + repeat);
    }
    let set_aside = job.set_asides(turn.nodes, turn.now);
    set_aside.values().flatten().copied().for_each(|until| turn.wake(until));
    for (name, stray) in job.strays.iter_mut() {
        if set_aside.contains_key(name) {
            continue;
        }
        let (instance, attempt, node) = name;
        if !turn.nodes.node(node).is_some_and(|node| node.is_connected()) {
            continue;
        }
        if stray.stop_at > turn.now {
            turn.wake(stray.stop_at);
            continue;
        }
        let tag = Tag { job: job.spec.name.clone(), instance: instance.clone(), attempt: *attempt };
        let (node, task) = (node.clone(), stray.task.clone());
        if !turn.act(|| Action::Stop { tag, node, task, grace }) {
            return;
        }
        (stray.stop_at, stray.is_told) = (turn.now + repeat, true);
        turn.wake(stray.stop_at);
    }
}
