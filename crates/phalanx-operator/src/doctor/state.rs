//! Checks the replication of the cluster state, from the metrics of each control node.

use std::collections::BTreeSet;

use super::facts::number;
use super::{Facts, Finding, name_list};

/// The share of the quota above which the cluster state counts as nearly full.
const FULL_RATIO: f64 = 0.9;

/// Returns the nodes that belong to a group, but have no leader. Omits those whose storage is failing, which
/// have a finding of their own.
fn leaderless_nodes(facts: &Facts) -> Vec<String> {
    let unformed = facts.nodes_where("phalanx_state_mode", &["unformed"], |sum| sum > 0.0);
    let failing = failing_nodes(facts);
    let mut nodes = facts.nodes_where("phalanx_state_has_leader", &[], |sum| sum == 0.0);
    nodes.retain(|node| !unformed.contains(node) && !failing.contains(node));
    nodes
}

fn failing_nodes(facts: &Facts) -> Vec<String> {
    facts.nodes_where("phalanx_state_storage_failing", &[], |sum| sum > 0.0)
}

/// Returns the voters that any control node cannot reach.
fn unreachable_voters(facts: &Facts) -> Vec<String> {
    let families = facts.metrics.values().flatten();
    let families = families.filter(|family| family.name == "phalanx_state_voter_unreachable");
    let series = families.flat_map(|family| &family.series).filter(|series| number(&series.value) > 0.0);
    let voters: BTreeSet<&String> = series.filter_map(|series| series.labels.first()).collect();
    voters.into_iter().cloned().collect()
}

/// Returns whether the facts may only show an election in progress, or a voter that has just started.
#[cfg(feature = "json")]
pub(crate) fn may_be_electing(facts: &Facts) -> bool {
    let failing = failing_nodes(facts);
    let is_running =
        |voter: &String| !failing.contains(voter) && facts.metrics.keys().any(|node| node.as_str() == voter);
    !leaderless_nodes(facts).is_empty() || unreachable_voters(facts).iter().any(is_running)
}

/// Reports control nodes that cannot use their replicas.
pub(super) fn storage(facts: &Facts) -> Vec<Finding> {
    let failing = failing_nodes(facts);
    if failing.is_empty() {
        return Vec::new();
    }
    let description = format!(
        "These control nodes cannot use their replicas of the cluster state: {}.",
        name_list(&failing)
    );
    let remedy =
        "Run `phalanx state` on each of them to see the error. Free space on its disk, or repair it.";
    vec![Finding::new("state-storage-failing", failing, description, remedy)]
}

/// Reports control nodes whose group has no leader.
pub(super) fn leader(facts: &Facts) -> Vec<Finding> {
    let nodes = leaderless_nodes(facts);
    if nodes.is_empty() {
        return Vec::new();
    }
    let description = format!(
        "The cluster state has no leader on {}, so operators and applications cannot change it there.",
        name_list(&nodes)
    );
    let remedy = "Start the voters that `phalanx state` shows as unreachable, or repair the network. If most \
         voters are lost for good, run `phalanx recover`, which may lose acknowledged writes.";
    vec![Finding::new("state-no-leader", nodes, description, remedy)]
}

/// Reports voters that are unreachable.
pub(super) fn voters(facts: &Facts) -> Vec<Finding> {
    let voters = unreachable_voters(facts);
    if voters.is_empty() {
        return Vec::new();
    }
    let description = format!(
        "These voters of the cluster state are unreachable, and do not count toward its quorum: {}.",
        name_list(&voters)
    );
    let remedy = "Restart them with their data directories, or repair the network. While there is a leader, a \
         new control node with a data directory can replace a lost voter.";
    vec![Finding::new("state-voter-unreachable", voters, description, remedy)]
}

/// Reports records that are not replicated by Raft yet.
pub(super) fn gossip_backend(facts: &Facts) -> Vec<Finding> {
    if !facts.is_on_gossip {
        return Vec::new();
    }
    let description = "Changes of jobs and other records are gossiped, and not yet durable on a quorum, so a crash \
         or a concurrent change can undo one. Either a control node runs an older version, or this node has not \
         finished its switch to Raft.";
    let remedy = "Upgrade every control node, and run `phalanx remove NODE` for one that will not return. If all \
         are upgraded, check `phalanx state` and this node's log for the cause, such as a full disk.";
    vec![Finding::new("state-on-gossip", Vec::new(), description.to_owned(), remedy)]
}

/// Reports control nodes that see another quorum group.
pub(super) fn rivals(facts: &Facts) -> Vec<Finding> {
    let nodes = facts.nodes_where("phalanx_state_rivals", &[], |sum| sum > 0.0);
    if nodes.is_empty() {
        return Vec::new();
    }
    let description = format!(
        "These control nodes are split into rival groups, each with a cluster state of its own: {}.",
        name_list(&nodes)
    );
    let remedy = "Run `phalanx state` to see the groups. If they belong together, run `phalanx state merge` on \
         one node. Otherwise give each cluster its own name and secret.";
    vec![Finding::new("state-rivals", nodes, description, remedy)]
}

/// Reports values that lost a merge.
pub(super) fn conflicts(facts: &Facts) -> Vec<Finding> {
    let count = facts.sums("phalanx_state_conflicts", &[]).into_values().fold(0.0, f64::max);
    if count == 0.0 {
        return Vec::new();
    }
    let description =
        format!("A merge of the cluster state has overwritten values. Kept for review: {count}.");
    let remedy = "Review them with `phalanx state conflicts`, write again any that are still \
         needed, and delete them with `phalanx state conflicts --clear`.";
    vec![Finding::new("state-conflicts", Vec::new(), description, remedy)]
}

/// Reports a cluster state that is close to the quota of any control node, since each may become the leader.
pub(super) fn quota(facts: &Facts) -> Vec<Finding> {
    let quotas = facts.sums("phalanx_state_quota_bytes", &[]);
    let sizes = facts.sums("phalanx_state_bytes", &[]);
    let ratios = sizes.into_iter().filter_map(|(node, bytes)| Some(bytes / quotas.get(node)?));
    let ratio = ratios.fold(0.0, f64::max);
    if ratio <= FULL_RATIO {
        return Vec::new();
    }
    let description = format!(
        "The cluster state uses {:.0}% of its quota. At the quota, writes that grow it are refused.",
        ratio * 100.0
    );
    let remedy = "Have the applications delete keys that they no longer need, or raise `state_quota` in \
         the builder of every control node.";
    vec![Finding::new("state-nearly-full", Vec::new(), description, remedy)]
}
