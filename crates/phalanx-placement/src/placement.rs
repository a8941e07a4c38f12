//! The assignment of ring partitions to control nodes, as a pure function of the roster.
//!
//! Every control node computes the same placement from the same roster, so ownership needs no election, log
//! or messages. The result depends only on the active control nodes with their weights and zones, not on
//! generations, addresses or the order in which nodes joined.

use std::fmt;
use std::sync::Arc;

use phalanx_base::sorted::SortedMap;
use phalanx_base::{NodeId, Owner, Partition, RosterEntry, RosterVersion, RosterView};

use crate::hash::partition;
use crate::ring::Ring;
use crate::successors::Successors;
use crate::zones::Zones;

/// The node index that means "no node".
const NO_NODE: u16 = u16::MAX;

/// The owner of a partition and its standbys, as indices into the table of nodes.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Assignment {
    owner: u16,
    standbys: [u16; Owner::STANDBYS],
}

/// The owner and the standby control nodes of every ring partition.
///
/// Cheap to clone: the underlying table (about 400 kB) is shared and immutable.
#[derive(Clone, PartialEq, Eq)]
pub struct Placement(Arc<Table>);

#[derive(PartialEq, Eq, Default)]
struct Table {
    version: RosterVersion,
    /// The control nodes, sorted by ID.
    nodes: Vec<NodeId>,
    /// The number of partitions that each node owns.
    shares: Vec<usize>,
    /// One assignment per partition; empty if there are no nodes.
    assignments: Vec<Assignment>,
}

impl Placement {
    /// The maximum number of control nodes that own partitions. In a larger roster, only the nodes with the
    /// lowest IDs own partitions. The limit is twice the supported 128 nodes, and bounds the time and memory
    /// needed to compute a placement.
    pub const NODES_MAX: usize = 256;

    /// Computes the placement for a roster.
    ///
    /// Only active entries own partitions. A node has 512 points on the ring per unit of weight, with the
    /// weight clamped to between 1 and [`RosterEntry::WEIGHT_MAX`]. Each partition, in order, probes the ring
    /// and goes to the first node that owns fewer than `ceil(1.10 × 65,536 × weight ÷ sum of weights)`
    /// partitions. Further probes find two other nodes as standbys. Where possible, the owner and the
    /// standbys are all in different zones, or else the standbys are at least outside the owner's zone.
    ///
    /// Takes tens of milliseconds for 128 nodes: call it when the roster changes, not for each lookup.
    #[must_use]
    pub fn compute(roster: &RosterView) -> Self {
        Self::build(roster, false)
    }

    /// Computes the same partition owners as [`compute`](Self::compute), but chooses the standbys
    /// differently. The first standby is the node most likely to own the partition once the current owner
    /// leaves the roster, regardless of zone. When a worker's owner dies, the worker therefore moves only
    /// once: it need not move again when the dead node is removed from the ring. The second standby is in
    /// another zone where possible.
    ///
    /// All control nodes of a cluster must compute standbys with the same function.
    #[must_use]
    pub fn with_heirs(roster: &RosterView) -> Self {
        Self::build(roster, true)
    }

    fn build(roster: &RosterView, use_successors: bool) -> Self {
        let entries: Vec<&RosterEntry> = roster.active().take(Self::NODES_MAX).collect();
        let nodes: Vec<NodeId> = entries.iter().map(|entry| entry.node.clone()).collect();
        let weights: Vec<u16> =
            entries.iter().map(|entry| entry.weight.clamp(1, RosterEntry::WEIGHT_MAX)).collect();
        let mut table = Table { version: roster.version(), shares: vec![0; nodes.len()], ..Table::default() };
        if !nodes.is_empty() {
            let ring = Ring::new(&nodes, &weights);
            let caps = caps(&weights);
            let zones = Zones::new(entries.iter().map(|entry| entry.zone.as_str()));
            let successors = (use_successors && nodes.len() > 1).then(|| Successors::new(&nodes, &weights));
            let assigner = Assigner { ring: &ring, zones: &zones, successors: successors.as_ref() };
            table.assignments = (0..=u16::MAX)
                .map(|number| assigner.assign(Partition(number), &caps, &mut table.shares))
                .collect();
        }
        table.nodes = nodes;
        Self(Arc::new(table))
    }

    /// Returns the version of the roster that this placement was computed from.
    #[must_use]
    pub fn version(&self) -> RosterVersion {
        self.0.version
    }

