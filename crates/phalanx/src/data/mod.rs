//! Replicated object storage: sets of objects that survive the loss of the workers that store them.
//!
//! Each set's policy and replica sets are in the metadata that all control nodes share. One control node is
//! the set's repair coordinator, and another takes over if it fails. Any control node can read and write
//! objects.

mod catalog;
mod context;
mod locality;
mod removal;
mod repair;
mod replica_metrics;
mod requests;
mod service;
mod stats;
mod steps;

use std::collections::BTreeSet;
use std::sync::Arc;

use phalanx_base::NodeId;
use phalanx_data::sets::PartStatus;
use phalanx_data::{
    Cluster, DataSet, Keeper, KnownSet, Orders, OrphanedSet, Part, Policy, PolicyError, ReplicaHealth,
    SetHealth, SetName, Stamp,
};
use phalanx_node::internal::SetError;

use self::context::{DataContext, is_replica_class};
use self::steps::ReplicaSetChanges;

pub(crate) use locality::ObjectLocation;
pub(crate) use replica_metrics::ReplicaMetrics;

/// The maximum number of sets in a cluster, including removed ones.
const SETS_MAX: usize = 1_000;

/// An error from changing a data set. Nothing has changed, except with [`NotDurable`](Self::NotDurable).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SetChangeError {
    /// The set does not exist.
    #[error("there is no set {0}")]
    NotFound(SetName),
    /// A set of this name already exists with a different policy.
    #[error("the set {0} already exists with a different policy: change its policy, or use another name")]
    Exists(SetName),
    /// The replication policy is invalid.
    #[error(transparent)]
    Policy(#[from] PolicyError),
    /// The cluster has reached the maximum number of sets.
    #[error("the cluster has reached the limit of {} sets: store the objects in an existing set", SETS_MAX)]
    TooMany,
    /// The change could not be written to the cluster's metadata.
    #[error("cannot write the set to the cluster metadata: {0}")]
    NotWritten(String),
    /// The set cannot be adopted safely, because some of its workers are unreachable.
    #[error(
        "cannot adopt the set {set}: its workers {} are unreachable. Start them, or adopt it with --force, \
         which treats shards that only they hold as empty",
        workers.iter().map(NodeId::as_str).collect::<Vec<_>>().join(", ")
    )]
    WorkersUnreachable {
        /// The set that was to be adopted.
        set: SetName,
        /// The unreachable workers.
        workers: Vec<NodeId>,
    },
    /// The control nodes cannot safely adopt a data set that only the workers know of, because some of its
    /// shards have no replica on a reachable worker.
    #[error(
        "cannot adopt the set {set}: no reachable worker has a replica of {shards} of its shards. Start the \
         missing workers, or adopt it with --force, which treats these shards as empty"
    )]
    ShardsMissing {
        /// The set that was to be adopted.
        set: SetName,
        /// The number of shards without a reachable replica.
        shards: usize,
    },
    /// The set cannot be adopted safely, because some workers hold a removed set of the same name.
    #[error(
        "cannot adopt the set {set}: a set of this name was removed, and the workers {} still hold its \
         objects. Adopt it with --force to delete these, or see \"Undo the removal of a set\" in \
         docs/guides/data.md to recover them",
        workers.iter().map(NodeId::as_str).collect::<Vec<_>>().join(", ")
    )]
    RemovedSetHeld {
        /// The set that was to be adopted.
        set: SetName,
        /// The workers that missed the removal.
        workers: Vec<NodeId>,
    },
    /// The data set cannot be adopted from the workers' replicas, because the control nodes have a record
    /// that it was removed.
    #[error(
        "cannot adopt the set {0}: it was removed, and this cluster erases it from every worker that connects. \
         Stop any restored worker, and see \"Undo the removal of a set\" in docs/guides/data.md"
    )]
    Removed(SetName),
    /// The change is in effect, but this control node could not write it to its store.
    #[error(
        "the change of the set {0} is in effect, but a crash may undo it: the control node cannot write to its \
         data directory. Check its disk and its log, and repeat the command"
    )]
    NotDurable(SetName),
}

impl From<SetError> for SetChangeError {
    fn from(error: SetError) -> Self {
        Self::NotWritten(error.to_string())
    }
}

