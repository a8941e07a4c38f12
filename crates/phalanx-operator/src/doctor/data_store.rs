//! Checks the health of the workers' data stores.

use super::{Facts, Finding, name_list};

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