    /// Returns the nodes that own partitions, sorted by ID.
    #[must_use]
    pub fn owner_nodes(&self) -> &[NodeId] {
        &self.0.nodes
    }

    /// Returns the owner and standbys of a worker's partition, or `None` if no control node is active.
    #[must_use]
    pub fn owner_of(&self, worker: &NodeId) -> Option<Owner> {
        self.owner(partition(worker))
    }

    /// Like [`owner_of`](Self::owner_of), for any key, such as `user:42`.
    #[must_use]
    pub fn owner_of_key(&self, key: impl AsRef<[u8]>) -> Option<Owner> {
        self.owner(crate::hash::key_partition(key.as_ref()))
    }

    /// Returns the owner and standbys of a partition, or `None` if no control node is active.
    #[must_use]
    pub fn owner(&self, partition: Partition) -> Option<Owner> {
        let assignment = self.assignment(partition)?;
        let standbys = assignment.standbys.iter().filter_map(|index| self.node(*index)).cloned().collect();
        Some(Owner { node: self.node(assignment.owner)?.clone(), standbys })
    }

    /// Returns the owner of a partition without its standbys. Does not allocate.
    #[must_use]
    pub fn owner_node(&self, partition: Partition) -> Option<&NodeId> {
        self.node(self.assignment(partition)?.owner)
    }

    /// Returns the number of partitions that a node owns.
    #[must_use]
    pub fn share(&self, node: &NodeId) -> usize {
        self.0.nodes.binary_search(node).map_or(0, |index| self.0.shares[index])
    }

    fn assignment(&self, partition: Partition) -> Option<&Assignment> {
        self.0.assignments.get(usize::from(partition.0))
    }

    fn node(&self, index: u16) -> Option<&NodeId> {
        self.0.nodes.get(usize::from(index))
    }
}

impl Default for Placement {
    /// Returns the placement of an empty roster, in which no partition has an owner.
    fn default() -> Self {
        Self(Arc::new(Table::default()))
    }
}

impl fmt::Debug for Placement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shares: SortedMap<_, _> = self.0.nodes.iter().zip(&self.0.shares).collect();
        f.debug_struct("Placement").field("version", &self.0.version).field("shares", &shares).finish()
    }
}

/// Returns the maximum number of partitions that each node may own:
/// `ceil(1.10 × 65,536 × weight ÷ sum of weights)`, in integer arithmetic.
fn caps(weights: &[u16]) -> Vec<usize> {
    let sum: usize = weights.iter().copied().map(usize::from).sum();
    weights.iter().map(|weight| (11 * Partition::COUNT * usize::from(*weight)).div_ceil(10 * sum)).collect()
}

/// Assigns partitions to nodes by their ring positions and zones.
struct Assigner<'a> {
    ring: &'a Ring<'a>,
    zones: &'a Zones,
    /// The table that determines the first standby of each partition. If it is `None`, the first standby is
    /// chosen by zone.
    successors: Option<&'a Successors>,
}

impl Assigner<'_> {
    /// Finds the owner and the standbys of one ring partition, and increments the owner's partition count in
    /// `shares`. `caps` is the maximum count for each node.
    fn assign(&self, partition: Partition, caps: &[usize], shares: &mut [usize]) -> Assignment {
        let Self { ring, zones, successors } = self;
        let mut attempt = 0;

        let below_cap = |index: u16| shares[usize::from(index)] < caps[usize::from(index)];
        // The caps add up to more than the number of partitions, so some node is always below its cap.
        let owner = ring
            .find(partition, &mut attempt, below_cap)
            .expect("caps add up to 1.1 times the partitions, so not every node is full");
        shares[usize::from(owner)] += 1;

        let mut standbys = [NO_NODE; Owner::STANDBYS];
        let mut taken = vec![owner];
        let mut successor = successors
            .map(|successors| successors.after(partition, attempt - 1))
            .filter(|successor| *successor != owner);
        for standby in &mut standbys {
            // Only the first standby can be the successor.
            let found = successor.take().or_else(|| {
                let rule = zones.strictest_rule(&taken)?;
                ring.find(partition, &mut attempt, |index| zones.allow(rule, index, &taken))
            });
            let Some(index) = found else { break };
            *standby = index;
            taken.push(index);
        }

        Assignment { owner, standbys }
    }
}
