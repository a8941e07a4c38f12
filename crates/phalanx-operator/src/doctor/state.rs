//! Checks the replication of the cluster state, from the metrics of each control node.

use phalanx_base::sorted::SortedSet;

use super::facts::number;
use super::{Facts, Finding, name_list};

/// The share of the quota above which the cluster state counts as nearly full.
const FULL_RATIO: f64 = 0.9;

/// The round-trip time, in seconds, above which the links between the voters are reported as slow.
const ROUND_TRIP_MAX: f64 = 1.0;

/// The results of the checks that the queried node runs on request.
#[derive(Debug, Clone, Default)]
pub(crate) struct StateFacts {
    /// The reason why a test write failed although the node has a leader.
    pub(crate) write_error: Option<String>,
    pub(crate) forked: Vec<String>,
    /// The control nodes that the group refuses because of their versions.
    pub(crate) refused: Vec<String>,
    /// The control nodes of a strict cluster that lack the setting.
    pub(crate) lenient: Vec<String>,
    pub(crate) should_be_strict: bool,
    pub(crate) losses: StateLosses,
}

impl StateFacts {
    /// Returns whether a node takes part in the queried node's group, so that its view of the voters counts.
    fn includes(&self, node: &str) -> bool {
        !self.refused.iter().chain(&self.forked).any(|excluded| excluded == node)
    }
}

/// The events that the conflicts record.
#[derive(Debug, Clone, Default, serde::Serialize, serde::Deserialize)]
#[cfg_attr(feature = "json", derive(schemars::JsonSchema))]
pub(crate) struct StateLosses {
    /// The nodes that have discarded writes, once for each conflict.
    pub(crate) discarded: Vec<String>,
    /// The nodes whose forked replicas were merged, once for each conflict.
    pub(crate) merged: Vec<String>,
    /// The batches that have lost items.
    pub(crate) batches: Vec<String>,
    /// The nodes that have found their files damaged, once for each conflict.
    pub(crate) damaged: Vec<String>,
}

/// Returns a finding whose description ends with `names`, unless there are none.
fn listing(code: &str, names: &[String], description: &str, remedy: &str) -> Option<Finding> {
    let names = Vec::from_iter(SortedSet::from_iter(names.iter().cloned()));
    let description = format!("{description}: {}.", name_list(&names));
    (!names.is_empty()).then(|| Finding::new(code, names, description, remedy))
}

/// Returns the nodes that belong to a group, but have no leader. Omits those whose storage is failing, which
/// have a finding of their own.
fn leaderless_nodes(facts: &Facts) -> Vec<String> {
    let unformed = facts.nodes_where("phalanx_state_mode", &["unformed"], |sum| sum > 0.0);
    let failing = failing_nodes(facts);
    let mut nodes = facts.nodes_where("phalanx_state_has_leader", &[], |sum| sum == 0.0);
    nodes.retain(|node| !unformed.contains(node) && !failing.contains(node) && facts.state.includes(node));
    nodes
}

fn failing_nodes(facts: &Facts) -> Vec<String> {
    facts.nodes_where("phalanx_state_storage_failing", &[], |sum| sum > 0.0)
}

/// Returns the voters that any control node cannot reach.
fn unreachable_voters(facts: &Facts) -> Vec<String> {
    let families = facts
        .metrics
        .iter()
        .filter(|(node, _)| facts.state.includes(node.as_str()))
        .flat_map(|(_, families)| families);
    let families = families.filter(|family| family.name == "phalanx_state_voter_unreachable");
    let series = families.flat_map(|family| &family.series).filter(|series| number(&series.value) > 0.0);
    let voters: SortedSet<&String> = series.filter_map(|series| series.labels.first()).collect();
    voters.into_iter().cloned().collect()
}

