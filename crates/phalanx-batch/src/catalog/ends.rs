//! Finds the batches and pipelines that have finished, and emits an event for each.
//!
//! No single transaction ends a batch, because its state follows from its steps, results and publication.

use std::time::Duration;

use phalanx_base::sorted::SortedSet;
use phalanx_jobs::items::BatchId;
use phalanx_node::internal::EventSink;
use serde_json::json;
use tokio::time::sleep;

use super::{Catalog, Group};
use crate::model::BatchState;
use crate::model::error::BatchError;
use crate::model::options::Notify;

/// The name of the cluster event.
const EVENT: &str = "phalanx.batch.ended";

/// The least interval between two searches, each of which visits every batch.
const PACE: Duration = Duration::from_secs(1);

/// The end of a batch or pipeline. A retry leads to another one, with a higher round.
#[derive(Debug, Clone)]
pub struct BatchEnd {
    /// The ID of the batch or pipeline.
    pub id: BatchId,
    /// A number that every retry increases.
    pub round: u32,
    /// The name of the batch or pipeline.
    pub name: String,
    /// The user who owns it.
    pub owner: String,
    /// One of `succeeded`, `failed` and `cancelled`.
    pub outcome: &'static str,
    /// The number of items in all steps.
    pub items: u64,
    /// The number of those that have failed.
    pub failed: u64,
    /// Whether the owner wants a notice of this end.
    pub is_notified: bool,
    /// The time of the end, in Unix milliseconds.
    pub unix_ms: u64,
    /// The schedule of which the batch is a run.
    pub schedule: Option<String>,
}

impl Group {
    /// Returns the end of finished work, unless it belongs to a running client.
    fn end(&self) -> Option<BatchEnd> {
        let state = self.state();
        if !state.is_finished() || self.first().header.spec.lease.is_some() {
            return None;
        }

        let (outcome, has_failed) = match state {
            BatchState::Succeeded => ("succeeded", false),
            BatchState::Cancelled => ("cancelled", false),
            _ => ("failed", true),
        };
        let settings = self.specs().filter_map(|spec| spec.fields.get().ok().flatten());
        let setting = settings.map(|Notify(is_wanted)| is_wanted).max();
        // The submitting command follows only the first round.
        let is_followed = setting == Some(false) && self.round() == 0;

        let entries = || self.members.iter().map(|(_, stored)| &stored.entry);
        Some(BatchEnd {
            id: self.id,
            round: self.round(),
            name: self.name().to_owned(),
            owner: self.first().header.owner.clone(),
            outcome,
            items: entries().map(|entry| entry.header.items).fold(0, u64::saturating_add),
            failed: entries().map(|entry| entry.failed()).fold(0, u64::saturating_add),
            is_notified: setting == Some(true) || (has_failed && !is_followed),
            unix_ms: self.changed_ms(),
            schedule: None,
        })
    }
}

impl Catalog {
    /// Returns the ends of all finished work, including everything that was committed before this call.
    pub(crate) async fn ends(&self) -> Result<Vec<BatchEnd>, BatchError> {
        self.catch_up().await?;
        Ok(self.groups(|_| true).iter().filter_map(Group::end).collect())
    }

    /// Returns each finished batch or step with its round, after the ID of its group.
    fn finished(&self) -> SortedSet<(BatchId, BatchId, u32)> {
        let contents = self.0.cache.contents.borrow();
        let finished = contents.batches.iter().filter(|(_, it)| it.entry.state().is_finished());
        finished.map(|(id, it)| (it.root.spec.group_id(*id), *id, it.entry.header.round)).collect()
    }

    /// Emits an event on this node for each end that follows its first catch-up.
    pub(super) async fn emit_ends(self, emit: EventSink) {
        let mut contents = self.0.cache.contents.clone();
        if contents.wait_for(|contents| contents.is_known).await.is_err() {
            return;
        }

        let mut known = self.finished();
        while contents.changed().await.is_ok() {
            let earlier = std::mem::replace(&mut known, self.finished());
            let groups =
                SortedSet::from_iter(known.iter().filter(|it| !earlier.contains(*it)).map(|it| it.0));

            for end in groups.iter().filter_map(|id| self.group(*id).ok()?.end()) {
                let BatchEnd { id, name, owner, outcome, items, failed, .. } = end;
                let payload = json!({
                    "id": id.to_string(), "name": name, "owner": owner, "state": outcome, "items": items, "failed": failed,
                });
                emit(self.0.node.clone(), EVENT.to_owned(), payload.to_string().into());
            }
            sleep(PACE).await;
        }
    }
}
