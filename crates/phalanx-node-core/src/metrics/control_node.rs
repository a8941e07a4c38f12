//! Collects the kernel's metrics that only control nodes have: calls, workers, membership, metadata and
//! the cluster state.

use phalanx_base::sorted::SortedSet;
use phalanx_base::{NodeId, NodeStatus, Role};
use phalanx_consensus::internal::Obstacle;
use phalanx_consensus::{StateMode, StateStatus};
use phalanx_jobs::ControlCounts;
use phalanx_membership::Liveness;

use super::families::Families;
use super::names;
use crate::peering::control_side::ControlSide;

/// Adds the metrics of the calls that pass through this node, and of the workers that it hosts.
pub(super) fn collect_calls(families: &mut Families, counts: &ControlCounts) {
    for ((kind, class), calls) in &counts.calls {
        for (outcome, count) in [
            ("done", calls.done),
            ("failed", calls.failed),
            ("aborted", calls.aborted),
            ("not_executed", calls.not_executed),
            ("unknown", calls.unknown),
        ] {
            families.count(names::CALLS, &[class, kind, outcome], count);
        }
        families.durations(names::CALL_DURATIONS, &[class, kind], &calls.durations);
    }
    families.count(names::CALLS_IN_FLIGHT, &[], counts.calls_in_flight);
    for (reason, count) in &counts.failures {
        families.count(names::CALL_FAILURES, &[reason], *count);
    }
    families.count(names::CALL_REPEATS, &[], counts.repeats);
    families.count(names::LOOKUPS, &[], counts.lookups);
    for (class, durations) in &counts.event_handlers {
        families.durations(names::EVENT_HANDLERS, &[class], durations);
    }
    for status in [NodeStatus::Ready, NodeStatus::Standby, NodeStatus::Stopping, NodeStatus::Stopped] {
        let workers = counts.workers.get(&status).copied().unwrap_or_default();
        families.count(names::WORKERS, &[&status.to_string()], workers);
    }
    families.count(names::HANDOVERS, &["given"], counts.handovers.given);
    families.count(names::HANDOVERS, &["failed"], counts.handovers.failed);
    families.count(names::HANDOVERS_WAITING, &[], counts.handovers.waiting);
    families.durations(names::HANDOVER_DURATIONS, &[], &counts.handovers.durations);
}

/// Adds the metrics of membership and of the shared metadata, as this node sees them.
pub(super) async fn collect_cluster(families: &mut Families, control: &ControlSide, me: &NodeId) {
    let view = control.membership.view().borrow().clone();
    for (label, liveness) in [
        ("alive", Liveness::Alive),
        ("suspect", Liveness::Suspect),
        ("down", Liveness::Down),
        ("left", Liveness::Left),
    ] {
        let has_liveness = |member: &&phalanx_membership::MemberView| {
            member.liveness == liveness && member.role == Role::Control
        };
        families.count(names::MEMBERS, &[label], view.members.iter().filter(has_liveness).count() as u64);
    }
    families.count(names::MAJORITY, &[], view.majority.into());
    families.count(names::SELF_DOUBT, &[], control.membership.self_doubt().into());
    let share = control.ownership.borrow().placement().share(me);
    families.count(names::PARTITIONS, &[], share as u64);
    let metadata = control.metadata.status().await;
    families.count(names::METADATA_RECORDS, &[], metadata.records as u64);
    families.count(names::METADATA_BYTES, &[], metadata.bytes as u64);
    families.count(names::METADATA_REFUSED, &[], metadata.parts_refused + metadata.records_without_room);
    let ahead = control.metadata.sync_state().borrow().clock_ahead_minutes.unwrap_or_default();
    families.number(names::CLOCK_AHEAD, &[], ahead as f64 * 60.0);
}

/// Adds the metrics of the cluster state, as this node sees it.
pub(super) fn collect_state(families: &mut Families, status: &StateStatus, me: &NodeId) {
    for (label, mode) in [
        ("unformed", StateMode::Unformed),
        ("single-voter", StateMode::SingleVoter),
        ("quorum", StateMode::Quorum),
    ] {
        families.count(names::STATE_MODE, &[label], (status.mode == mode).into());
    }
    families.count(names::STATE_HAS_LEADER, &[], status.leader.is_some().into());
    families.count(names::STATE_IS_LEADER, &[], (status.leader.as_ref() == Some(me)).into());
    let voters = status.members.iter().filter(|member| member.is_voter);
    families.count(names::STATE_VOTERS, &[], voters.clone().count() as u64);
    // A node that has lost its replica can be a member twice, but a label value may occur only once.
    let unreachable = status.unreachable_voters();
    for voter in voters.map(|voter| &voter.node).collect::<SortedSet<_>>() {
        families.count(names::STATE_VOTER_UNREACHABLE, &[voter.as_str()], unreachable.contains(voter).into());
    }
    families.count(names::STATE_BYTES, &[], status.bytes);
    families.count(names::STATE_QUOTA, &[], status.quota);
    families.count(names::STATE_CONFLICTS, &[], status.conflicts);
    families.count(names::STATE_STORAGE_FAILING, &[], status.storage_error.is_some().into());
    families.count(names::STATE_RIVALS, &[], status.rivals.len() as u64);
    families.count(names::STATE_STRICT, &[], status.is_strict.into());
    for (label, obstacle) in [
        ("no-state", Obstacle::NoState),
        ("rivals", Obstacle::Rivals),
        ("too-few-voters", Obstacle::TooFewVoters),
    ] {
        families.count(names::STATE_BLOCKED, &[label], (status.obstacle == Some(obstacle)).into());
    }
    families.number(names::STATE_ROUND_TRIP, &[], status.round_trip.unwrap_or_default().as_secs_f64());
}
