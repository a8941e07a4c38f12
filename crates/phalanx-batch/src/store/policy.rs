//! The replication policy, which is the same for control nodes and storage workers.
//!
//! A write is acknowledged once [`QUORUM`] nodes of one *tier* have synced it. Repair then keeps [`REPLICAS`] copies in
//! that tier. It leaves existing copies where they are, and deletes those beyond that number.

use std::collections::BTreeSet;

use phalanx_base::sorted::SharedSort;
use phalanx_base::{NodeId, planted};
use phalanx_jobs::items::{BatchId, ChunkHash};

/// The number of nodes that store each chunk, and so the number of storage workers from which they are used.
pub(super) const REPLICAS: usize = 3;

/// The number of synced copies that make a chunk durable.
pub(super) const QUORUM: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Tier {
    Control,
    Worker,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Status {
    Ready,
    /// The node serves its chunks, but accepts no more.
    Full,
    /// The node has only just become unreachable, and may be restarting.
    Away,
    Down,
}

/// A control node that has not left the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Member {
    pub(super) node: NodeId,
    pub(super) is_alive: bool,
    pub(super) is_leaving: bool,
}

/// A node that may store chunks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Site {
    pub(super) node: NodeId,
    pub(super) tier: Tier,
    pub(super) status: Status,
    /// Whether other nodes must replace this node's copies.
    pub(super) is_leaving: bool,
    /// Whether the node keeps its chunks in memory.
    pub(super) is_volatile: bool,
}

impl Site {
    pub(super) fn is_reachable(&self) -> bool {
        matches!(self.status, Status::Ready | Status::Full)
    }
}

/// The changes that one chunk needs.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    /// The nodes that should get a copy.
    pub(super) additions: Vec<NodeId>,
    /// The nodes that may delete their copy, provided that the other copies are intact.
    pub(super) surplus: Vec<NodeId>,
}

/// A chunk, and the nodes that list it.
#[derive(Debug, Clone)]
pub(super) struct Copies {
    pub(super) hash: ChunkHash,
    pub(super) nodes: Vec<NodeId>,
}

impl Copies {
    pub(super) fn is_on(&self, site: &Site) -> bool {
        site.is_reachable() && self.nodes.contains(&site.node)
    }

    fn count(&self, sites: &[Site], tier: Tier) -> usize {
        sites.iter().filter(|site| site.tier == tier && self.is_on(site)).count()
    }

    /// Returns whether too few reachable nodes have the chunk.
    pub(super) fn is_short(&self, sites: &[Site]) -> bool {
        let controls = sites.iter().filter(|site| site.tier == Tier::Control).count();
        self.count(sites, Tier::Control) < controls.min(REPLICAS)
            && self.count(sites, Tier::Worker) < REPLICAS
    }

    /// Returns the changes that give the chunk `wanted` copies, or as many as the nodes can take.
    pub(super) fn plan(&self, sites: &[Site], holder: BatchId, wanted: usize) -> Plan {
        if !sites.iter().any(|site| self.is_on(site)) {
            return Plan::default();
        }

        let staying = |tier| sites.iter().filter(move |site| site.tier == tier && !site.is_leaving);
        let usable = |tier| staying(tier).filter(|site| site.status == Status::Ready || self.is_on(site));
        let away = |tier| staying(tier).filter(|site| site.status == Status::Away).count();

        // The control nodes take over the chunks for which too few workers are left.
        let has_workers = usable(Tier::Worker).count() + away(Tier::Worker) >= QUORUM;
        let tier =
            if has_workers && self.count(sites, Tier::Worker) > 0 { Tier::Worker } else { Tier::Control };

        let mut replicas = Vec::from_iter(usable(tier));
        replicas.shared_sort_by_cached_key(|site| {
            let score = match tier {
                Tier::Control => control_score(holder, &site.node),
                Tier::Worker => worker_score(&self.hash, &site.node),
            };
            (site.is_volatile, !self.is_on(site), score)
        });
        // A node that is restarting will probably bring its copy back.
        replicas.truncate(wanted.saturating_sub(away(tier)).max(QUORUM));

        let lacking = replicas.iter().filter(|site| !self.is_on(site));
        let additions = Vec::from_iter(lacking.map(|site| site.node.clone()));
        if !additions.is_empty() || replicas.len() < REPLICAS || planted!("surplus-copies-kept") {
            return Plan { additions, surplus: Vec::new() };
        }

        let others =
            sites.iter().filter(|site| self.is_on(site) && !site.is_leaving && !replicas.contains(site));
        Plan { additions, surplus: others.map(|site| site.node.clone()).collect() }
    }
}

