//! The operator of the Raft group, who begins and ends the eras and recovers a group without a majority.

use std::sync::Arc;
use std::time::Duration;

use phalanx::{StateMode, StateStatus};
use phalanx_base::Role;
use tokio::time::{sleep, timeout};

use super::StateWorkload;
use crate::cluster::Cluster;
use crate::prober::POLL_INTERVAL;
use crate::sampler::disagreement;
use crate::world::World;

/// The number of voters in an intact group, and of empty disks on which a new quorum group can form.
const VOTERS_MIN: usize = 3;

/// How long the group must look intact. A leader that cannot commit its change of voters steps down sooner.
const INTACT_FOR: Duration = Duration::from_secs(3);

/// How long the connected control nodes must be without a leader before the operator recovers the group.
const RECOVER_AFTER: Duration = Duration::from_secs(10);

/// The time limit of a recovery, whose node may be paused meanwhile.
const RECOVER_TIMEOUT: Duration = Duration::from_secs(10);

/// The numbers of the events at control nodes that can cost the group its majority for good.
#[derive(Debug, Clone, Copy, Default)]
struct Losses {
    disks: usize,
    /// Graceful stops, at which the group may shrink to one voter.
    leaves: usize,
}

impl Losses {
    fn so_far(world: &World) -> Self {
        let controls = || world.machines.values().filter(|machine| machine.role == Role::Control);
        Self {
            disks: controls().map(|machine| machine.lost_disks()).sum(),
            leaves: controls().map(|machine| machine.leaves()).sum(),
        }
    }

    /// Returns whether a majority of the voters may have lost their disks. `intact` has the losses at the time
    /// when the group last had three voters, if it ever had.
    fn may_include_majority(self, intact: Option<Self>) -> bool {
        let may_have_one_voter = intact.is_none_or(|intact| self.leaves > intact.leaves);
        self.disks - intact.unwrap_or_default().disks >= if may_have_one_voter { 1 } else { 2 }
    }
}

#[derive(Default)]
pub(super) struct Eras {
    /// The number of the latest era.
    number: u64,
    is_ended_by_recovery: bool,
    /// The losses at the time when the group was last intact.
    intact: Option<Losses>,
}

impl Eras {
    /// Returns the number of the current era, or `None` between two eras.
    pub(super) fn current(&self, world: &World) -> Option<u64> {
        let lost_disks = Losses::so_far(world).disks - self.intact?.disks;
        (!self.is_ended_by_recovery && lost_disks < VOTERS_MIN).then_some(self.number)
    }

    fn confirm_intact(&mut self, world: &World, losses: Losses) {
        if self.current(world).is_none() {
            self.number += 1;
        }
        (self.is_ended_by_recovery, self.intact) = (false, Some(losses));
    }
}

/// Returns the status of every control node, or the name of one that is down, stopping or paused.
fn statuses(world: &World) -> Result<Vec<StateStatus>, &str> {
    for (name, machine) in world.machines.iter().filter(|(_, machine)| machine.role == Role::Control) {
        if machine.is_held() || !world.process(name).is_some_and(|process| process.gate.is_running()) {
            return Err(name);
        }
    }
    Ok(world.controls().iter().map(|(_, control)| control.consensus().local_status()).collect())
}

/// Checks that all control nodes follow one leader in quorum mode, and reach all of at least three voters.
pub(super) fn check_intact(world: &World) -> Result<(), String> {
    let statuses = statuses(world).map_err(|name| format!("{name} is not running"))?;
    let is_intact = |status: &StateStatus| {
        status.mode == StateMode::Quorum
            && status.leader.is_some()
            && status.leader == statuses[0].leader
            && status.members.iter().filter(|member| member.is_voter).count() >= VOTERS_MIN
            && status.unreachable_voters().is_empty()
    };
    match statuses.iter().all(is_intact) {
        true => Ok(()),
        false => Err(format!("the control nodes have no common leader with three voters: {statuses:?}")),
    }
}

/// Returns whether a control node is in a single-voter group. Merging that group may void all locks.
pub(super) fn is_forked(world: &World) -> bool {
    let controls = world.controls();
    controls.iter().any(|(_, control)| control.consensus().local_status().mode == StateMode::SingleVoter)
}

/// Returns whether lost disks are the only explanation for a missing leader. A group that stalls for another
/// reason has a bug, which a recovery would hide.
fn needs_recovery(world: &World, intact: Option<Losses>) -> bool {
    let is_leaderless = |status: &StateStatus| status.leader.is_none() && status.storage_error.is_none();
    Losses::so_far(world).may_include_majority(intact)
        && statuses(world).is_ok_and(|statuses| statuses.iter().all(is_leaderless))
        && disagreement(world).is_none()
}

/// Watches the group for as long as the simulation runs.
pub(super) async fn operate(cluster: Cluster, workload: Arc<StateWorkload>) {
    let world = &cluster.world;
    let (mut intact_since, mut stalled_since) = (None, None);
    loop {
        sleep(POLL_INTERVAL).await;
        let now = cluster.elapsed();
        if is_forked(world) {
            workload.records().lock.excuse_holders();
        }

        intact_since = check_intact(world).ok().and(intact_since.or(Some((now, Losses::so_far(world)))));
        if let Some((_, losses)) = intact_since.take_if(|(since, _)| now >= *since + INTACT_FOR) {
            workload.records().eras.confirm_intact(world, losses);
        }

        let intact = workload.records().eras.intact;
        stalled_since = needs_recovery(world, intact).then(|| stalled_since.unwrap_or(now));
        if stalled_since.take_if(|since| now >= *since + RECOVER_AFTER).is_some() {
            workload.records().eras.is_ended_by_recovery = true;
            let outcome = timeout(RECOVER_TIMEOUT, cluster.any_control().consensus().recover()).await;
            world.trace.add(cluster.elapsed(), format_args!("cluster state recovery: {outcome:?}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_lost_disk_justifies_a_recovery_only_if_the_group_may_have_one_voter() {
        let intact = Some(Losses { disks: 4, leaves: 2 });
        assert!(!Losses { disks: 4, leaves: 9 }.may_include_majority(intact));
        assert!(!Losses { disks: 5, leaves: 2 }.may_include_majority(intact));
        assert!(Losses { disks: 5, leaves: 3 }.may_include_majority(intact));
        assert!(Losses { disks: 6, leaves: 2 }.may_include_majority(intact));
        assert!(!Losses { disks: 0, leaves: 0 }.may_include_majority(None));
        assert!(Losses { disks: 1, leaves: 0 }.may_include_majority(None));
    }
}
