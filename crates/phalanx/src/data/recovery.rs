//! Recovery that needs an operator's decision: adopting orphaned sets, and accepting the loss of replicas.

use std::collections::BTreeSet;

use phalanx_base::NodeId;
use phalanx_data::{Cluster, OrphanedSet, Part, ReplicaHealth, SetName};

use super::context::is_replica_class;
use super::steps::ReplicaSetChanges;
use super::{DataSets, SETS_MAX, SetChangeError};

impl DataSets {
    /// Lists the sets that workers hold but the control nodes have no record of, for example after losing their data directories.
    pub async fn orphans(&self) -> Vec<OrphanedSet> {
        let nodes = self.0.service.nodes().await.nodes;
        let workers = nodes.into_iter().filter(|node| node.classes.iter().any(is_replica_class));
        let coordinator = self.survey(workers.map(|node| node.node).collect()).await;
        coordinator.orphans(&self.0.catalog.list().into_iter().map(|(set, _)| set).collect())
    }

    /// Records an orphaned set, and returns it as the workers described it. A known set is left as it is, and gives `None`.
    ///
    /// The set gets no retention, because the one that workers remember may be obsolete. Its replica count is that of its largest
    /// replica set, which may be lower than the configured one was. Check both, and correct them with [`apply`](Self::apply).
    ///
    /// # Errors
    /// [`SetChangeError::NotFound`] if no worker holds the set, and [`SetChangeError::Removed`] if it is known as removed. Unless
    /// `force` is set: [`SetChangeError::WorkersUnreachable`], [`SetChangeError::ShardsMissing`] and [`SetChangeError::RemovedSetHeld`].
    pub async fn adopt(&self, set: &SetName, force: bool) -> Result<Option<OrphanedSet>, SetChangeError> {
        let Some(orphan) = self.orphans().await.into_iter().find(|orphan| orphan.set == *set) else {
            return match self.0.catalog.set(set) {
                Some(known) if known.policy.is_removed => Err(SetChangeError::Removed(set.clone())),
                Some(_) => self.persist(set).await.map(|()| None),
                None => Err(SetChangeError::NotFound(set.clone())),
            };
        };
        if !force {
            check_adoptable(&orphan)?;
        }
        if self.0.catalog.list().len() >= SETS_MAX {
            return Err(SetChangeError::TooMany);
        }
        let mut policy = orphan.policy.clone();
        policy.keep_ms = None;
        // The repair coordinator learns the replica sets from the workers.
        self.commit(set, &policy).await?;
        Ok(Some(orphan))
    }

    /// Makes the unavailable shards of a set available with the data that is left, and returns them.
    ///
    /// Writes that only unreachable or emptied replicas had are missing afterwards. They reappear if such a worker returns with its disk.
    ///
    /// # Errors
    /// See [`create`](Self::create).
    pub async fn accept_loss(&self, set: &SetName) -> Result<Vec<Part>, SetChangeError> {
        let known = self.known(set).ok_or_else(|| SetChangeError::NotFound(set.clone()))?;
        let health = self.health_of(set, &known).await;
        let mut placement = ReplicaSetChanges::default();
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
            let replica_set =
                known.orders(shard.part).places.next(self.0.lot(), workers(true), &workers(false));
            placement.replica_sets.insert(shard.part, replica_set);
        }
        let shards = placement.publish(&self.0, set).await?;
        if !shards.is_empty() {
            tracing::warn!(%set, shards = shards.len(), "an operator accepted the loss of replicas");
        }
        self.persist(set).await?;
        Ok(shards)
    }
}

fn check_adoptable(orphan: &OrphanedSet) -> Result<(), SetChangeError> {
    let set = orphan.set.clone();
    // This comes first, because it is the only case in which `force` deletes objects.
    if !orphan.outdated.is_empty() {
        Err(SetChangeError::RemovedSetHeld { set, workers: orphan.outdated.iter().cloned().collect() })
    } else if !orphan.unreachable.is_empty() {
        Err(SetChangeError::WorkersUnreachable { set, workers: orphan.unreachable.iter().cloned().collect() })
    } else if !orphan.missing_shards.is_empty() {
        Err(SetChangeError::ShardsMissing { set, shards: orphan.missing_shards.len() })
    } else {
        Ok(())
    }
}