/// A handle for managing the cluster's data sets through any control node. Cheap to clone.
///
/// A change returns once this node has persisted it, and reaches the other control nodes shortly afterwards.
///
/// # Examples
///
/// ```
/// use phalanx::{DataPolicy, SetName};
///
/// # async fn example(control: phalanx::Control) -> Result<(), Box<dyn std::error::Error>> {
/// let sets = control.data_sets();
/// let name = SetName::new("invoices")?;
/// sets.create(&name, DataPolicy::default()).await?;
///
/// // Writing requires workers that have registered a `DataServer`.
/// sets.set(&name).put("2026/0001.txt", "Total: 42 EUR").await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct DataSets(Arc<DataContext>);

impl DataSets {
    /// Returns a handle to the objects of a set, without checking that the set exists.
    #[must_use]
    pub fn set(&self, name: &SetName) -> DataSet {
        DataSet::new(self.0.clone(), name.clone())
    }

    /// Returns every set with its policy, sorted by name.
    #[must_use]
    pub fn list(&self) -> Vec<(SetName, Policy)> {
        self.0.catalog.list().into_iter().filter(|(_, policy)| !policy.is_removed).collect()
    }

    /// Returns this node's copy of a set's policy and replica sets, or `None` if the set does not exist.
    #[must_use]
    pub fn known(&self, set: &SetName) -> Option<Arc<KnownSet>> {
        self.0.catalog.set(set).filter(|known| !known.policy.is_removed)
    }

    /// Creates a set. Succeeds without a change if the set exists with the same policy. If the future is
    /// dropped, the set may or may not be created.
    ///
    /// # Errors
    /// Returns [`SetChangeError`] if the change is invalid or cannot be stored.
    pub async fn create(&self, set: &SetName, policy: Policy) -> Result<(), SetChangeError> {
        self.write(set, policy, false).await
    }

    /// Creates a set, or changes the policy of an existing one. Replicas are adjusted in the background.
    ///
    /// # Errors
    /// See [`create`](Self::create).
    pub async fn apply(&self, set: &SetName, policy: Policy) -> Result<(), SetChangeError> {
        self.write(set, policy, true).await
    }

    async fn write(&self, set: &SetName, mut policy: Policy, may_change: bool) -> Result<(), SetChangeError> {
        policy.check()?;
        let before = self.0.catalog.set(set).map(|known| known.policy.clone());
        // Objects of a removed set with the same name must stay deleted.
        policy.floor = before.as_ref().map_or(Stamp::ZERO, |before| before.floor);
        policy.is_removed = false;
        match &before {
            Some(before) if *before == policy => return self.persist(set).await,
            Some(before) if !before.is_removed && !may_change => {
                return Err(SetChangeError::Exists(set.clone()));
            }
            None if self.0.catalog.list().len() >= SETS_MAX => return Err(SetChangeError::TooMany),
            Some(before) if before.is_removed => self.clear_replica_sets(set).await?,
            _ => {}
        }
        self.commit(set, &policy).await
    }

    async fn commit(&self, set: &SetName, policy: &Policy) -> Result<(), SetChangeError> {
        self.0.write_policy(set, policy).await?;
        self.persist(set).await
    }

    /// Waits until this node has persisted its metadata. A request that changes nothing needs this too,
    /// because it may be the retry of one that was not persisted.
    async fn persist(&self, set: &SetName) -> Result<(), SetChangeError> {
        self.0.metadata.store().await.then_some(()).ok_or_else(|| SetChangeError::NotDurable(set.clone()))
    }

    /// Resets each shard's replica set when a data set that was removed is created again. The workers that
    /// held the old data set may be gone.
    async fn clear_replica_sets(&self, set: &SetName) -> Result<(), SetError> {
        let Some(known) = self.0.catalog.set(set) else { return Ok(()) };
        let clear = |orders: &Orders| orders.places.next(self.0.lot(), BTreeSet::new(), &BTreeSet::new());
        self.0.write_replica_sets(set, &known.parts.iter().map(clear).collect::<Vec<_>>()).await
    }

