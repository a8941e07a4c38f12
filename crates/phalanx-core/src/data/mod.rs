//! Replicated object storage, which survives the loss of the workers that store it.
//!
//! [`Control::data`] returns a [`DataSet`], which reads and writes the objects of one set. [`Control::data_sets`]
//! returns [`DataSets`], which creates and removes sets. Each set has a [`SetName`] and a replication policy,
//! [`DataPolicy`]. Policies and replica sets are in the cluster state. One control node is a set's repair
//! coordinator, and another takes over if it fails. Any control node can read and write objects.
//!
//! - Writing and reading: [`DataKept`] (an acknowledged write), [`DataReading`], [`DataProgress`], [`ObjectDigest`].
//! - Listing: a [`DataListing`] yields an [`ObjectInfo`] for each object.
//! - Storing replicas: a worker registers a [`DataServer`] for the job class [`DataClass`]. [`ReplicaStoreConfig`]
//!   configures its store.
//! - Append-only records: you implement an [`Engine`], which receives each record with its timestamp ([`Stamped`]).
//!   Workers register a [`RecordServer`] for the [`Records`] class. A query on a [`RecordSet`] returns a
//!   [`RecordsAnswer`].
//! - Errors: [`DataError`], [`SetChangeError`], [`PolicyError`], [`DataNameError`], [`ReplicaStoreError`].
//!
//! [`Control::data`]: crate::Control::data
//! [`Control::data_sets`]: crate::Control::data_sets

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
use phalanx_consensus::internal::StateFault;
use phalanx_data::sets::PartStatus;
use phalanx_data::{
    Cluster, Keeper, KnownSet, Orders, OrphanedSet, Part, Policy, ReplicaHealth, SetHealth, Stamp,
};
use phalanx_node_core::internal::{RecordError, Write};

use self::catalog::{put_policy, put_replica_sets};
use self::context::{DataContext, is_replica_class};
use self::steps::ReplicaSetChanges;
use crate::log;

pub(crate) use replica_metrics::ReplicaMetrics;

#[doc(inline)]
pub use phalanx_data::{
    Answer as RecordsAnswer, DataClass, DataError, DataNameError, DataProgress, DataServer, DataSet, Engine,
    Kept as DataKept, Listing as DataListing, ObjectDigest, ObjectInfo, Policy as DataPolicy, PolicyError,
    Reading as DataReading, RecordServer, RecordSet, Records, ReplicaStoreConfig, ReplicaStoreError, SetName,
    Stamped,
};

/// The maximum number of sets in a cluster, including removed ones.
const SETS_MAX: usize = 1_000;

/// An error from changing a data set. Nothing has changed, except with [`NotDurable`](Self::NotDurable) and
/// [`Unknown`](Self::Unknown).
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
    /// The change could not be committed, for example because the cluster state has no quorum.
    #[error("cannot write the set to the cluster state: {0}")]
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
    /// The change is in effect, but this control node could not write it to its store. No longer returned.
    #[error(
        "the change of the set {0} is in effect, but a crash may undo it: the control node cannot write to its \
         data directory. Check its disk and its log, and repeat the command"
    )]
    NotDurable(SetName),
    /// The leader was lost before it confirmed the change, which may or may not take effect.
    #[error("cannot confirm the change of the set: {}", phalanx_consensus::StateError::Unknown)]
    Unknown,
    /// This control node has not received the cluster state yet, so it does not know which sets exist.
    #[error("this control node has not received the data sets yet; retry, or use another control node")]
    NotSynced,
}

impl SetChangeError {
    #[doc(hidden)]
    #[must_use]
    pub fn state_fault(&self) -> Option<StateFault> {
        match self {
            Self::NotWritten(text) => StateFault::in_text(text),
            Self::Unknown => Some(StateFault::Unknown),
            _ => None,
        }
    }
}

impl From<RecordError> for SetChangeError {
    fn from(error: RecordError) -> Self {
        if error.is_unknown() { Self::Unknown } else { Self::NotWritten(error.to_string()) }
    }
}

/// A handle for managing the cluster's data sets through any control node. Cheap to clone.
///
/// A change returns once it is committed to the cluster state, and needs a quorum. Reading and writing objects
/// does not.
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

phalanx_base::opaque_debug!(DataSets);

impl DataSets {
    /// Returns a handle to the objects of a set, without checking that the set exists.
    #[must_use]
    pub fn set(&self, name: &SetName) -> DataSet {
        DataSet::new(self.0.clone(), name.clone())
    }

