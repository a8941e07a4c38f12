//! Handles attempts on lost workers. They become `Unknown`, and are later marked as lost if the job's policy
//! allows it.

use std::time::Instant;

use crate::instance::{Change, Instance};
use crate::job::Job;
use crate::policy::LostPolicy;
use crate::reconcile::{STOP_AFTER_MARGIN, Turn, UNSEEN_GRACE};
use crate::spec::JobSpec;
use crate::state::InstanceState;

/// The connection state of an attempt's worker.
enum Whereabouts {
    /// The worker is connected, in the same boot in which the attempt was last seen.
    Here,
    /// The worker is connected, but has restarted.
    Anew,
    /// The worker has been unreachable since this time.
    Away(Instant),
}

/// Updates every live instance according to the connection state of its worker.
pub(crate) fn judge(job: &mut Job, turn: &mut Turn<'_>) {
    let here: Vec<_> = job.sought.iter().filter(|node| is_connected(turn, node)).cloned().collect();
    for node in here {
        turn.nodes.need_listing(&node);
        job.sought.remove(&node);
    }
    for instance in job.instances.values_mut().filter(|instance| instance.state().is_live()) {
        let is_withdrawable = instance.state() == InstanceState::Starting && !instance.is_start_sent;
        match whereabouts(instance, turn) {
            Whereabouts::Here => doubt_here(instance, turn),
            Whereabouts::Anew | Whereabouts::Away(_) if is_withdrawable => {
                let reason = "its worker was lost before the start request was sent";
                instance.end_as_asked(InstanceState::Killed, reason, &mut turn.moment());
            }
            Whereabouts::Anew => {
                if matches!(instance.state(), InstanceState::Running | InstanceState::Stopping) {
                    instance.doubt(&mut turn.moment(), "its worker restarted");
                }
                doubt_here(instance, turn);
            }
            Whereabouts::Away(since) => {
                if matches!(instance.state(), InstanceState::Running | InstanceState::Stopping) {
                    instance.doubt(&mut turn.moment(), "its worker is lost");
                }
                // A new listing is requested when the worker returns.
                instance.doubt = None;
                if instance.node().is_some_and(|node| turn.nodes.node(node).is_some()) {
                    instance.change.take_if(|change| *change == Change::Move);
                }
                if give_up(instance, &job.spec, since, turn) {
                    job.sought.extend(instance.node().cloned());
                }
            }
        }
    }
}

fn is_connected(turn: &Turn<'_>, node: &phalanx_base::NodeId) -> bool {
    turn.nodes.node(node).is_some_and(|node| node.is_connected())
}

fn whereabouts(instance: &Instance, turn: &Turn<'_>) -> Whereabouts {
    // A live attempt always has a location, but records from other nodes are not trusted to.
    let Some(place) = &instance.record.place else { return Whereabouts::Away(instance.since + UNSEEN_GRACE) };
    match turn.nodes.node(&place.node) {
        None => Whereabouts::Away(instance.since + UNSEEN_GRACE),
        Some(node) if !node.is_connected() => Whereabouts::Away(node.lost_since.unwrap_or(instance.since)),
        Some(node) if node.report.generation == place.generation => Whereabouts::Here,
        Some(_) => Whereabouts::Anew,
    }
}

/// Requests a task listing from the connected worker of an `Unknown` attempt, once its backoff has passed.
fn doubt_here(instance: &mut Instance, turn: &mut Turn<'_>) {
    if instance.state() != InstanceState::Unknown || instance.doubt.is_some() {
        return;
    }
    if let Some(until) = instance.wait_until.filter(|until| turn.now < *until) {
        turn.wake(until);
    } else if let Some(node) = instance.node() {
        instance.doubt = Some(turn.nodes.need_listing(node));
    }
}

/// Marks an attempt as lost if its worker has been unreachable for long enough and replacement is allowed.
/// Returns whether it did.
fn give_up(instance: &mut Instance, spec: &JobSpec, since: Instant, turn: &mut Turn<'_>) -> bool {
    if instance.state() != InstanceState::Unknown {
        return false;
    }
    let is_revoked = instance.node().is_some_and(|node| turn.nodes.is_revoked(node));
    let (at, reason) = match spec.on_lost {
        LostPolicy::Keep | LostPolicy::Replace { .. } if is_revoked => (turn.now, "its worker was revoked"),
        LostPolicy::Keep => return false,
        // A task of an unknown version may have been started without `stop-after`.
        LostPolicy::StopAfter(_) if instance.record.task_version == 0 && !is_revoked => return false,
        LostPolicy::StopAfter(after) => {
            // A supervisor that was suspended may have missed the worker's return, so count only from when it
            // took over the instance.
            let since = since.max(instance.since);
            (since + after + STOP_AFTER_MARGIN, "its worker is lost and stops the task on its own")
        }
        LostPolicy::Replace { lost_after } => (since + lost_after, "its worker has been lost for too long"),
    };
    if turn.now < at {
        turn.wake(at);
        return false;
    }
    if turn.may_replace {
        // The cluster can never stop a task on a revoked worker, so the record does not wait for that.
        instance.lose(!is_revoked, reason, &mut turn.moment());
    }
    turn.may_replace
}
