//! The operator of the Raft group, who recovers it after it has lost its majority, and the times at which its
//! guarantees hold.
//!
//! An *era* begins when the group has had three voters for a while, and ends when its state may rightly be lost: at
//! a recovery, or when enough disks are gone to form a new group. A *period* is a part of an era without a
//! single-voter group, whose merge can replace records and void claims.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use phalanx::{StateMode, StateStatus};
use phalanx_base::Role;
use tokio::time::{sleep, timeout};

use super::POLL_INTERVAL;
use crate::cluster::Cluster;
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

/// The operator's knowledge of the group.
#[derive(Default)]
pub(crate) struct Group(Mutex<Eras>);

#[derive(Default)]
struct Eras {
    /// The numbers of the latest era and period.
    era: u64,
    period: u64,
    is_ended_by_recovery: bool,
    has_forked: bool,
    /// The losses at the time when the group was last intact.
    intact: Option<Losses>,
    recovered_at: Duration,
}

impl Group {
    fn eras(&self) -> MutexGuard<'_, Eras> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the number of the current era, or `None` between two eras.
    pub(super) fn era(&self, world: &World) -> Option<u64> {
        let eras = self.eras();
        let lost_disks = Losses::so_far(world).disks - eras.intact?.disks;
        (!eras.is_ended_by_recovery && lost_disks < VOTERS_MIN).then_some(eras.era)
    }

    /// Returns the number of the current period, or `None` between two periods.
    pub(crate) fn period(&self, world: &World) -> Option<u64> {
        self.era(world)?;
        let mut eras = self.eras();
        eras.has_forked |= is_forked(world);
        (!eras.has_forked).then_some(eras.period)
    }

    /// Returns the time at which the last recovery ended, or zero.
    pub(crate) fn recovered_at(&self) -> Duration {
        self.eras().recovered_at
    }

    fn confirm_intact(&self, world: &World, losses: Losses) {
        let (era, period) = (self.era(world), self.period(world));
        let mut eras = self.eras();
        eras.era += u64::from(era.is_none());
        eras.period += u64::from(period.is_none());
        (eras.is_ended_by_recovery, eras.has_forked, eras.intact) = (false, false, Some(losses));
    }
}

/// Returns whether a control node has lost its disk so far.
pub(super) fn has_lost_disks(world: &World) -> bool {
    Losses::so_far(world).disks > 0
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
        && statuses(world).is_ok_and(|statuses| {
            statuses.iter().all(is_leaderless)
                && statuses.iter().any(|status| status.mode == StateMode::Quorum)
        })
        && disagreement(world).is_none()
}

/// Watches the group for as long as the simulation runs.
pub(crate) async fn operate_group(cluster: Cluster) {
    let (world, group) = (&cluster.world, &cluster.group);
    let (mut intact_since, mut stalled_since) = (None, None);
    loop {
        sleep(POLL_INTERVAL).await;
        let now = cluster.elapsed();
        if is_forked(world) {
            group.eras().has_forked = true;
            cluster.state.iter().for_each(|workload| workload.excuse_lock_holders());
        }

        intact_since = check_intact(world).ok().and(intact_since.or(Some((now, Losses::so_far(world)))));
        if let Some((_, losses)) = intact_since.take_if(|(since, _)| now >= *since + INTACT_FOR) {
            group.confirm_intact(world, losses);
        }

        let intact = group.eras().intact;
        stalled_since = needs_recovery(world, intact).then(|| stalled_since.unwrap_or(now));
        if stalled_since.take_if(|since| now >= *since + RECOVER_AFTER).is_some() {
            group.eras().is_ended_by_recovery = true;
            let outcome = timeout(RECOVER_TIMEOUT, cluster.any_control().consensus().recover()).await;
            world.trace.add(cluster.elapsed(), format_args!("cluster state recovery: {outcome:?}"));
            group.eras().recovered_at = cluster.elapsed();
        }
    }
}

/// Waits until every control node can catch up with a leader, which may take a recovery. Gives up at `limit`, and
/// leaves it to the following checks to report the consequences.
pub(crate) async fn wait_for_quorum(cluster: &Cluster, limit: Duration) {
    let waiting = async {
        for control in cluster.running_controls() {
            while control.consensus().catch_up().await.is_err() {
                sleep(POLL_INTERVAL).await;
            }
        }
    };
    let _ = timeout(limit.saturating_sub(cluster.elapsed()), waiting).await;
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
