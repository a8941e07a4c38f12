//! The metrics of batches. Each batch is reported by the control node that owns its name, so it counts once.

use futures_util::future::BoxFuture;
use phalanx_base::NodeId;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_node::internal::{Definition, Families, Reservation, Service, ServiceError, metric_definitions};

use super::BatchService;
use crate::model::BatchState;
use crate::model::entry::Entry;

/// The number of unfinished batches with their own series. The rest are summed under the name `other`.
const NAMES_MAX: usize = 100;

const STATES: [(BatchState, &str); 8] = [
    (BatchState::Submitting, "submitting"),
    (BatchState::Running, "running"),
    (BatchState::Paused, "paused"),
    (BatchState::Succeeded, "succeeded"),
    (BatchState::Failed, "failed"),
    (BatchState::Cancelled, "cancelled"),
    (BatchState::Waiting, "waiting"),
    (BatchState::UpstreamFailed, "upstream_failed"),
];

metric_definitions! {
    BATCHES "phalanx_batches" Gauge Control ["state"] "Batches that are assigned to this control node, by state."
    ITEMS "phalanx_batch_items" Gauge Control ["name" "state"]
        "Items of each unfinished batch that is assigned to this control node: `succeeded`, `failed` or `unfinished`."
    RUNNING "phalanx_batch_items_running" Gauge Control [] "Running items of the batches that this control node schedules."
    STALLED "phalanx_batches_stalled" Gauge Control []
        "Batches that this control node schedules, and that cannot save their results, or run no items because of a fault or for lack of workers."
    STATE_BYTES "phalanx_batch_state_bytes" Gauge Control [] "The size of all batches in the cluster state."
    STATE_CAPACITY "phalanx_batch_state_capacity_bytes" Gauge Control [] "That size at which new batches are refused."
    RESULTS "phalanx_batch_results_total" Counter Control ["result"]
        "Results of batch items that this control node has recorded: `succeeded` or `failed`."
}

impl Service for BatchService {
    fn hand_over(&self, node: &NodeId) -> BoxFuture<'_, Result<Reservation, ServiceError>> {
        let handover = self.removals().hand_over(node.clone(), tokio::sync::watch::Sender::default());
        Box::pin(async { Ok(Some(Box::new(handover.await?.1) as Box<dyn Send>)) })
    }

    fn metrics(&self) -> &'static [Definition] {
        DEFINITIONS
    }

    fn collect<'a>(&'a self, families: &'a mut Families) -> BoxFuture<'a, ()> {
        let is_own = |entry: &Entry| self.0.owned.is_assigned(&entry.header.spec.name);

        // Thousands of finished batches may be kept, so they are only counted.
        let all = self.0.parts.catalog.entries();
        let is_counted = |entry: &&Entry| !entry.is_template() && is_own(entry);
        let states = Vec::from_iter(all.borrow().values().filter(is_counted).map(Entry::state));
        for (state, label) in STATES {
            families.count(BATCHES, &[label], states.iter().filter(|it| **it == state).count() as u64);
        }

        let batches = self.0.parts.catalog.select(|entry| !entry.state().is_finished() && is_own(entry));

        let (used, capacity) = self.0.parts.catalog.state_usage();
        families.count(STATE_BYTES, &[], used);
        families.count(STATE_CAPACITY, &[], capacity);
        self.0.parts.catalog.collect_limits(families);

        let mut items = SortedMap::<[&str; 2], u64>::new();
        for (number, entry) in batches.iter().map(|(_, stored)| &stored.entry).enumerate() {
            let name = if number < NAMES_MAX { entry.header.spec.name.as_str() } else { "other" };
            *items.entry([name, "succeeded"]).or_default() += entry.succeeded();
            *items.entry([name, "failed"]).or_default() += entry.failed();
            *items.entry([name, "unfinished"]).or_default() += entry.unfinished();
        }
        for (labels, count) in items {
            families.count(ITEMS, &labels, count);
        }
        for (result, count) in ["succeeded", "failed"].into_iter().zip(self.0.parts.catalog.result_counts()) {
            families.count(RESULTS, &[result], count);
        }

        let blocked = batches.iter().filter(|(_, stored)| stored.entry.is_saving_blocked());
        let mut stalled: SortedSet<_> = blocked.map(|(id, _)| *id).collect();
        Box::pin(async move {
            let activities = self.0.parts.schedulers.local_activity().await;
            let is_running =
                |id| self.0.parts.catalog.get(id).is_ok_and(|it| it.entry.state() == BatchState::Running);
            let without_progress = activities.iter().filter(|(id, activity)| {
                (activity.running.is_empty() || activity.is_held())
                    && activity.waiting.iter().any(|it| it.is_stalled)
                    && is_running(*id)
            });
            stalled.extend(without_progress.map(|(id, _)| *id));
            families.count(STALLED, &[], stalled.len() as u64);

            let running = activities.into_iter().flat_map(|(_, activity)| activity.running.into_values());
            families.count(RUNNING, &[], running.map(u64::from).sum());
        })
    }
}
