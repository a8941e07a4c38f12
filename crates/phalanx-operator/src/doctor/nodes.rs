//! Checks the health of individual nodes.

use super::{Facts, Finding, name_list};
use crate::Part;

/// The usage ratio at which a disk counts as full.
const DISK_FULL_RATIO: f64 = 0.95;

/// Reports that the queried node is a worker that no control node hosts, unless a notice gives the cause.
pub(super) fn disconnected(facts: &Facts) -> Vec<Finding> {
    let Some(status) = &facts.status else { return Vec::new() };
    let is_explained = facts
        .notices
        .iter()
        .any(|notice| matches!(notice.kind.as_str(), "unreached" | "not-let-in" | "name-twice"));
    if is_explained || !matches!(&status.part, Part::Worker(worker) if worker.owner.is_none()) {
        return Vec::new();
    }
    let description = format!("No control node hosts this worker: {}.", status.explanation);
    let remedy = "Check the worker's cluster name, `discover` addresses and credential. `phalanx doctor` on \
         a control node shows whether it rejects the worker.";
    vec![Finding::new("worker-disconnected", vec![status.node.node.to_string()], description, remedy)]
}

/// Reports the notices of the queried node.
pub(super) fn notices(facts: &Facts) -> Vec<Finding> {
    let node = facts.status.iter().map(|status| status.node.node.to_string());
    let about: Vec<String> = node.collect();
    let finding = |notice: &crate::NodeNotice| {
        let remedy = match notice.kind.as_str() {
            "store-behind" => {
                "Free space on the node's disk, or repair it. Do not stop the node until then, or its \
                 latest changes will be lost."
            }
            "provisioning" => {
                "Fix the programs or the Slurm options in `[provision]`; failures are retried. To \
                 abandon a disconnected machine, run `phalanx node forget`."
            }
            "name-twice" => "Give each node a unique name.",
            "wrong-address" => "Set `advertise` to the address at which other nodes can reach this node.",
            "unreached" => {
                "Check that a control node is running and reachable, and check this node's cluster name, \
                 `discover` addresses and credential."
            }
            "not-let-in" => "Invite the worker again, so that it gets a new certificate.",
            "workers-refuse" => {
                "If this node was reinstalled or restored by mistake, start the other control nodes, and run \
                 `phalanx state keep` on one of them. If its state is the right one, run that command here. \
                 If all disks were lost, run `phalanx snapshot restore`."
            }
            "secret-changes" => "Finish the secret rotation.",
            "secrets-unread" => "Make the secret file readable and valid.",
            _ => "See the node's log for details.",
        };
        let mut description = format!("{}.", notice.text.trim_end_matches('.'));
        // These two kinds can begin with a node name, whose case must be kept.
        if !matches!(notice.kind.as_str(), "wrong-address" | "provisioning")
            && let Some(first) = description.get_mut(..1)
        {
            first.make_ascii_uppercase();
        }
        Finding::new(&notice.kind, about.clone(), description, remedy)
    };
    facts.notices.iter().map(finding).collect()
}

/// Reports control nodes that are considered alive but did not respond.
pub(super) fn unresponsive(facts: &Facts) -> Vec<Finding> {
    let unresponsive: Vec<String> = facts.silent.iter().map(ToString::to_string).collect();
    if unresponsive.is_empty() {
        return Vec::new();
    }
    let description = format!(
        "These control nodes are considered alive, but did not respond: {}.",
        name_list(&unresponsive)
    );
    let remedy =
        "Check whether they are overloaded (`phalanx top`), and whether the network is dropping packets.";
    vec![Finding::new("control-node-silent", unresponsive, description, remedy)]
}

/// Reports nodes whose disk is nearly full.
pub(super) fn full_disks(facts: &Facts) -> Vec<Finding> {
    let full = facts.nodes_where("phalanx_usage_ratio", &["disk"], |ratio| ratio >= DISK_FULL_RATIO);
    if full.is_empty() {
        return Vec::new();
    }
    let description = format!("The disk is nearly full on {}.", name_list(&full));
    let remedy = "Free disk space. On a full disk the node cannot persist its state, and programs fail.";
    vec![Finding::new("disk-full", full, description, remedy)]
}

/// Reports nodes on which a write to the store has failed.
pub(super) fn store_errors(facts: &Facts) -> Vec<Finding> {
    let failing = facts.nodes_where("phalanx_store_errors_total", &[], |sum| sum > 0.0);
    if failing.is_empty() {
        return Vec::new();
    }
    let description = format!("Writes to the store have failed on {}.", name_list(&failing));
    let remedy =
        "Check the node's disk. Run `phalanx status` on the node to see whether writes are still failing.";
    vec![Finding::new("store-errors", failing, description, remedy).past()]
}

/// Reports nodes that cannot write their audit log, or that have failed to.
pub(super) fn audit_errors(facts: &Facts) -> Vec<Finding> {
    let failing = facts.nodes_where("phalanx_audit_log_failing", &[], |sum| sum > 0.0);
    let mut recovered = facts.nodes_where("phalanx_audit_write_errors_total", &[], |sum| sum > 0.0);
    recovered.retain(|node| !failing.contains(node));
    let mut findings = Vec::new();
    if !failing.is_empty() {
        let description = format!(
            "The audit log cannot be written on {}. Operators' changes go unrecorded there, or are refused if \
             `audit = \"must\"`.",
            name_list(&failing)
        );
        let remedy = "Free space in the node's data directory, or repair its disk; the node's log has the \
             error. The next entry that is written clears this finding.";
        findings.push(Finding::new("audit-log-failing", failing, description, remedy));
    }
    if !recovered.is_empty() {
        let description = format!("The audit log lacks entries on {}.", name_list(&recovered));
        let remedy = "Look for the missing entries in the node's own log, under the target phalanx::audit.";
        findings.push(Finding::new("audit-entries-lost", recovered, description, remedy).past());
    }
    findings
}