    /// Returns the interface through which another service reads and writes objects.
    #[doc(hidden)]
    #[must_use]
    pub fn cluster(&self) -> Arc<dyn Cluster> {
        self.0.clone()
    }

    /// Returns every set in this node's copy with its policy, sorted by name.
    #[must_use]
    pub fn list(&self) -> Vec<(SetName, Policy)> {
        self.0.catalog.list().into_iter().filter(|(_, policy)| !policy.is_removed).collect()
    }

    /// Returns this node's copy of a set's policy and replica sets, or `None` if the set does not exist.
    #[must_use]
    pub fn known(&self, set: &SetName) -> Option<Arc<KnownSet>> {
        self.0.catalog.set(set).filter(|known| !known.policy.is_removed)
    }

    async fn find(&self, set: &SetName) -> Result<Arc<KnownSet>, SetChangeError> {
        let known = self.0.find(set).await?.filter(|known| !known.policy.is_removed);
        known.ok_or_else(|| SetChangeError::NotFound(set.clone()))
    }

    /// Creates a set. Succeeds without a change if the set exists with the same policy. If the future is
    /// dropped, the set may or may not be created.
    ///
    /// # Errors
    /// Returns [`SetChangeError`] if the change is invalid or cannot be stored.
    pub async fn create(&self, set: &SetName, policy: Policy) -> Result<(), SetChangeError> {
        policy.check()?;
        let create = |current: Option<Policy>| match current {
            Some(current) if current != with_floor(policy.clone(), current.floor) => {
                Err(SetChangeError::Exists(set.clone()))
            }
            _ => Ok(policy.clone()),
        };
        self.change(set, create).await.map(drop)
    }

    /// Creates a set, or changes the policy of an existing one. Replicas are adjusted in the background.
    ///
    /// # Errors
    /// See [`create`](Self::create).
    pub async fn apply(&self, set: &SetName, policy: Policy) -> Result<(), SetChangeError> {
        self.change(set, |_| Ok(policy.clone())).await.map(drop)
    }

    /// Creates a set or replaces its policy atomically, and returns the new policy. `change` receives the
    /// current policy, and runs again after a concurrent change.
    ///
    /// # Errors
    /// See [`create`](Self::create).
    #[doc(hidden)]
    pub async fn change(
        &self,
        set: &SetName,
        change: impl Fn(Option<Policy>) -> Result<Policy, SetChangeError>,
    ) -> Result<Policy, SetChangeError> {
        self.update(set, |known, mut write| {
            let before = known.map(|known| &known.policy);
            let policy = change(before.filter(|before| !before.is_removed).cloned())?;
            policy.check()?;
            let policy = with_floor(policy, before.map_or(Stamp::ZERO, |before| before.floor));
            match known {
                Some(known) if known.policy == policy => return Ok((Write::new(), policy)),
                // The workers that held the removed set may be gone.
                Some(known) if known.policy.is_removed => {
                    let clear =
                        |orders: &Orders| orders.places.next(self.0.lot(), BTreeSet::new(), &BTreeSet::new());
                    write = put_replica_sets(write, set, &known.parts.iter().map(clear).collect::<Vec<_>>());
                }
                Some(_) => {}
                None => self.check_capacity()?,
            }
            Ok((put_policy(write, set, &policy), policy))
        })
        .await
    }

