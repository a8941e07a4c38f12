//! Sums the shards' loss counts and notifies subscribers of a mass failure.

use tokio::sync::{broadcast, watch};

use super::worker_change::WorkerChange;
use crate::control::{LossCounts, MassChange, MassFailure};

/// The latest counts of lost workers from each shard of the control node. A watch channel keeps only the
/// newest values, so no shard waits for the reader.
pub(super) type ShardLosses = watch::Sender<Vec<LossCounts>>;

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
