//! Sums the shards' loss counts and notifies subscribers of a mass failure.

use std::sync::Weak;

use tokio::sync::{broadcast, watch};
use tokio::time::{Duration, sleep};

use super::control::{ControlService, Inner};
use super::shard::Input;
use super::worker_change::WorkerChange;
use super::worker_feed::WorkerFeed;
use crate::control::{LossCounts, MassChange, MassFailure};

/// The interval at which a node with a mass failure looks for its lost workers on the other control nodes.
const SEARCH_INTERVAL: Duration = Duration::from_secs(2);

/// During each mass failure, reports to the shards which of their lost workers other control nodes host.
///
/// A node that was frozen or cut off loses all its workers at once. Those that it no longer owns never reconnect to it.
pub(super) async fn find_rehosted(service: Weak<Inner>, mut is_active: watch::Receiver<bool>) {
    while is_active.wait_for(|is_active| *is_active).await.is_ok() {
        let mut feed = WorkerFeed::default();
        while *is_active.borrow() {
            sleep(SEARCH_INTERVAL).await;
            let Some(service) = service.upgrade().map(ControlService) else { return };
            feed.refresh(&service).await;
            for lost in service.workers().await {
                if lost.hosted.is_some() {
                    continue;
                }
                let Some(found) = feed.get(&lost.worker) else { continue };
                let input = Input::Rehosted(found.node, found.generation, found.fence);
                // A stopped shard counts no losses.
                let _ = service.0.local.shard(&lost.worker).send(input).await;
            }
        }
    }
}

/// Watches the loss counts for mass failures until all shards have stopped.
pub(super) async fn follow(
    mut losses: watch::Receiver<Vec<LossCounts>>,
    changes: broadcast::WeakSender<WorkerChange>,
    is_active: watch::Sender<bool>,
) {
    let mut mass = MassFailure::default();
    while losses.changed().await.is_ok() {
        let counts = LossCounts::joined(losses.borrow_and_update().iter());
        let Some(change) = mass.handle_counts(counts) else { continue };
        is_active.send_replace(mass.lasts());

        let change = match change {
            MassChange::Began { lost, known } => {
                tracing::warn!(
                    lost,
                    known,
                    "most workers were lost at once; their tasks are not replaced until most of them \
                     reconnect or are forgotten"
                );
                WorkerChange::MassFailure { lost, known }
            }
            MassChange::Ended => {
                tracing::info!(missing = counts.missing, "most workers that were lost are back or forgotten");
                WorkerChange::MassFailureEnded
            }
        };

        if let Some(changes) = changes.upgrade() {
            // There may be no subscribers.
            let _ = changes.send(change);
        }
    }
}
