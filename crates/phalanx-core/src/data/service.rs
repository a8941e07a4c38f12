//! Plugs replicated object storage into a control node, and exports its metrics.

use std::future::ready;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use phalanx_node_core::internal::{ControlContext, Definition, Families, Service, metric_definitions};

use super::DataSets;
use super::catalog::SetCatalog;
use super::context::DataContext;
use super::repair::RepairDriver;
use super::requests::{DataClass, SetRequestHandler};
use super::stats::SharedRepairStats;

impl DataSets {
    /// Adds the data sets to a control node, and starts the repair coordinator for the node's share of them.
    pub(crate) fn start(cx: &mut ControlContext) -> Self {
        let catalog = SetCatalog::start(cx);
        let sets = Self(Arc::new(DataContext {
            service: cx.control.service.clone(),
            records: cx.control.records.clone(),
            releases: cx.control.releases.clone(),
            catalog,
            wall_clock: cx.node.environment.wall_clock.clone(),
            entropy: cx.node.environment.entropy.clone(),
            spawn: cx.node.spawn.clone(),
            stats: SharedRepairStats::default(),
        }));
        cx.class::<DataClass>(SetRequestHandler(sets.clone()));
        cx.spawn(RepairDriver::new(cx, sets.0.clone()).run());
        cx.add(sets.clone());
        sets
    }
}

metric_definitions! {
    DATA_ENTRIES "phalanx_data_entries" Gauge Control ["set"]
        "Entries, including tombstones, in each set that this control node coordinates."
    DATA_BYTES "phalanx_data_bytes" Gauge Control ["set"] "The disk space used by all replicas of each set that this control node coordinates."
    DATA_PARTS_SHORT "phalanx_data_parts_short" Gauge Control ["set"]
        "Shards of each set, out of 64, with fewer replicas than configured, because a worker is \
         unreachable or a replica is still filling."
    DATA_PARTS_WITHOUT_ROOM "phalanx_data_parts_without_room" Gauge Control ["set"]
        "Under-replicated shards for which no other worker has capacity."
    DATA_SHARDS_UNAVAILABLE "phalanx_data_shards_unavailable" Gauge Control ["set"]
        "Shards without a read quorum, because too many of their replicas are unreachable or filling."
    DATA_REPLICAS_FILLING "phalanx_data_replicas_filling" Gauge Control ["set"]
        "Replicas that are new or have lost their data, and do not count for a read quorum yet."
    DATA_REPAIRED "phalanx_data_entries_repaired_total" Counter Control []
        "Entries copied between replicas, to repair missed writes or fill new replicas."
}

#[doc(hidden)]
impl Service for DataSets {
    fn metrics(&self) -> &'static [Definition] {
        DEFINITIONS
    }

    /// Reports only the sets that this node coordinates, so that each set is counted once in the cluster.
    fn collect<'a>(&'a self, families: &'a mut Families) -> BoxFuture<'a, ()> {
        let stats = self.0.stats.read();
        for (set, tally) in &stats.sets {
            let set = [set.as_str()];
            families.count(DATA_ENTRIES, &set, tally.entries);
            families.count(DATA_BYTES, &set, tally.bytes);
            families.count(DATA_PARTS_SHORT, &set, tally.parts_short);
            families.count(DATA_PARTS_WITHOUT_ROOM, &set, tally.parts_without_room);
            families.count(DATA_SHARDS_UNAVAILABLE, &set, tally.shards_unavailable);
            families.count(DATA_REPLICAS_FILLING, &set, tally.replicas_filling);
        }
        families.count(DATA_REPAIRED, &[], stats.repaired);
        Box::pin(ready(()))
    }
}
