//! Finds the batches that have lost accepted items in a merge of the cluster state.
//!
//! A merge keeps one version of a batch, and stores the other as a conflict. Every addition of items has a key of its
//! own, so items are lost if the conflict has such a key that the batch lacks. The exception is a key from before the
//! fork that has expired since. The merge gives the keys from before the fork a lower revision than the conflict's root.

use std::collections::BTreeMap;

use phalanx_base::sorted::SortedSet;
use phalanx_consensus::internal::{CONFLICTS, Consensus, View};
use phalanx_consensus::{StateEntry, StateError, Transaction};
use phalanx_jobs::items::BatchId;

use super::layout::{ADDED, ARCHIVE, Archive, LOST, Root, batch_of, child_key, decode, encode, root_key};

/// A batch that lacks items of one of its conflicts.
#[derive(Debug)]
pub struct ItemLoss {
    pub(super) id: BatchId,
    /// The batch's name.
    pub name: String,
    root_revision: u64,
}

impl ItemLoss {
    /// Returns the losses in the local replica, by the keys of their conflicts.
    ///
    /// # Errors
    /// Returns [`StateError`] if the replica cannot be read.
    pub async fn all(state: &Consensus) -> Result<BTreeMap<String, Self>, StateError> {
        Ok(state.local_view(Self::find).await?.unwrap_or_default())
    }

    /// Marks the batch, so that it still fails after `transaction` has deleted its conflict.
    pub fn persist(&self, transaction: Transaction) -> Transaction {
        transaction
            .if_revision(root_key(self.id), self.root_revision)
            .put(child_key(self.id, LOST), encode(&()))
    }

    pub(super) fn find(view: &View) -> Result<BTreeMap<String, Self>, StateError> {
        let (mut losses, mut start) = (BTreeMap::new(), String::new());
        while let Some(conflict) = view.seek(CONFLICTS, &start)? {
            start = format!("{}\x01", conflict.key);
            let original = conflict.key[CONFLICTS.len()..].split_once('/');
            if let Some((id, true)) = original.and_then(|(_, key)| batch_of(key))
                && let Some(root) = view.entry(&root_key(id))?
                && lacks_items(view, id, &conflict)?
            {
                let name = decode::<Root>(&root.value).map_or_else(|_| id.to_string(), |root| root.spec.name);
                losses.insert(conflict.key, Self { id, name, root_revision: root.revision });
            }
        }
        Ok(losses)
    }
}

/// Returns the keys of a batch's additions that its conflicts have. Without one, its items would count as lost.
pub(super) fn disputed_additions(view: &View, id: BatchId) -> Result<SortedSet<String>, StateError> {
    let (mut keys, mut start) = (SortedSet::new(), String::new());
    while let Some(conflict) = view.seek(CONFLICTS, &start)? {
        start = format!("{}\x01", conflict.key);
        if conflict.key[CONFLICTS.len()..].split_once('/').is_some_and(|(_, key)| key == root_key(id)) {
            let (prefix, mut next) = (format!("{}\0{ADDED}", conflict.key), String::new());
            while let Some(added) = view.seek(&prefix, &next)? {
                keys.insert(child_key(id, ADDED) + &added.key[prefix.len()..]);
                next = added.key + "\0";
            }
        }
    }
    Ok(keys)
}

fn lacks_items(view: &View, id: BatchId, conflict: &StateEntry) -> Result<bool, StateError> {
    // The same items may have got other indexes on each side.
    let hash = |value: &[u8]| decode::<(u64, [u8; 32])>(value).ok().map(|(_, hash)| hash);
    let archive = view.entry(&child_key(id, ARCHIVE))?.and_then(|it| decode::<Archive>(&it.value).ok());
    let expired = archive.map_or(0, |archive| archive.expired.items);
    // The index alone proves nothing, because both sides have assigned the same indexes since the fork.
    let has_expired = |added: &StateEntry| {
        added.revision < conflict.revision
            && decode::<(u64, [u8; 32])>(&added.value).is_ok_and(|(first, _)| first < expired)
    };
    let (prefix, mut start) = (format!("{}\0{ADDED}", conflict.key), String::new());
    while let Some(added) = view.seek(&prefix, &start)? {
        let kept = view.entry(&(child_key(id, ADDED) + &added.key[prefix.len()..]))?;
        if kept.is_none_or(|kept| hash(&kept.value) != hash(&added.value)) && !has_expired(&added) {
            return Ok(true);
        }
        start = added.key + "\0";
    }
    Ok(false)
}