    /// Commits the write that `prepare` derives from a set's current records. `prepare` extends a write that
    /// is conditional on those records.
    async fn update<T>(
        &self,
        set: &SetName,
        prepare: impl Fn(Option<&KnownSet>, Write) -> Result<(Write, T), SetChangeError>,
    ) -> Result<T, SetChangeError> {
        loop {
            self.0.records.catch_up().await?;
            let admission = self.0.releases.admit_service_work().await;
            let admission = admission.map_err(|error| SetChangeError::NotWritten(error.to_string()))?;

            let (known, write) = self.0.catalog.set_for_update(set);
            let (write, value) = prepare(known.as_deref(), admission.guard(write))?;
            if write.is_empty() {
                return Ok(value);
            }
            match self.0.records.commit(write).await {
                Ok(_) => return Ok(value),
                Err(RecordError::Conflict) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn check_capacity(&self) -> Result<(), SetChangeError> {
        (self.0.catalog.list().len() < SETS_MAX).then_some(()).ok_or(SetChangeError::TooMany)
    }

    /// Removes a set and all its objects. The name can be reused, and the old objects do not reappear.
    ///
    /// # Errors
    /// See [`create`](Self::create).
    pub async fn remove(&self, set: &SetName) -> Result<(), SetChangeError> {
        self.0.records.catch_up().await?;
        let newest_ms = match self.known(set) {
            Some(known) => removal::newest_ms(self.0.as_ref(), set, &known).await,
            None => 0,
        };
        let existed = self.update(set, |known, write| {
            let mut policy = known.ok_or_else(|| SetChangeError::NotFound(set.clone()))?.policy.clone();
            if policy.is_removed {
                return Ok((Write::new(), false));
            }
            policy.floor = Stamp { ms: self.0.now_ms().max(newest_ms), lot: u64::MAX }.max(policy.floor);
            policy.is_removed = true;
            Ok((put_policy(write, set, &policy), true))
        });
        existed.await?.then_some(()).ok_or_else(|| SetChangeError::NotFound(set.clone()))
    }

    /// Moves a set's replicas off a worker, or allows them there again if `avoid` is false. New replicas are
    /// filled before the old ones are deleted. [`status`](Self::status) shows the progress.
    ///
    /// # Errors
    /// See [`create`](Self::create).
    pub async fn avoid(&self, set: &SetName, worker: &NodeId, avoid: bool) -> Result<(), SetChangeError> {
        let change = |current: Option<Policy>| {
            let mut policy = current.ok_or_else(|| SetChangeError::NotFound(set.clone()))?;
            match avoid {
                true => policy.avoided.insert(worker.clone()),
                false => policy.avoided.remove(worker),
            };
            Ok(policy)
        };
        self.change(set, change).await.map(drop)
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
        let known = self.find(set).await?;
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
    /// Lists the sets that workers hold but the control nodes have no record of, for example after losing
    /// their data directories. The list is empty until this node has received the cluster state.
    pub async fn orphans(&self) -> Vec<OrphanedSet> {
        self.find_orphans().await.unwrap_or_default().0
    }

    /// Returns the orphaned sets, and the control nodes and connected workers that did not respond.
    async fn find_orphans(&self) -> Result<(Vec<OrphanedSet>, Vec<NodeId>), SetChangeError> {
        let mut nodes = self.0.service.nodes().await;
        let workers = nodes.nodes.into_iter().filter(|node| node.classes.iter().any(is_replica_class));
        let workers: BTreeSet<NodeId> = workers.map(|node| node.node).collect();
        let coordinator = self.survey(workers.clone()).await;
        nodes.silent.extend(workers.into_iter().filter(|worker| !coordinator.has_report(worker)));
        self.0.refresh().await?;
        let known = self.0.catalog.list().into_iter().map(|(set, _)| set).collect();
        Ok((coordinator.orphans(&known), nodes.silent))
    }

    /// Adopts an orphaned set by recording it in the cluster state, and returns it as the workers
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
        let orphan = self.find_orphans().await?.0.into_iter().find(|orphan| orphan.set == *set);
        self.update(set, |known, write| match (known, &orphan) {
            (Some(known), _) if known.policy.is_removed => Err(SetChangeError::Removed(set.clone())),
            (Some(_), _) => Ok((Write::new(), None)),
            (None, None) => Err(SetChangeError::NotFound(set.clone())),
            (None, Some(orphan)) => {
                if !force {
                    check_adoptable(orphan)?;
                }
                self.check_capacity()?;
                let mut policy = orphan.policy.clone();
                policy.keep_ms = None;
                // The repair coordinator learns the replica sets from the workers.
                Ok((put_policy(write, set, &policy), Some(orphan.clone())))
            }
        })
        .await
    }

    /// Makes the unavailable shards of a set available with the data that is left, and returns those shards.
    ///
    /// Writes that were stored only on unreachable or emptied replicas are missing afterwards. They reappear
    /// if a worker that stored them returns with its disk intact.
    ///
    /// # Errors
    /// See [`create`](Self::create).
    pub async fn accept_loss(&self, set: &SetName) -> Result<Vec<Part>, SetChangeError> {
        self.0.records.catch_up().await?;
        let known = self.find(set).await?;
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
        let shards = placement.publish(&self.0, set, &known).await?;
        if !shards.is_empty() {
            log::warn!(%set, shards = shards.len(), "an operator accepted the loss of replicas");
        }
        Ok(shards)
    }
}

/// Returns `policy` as that of an existing set. `floor` keeps the objects of a removed set of the same name
/// deleted.
fn with_floor(mut policy: Policy, floor: Stamp) -> Policy {
    (policy.floor, policy.is_removed) = (floor, false);
    policy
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
