//! Whether data has its copies.

use std::collections::BTreeSet;

use super::facts::number;
use super::{Facts, Finding, named};

/// The sets for which some control node tells such parts.
fn sets(facts: &Facts, name: &str) -> BTreeSet<String> {
    let families = facts.metrics.values().flatten().filter(|family| family.name == name);
    let counted = families.flat_map(|family| &family.series).filter(|series| number(&series.value) > 0.0);
    counted.filter_map(|series| series.labels.first().cloned()).collect()
}

/// Sets with shards that have no read quorum.
pub(super) fn unavailable(facts: &Facts) -> Vec<Finding> {
    let sets: Vec<String> = sets(facts, "phalanx_data_shards_unavailable").into_iter().collect();
    if sets.is_empty() {
        return Vec::new();
    }
    let words = format!(
        "These data sets have unavailable shards, so lists fail and reads may be stale: {}.",
        named(&sets)
    );
    let remedy = "Bring back the workers that `phalanx data show SET` lists as not answering. If their data is gone for good, run `phalanx data accept-loss SET`.";
    vec![Finding::new("data-unavailable", sets, words, remedy)]
}

/// Sets that only workers know.
pub(super) fn orphaned(facts: &Facts) -> Vec<Finding> {
    let sets: Vec<String> = facts.orphaned_sets.iter().map(ToString::to_string).collect();
    if sets.is_empty() {
        return Vec::new();
    }
    let words = format!("Workers hold data sets that the control nodes have no record of: {}.", named(&sets));
    let remedy = "`phalanx data adopt` lists them, and `phalanx data adopt SET` makes one usable again.";
    vec![Finding::new("data-orphaned", sets, words, remedy)]
}

/// Sets whose copies have no place.
pub(super) fn without_room(facts: &Facts) -> Vec<Finding> {
    let sets: Vec<String> = sets(facts, "phalanx_data_parts_without_room").into_iter().collect();
    if sets.is_empty() {
        return Vec::new();
    }
    let words = format!("No worker has room for all copies of these sets of data: {}.", named(&sets));
    let remedy = "Start another worker with `[drivers.data]`, raise `bytes-max`, or remove data. `phalanx data show` has the parts.";
    vec![Finding::new("data-without-room", sets, words, remedy)]
}

/// Sets with fewer copies than were asked for, which are being made.
pub(super) fn short(facts: &Facts) -> Vec<Finding> {
    let mut reported = sets(facts, "phalanx_data_parts_without_room");
    reported.extend(sets(facts, "phalanx_data_shards_unavailable"));
    let short: Vec<String> =
        sets(facts, "phalanx_data_parts_short").into_iter().filter(|set| !reported.contains(set)).collect();
    if short.is_empty() {
        return Vec::new();
    }
    let mut words = format!("These sets of data have fewer copies than were asked for: {}.", named(&short));
    let filling: f64 = facts.sums("phalanx_data_replicas_filling", &[]).values().sum();
    if filling > 0.0 {
        words = format!("{words} Replicas that are filling: {filling}.");
    }
    let remedy = "Wait until the worker is back or other ones have the copies. `phalanx data show` says how far they are.";
    vec![Finding::new("data-short", short, words, remedy)]
}
