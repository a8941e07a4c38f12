//! Samples the state of the whole cluster to check the properties that no single history entry shows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use phalanx::{Control, Count, NodeId, NodeStatus, Placement, Plan};
use phalanx_base::{Boot, Role, RosterVersion};
use tokio::time::{sleep, timeout};

use crate::properties::name;
use crate::world::{Process, World};

/// Interval between comparisons of the control nodes' placements.
const INTERVAL: Duration = Duration::from_secs(1);

/// The maximum number of partitions that a roster change may move, as a multiple of the number that have to
/// move.
const MOVES_FACTOR: f64 = 1.15;

/// Timeout for a running control node to list its workers or jobs.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The partition assignments seen so far, keyed by the list of control nodes that own partitions. All
/// simulated nodes have equal weight and no zone, so that list determines the assignment.
type Placements = BTreeMap<Vec<NodeId>, Placement>;

/// Checks that control nodes with equal rosters compute equal placements, for as long as the simulation runs.
pub(crate) async fn watch_owners(world: Arc<World>) {
    let mut known = Placements::new();
    let mut checked: BTreeMap<Boot, RosterVersion> = BTreeMap::new();
    loop {
        for (process, control) in world.controls() {
            let ownership = control.ownership();
            let ownership = ownership.borrow();
            let placement = ownership.placement();
            let version = placement.version();
            if checked.insert(process.boot.clone(), version) != Some(version) {
                check_placement(&world, &mut known, &process.boot, placement);
            }
        }
        sleep(INTERVAL).await;
    }
}

fn check_placement(world: &World, known: &mut Placements, boot: &Boot, placement: &Placement) {
    match known.get(placement.owner_nodes()) {
        Some(other) => {
            let differs = Plan::between(other, placement).moves().len();
            if differs > 0 {
                let what = format!(
                    "{boot} assigns {differs} partitions to different owners than other control nodes do"
                );
                world.history.violated(name::EQUAL_OWNERS, what);
            }
        }
        None => {
            known.values().for_each(|before| check_moves(world, before, placement));
            known.insert(placement.owner_nodes().to_vec(), placement.clone());
        }
    }
}

/// Checks that when one control node is added or removed, the number of partitions that change owner is not
/// much larger than that node's share.
fn check_moves(world: &World, before: &Placement, after: &Placement) {
    let names = |placement: &Placement| placement.owner_nodes().iter().cloned().collect::<BTreeSet<_>>();
    let (old, new) = (names(before), names(after));
    let changed: Vec<&NodeId> = old.symmetric_difference(&new).collect();
    let [one] = changed[..] else { return };
    if old.is_empty() || new.is_empty() {
        return;
    }
    let necessary = before.share(one).max(after.share(one));
    let moved = Plan::between(before, after).moves().len();
    if moved as f64 > necessary as f64 * MOVES_FACTOR {
        let what =
            format!("adding or removing {one} moved {moved} partitions, but only {necessary} had to move");
        world.history.violated(name::FEW_MOVES, what);
    }
}

/// Describes how the membership views of the control nodes differ. Returns `None` if all see each other alive
/// and have the same roster.
pub(crate) fn disagreement(world: &World) -> Option<String> {
    let wanted: BTreeSet<Boot> = world.controls().into_iter().map(|(process, _)| process.boot).collect();
    let expected = world.machines.values().filter(|machine| machine.role == Role::Control).count();
    if wanted.len() != expected {
        return Some(format!("only {} of {expected} control nodes are running", wanted.len()));
    }
    let mut versions = BTreeSet::new();
    for (process, control) in world.controls() {
        let view = control.cluster().borrow().clone();
        let alive = view.members.iter().filter(|member| member.liveness.is_alive());
        let alive: BTreeSet<Boot> = alive.map(|member| member.boot.clone()).collect();
        if alive != wanted {
            let alive: Vec<String> = alive.iter().map(ToString::to_string).collect();
            return Some(format!("{} sees these control nodes alive: {}", process.boot, alive.join(" ")));
        }
        versions.insert(view.roster.version());
    }
    (versions.len() > 1).then(|| format!("the rosters differ: {versions:?}"))
}

/// Describes a problem with the workers' proxies, if there is one. Each worker must have exactly one serving
/// proxy. If `at_owner` is set, that proxy must be on the owner that the ring assigns.
pub(crate) async fn misplaced(world: &World, at_owner: bool) -> Option<String> {
    let mut hosts: BTreeMap<NodeId, Vec<NodeId>> = BTreeMap::new();
    for (process, control) in world.controls() {
        let Ok(workers) = timeout(REQUEST_TIMEOUT, control.workers()).await else {
            return Some(format!("{} did not list its workers in time", process.boot));
        };
        for info in workers.into_iter().filter(|info| info.hosted.is_some()) {
            if info.status != NodeStatus::Ready {
                return Some(format!(
                    "{} reports the status of {} as {}",
                    process.boot, info.worker, info.status
                ));
            }
            hosts.entry(info.worker).or_default().push(process.boot.node.clone());
        }
    }
    let expected = world.machines.values().filter(|machine| machine.role == Role::Worker).count();
    let workers = world.workers();
    if workers.len() != expected {
        return Some(format!("only {} of {expected} workers are running", workers.len()));
    }
    for (Process { boot, .. }, worker) in workers {
        let Some([host]) = hosts.get(&boot.node).map(Vec::as_slice) else {
            return Some(format!("{boot} is hosted by {:?}", hosts.get(&boot.node)));
        };
        if worker.owner().as_ref() != Some(host) {
            return Some(format!("{boot} considers {:?} its owner, but is hosted by {host}", worker.owner()));
        }
        let owner = world.controls().first().and_then(|(_, control)| ring_owner(control, &boot.node));
        if at_owner && owner.as_ref() != Some(host) {
            return Some(format!("{boot} is hosted by {host}, but the ring assigns it to {owner:?}"));
        }
    }
    None
}

/// Describes a problem with the jobs, if there is one. Each instance must have one task on a worker that
/// accepts tasks, and every control node must report that.
pub(crate) async fn job_mismatch(world: &World) -> Option<String> {
    let workers = world.workers().into_iter();
    let workers =
        workers.map(|(process, worker)| (process.boot.node, worker.status().takes_tasks())).collect();
    if let Some(job_mismatch) = world.history.job_mismatch(&workers) {
        return Some(job_mismatch);
    }
    let wanted = world.history.wanted_jobs();
    for (process, control) in world.controls() {
        let Ok(jobs) = timeout(REQUEST_TIMEOUT, control.jobs().list()).await else {
            return Some(format!("{} did not list its jobs in time", process.boot));
        };
        for wanted in &wanted {
            let Some(job) = jobs.iter().find(|job| job.spec.name.as_str() == wanted.job) else {
                return Some(format!("{} does not know job {}", process.boot, wanted.job));
            };
            let (running, expected) = match wanted.count {
                Count::Exactly(count) => (job.running(), count as usize),
                Count::PerNode => (job.running(), workers.len()),
            };
            if running != expected {
                return Some(format!(
                    "{} reports {running} of {expected} tasks of {} as running",
                    process.boot, wanted.job
                ));
            }
        }
    }
    None
}

fn ring_owner(control: &Control, worker: &NodeId) -> Option<NodeId> {
    Some(control.ownership().borrow().placement().owner_of(worker)?.node.clone())
}
