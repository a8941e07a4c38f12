//! Tracks whether each replica is filled (complete). The *filled* mark is persisted, but the confirmation
//! that a replica is in sync lasts only until the process ends.

use std::ops::Bound;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{MutexGuard, PoisonError};

use phalanx_base::sorted::{SortedMap, SortedSet};
use redb::{ReadTransaction, ReadableTable};

use super::read::parse_shard;
use super::tables::{FILL_MARKS, FILLED, META, REPLICAS, SIZES, optional};
use super::write::{IndexUpdate, decoded};
use super::{DbResult, ReplicaStore, ReplicaStoreError, Size};
use crate::name::SetName;
use crate::probe::ReplicaStatus;
use crate::replica_set::ReplicaState;
use crate::shard::{PARTS, Part, PartOf};

/// The maximum number of replicas that are tracked while they are being filled from other replicas. It is
/// enough for all shards of 1,000 data sets.
const FILLS_MAX: usize = 1_000 * PARTS as usize;

/// The in-memory state of a store's replicas: which ones are confirmed to be in sync, and which are being
/// filled from other replicas. It is not persisted.
#[derive(Default)]
pub(super) struct States {
    confirmed: SortedSet<PartOf>,
    fills: SortedMap<PartOf, u64>,
}

impl States {
    pub(super) fn forget(&mut self, shard_id: &PartOf) {
        self.confirmed.remove(shard_id);
        self.fills.remove(shard_id);
    }
}

/// Returns whether a replica counts as complete if the index has no `FILLED` mark for it. That is the case in
/// a store created by an earlier version, which wrote no such marks.
fn unmarked_is_filled(transaction: &ReadTransaction) -> DbResult<bool> {
    Ok(transaction.open_table(META)?.get(FILL_MARKS)?.is_none())
}

pub(super) fn is_filled(transaction: &ReadTransaction, shard_id: &PartOf) -> DbResult<bool> {
    let marks = optional(transaction, FILLED)?;
    match marks
        .map(|marks| marks.get_owned((shard_id.set.as_str(), shard_id.part.number())))
        .transpose()?
        .flatten()
    {
        Some(mark) => Ok(mark.value()),
        None => unmarked_is_filled(transaction),
    }
}

impl ReplicaStore {
    pub(super) fn states(&self) -> MutexGuard<'_, States> {
        self.states.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the state of this worker's replica of a shard: whether it can be trusted to be complete.
    ///
    /// # Errors
    /// [`ReplicaStoreError`] if the index cannot be read.
    pub fn replica_state(&self, shard_id: &PartOf) -> Result<ReplicaState, ReplicaStoreError> {
        Ok(self.state(shard_id, self.read(|transaction| is_filled(transaction, shard_id))?))
    }

    fn state(&self, shard_id: &PartOf, is_filled: bool) -> ReplicaState {
        match is_filled {
            false => ReplicaState::Filling,
            true if self.states().confirmed.contains(shard_id) => ReplicaState::InSync,
            true => ReplicaState::Restarted,
        }
    }

    /// Returns the status of these shards of a set, read in one transaction.
    pub(crate) fn statuses(
        &self,
        set: &SetName,
        shards: &[Part],
    ) -> Result<Vec<ReplicaStatus>, ReplicaStoreError> {
        let rows = self.read(|transaction| {
            let (replicas, sizes) = (transaction.open_table(REPLICAS)?, transaction.open_table(SIZES)?);
            let (marks, unmarked) = (optional(transaction, FILLED)?, unmarked_is_filled(transaction)?);
            let row = |shard: &Part| {
                let key = (set.as_str(), shard.number());
                let mark = marks.as_ref().map(|marks| marks.get(key)).transpose()?.flatten();
                let shard_config =
                    replicas.get(key)?.map(|shard_config| decoded(shard_config.value())).transpose()?;
                let size = sizes.get(key)?.map(|size| Size::from(size.value()));
                Ok((
                    mark.map_or(unmarked, |mark| mark.value()),
                    shard_config.unwrap_or_default(),
                    size.unwrap_or_default(),
                ))
            };
            shards.iter().map(row).collect::<DbResult<Vec<_>>>()
        })?;
        let status = |(shard, (is_filled, shard_config, size)): (&Part, _)| ReplicaStatus {
            state: self.state(&PartOf { set: set.clone(), part: *shard }, is_filled),
            shard_config,
            size,
        };
        Ok(shards.iter().zip(rows).map(status).collect())
    }

