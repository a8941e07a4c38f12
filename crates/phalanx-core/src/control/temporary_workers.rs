//! Forgets the temporary workers that have left, or that have been unreachable for too long.

use std::sync::{Arc, Weak};
use std::time::Duration;

use phalanx_base::sorted::SortedMap;
use phalanx_base::{NodeId, Spawn};
use phalanx_jobs::Reason;
use phalanx_node_core::internal::{HostedChange, HostedChanges, Running};
use tokio::time::{Instant, sleep, sleep_until};

use super::Control;

/// The time for a worker that has only moved to appear at its new control node.
const MOVE_DELAY: Duration = Duration::from_secs(1);

/// How long a worker may be unreachable. Time in which this node lacks a majority does not count.
const ABSENCE_MAX: Duration = Duration::from_secs(600);
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Starts the tasks. They hold the node weakly, because it stops when its last handle is dropped.
pub(super) fn start(control: &Control, changes: HostedChanges) {
    let node = Arc::downgrade(&control.node);
    let other = Arc::downgrade(&control.node);
    control.node.spawn.spawn(Box::pin(async move { _ = forget_departed(node, changes).await }));
    control.node.spawn.spawn(Box::pin(async move { _ = forget_absent(other).await }));
}

fn upgrade(node: &Weak<Running>) -> Option<Control> {
    node.upgrade().map(|node| Control { node })
}

async fn forget_departed(node: Weak<Running>, mut changes: HostedChanges) -> Option<()> {
    let temporary = upgrade(&node)?.certificates().temporary_workers();
    loop {
        let changes = changes.next().await?;
        let due = Instant::now() + MOVE_DELAY;
        for change in changes {
            let HostedChange::Ended(worker, ..) = change else { continue };
            if !temporary.borrow().contains(&worker) {
                continue;
            }

            sleep_until(due).await;
            let control = upgrade(&node)?;
            let side = control.node.control();
            let is_lost =
                side.service.missed(&worker).await.is_some() || control.missing_worker(&worker).is_some();
            // A node that is leaving or in a minority closes the links of healthy workers.
            if !is_lost && side.service.may_replace() && is_absent(&control, &worker).await {
                control.forget(&worker).await;
            }
        }
    }
}

async fn forget_absent(node: Weak<Running>) -> Option<()> {
    let mut temporary = upgrade(&node)?.certificates().temporary_workers();
    let owned = upgrade(&node)?.owned(NodeId::clone);
    let mut absences = SortedMap::<NodeId, Duration>::new();
    loop {
        let workers = temporary.wait_for(|workers| !workers.is_empty()).await.ok()?.clone();
        sleep(CHECK_INTERVAL).await;

        let earlier = std::mem::take(&mut absences);
        for worker in workers.into_iter().filter(|worker| owned.owns(worker)) {
            let control = upgrade(&node)?;
            let is_hosted =
                control.location_of(&worker).is_some() && control.missing_worker(&worker).is_none();
            if is_hosted || !is_absent(&control, &worker).await {
                continue;
            }

            let absence = earlier.get(&worker).map_or(Duration::ZERO, |absence| *absence + CHECK_INTERVAL);
            if absence < ABSENCE_MAX {
                absences.insert(worker, absence);
            } else {
                control.forget(&worker).await;
            }
        }
    }
}

/// Returns whether it is certain that no control node hosts the worker.
async fn is_absent(control: &Control, worker: &NodeId) -> bool {
    let host = control.node.control().service.host_of(worker).await;
    matches!(host, Err(Reason::NotConnected | Reason::NotFound))
}
