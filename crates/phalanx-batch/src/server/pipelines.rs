//! The parts of a status that only pipelines and their steps have.

use phalanx_jobs::items::Cause;

use crate::catalog::Group;
use crate::model::entry::{Entry, Halt};
use crate::model::{
    Activity, BatchState, FailureGroup, PAGE_BYTES_MAX, Spec, Status, WaitReason, encoded_len,
};

/// Returns the failure of a step to which the upstream results cannot be passed, or of a batch that cannot succeed.
pub(super) fn halt_failure(entry: &Entry) -> Option<FailureGroup> {
    let message = "the results of an earlier step cannot be read, or this step's items cannot be stored; \
                   see the control nodes' logs and `phalanx doctor`, then retry";
    let halt = (entry.gate.halt == Some(Halt::Storage)).then(|| (Cause::Storage, message.to_owned()));
    entry.permanent_failure().or(halt).map(|(cause, message)| FailureGroup {
        cause,
        count: 0,
        examples: Vec::new(),
        message,
    })
}

/// Returns why a batch or step has not started.
pub(super) fn wait_reason(entry: &Entry) -> WaitReason {
    let obstacle = entry.publication.as_ref().and_then(|it| it.obstacle.as_ref());
    let text = match (&entry.header.spec.step, obstacle) {
        (Some(step), _) if !entry.awaits_listing() => {
            format!("The step starts after {}.", step.after.join(", "))
        }
        (_, None) => "A worker is checking and listing the buckets.".to_owned(),
        (_, Some(obstacle)) => {
            return WaitReason {
                text: format!("The buckets cannot be checked: {obstacle}."),
                is_stalled: true,
            };
        }
    };
    WaitReason { text, is_stalled: false }
}

/// Returns why a batch with a publisher has not ended: an obstacle, or else the files that remain after its last item.
pub(super) fn publication_reason(entry: &Entry) -> Option<WaitReason> {
    match &entry.publication.as_ref()?.obstacle {
        Some(obstacle) => {
            Some(WaitReason { text: format!("The results cannot be saved: {obstacle}."), is_stalled: true })
        }
        None => entry
            .ending()
            .map(|_| WaitReason { text: "The results are being saved.".to_owned(), is_stalled: false }),
    }
}

/// Returns the status of a pipeline, given those of its steps.
pub(super) fn combine(group: &Group, mut steps: Vec<Status>) -> Status {
    let share = PAGE_BYTES_MAX / steps.len();
    let (state, first) = (group.state(), &steps[0]);
    let mut sum = Status {
        id: group.id,
        spec: Spec::new(group.name().to_owned(), first.spec.class.clone()),
        owner: first.owner.clone(),
        state,
        is_open: false,
        items: 0,
        round: group.round(),
        totals: Default::default(),
        pages: 0,
        created_ms: first.created_ms,
        finished_ms: state.is_finished().then(|| group.changed_ms()),
        activity: activity(&steps),
        is_stale: first.is_stale,
        steps: Vec::new(),
    };
    for step in &mut steps {
        sum.is_open |= step.is_open;
        sum.items += step.items;
        sum.totals.succeeded += step.totals.succeeded;
        sum.totals.add_cached(step.totals.cached());
        sum.totals.failed += step.totals.failed;
        sum.totals.retried += step.totals.retried;
        sum.totals.busy_us = sum.totals.busy_us.saturating_add(step.totals.busy_us);
        step.spec.abridge();
        // All steps must fit into one response. The step's own status has the details.
        if encoded_len(step) > share {
            step.spec.columns.clear();
            step.spec.fields = Default::default();
            step.totals.failures.truncate(2);
        }
        if encoded_len(step) > share {
            step.activity = None;
        }
    }
    Status { steps, ..sum }
}

/// Adds up the activities of the unfinished steps. Returns `None` if one of them is unknown.
fn activity(steps: &[Status]) -> Option<Activity> {
    let mut sum: Option<Activity> = None;
    for step in steps.iter().filter(|step| !step.state.is_finished()) {
        let (mut part, name) = (step.activity.clone()?, &step.spec.step.as_ref()?.name);
        part.waiting.retain(|reason| step.state != BatchState::Waiting || reason.is_stalled);
        part.waiting.truncate(2);
        part.waiting.iter_mut().for_each(|reason| reason.text = format!("Step {name}: {}", reason.text));
        let Some(sum) = &mut sum else {
            sum = Some(part);
            continue;
        };
        if !part.awaited_workers().is_empty() {
            _ = sum.fields.set(&crate::model::options::AwaitedWorkers(part.awaited_workers()));
        }
        if part.is_held() {
            // A marker always fits.
            _ = sum.fields.set(&crate::model::options::Held);
        }
        if part.is_saving_blocked() {
            _ = sum.fields.set(&crate::model::options::SavingBlocked);
        }
        if part.is_at_quota() {
            _ = sum.fields.set(&crate::model::options::AtQuota);
        }
        part.running.into_iter().for_each(|(worker, count)| *sum.running.entry(worker).or_default() += count);
        sum.waiting.extend(part.waiting);
        sum.items_per_second += part.items_per_second;
        sum.unplaced += part.unplaced;
    }
    sum
}