/// Returns whether the facts may only show an election in progress, or a voter that has just started.
#[cfg(feature = "json")]
pub(crate) fn may_be_electing(facts: &Facts) -> bool {
    let failing = failing_nodes(facts);
    let is_running =
        |voter: &String| !failing.contains(voter) && facts.metrics.keys().any(|node| node.as_str() == voter);
    let is_growing =
        !facts.nodes_where("phalanx_state_blocked", &["too-few-voters"], |sum| sum > 0.0).is_empty();
    is_growing || !leaderless_nodes(facts).is_empty() || unreachable_voters(facts).iter().any(is_running)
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
    let remedy = "Run `phalanx state` on each of them to see the error. Its disk may be full, damaged or hung: free space, or repair it.";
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

/// Reports control nodes that wait for a replica, or for further voters.
pub(super) fn waiting(facts: &Facts) -> Vec<Finding> {
    let blocked = |reason| facts.nodes_where("phalanx_state_blocked", &[reason], |sum| sum > 0.0);
    let empty = listing(
        "state-missing",
        &blocked("no-state"),
        "These control nodes have no cluster state, and wait for it",
        "Start the control nodes that have the state, or repair the network. If all copies are lost, run `phalanx \
         backup restore` or `phalanx snapshot restore`, or `phalanx state create` for an empty cluster.",
    );
    let few = listing(
        "state-too-few-voters",
        &blocked("too-few-voters"),
        "These control nodes refuse changes until more nodes with data directories have become voters",
        "Start the other control nodes with their data directories.",
    );
    empty.into_iter().chain(few).collect()
}

/// Reports voters whose distance slows the cluster state.
pub(super) fn slow_links(facts: &Facts) -> Vec<Finding> {
    let (leaderless, mut nodes, mut longest) = (leaderless_nodes(facts), Vec::new(), 0.0);
    for (node, measured) in facts.sums("phalanx_state_slow_round_trip_seconds", &[]) {
        // Only a node without a leader keeps measuring, but no voter is closer than the nearest control node.
        let links = facts.metrics[node].iter().filter(|it| it.name == "phalanx_peer_round_trip_seconds");
        let nearest = links.flat_map(|it| &it.series).map(|it| number(&it.value)).reduce(f64::min);
        let measured = if leaderless.contains(&node.to_string()) { measured } else { 0.0 };
        let time = measured.max(nearest.unwrap_or(0.0));
        if time > ROUND_TRIP_MAX {
            nodes.push(node.to_string());
            longest = time.max(longest);
        }
    }
    Vec::from_iter(listing(
        "state-slow-links",
        &nodes,
        &format!("The round trip to the voters takes up to {longest:.1} s from these control nodes"),
        "Every write and election is slow. Reduce the network delay, or run the control nodes closer together.",
    ))
}

/// Reports a cluster that has a leader, but cannot commit.
pub(super) fn writes(facts: &Facts) -> Vec<Finding> {
    let Some(error) = &facts.state.write_error else { return Vec::new() };
    let remedy =
        "Check the disks of the voters that `phalanx state` shows, and the network delay between them.";
    vec![Finding::new("state-not-writable", Vec::new(), format!("A test write has failed: {error}."), remedy)]
}

/// Reports control nodes that have another history, or could start one.
pub(super) fn histories(facts: &Facts) -> Vec<Finding> {
    let forked = listing(
        "state-forked",
        &facts.state.forked,
        "The replicas of these control nodes have forked from that of the connected node",
        "Run `phalanx state keep` on a node that has the right history, or `phalanx state merge` to import the \
         others' keys too. If that node has no leader, run `phalanx recover` there first.",
    );
    let refused = listing(
        "state-node-outdated",
        &facts.state.refused,
        "These control nodes have version 0.1.13 or earlier, and cannot replicate the cluster state any more",
        "Upgrade them, or remove them with `phalanx remove`.",
    );
    let lenient = listing(
        "state-node-not-strict",
        &facts.state.lenient,
        "The cluster is strict, but these control nodes could start an empty cluster after losing their disks",
        "Set `strict-state = true` in their configuration files, and restart them one at a time.",
    );
    [forked, refused, lenient].into_iter().flatten().collect()
}

/// Reports damaged and discarded writes, merged forks and lost items, until their conflicts are dismissed.
pub(super) fn losses(facts: &Facts) -> Vec<Finding> {
    let dismiss =
        |remedy| format!("{remedy} Then dismiss this finding with `phalanx state conflicts --clear`.");
    let discarded = listing(
        "state-writes-discarded",
        &facts.state.losses.discarded,
        "These control nodes have discarded writes that the chosen history lacks",
        &dismiss(
            "`phalanx state conflicts` names the snapshots that they saved. Repeat the changes that you need, or \
             undo a wrong choice with `phalanx snapshot restore`.",
        ),
    );
    let merged = listing(
        "state-fork-merged",
        &facts.state.losses.merged,
        "The replicas of these control nodes had forked, for example after a restore of their disks, and were merged",
        &dismiss("Check that no deleted job, schedule or credential has returned."),
    );
    let batches = listing(
        "batch-items-lost",
        &facts.state.losses.batches,
        "These batches have lost accepted items in a merge of the cluster state, and will not succeed",
        &dismiss("Submit the missing items in a new batch."),
    );
    let damaged = listing(
        "state-disk-damaged",
        &facts.state.losses.damaged,
        "These control nodes found writes to the cluster state damaged on their disks",
        &dismiss(
            "Check the disks. If no other control node had those writes, repeat the last changes before the time \
             that `phalanx state conflicts` shows.",
        ),
    );
    [discarded, merged, batches, damaged].into_iter().flatten().collect()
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
         new control node with a data directory can replace a lost voter, or `phalanx remove` can drop it.";
    vec![Finding::new("state-voter-unreachable", voters, description, remedy)]
}

/// Reports records that are not replicated by Raft yet.
pub(super) fn gossip_backend(facts: &Facts) -> Vec<Finding> {
    if !facts.is_on_gossip {
        return Vec::new();
    }
    let description = "Changes of jobs and other records are refused until the upgrade has finished. \
         Either a control node runs an older version, or this node has not \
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
    let remedy = "Run `phalanx state` to see the groups. If they belong together, run `phalanx state keep` on \
         a node that has the right state, or `phalanx state merge` to import the others' keys too. Otherwise give each cluster its own name and secret.";
    vec![Finding::new("state-rivals", nodes, description, remedy)]
}

/// Reports values that lost a merge.
pub(super) fn conflicts(facts: &Facts) -> Vec<Finding> {
    let count = facts.sums("phalanx_state_conflicts", &[]).into_values().fold(0.0, f64::max);
    let StateLosses { discarded, merged, damaged, .. } = &facts.state.losses;
    let count = count - (discarded.len() + merged.len() + damaged.len()) as f64;
    if count <= 0.0 {
        return Vec::new();
    }
    let description = format!(
        "A merge of the cluster state has overwritten values or undone deletions. Kept for review: {count}."
    );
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
        ratio.min(1.0) * 100.0
    );
    let remedy = "Have the applications delete keys that they no longer need, or raise `state-quota` on \
         every control node. Full disks lower the quota.";
    vec![Finding::new("state-nearly-full", Vec::new(), description, remedy)]
}
