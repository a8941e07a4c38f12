//! The parts of a quota that follow from the catalog: the number of a user's batches, and the size of their files.

use std::collections::BTreeSet;

use bytes::Bytes;
use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;
use phalanx_consensus::Transaction;

use super::Catalog;
use crate::model::error::BatchError;
use crate::model::quota::{Quota, refusal};

impl Catalog {
    pub(crate) fn quota(&self, user: &str) -> Quota {
        Quota::of(&self.0.records, user)
    }

    /// Checks that `owner` may have the unfinished batch or pipeline `name` beside their others.
    pub(crate) fn check_count(&self, owner: &str, name: &str) -> Result<(), BatchError> {
        let Some(max) = self.quota(owner).batches else { return Ok(()) };
        let others = self.groups(|it| {
            it.header.owner == owner && it.header.spec.group_name() != name && !it.state().is_finished()
        });
        if others.len() < max as usize {
            return Ok(());
        }
        Err(refusal(format!(
            "{owner} has reached their quota of unfinished batches, which is {max}; wait for one or cancel it"
        )))
    }

    /// Like [`check_count`](Self::check_count), but also makes the owner's concurrent submissions conflict.
    pub(super) async fn take_count(
        &self,
        transaction: Transaction,
        owner: &str,
        name: &str,
    ) -> Result<Transaction, BatchError> {
        if self.quota(owner).batches.is_none() {
            return Ok(transaction);
        }
        let key = format!("batch-count\0{owner}");
        let transaction = match self.0.state.local_entry(key.clone()).await? {
            Some(last) => transaction.if_revision(&key, last.revision),
            None => transaction.if_absent(&key),
        };
        self.0.cache.update().await?;
        self.check_count(owner, name).map(|()| transaction.put(key, Bytes::new()))
    }

    /// Returns the stored bytes of the selected users, and the nodes that have not answered.
    ///
    /// A user's storage is the smaller of two overestimates. The first adds up the sizes of the user's batches, and so
    /// counts shared files repeatedly. The second is the disk space of the user's chunks, which includes abandoned
    /// submissions that the user cannot remove.
    pub(crate) async fn storage(
        &self,
        select: impl Fn(&str) -> bool,
    ) -> (SortedMap<String, u64>, BTreeSet<NodeId>) {
        let (mut holders, mut sums) = (SortedMap::new(), SortedMap::<String, [u64; 2]>::new());
        for group in self.all_groups(|entry| select(&entry.header.owner)) {
            let owner = group.first().header.owner.clone();
            let inline: u64 = group.members.iter().map(|(_, stored)| stored.bytes()).sum();
            holders.insert(group.id, (owner, inline, !group.is_abandoned()));
        }
        for (id, owner) in self.0.files.cache_owners() {
            holders.extend(select(&owner).then_some((id, (owner, 0, true))));
        }
        let ids: Vec<_> = holders.keys().copied().collect();
        let (sizes, silent) = self.0.files.sizes(&ids).await;
        for ((owner, inline, is_listed), [bytes, own_bytes]) in holders.into_values().zip(sizes) {
            let [listed, own] = sums.entry(owner).or_default();
            *listed = listed.saturating_add(if is_listed { bytes.saturating_add(inline) } else { 0 });
            *own = own.saturating_add(own_bytes).saturating_add(inline);
        }
        (sums.into_iter().map(|(user, [listed, own])| (user, listed.min(own))).collect(), silent)
    }
}