    /// Returns the next page of shards for which the store has a record: either a flag that says whether the
    /// replica is complete, or a stored configuration. Also returns the replica state that applies to all
    /// shards without a record.
    pub(crate) fn known_shards(
        &self,
        after: Option<&PartOf>,
        count_max: usize,
    ) -> Result<(Vec<PartOf>, ReplicaState), ReplicaStoreError> {
        let from = after.map_or(Bound::Unbounded, |shard_id| {
            Bound::Excluded((shard_id.set.as_str(), shard_id.part.number()))
        });
        self.read(|transaction| {
            let (range, mut shards) = ((from, Bound::Unbounded), SortedSet::new());
            for row in transaction.open_table(REPLICAS)?.range(range)?.take(count_max) {
                shards.insert(parse_shard(row?.0.value())?);
            }
            if let Some(marks) = optional(transaction, FILLED)? {
                for row in marks.range(range)?.take(count_max) {
                    shards.insert(parse_shard(row?.0.value())?);
                }
            }
            let others = if unmarked_is_filled(transaction)? {
                ReplicaState::Restarted
            } else {
                ReplicaState::Filling
            };
            Ok((shards.into_iter().take(count_max).collect(), others))
        })
    }

    /// Persists whether the replicas of `shards` are filled, which means that they hold a complete copy.
    /// Cancels any fill of these replicas that is in progress.
    pub(crate) fn mark(&self, shards: &[PartOf], filled: bool) -> Result<(), ReplicaStoreError> {
        self.transact(0, |update| {
            shards.iter().for_each(|shard_id| self.states().forget(shard_id));
            shards.iter().try_for_each(|shard_id| update.mark(shard_id, filled))
        })?;
        self.states().confirmed.extend(shards.iter().filter(|_| filled).cloned());
        Ok(())
    }

    pub(crate) fn begin_fill(&self, shard_id: PartOf, token: u64) -> Result<(), ReplicaStoreError> {
        self.wait_for_index()?;
        let mut states = self.states();
        if states.fills.len() >= FILLS_MAX {
            states.fills.pop_first();
        }
        states.fills.insert(shard_id, token);
        Ok(())
    }

    /// Marks a replica as in sync after its data has been copied from other replicas, unless that copy was
    /// cancelled. Returns whether the replica was marked. Idempotent.
    pub(crate) fn end_fill(&self, shard_id: &PartOf, token: u64) -> Result<bool, ReplicaStoreError> {
        let is_valid = || self.states().fills.get(shard_id) == Some(&token);
        let has_mark = self.read(|transaction| {
            let Some(marks) = optional(transaction, FILLED)? else { return Ok(false) };
            Ok(marks.get((shard_id.set.as_str(), shard_id.part.number()))?.is_some_and(|mark| mark.value()))
        })?;
        if !has_mark {
            self.transact(0, |update| if is_valid() { update.mark(shard_id, true) } else { Ok(()) })?;
        }
        let mut states = self.states();
        let is_valid = states.fills.get(shard_id) == Some(&token);
        states.confirmed.extend(is_valid.then(|| shard_id.clone()));
        Ok(is_valid)
    }

    /// Returns the number of times that this process has lost the index. If the number changes during a
    /// request, the answer may mix data from the old and the new index.
    pub(crate) fn losses(&self) -> u64 {
        self.losses.load(SeqCst)
    }
}

impl IndexUpdate<'_, '_> {
    pub(super) fn mark(&mut self, shard_id: &PartOf, filled: bool) -> DbResult<()> {
        self.tables.filled.insert((shard_id.set.as_str(), shard_id.part.number()), filled)?;
        Ok(())
    }
}
