//! Whether each node can do its work.

use super::{Facts, Finding, named};

/// From how much on a disk counts as full.
const FULL: f64 = 0.95;

/// What the node that was asked says itself.
pub(super) fn notices(facts: &Facts) -> Vec<Finding> {
    let node = facts.status.iter().map(|status| status.node.node.to_string());
    let about: Vec<String> = node.collect();
    let finding = |notice: &crate::NodeNotice| {
        let remedy = match notice.kind.as_str() {
            "store-behind" => {
                "Make room on its disk, or repair it. Do not stop the node before: its last changes would be lost."
            }
            "provisioning" => {
                "Fix the programs in `provision.start` and `provision.stop`; they are retried. `phalanx node forget` gives up a disconnected machine."
            }
            "name-twice" => "Give each node a name of its own.",
            "wrong-address" => "Give the node the address where others reach it, by its key `advertise`.",
            _ => "The words say what to do.",
        };
        Finding::new(&notice.kind, about.clone(), notice.text.clone(), remedy)
    };
    facts.notices.iter().map(finding).collect()
}

/// Control nodes that count as alive and do not answer.
pub(super) fn silent(facts: &Facts) -> Vec<Finding> {
    let silent: Vec<String> = facts.silent.iter().map(ToString::to_string).collect();
    if silent.is_empty() {
        return Vec::new();
    }
    let words = format!("These control nodes count as alive, and did not answer: {}.", named(&silent));
    let remedy =
        "See whether they have too much to do (`phalanx top`), and whether the network loses packets.";
    vec![Finding::new("control-node-silent", silent, words, remedy)]
}

/// Disks without room.
pub(super) fn full_disks(facts: &Facts) -> Vec<Finding> {
    let full = facts.nodes_where("phalanx_usage_ratio", &["disk"], |share| share >= FULL);
    if full.is_empty() {
        return Vec::new();
    }
    let words = format!("The disk is nearly full on {}.", named(&full));
    let remedy = "Make room: without it the node stores nothing, and programs there fail.";
    vec![Finding::new("disk-full", full, words, remedy)]
}

/// Stores that did not take a change.
pub(super) fn store_errors(facts: &Facts) -> Vec<Finding> {
    let failing = facts.nodes_where("phalanx_store_errors_total", &[], |sum| sum > 0.0);
    if failing.is_empty() {
        return Vec::new();
    }
    let words = format!("Writes to the store have failed on {}.", named(&failing));
    let remedy = "`phalanx status` there says whether they still do. Look at its disk.";
    vec![Finding::new("store-errors", failing, words, remedy).past()]
}
