//! Conversions from the library's types to the protocol's types.

use phalanx::{
    ClassId, ClusterEvent, JobEvent, JobName, JobStatus, Liveness as Lived, MemberEvent, NumberedEvent,
    TaskEnding,
};
use phalanx_base::RosterState;

use crate::{EventKind, Liveness, MemberState, TaskTold, ToldEvent};

/// Formats a job class as `name/version`.
#[cfg_attr(not(feature = "json"), expect(unreachable_pub, reason = "only the operations export it"))]
pub fn class(class: &ClassId) -> String {
    format!("{}/{}", class.name, class.version)
}

pub(crate) fn liveness(liveness: Lived) -> Liveness {
    match liveness {
        Lived::Alive => Liveness::Alive,
        Lived::Suspect => Liveness::Suspect,
        Lived::Down => Liveness::Down,
        Lived::Left => Liveness::Left,
    }
}

pub(crate) fn member_state(state: RosterState) -> MemberState {
    match state {
        RosterState::Joining => MemberState::Joining,
        RosterState::Active => MemberState::Active,
        RosterState::Draining => MemberState::Draining,
        RosterState::Gone => MemberState::Gone,
    }
}

/// Converts a cluster event. For a stopped task, `exit_status` from its worker takes precedence over the
/// event's own summary.
pub(crate) fn event(event: NumberedEvent, exit_status: Option<TaskEnding>) -> ToldEvent {
    let NumberedEvent { number, unix_ms, event } = event;
    let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
    let kind = match event {
        ClusterEvent::Member(event) => member_event(event),
        ClusterEvent::Worker { worker, status, hosted } => EventKind::Worker { node: worker, status, hosted },
        ClusterEvent::Labelled { worker } => EventKind::Labelled { node: worker },
        ClusterEvent::Redelivered { count } => EventKind::Redelivered { count },
        ClusterEvent::MassFailure { lost, known } => {
            EventKind::MassFailure { lost: count(lost), known: count(known) }
        }
        ClusterEvent::MassFailureEnded => EventKind::MassFailureEnded,
        ClusterEvent::Job(event) => job_event(event),
        ClusterEvent::User { from, name, payload } => EventKind::User { from, name, payload },
        ClusterEvent::Missed { count } => EventKind::Missed { count },
        ClusterEvent::Gap { after } => EventKind::Gap { after },
        ClusterEvent::PartitionSuspected { away } => EventKind::PartitionSuspected { away },
        ClusterEvent::PartitionEnded => EventKind::PartitionEnded,
        ClusterEvent::TaskStarted { worker, task, class: class_id, instance } => {
            EventKind::TaskStarted(TaskTold {
                node: worker,
                task: task.to_string(),
                class: class(&class_id),
                instance,
            })
        }
        ClusterEvent::TaskStopped { worker, task, class: class_id, instance, end } => {
            EventKind::TaskStopped {
                task: TaskTold { node: worker, task: task.to_string(), class: class(&class_id), instance },
                state: exit_status.as_ref().map_or(end.state(), |exit_status| exit_status.state),
                reason: exit_status.map_or_else(|| end.to_string(), |exit_status| exit_status.words),
            }
        }
    };
    ToldEvent { number, unix_ms, kind }
}

fn member_event(event: MemberEvent) -> EventKind {
    match event {
        MemberEvent::Joined(member) => EventKind::Joined { node: member.boot, address: member.address },
        MemberEvent::Up(node) => EventKind::Up(node),
        MemberEvent::Suspect(node) => EventKind::Suspect(node),
        MemberEvent::Down(node) => EventKind::Down(node),
        MemberEvent::Left(node) => EventKind::Left(node),
        MemberEvent::Removed(node) => EventKind::Removed(node),
        MemberEvent::Expelled => EventKind::Expelled,
        MemberEvent::PartitionOccurred => EventKind::PartitionOccurred,
        MemberEvent::PartitionHealed => EventKind::PartitionHealed,
        MemberEvent::Updated(version) => EventKind::RosterUpdated { version: version.0 },
        MemberEvent::Missed(count) => EventKind::Missed { count },
    }
}

fn job_event(event: JobEvent) -> EventKind {
    let job_level = |job: &JobName, what: &str, reason: String| EventKind::Job {
        job: job.to_string(),
        attempt: None,
        node: None,
        what: what.to_owned(),
        reason,
    };
    match event {
        JobEvent::InstanceChanged { tag, to, node, reason, .. } => EventKind::Job {
            job: tag.job.to_string(),
            attempt: Some(tag.to_string()),
            node,
            what: to.to_string(),
            reason,
        },
        JobEvent::JobChanged { job, status } => job_level(&job, job_status(status), String::new()),
        JobEvent::Waiting { job, instances, reason, .. } => {
            let noun = if instances == 1 { "instance" } else { "instances" };
            job_level(&job, "waiting", format!("{instances} {noun} cannot be placed; {reason}"))
        }
        JobEvent::RolloutStarted { job, task_version } => {
            job_level(&job, "rollout-started", format!("version {task_version}"))
        }
        JobEvent::RolloutProgressed { job, outdated } => {
            job_level(&job, "rollout-progressed", format!("instances still on an older version: {outdated}"))
        }
        JobEvent::RolloutPaused { job, reason } => job_level(&job, "rollout-paused", reason),
        JobEvent::RolloutComplete { job, task_version } => {
            job_level(&job, "rollout-complete", format!("version {task_version}"))
        }
        JobEvent::JobRemoved { job } => job_level(&job, "removed", String::new()),
        JobEvent::Missed { count } => EventKind::Missed { count },
    }
}

/// Returns the keyword that represents a job status in events.
fn job_status(status: JobStatus) -> &'static str {
    match status {
        JobStatus::Placing => "placing",
        JobStatus::Placed => "placed",
        JobStatus::Degraded => "degraded",
        JobStatus::Complete => "complete",
        JobStatus::Stopped => "stopped",
    }
}
