//! Whether each replica is filled: a durable mark, and a confirmation that lasts until the process ends.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{MutexGuard, PoisonError};

use redb::ReadTransaction;

use super::reading::shard;
use super::tables::{COPIES, FACTS, FILL_MARKS, FILLED, SIZES, optional};
use super::writing::{Changing, decoded};
use super::{Depot, DepotError, Outcome, Size};
use crate::name::SetName;
use crate::part::{PARTS, Part, PartOf};
use crate::places::ReplicaState;
use crate::probe::ReplicaStatus;

/// The maximum number of fills in progress that are tracked: all shards of 1,000 sets.
const FILLS_MAX: usize = 1_000 * PARTS as usize;

/// The part of the replica states that is not persisted.
#[derive(Default)]
pub(super) struct States {
    confirmed: BTreeSet<PartOf>,
    fills: BTreeMap<PartOf, u64>,
}

impl States {
    pub(super) fn forget(&mut self, of: &PartOf) {
        self.confirmed.remove(of);
        self.fills.remove(of);
    }
}

/// Whether replicas without a mark count as filled. They do in a store created by an earlier version, which
/// wrote no marks.
fn unmarked_is_filled(transaction: &ReadTransaction) -> Outcome<bool> {
    Ok(transaction.open_table(FACTS)?.get(FILL_MARKS)?.is_none())
}

pub(super) fn is_filled(transaction: &ReadTransaction, of: &PartOf) -> Outcome<bool> {
    let marks = optional(transaction, FILLED)?;
    match marks.map(|marks| marks.get((of.set.as_str(), of.part.number()))).transpose()?.flatten() {
        Some(mark) => Ok(mark.value()),
        None => unmarked_is_filled(transaction),
    }
}

impl Depot {
    pub(super) fn states(&self) -> MutexGuard<'_, States> {
        self.states.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the state of this worker's replica of a shard: whether it can be trusted to be complete.
    ///
    /// # Errors
    /// [`DepotError`] if the index cannot be read.
    pub fn replica_state(&self, of: &PartOf) -> Result<ReplicaState, DepotError> {
        Ok(self.state(of, self.read(|transaction| is_filled(transaction, of))?))
    }

    fn state(&self, of: &PartOf, is_filled: bool) -> ReplicaState {
        match is_filled {
            false => ReplicaState::Filling,
            true if self.states().confirmed.contains(of) => ReplicaState::InSync,
            true => ReplicaState::Restarted,
        }
    }

    /// Returns the status of these shards of a set, read in one transaction.
    pub(crate) fn statuses(&self, set: &SetName, parts: &[Part]) -> Result<Vec<ReplicaStatus>, DepotError> {
        let rows = self.read(|transaction| {
            let (copies, sizes) = (transaction.open_table(COPIES)?, transaction.open_table(SIZES)?);
            let (marks, unmarked) = (optional(transaction, FILLED)?, unmarked_is_filled(transaction)?);
            let row = |part: &Part| {
                let key = (set.as_str(), part.number());
                let mark = marks.as_ref().map(|marks| marks.get(key)).transpose()?.flatten();
                let orders = copies.get(key)?.map(|orders| decoded(orders.value())).transpose()?;
                let size = sizes.get(key)?.map(|size| Size::from(size.value()));
                Ok((
                    mark.map_or(unmarked, |mark| mark.value()),
                    orders.unwrap_or_default(),
                    size.unwrap_or_default(),
                ))
            };
            parts.iter().map(row).collect::<Outcome<Vec<_>>>()
        })?;
        let status = |(part, (is_filled, orders, size)): (&Part, _)| ReplicaStatus {
            state: self.state(&PartOf { set: set.clone(), part: *part }, is_filled),
            orders,
            size,
        };
        Ok(parts.iter().zip(rows).map(status).collect())
    }

    /// Returns the next shards that have a mark or a stored configuration, and the state of all shards that
    /// have neither.
    pub(crate) fn known_shards(
        &self,
        after: Option<&PartOf>,
        count_max: usize,
    ) -> Result<(Vec<PartOf>, ReplicaState), DepotError> {
        let from = after.map_or(Bound::Unbounded, |of| Bound::Excluded((of.set.as_str(), of.part.number())));
        self.read(|transaction| {
            let (range, mut shards) = ((from, Bound::Unbounded), BTreeSet::new());
            for row in transaction.open_table(COPIES)?.range::<(&str, u8)>(range)?.take(count_max) {
                shards.insert(shard(row?.0.value())?);
            }
            if let Some(marks) = optional(transaction, FILLED)? {
                for row in marks.range::<(&str, u8)>(range)?.take(count_max) {
                    shards.insert(shard(row?.0.value())?);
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

    /// Persists whether replicas are filled, and cancels their fills in progress.
    pub(crate) fn mark(&self, shards: &[PartOf], filled: bool) -> Result<(), DepotError> {
        self.make(0, |changing| {
            shards.iter().for_each(|of| self.states().forget(of));
            shards.iter().try_for_each(|of| changing.mark(of, filled))
        })?;
        self.states().confirmed.extend(shards.iter().filter(|_| filled).cloned());
        Ok(())
    }

    pub(crate) fn begin_fill(&self, of: PartOf, token: u64) -> Result<(), DepotError> {
        self.wait_for_index()?;
        let mut states = self.states();
        if states.fills.len() >= FILLS_MAX {
            states.fills.pop_first();
        }
        states.fills.insert(of, token);
        Ok(())
    }

    /// Marks a replica as in sync, unless the fill was cancelled. Returns whether it did. Idempotent.
    pub(crate) fn end_fill(&self, of: &PartOf, token: u64) -> Result<bool, DepotError> {
        let is_valid = || self.states().fills.get(of) == Some(&token);
        let has_mark = self.read(|transaction| {
            let Some(marks) = optional(transaction, FILLED)? else { return Ok(false) };
            Ok(marks.get((of.set.as_str(), of.part.number()))?.is_some_and(|mark| mark.value()))
        })?;
        if !has_mark {
            self.make(0, |changing| if is_valid() { changing.mark(of, true) } else { Ok(()) })?;
        }
        let mut states = self.states();
        let is_valid = states.fills.get(of) == Some(&token);
        states.confirmed.extend(is_valid.then(|| of.clone()));
        Ok(is_valid)
    }

    /// Returns the number of times that this process has lost the index. If it changes during a request, the
    /// answer mixes two indexes.
    pub(crate) fn losses(&self) -> u64 {
        self.losses.load(SeqCst)
    }
}

impl Changing<'_, '_> {
    pub(super) fn mark(&mut self, of: &PartOf, filled: bool) -> Outcome<()> {
        self.tables.filled.insert((of.set.as_str(), of.part.number()), filled)?;
        Ok(())
    }
}
