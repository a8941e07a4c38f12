//! Data with copies: sets of objects that outlive the workers that keep them.
//!
//! What was asked for, and where the copies are, stands in the metadata of all control nodes. One of them keeps each set, and another one
//! when that is lost; any of them reads and writes.

mod keeping;
mod kept;
mod known;
mod near;
mod questions;
mod recovery;
mod removal;
mod surroundings;
mod work;

use std::collections::BTreeSet;
use std::sync::Arc;

use phalanx_base::NodeId;
use phalanx_data::sets::PartStatus;
use phalanx_data::{
    Cluster, DataSet, Keeper, KnownSet, Orders, Policy, PolicyError, SetHealth, SetName, Stamp,
};

use crate::shared::metadata::SetError;
pub(crate) use keeping::Keeping;
pub(crate) use kept::{Kept, KeptSets};
pub(crate) use known::{KnownSets, PLACES, POLICIES};
pub(crate) use near::Near;
pub(crate) use questions::Questions;
pub(crate) use surroundings::Surroundings;

/// How many sets a cluster has, removed ones among them.
const SETS_MAX: usize = 1_000;

/// Why a change of a set failed. Nothing has changed, except with [`NotDurable`](Self::NotDurable).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SetChangeError {
    /// There is no such set.
    #[error("there is no set {0}")]
    NotFound(SetName),
    /// There is one already, with another policy.
    #[error("there is a set {0} already, with another policy: change it, or take another name")]
    Exists(SetName),
    /// No set can be so.
    #[error(transparent)]
    Policy(#[from] PolicyError),
    /// There are as many sets as a cluster can have.
    #[error("the cluster has {} sets, which is the most: put more into each", SETS_MAX)]
    TooMany,
    /// It cannot be written down.
    #[error("the set cannot be written down: {0}")]
    NotWritten(String),
    /// The set cannot be adopted safely, because some of its workers are unreachable.
    #[error(
        "cannot adopt the set {set}: its workers {} are unreachable. Start them, or adopt it with --force, \
         which treats shards that only they hold as empty",
        workers.iter().map(NodeId::as_str).collect::<Vec<_>>().join(", ")
    )]
    WorkersUnreachable {
        /// The set.
        set: SetName,
        /// The unreachable workers.
        workers: Vec<NodeId>,
    },
    /// The set cannot be adopted safely, because no reachable worker has a replica of some shards.
    #[error(
        "cannot adopt the set {set}: no reachable worker has a replica of {shards} of its shards. Start the \
         missing workers, or adopt it with --force, which treats these shards as empty"
    )]
    ShardsMissing {
        /// The set.
        set: SetName,
        /// The number of these shards.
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
        /// The set.
        set: SetName,
        /// The workers that missed the removal.
        workers: Vec<NodeId>,
    },
    /// The set cannot be adopted, because the control nodes remember its removal.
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

/// The sets of a cluster, by any control node. Cheap to clone.
///
/// A change returns once this node's store has it, and reaches the other control nodes a moment later.
#[derive(Clone)]
pub struct DataSets(pub(crate) Arc<Surroundings>);

impl DataSets {
    /// The objects of a set.
    #[must_use]
    pub fn set(&self, name: &SetName) -> DataSet {
        DataSet::new(self.0.clone(), name.clone())
    }

    /// Every set with its policy, in the order of their names.
    #[must_use]
    pub fn list(&self) -> Vec<(SetName, Policy)> {
        self.0.known.list().into_iter().filter(|(_, policy)| !policy.is_removed).collect()
    }

    /// What this control node knows of a set.
    #[must_use]
    pub fn known(&self, set: &SetName) -> Option<Arc<KnownSet>> {
        self.0.known.set(set).filter(|known| !known.policy.is_removed)
    }

    /// Makes a set. One that is there with the same policy is left as it is. Dropping the future may leave it done or not.
    ///
    /// # Errors
    /// [`SetChangeError`].
    pub async fn create(&self, set: &SetName, policy: Policy) -> Result<(), SetChangeError> {
        self.write(set, policy, false).await
    }

