//! The resources of jobs that count toward their owners' usage and quotas.

use phalanx_batch::BatchError;
use phalanx_batch::internal::{JobDemand, JobReservation};
use phalanx_node_core::internal::{Records, Write};
use phalanx_supervision::{Count, InstanceState, JobSpec};

use super::records::{self, StoredJob};

fn live_instances(records: &Records, spec: &JobSpec) -> u32 {
    records::instances(records, &spec.name).iter().filter(|it| it.state.is_live()).count() as u32
}

/// Returns the resources of each job that has an owner and needs.
pub(super) fn reservations(records: &Records) -> Vec<JobReservation> {
    let reservation = |job: StoredJob| {
        let needs = Some(job.spec().requirements.needed()).filter(|needs| !needs.is_empty())?;
        let (owner, instances) = (job.spec().owner()?, records::instances(records, &job.spec().name));
        let count = |is: fn(InstanceState) -> bool| instances.iter().filter(|it| is(it.state)).count() as u32;
        let (live, succeeded) = (count(InstanceState::is_live), count(|it| it == InstanceState::Succeeded));
        let wanted = if let StoredJob::Job(spec) = &job { demand(spec).count.unwrap_or(0) } else { 0 };
        Some(JobReservation { owner, needs, live, expected: live.max(wanted.saturating_sub(succeeded)) })
    };
    records::jobs(records).filter_map(reservation).collect()
}

fn demand(spec: &JobSpec) -> JobDemand {
    let count = match spec.count {
        _ if spec.stopped => Some(0),
        Count::Exactly(count) => Some(count),
        Count::PerNode => None,
    };
    JobDemand { needs: spec.requirements.needed(), count }
}

/// Extends the `write` that replaces `previous` with `spec`, unless that would exceed the owner's quota.
pub(super) fn admit(
    records: &Records,
    previous: Option<&JobSpec>,
    spec: &JobSpec,
    write: Write,
) -> Result<Write, BatchError> {
    let Some(owner) = spec.owner() else { return Ok(write) };
    let is_owned = |it: &JobSpec| it.owner().as_ref() == Some(&owner);
    let other = |job| match job {
        StoredJob::Job(it) if it.name != spec.name && is_owned(&it) => {
            let JobDemand { needs, count } = demand(&it);
            Some(JobDemand { needs, count: count.or_else(|| Some(live_instances(records, &it))) })
        }
        _ => None,
    };
    let previous = previous.filter(|it| is_owned(it)).map(demand);
    demand(spec).admit(
        records,
        &owner,
        previous.as_ref(),
        || records::jobs(records).filter_map(other).collect(),
        write,
    )
}