    /// Removes a set and all its objects. The name can be reused, and the old objects do not reappear.
    ///
    /// # Errors
    /// See [`create`](Self::create).
    pub async fn remove(&self, set: &SetName) -> Result<(), SetChangeError> {
        let Some(known) = self.known(set) else {
            if self.0.catalog.set(set).is_some() {
                self.persist(set).await?;
            }
            return Err(SetChangeError::NotFound(set.clone()));
        };
        let ms = self.0.now_ms().max(removal::newest_ms(self.0.as_ref(), set, &known).await);
        let mut policy = known.policy.clone();
        policy.floor = Stamp { ms, lot: u64::MAX }.max(policy.floor);
        policy.is_removed = true;
        self.commit(set, &policy).await
    }

    /// Moves a set's replicas off a worker, or allows them there again if `avoid` is false. New replicas are
    /// filled before the old ones are deleted. [`status`](Self::status) shows the progress.
    ///
    /// # Errors
    /// See [`create`](Self::create).
    pub async fn avoid(&self, set: &SetName, worker: &NodeId, avoid: bool) -> Result<(), SetChangeError> {
        let known = self.known(set).ok_or_else(|| SetChangeError::NotFound(set.clone()))?;
        let mut policy = known.policy.clone();
        let has_changed =
            if avoid { policy.avoided.insert(worker.clone()) } else { policy.avoided.remove(worker) };
        if has_changed {
            policy.check()?;
            self.0.write_policy(set, &policy).await?;
        }
        self.persist(set).await
    }

    /// Queries the workers that hold a data set, and returns the replication status of each shard.
    ///
    /// # Errors
    /// Returns [`SetChangeError::NotFound`] if the set does not exist.
    pub async fn status(&self, set: &SetName) -> Result<Vec<PartStatus>, SetChangeError> {
        Ok(self.health(set).await?.shards.into_iter().map(PartStatus::from).collect())
    }

    /// Queries the workers of a set for the state of each replica.
    ///
    /// # Errors
    /// Returns [`SetChangeError::NotFound`] if the set does not exist.
    pub async fn health(&self, set: &SetName) -> Result<SetHealth, SetChangeError> {
        let known = self.known(set).ok_or_else(|| SetChangeError::NotFound(set.clone()))?;
        Ok(self.health_of(set, &known).await)
    }

    async fn health_of(&self, set: &SetName, known: &KnownSet) -> SetHealth {
        let workers = known.parts.iter().flat_map(|orders| orders.places.readers()).cloned();
        self.survey(workers.collect()).await.health(set, known)
    }

    /// Queries `workers` for their replicas, and returns a temporary repair coordinator that holds the
    /// reports.
    async fn survey(&self, workers: BTreeSet<NodeId>) -> Keeper {
        let mut coordinator = Keeper::default();
        context::record(&mut coordinator, context::reports(self.0.as_ref(), workers).await);
        coordinator
    }
}

// Recovery that needs an operator's decision: adopting orphaned sets, and accepting the loss of replicas.
impl DataSets {
    /// Lists the sets that workers hold but the control nodes have no record of, for example after losing their data directories.
    pub async fn orphans(&self) -> Vec<OrphanedSet> {
        let nodes = self.0.service.nodes().await.nodes;
        let workers = nodes.into_iter().filter(|node| node.classes.iter().any(is_replica_class));
        let coordinator = self.survey(workers.map(|node| node.node).collect()).await;
        coordinator.orphans(&self.0.catalog.list().into_iter().map(|(set, _)| set).collect())
    }

    /// Adopts an orphaned set by recording it in the cluster metadata, and returns it as the workers
    /// described it. If the set is already known, changes nothing and returns `None`.
    ///
    /// The adopted set has no retention period, because the period that the workers remember may be obsolete.
    /// Its replica count is the size of its largest replica set, which may be lower than the count that was
    /// configured. Check both settings, and correct them with [`apply`](Self::apply).
    ///
    /// # Errors
    /// Returns [`SetChangeError::NotFound`] if no worker holds the set, and [`SetChangeError::Removed`] if
    /// the set is recorded as removed. Unless `force` is set, returns [`SetChangeError::WorkersUnreachable`],
    /// [`SetChangeError::ShardsMissing`] or [`SetChangeError::RemovedSetHeld`] if adoption is unsafe.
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

    /// Makes the unavailable shards of a set available with the data that is left, and returns those shards.
    ///
    /// Writes that were stored only on unreachable or emptied replicas are missing afterwards. They reappear
    /// if a worker that stored them returns with its disk intact.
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
    // Report this error first, because it is the only case in which `force` deletes objects.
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
