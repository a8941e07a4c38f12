//! Recovery that needs an operator's decision: adopting orphaned sets, and accepting the loss of replicas.

use std::collections::BTreeSet;

use phalanx_base::NodeId;
use phalanx_data::{Cluster, OrphanedSet, Part, ReplicaHealth, SetName};

use super::surroundings::is_copies;
use super::work::Placement;
use super::{DataSets, SETS_MAX, SetChangeError};

impl DataSets {
    /// Lists the sets that workers hold but the control nodes have no record of, for example after losing their data directories.
    pub async fn orphans(&self) -> Vec<OrphanedSet> {
        let nodes = self.0.service.nodes().await.nodes;
        let workers = nodes.into_iter().filter(|node| node.classes.iter().any(is_copies));
        let keeper = self.survey(workers.map(|node| node.node).collect()).await;
        keeper.orphans(&self.0.known.list().into_iter().map(|(set, _)| set).collect())
    }

    /// Records an orphaned set with the replica count and retention that its workers know. A known set is left as it is.
    ///
    /// # Errors
    /// [`SetChangeError::NotFound`] if no worker holds the set. [`SetChangeError::WorkersUnreachable`] unless `force` is set.
    pub async fn adopt(&self, set: &SetName, force: bool) -> Result<(), SetChangeError> {
        let orphan = self.orphans().await.into_iter().find(|orphan| orphan.set == *set);
        let Some(OrphanedSet { policy, unreachable, .. }) = orphan else {
            return self.known(set).map(drop).ok_or_else(|| SetChangeError::NotFound(set.clone()));
        };
        if !unreachable.is_empty() && !force {
            let workers = unreachable.into_iter().collect();
            return Err(SetChangeError::WorkersUnreachable { set: set.clone(), workers });
        }
        if self.0.known.list().len() >= SETS_MAX {
            return Err(SetChangeError::TooMany);
        }
        // The keeper learns the replica sets from the workers.
        Ok(self.0.write_policy(set, &policy).await?)
    }

    /// Makes the unavailable shards of a set available with the data that is left, and returns them.
    ///
    /// Writes that only unreachable or emptied replicas had are missing afterwards. They reappear if such a worker returns with its disk.
    ///
    /// # Errors
    /// As [`create`](Self::create).
    pub async fn accept_loss(&self, set: &SetName) -> Result<Vec<Part>, SetChangeError> {
        let known = self.known(set).ok_or_else(|| SetChangeError::NotFound(set.clone()))?;
        let health = self.health_of(set, &known).await;
        let mut placement = Placement::default();
        for shard in health.unavailable() {
            let reachable = || shard.replicas.iter().filter(|replica| replica.state.is_some());
            let workers = |is_present: bool| -> BTreeSet<NodeId> {
                reachable().filter(|it| it.is_present == is_present).map(|it| it.worker.clone()).collect()
            };
            if !reachable().any(ReplicaHealth::is_filled)
                && let Some(fullest) = reachable().max_by_key(|replica| replica.size.entries)
            {
                placement.marks.entry((fullest.worker.clone(), true)).or_default().push(shard.part);
            }
            let places = known.orders(shard.part).places.next(self.0.lot(), workers(true), &workers(false));
            placement.places.insert(shard.part, places);
        }
        let shards = placement.publish(&self.0, set).await?;
        if !shards.is_empty() {
            tracing::warn!(%set, shards = shards.len(), "an operator accepted the loss of replicas");
        }
        Ok(shards)
    }
}
