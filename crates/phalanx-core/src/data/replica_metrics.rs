//! Exports the state of the replica store on a node's local worker.

use std::future::ready;

use futures_util::future::BoxFuture;
use phalanx_node_core::internal::{Definition, Families, Service, metric_definitions};

metric_definitions! {
    DATA_DAMAGED "phalanx_data_damaged_objects" Gauge All []
        "Objects whose replica on this node is damaged and waits for repair."
    DATA_DAMAGE_FOUND "phalanx_data_damage_found_total" Counter All []
        "Damaged replicas of objects that reads and scrubs have found on this node."
    DATA_INDEX_LOST "phalanx_data_index_lost" Gauge All []
        "1 from the loss of this node's data index until `data scrub --acknowledge`."
    DATA_STORE_FULL "phalanx_data_store_full" Gauge All []
        "1 while this node's data store has less than 5% of its capacity left."
    DATA_STORE_UNAVAILABLE "phalanx_data_store_unavailable" Gauge All []
        "1 while this node's data index is being checked, rebuilt or compacted, or cannot be opened."
}

/// The service that exports the replica store's metrics. They are all 0 on a node without a store.
pub(crate) struct ReplicaMetrics;

impl Service for ReplicaMetrics {
    fn metrics(&self) -> &'static [Definition] {
        DEFINITIONS
    }

    fn collect<'a>(&'a self, families: &'a mut Families) -> BoxFuture<'a, ()> {
        let counts = families.worker.clone();
        for name in
            [DATA_DAMAGED, DATA_DAMAGE_FOUND, DATA_INDEX_LOST, DATA_STORE_FULL, DATA_STORE_UNAVAILABLE]
        {
            families.count(name, &[], counts.shelf.get(name).copied().unwrap_or(0));
        }
        Box::pin(ready(()))
    }
}
