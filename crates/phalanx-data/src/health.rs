//! The health of a set's shards and replicas, as `phalanx data show` reports it.

use std::collections::BTreeSet;

use phalanx_base::NodeId;
use serde::{Deserialize, Serialize};

use crate::name::SetName;
use crate::policy::Policy;
use crate::replica_set::ReplicaState;
use crate::sets::{CopyStatus, PartStatus};
use crate::shard::Part;
use crate::store::Size;

/// The health of every shard of a set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SetHealth {
    /// The set's replication policy.
    pub policy: Policy,
    /// The shards, in order.
    pub shards: Vec<ShardHealth>,
}

/// The replicas of one shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShardHealth {
    /// The shard that these replicas belong to.
    pub part: Part,
    /// Every replica that may hold an acknowledged write.
    pub replicas: Vec<ReplicaHealth>,
}

/// One replica of a shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReplicaHealth {
    /// The worker that holds the replica.
    pub worker: NodeId,
    /// Whether the replica accepts writes. If not, it is a former replica that is waiting to be deleted.
    pub is_present: bool,
    /// The replica's state; `None` if the worker is unreachable.
    pub state: Option<ReplicaState>,
    /// The replica's size; zero if the worker is unreachable.
    pub size: Size,
    /// The number of objects in quarantine.
    pub damaged: u64,
}

/// A set that workers hold but the control nodes have no record of.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OrphanedSet {
    /// The set's name.
    pub set: SetName,
    /// The data set's policy, reconstructed from what the workers know:
    ///
    /// - The replica count is the size of the largest replica set. The configured count may have been higher.
    /// - The retention period and removal time are those that the workers remember. The retention period may
    ///   be obsolete.
    /// - All other settings have their defaults.
    pub policy: Policy,
    /// The number of objects, each counted once.
    pub objects: u64,
    /// The total size of these objects.
    pub bytes: u64,
    /// The unreachable workers that are assigned a replica of this data set.
    pub unreachable: BTreeSet<NodeId>,
    /// Shards of which no reachable worker has a replica.
    pub missing_shards: Vec<Part>,
    /// The workers that hold objects of an earlier data set that had the same name and was removed.
    pub outdated: BTreeSet<NodeId>,
}

impl ReplicaHealth {
    /// Whether the worker answered and the replica counts for a read quorum.
    #[must_use]
    pub fn is_filled(&self) -> bool {
        self.state.is_some_and(|state| state != ReplicaState::Filling)
    }

    /// Returns whether the worker reported that the replica is still being filled with data from the other
    /// replicas.
    #[must_use]
    pub fn is_filling(&self) -> bool {
        self.state == Some(ReplicaState::Filling)
    }
}

impl ShardHealth {
    /// Returns the size of the replica with the most entries.
    #[must_use]
    pub fn size(&self) -> Size {
        self.replicas.iter().map(|replica| replica.size).max_by_key(|size| size.entries).unwrap_or_default()
    }

    /// Returns the number of replicas that accept writes, are filled and undamaged, and have every entry.
    #[must_use]
    pub fn complete_replicas(&self) -> usize {
        let sum = self.size().sum;
        let is_complete =
            |it: &&ReplicaHealth| it.is_present && it.is_filled() && it.damaged == 0 && it.size.sum == sum;
        self.replicas.iter().filter(is_complete).count()
    }

    /// Whether the shard is unavailable, because an acknowledged write might be missing from all the replicas
    /// that respond. Listing objects fails in that case.
    #[must_use]
    pub fn is_unavailable(&self, policy: &Policy) -> bool {
        let present = || self.replicas.iter().filter(|replica| replica.is_present);
        let mut missing = present().filter(|replica| !replica.is_filled()).count();
        if self.replicas.iter().all(|replica| replica.state.is_some()) {
            // During a move, each former replica substitutes for the replica that is being filled in its
            // place.
            let former = self.replicas.iter().filter(|replica| !replica.is_present && replica.is_filled());
            missing = missing.saturating_sub(former.count());
        }
        missing >= policy.needed().min(present().count().max(1))
    }
}

impl From<ShardHealth> for PartStatus {
    fn from(shard: ShardHealth) -> Self {
        let replica_status = |replica: ReplicaHealth| CopyStatus {
            size: replica.state.map(|_| replica.size),
            worker: replica.worker,
            is_present: replica.is_present,
        };
        Self { part: shard.part, copies: shard.replicas.into_iter().map(replica_status).collect() }
    }
}

impl SetHealth {
    /// Builds the health report from the reply of a control node that does not track replica states. Every
    /// replica that responded counts as in sync.
    #[must_use]
    pub fn from_status(policy: Policy, statuses: Vec<PartStatus>) -> Self {
        let replica = |copy: CopyStatus| ReplicaHealth {
            worker: copy.worker,
            is_present: copy.is_present,
            state: copy.size.map(|_| ReplicaState::InSync),
            size: copy.size.unwrap_or_default(),
            damaged: 0,
        };
        let shard = |status: PartStatus| ShardHealth {
            part: status.part,
            replicas: status.copies.into_iter().map(replica).collect(),
        };
        Self { policy, shards: statuses.into_iter().map(shard).collect() }
    }

    /// Returns the shards that have no read quorum.
    pub fn unavailable(&self) -> impl Iterator<Item = &ShardHealth> {
        self.shards.iter().filter(|shard| shard.is_unavailable(&self.policy))
    }
}
