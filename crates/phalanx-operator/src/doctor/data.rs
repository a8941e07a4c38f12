//! Checks the replication and availability of data sets.

use phalanx_base::sorted::SortedSet;

use super::facts::number;
use super::{Facts, Finding, name_list};

/// Returns the sets for which any control node reports a nonzero value of the metric `name`.
fn sets(facts: &Facts, name: &str) -> SortedSet<String> {
    let families = facts.metrics.values().flatten().filter(|family| family.name == name);
    let counted = families.flat_map(|family| &family.series).filter(|series| number(&series.value) > 0.0);
    counted.filter_map(|series| series.labels.first().cloned()).collect()
}

/// Reports sets with shards that have no read quorum.
pub(super) fn unavailable(facts: &Facts) -> Vec<Finding> {
    let sets: Vec<String> = sets(facts, "phalanx_data_shards_unavailable").into_iter().collect();
    if sets.is_empty() {
        return Vec::new();
    }
    let description = format!(
        "These data sets have unavailable shards, so lists fail and reads may be stale: {}.",
        name_list(&sets)
    );
    let remedy = "Bring back the workers for which `phalanx data show SET` shows `no` under REACHABLE. If \
         their data is permanently lost, run `phalanx data accept-loss SET`.";
    vec![Finding::new("data-unavailable", sets, description, remedy)]
}

/// Reports sets that workers hold but the control nodes have no record of.
pub(super) fn orphaned(facts: &Facts) -> Vec<Finding> {
    let sets: Vec<String> = facts.orphaned_sets.iter().map(ToString::to_string).collect();
    if sets.is_empty() {
        return Vec::new();
    }
    let description =
        format!("Workers hold data sets that the control nodes have no record of: {}.", name_list(&sets));
    let remedy =
        "List them with `phalanx data adopt`, and make one usable again with `phalanx data adopt SET`.";
    vec![Finding::new("data-orphaned", sets, description, remedy)]
}

/// Reports sets with replicas that no worker has capacity for.
pub(super) fn without_capacity(facts: &Facts) -> Vec<Finding> {
    let sets: Vec<String> = sets(facts, "phalanx_data_parts_without_room").into_iter().collect();
    if sets.is_empty() {
        return Vec::new();
    }
    let description = format!(
        "The workers do not have enough capacity for all replicas of these data sets: {}.",
        name_list(&sets)
    );
    let remedy = "Start another worker with `[drivers.data]`, raise `bytes-max`, or remove data. `phalanx data \
         show SET` reports how many shards are fully replicated.";
    vec![Finding::new("data-without-room", sets, description, remedy)]
}

/// Reports sets that have too few replicas and are being repaired.
pub(super) fn under_replicated(facts: &Facts) -> Vec<Finding> {
    let mut reported = sets(facts, "phalanx_data_parts_without_room");
    reported.extend(sets(facts, "phalanx_data_shards_unavailable"));
    let under_replicated: Vec<String> =
        sets(facts, "phalanx_data_parts_short").into_iter().filter(|set| !reported.contains(set)).collect();
    if under_replicated.is_empty() {
        return Vec::new();
    }
    let mut description = format!(
        "These data sets have fewer replicas than their policy requires: {}.",
        name_list(&under_replicated)
    );
    let filling: f64 = facts.sums("phalanx_data_replicas_filling", &[]).values().sum();
    if filling > 0.0 {
        description = format!("{description} Replicas being filled: {filling}.");
    }
    let remedy = "Wait until the missing worker returns, or other workers have rebuilt its replicas. `phalanx \
         data show` reports the progress.";
    vec![Finding::new("data-short", under_replicated, description, remedy)]
}

// Checks the health of the workers' data stores.

/// Reports damaged objects, lost indexes, and stores that are full or unavailable.
pub(super) fn damage(facts: &Facts) -> Vec<Finding> {
    let finding = |metric: &str, code: &str, problem: &str, remedy: &str| {
        let nodes = facts.nodes_where(metric, &[], |value| value > 0.0);
        let description = format!("{problem} on {}.", name_list(&nodes));
        (!nodes.is_empty()).then(|| Finding::new(code, nodes, description, remedy))
    };
    let unavailable = finding(
        "phalanx_data_store_unavailable",
        "data-store-unavailable",
        "The data store is not responding",
        "Wait while its index is checked, rebuilt or compacted. If this lasts, read the worker's log and check its disk. If its data directory was emptied or unmounted, restart the agent.",
    );
    let lost = finding(
        "phalanx_data_index_lost",
        "data-index-lost",
        "The index of the data store was missing or damaged, and has been rebuilt",
        "Check the disk. Once `phalanx data show` reports complete sets, run `phalanx data scrub --acknowledge WORKER`.",
    );
    let full = finding(
        "phalanx_data_store_full",
        "data-store-full",
        "The data store is nearly full",
        "Remove objects, raise `bytes-max`, free space on its disk, or start another worker with `[drivers.data]`.",
    );
    let damaged = finding(
        "phalanx_data_damaged_objects",
        "data-damaged",
        "Replicas of objects are damaged",
        "They are being repaired from other replicas. If this lasts, list the objects with `phalanx \
         data scrub` and write them again.",
    );
    let found = finding(
        "phalanx_data_damage_found_total",
        "data-damage-found",
        "Damaged replicas of objects were found",
        "Check the disk. Run `phalanx data scrub` to verify all replicas now.",
    );
    [unavailable, lost, full, damaged.or(found.map(Finding::past))].into_iter().flatten().collect()
}