    /// Makes a set, or changes the policy of the one that is there. The copies follow.
    ///
    /// # Errors
    /// As [`create`](Self::create).
    pub async fn apply(&self, set: &SetName, policy: Policy) -> Result<(), SetChangeError> {
        self.write(set, policy, true).await
    }

    async fn write(&self, set: &SetName, mut policy: Policy, may_change: bool) -> Result<(), SetChangeError> {
        policy.check()?;
        let before = self.0.known.set(set).map(|known| known.policy.clone());
        // What was removed with an earlier set of this name stays dead.
        policy.floor = before.as_ref().map_or(Stamp::ZERO, |before| before.floor);
        policy.is_removed = false;
        match &before {
            Some(before) if *before == policy => return self.persist(set).await,
            Some(before) if !before.is_removed && !may_change => {
                return Err(SetChangeError::Exists(set.clone()));
            }
            None if self.0.known.list().len() >= SETS_MAX => return Err(SetChangeError::TooMany),
            Some(before) if before.is_removed => self.clear_places(set).await?,
            _ => {}
        }
        self.commit(set, &policy).await
    }

    async fn commit(&self, set: &SetName, policy: &Policy) -> Result<(), SetChangeError> {
        self.0.write_policy(set, policy).await?;
        self.persist(set).await
    }

    /// Waits for this node's store. A request that changes nothing needs this too: it may repeat one that was not stored.
    async fn persist(&self, set: &SetName) -> Result<(), SetChangeError> {
        self.0.metadata.store().await.then_some(()).ok_or_else(|| SetChangeError::NotDurable(set.clone()))
    }

    /// Lets a set that is created again start with new replica sets. The workers of the removed set may be gone.
    async fn clear_places(&self, set: &SetName) -> Result<(), SetError> {
        let Some(known) = self.0.known.set(set) else { return Ok(()) };
        let clear = |orders: &Orders| orders.places.next(self.0.lot(), BTreeSet::new(), &BTreeSet::new());
        self.0.write_places(set, &known.parts.iter().map(clear).collect::<Vec<_>>()).await
    }

    /// Removes a set with all that is in it. Its name may be used again: nothing of before comes back.
    ///
    /// # Errors
    /// As [`create`](Self::create).
    pub async fn remove(&self, set: &SetName) -> Result<(), SetChangeError> {
        let Some(known) = self.known(set) else {
            if self.0.known.set(set).is_some() {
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

    /// Keeps a set on a worker no longer, or allows it again. New copies come first: [`status`](Self::status) says how far they are.
    ///
    /// # Errors
    /// As [`create`](Self::create).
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

    /// How each part of a set is kept: its workers are asked.
    ///
    /// # Errors
    /// [`SetChangeError::NotFound`].
    pub async fn status(&self, set: &SetName) -> Result<Vec<PartStatus>, SetChangeError> {
        Ok(self.health(set).await?.shards.into_iter().map(PartStatus::from).collect())
    }

    /// Asks the workers of a set for the state of each replica.
    ///
    /// # Errors
    /// [`SetChangeError::NotFound`].
    pub async fn health(&self, set: &SetName) -> Result<SetHealth, SetChangeError> {
        let known = self.known(set).ok_or_else(|| SetChangeError::NotFound(set.clone()))?;
        Ok(self.health_of(set, &known).await)
    }

    async fn health_of(&self, set: &SetName, known: &KnownSet) -> SetHealth {
        let workers = known.parts.iter().flat_map(|orders| orders.places.readers()).cloned();
        self.survey(workers.collect()).await.health(set, known)
    }

    /// A keeper that knows the current reports of these workers.
    async fn survey(&self, workers: BTreeSet<NodeId>) -> Keeper {
        let mut keeper = Keeper::default();
        surroundings::record(&mut keeper, surroundings::reports(self.0.as_ref(), workers).await);
        keeper
    }
}