/// Returns the rendezvous score of a control node. All chunks of a holder go to the same nodes, and share their syncs.
pub(super) fn control_score(holder: BatchId, node: &NodeId) -> [u8; 32] {
    blake3::hash(&[&holder.0.to_le_bytes(), node.as_str().as_bytes()].concat()).into()
}

/// Returns the rendezvous score of a storage worker. A holder's chunks spread over all workers, and use all their disks.
pub(super) fn worker_score(hash: &ChunkHash, node: &NodeId) -> [u8; 32] {
    blake3::keyed_hash(hash, node.as_str().as_bytes()).into()
}

/// Returns whether the control nodes that `has_chunk` selects are enough to acknowledge a write.
///
/// The `members` omit the nodes that have stopped, so only the number of the state's `voters` shows whether two of them are a pair.
pub(super) fn is_control_quorum(
    members: &[Member],
    voters: usize,
    volatile: &BTreeSet<NodeId>,
    has_chunk: impl Fn(&NodeId) -> bool,
) -> bool {
    let has_durable = members.iter().any(|member| !volatile.contains(&member.node));
    let counted = || members.iter().filter(|member| !has_durable || !volatile.contains(&member.node));

    // Like the cluster state, a pair continues with one node.
    let is_pair = counted().count() <= 2 && (voters <= 1 || planted!("absent-nodes-not-counted"));
    let needed = if is_pair { counted().filter(|it| it.is_alive).count().max(1) } else { QUORUM };
    counted().filter(|member| has_chunk(&member.node)).count() >= needed
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plans for control nodes and workers that are given as one letter each: ready, full, away, down, leaving or
    /// volatile. A capital letter has a copy. Returns the tiers of the additions and of the surplus.
    fn plan(controls: &str, workers: &str) -> [String; 2] {
        let mut sites = Vec::new();
        let mut copies = Copies { hash: [0; 32], nodes: Vec::new() };
        for (tier, prefix, letters) in [(Tier::Control, 'c', controls), (Tier::Worker, 'w', workers)] {
            for letter in letters.chars() {
                let node = NodeId::new(&format!("{prefix}{}", sites.len())).unwrap();
                let kind = letter.to_ascii_lowercase();
                let status = match kind {
                    'f' => Status::Full,
                    'a' => Status::Away,
                    'd' => Status::Down,
                    _ => Status::Ready,
                };
                copies.nodes.extend(letter.is_uppercase().then(|| node.clone()));
                sites.push(Site { node, tier, status, is_leaving: kind == 'l', is_volatile: kind == 'v' });
            }
        }

        let Plan { additions, surplus } = copies.plan(&sites, BatchId(1), REPLICAS);
        [additions, surplus].map(|nodes| nodes.iter().map(|node| &node.as_str()[..1]).collect())
    }

    #[test]
    fn both_tiers_follow_the_same_rules() {
        for (nodes, additions, surplus) in [
            ("RRRr", 0, 0),
            ("RRar", 0, 0),
            ("Raar", 1, 0),
            ("RRDr", 1, 0),
            ("RRf", 0, 0),
            ("RRLr", 1, 0),
            ("RRRL", 0, 0),
            ("RRRRF", 0, 2),
            ("Drrr", 0, 0),
        ] {
            assert_eq!(plan(nodes, "rrr"), ["c".repeat(additions), "c".repeat(surplus)], "{nodes}");
            assert_eq!(plan("rrr", nodes), ["w".repeat(additions), "w".repeat(surplus)], "{nodes}");
        }
    }

    #[test]
    fn control_nodes_keep_a_chunk_only_while_workers_are_missing() {
        assert_eq!(plan("rrr", "Raa"), ["", ""]);
        assert_eq!(plan("rrr", "Rdd"), ["ccc", ""]);
        assert_eq!(plan("R", "Rdd"), ["", ""]);
        assert_eq!(plan("RRR", "RRR"), ["", "ccc"]);
    }

    #[test]
    fn copy_in_memory_is_replaced_by_a_durable_one() {
        assert_eq!(plan("RRVr", ""), ["c", ""]);
    }
}
