//! Appends items to a batch. Several additions share one transaction and one page, and each has its own idempotency key.

use phalanx_base::sorted::SortedMap;
use phalanx_consensus::Transaction;
use phalanx_jobs::items::{BatchId, Item};
use phalanx_node::internal::Claimant;
use serde::{Deserialize, Serialize};

use super::edits::{Edit, FED_STEP, FIXED_BYTES, total_items};
use super::layout::{
    ADDED, ADDITION_BYTES, ITEMS, ItemPage, KEY_BYTES, Settings, child_key, decode, encode, numbered_key,
};
use super::{Catalog, Stored};
use crate::model::Items;
use crate::model::error::BatchError;

/// The space in the cluster state at which a batch with a lease accepts no more items.
const LEASED_BYTES_MAX: u64 = 64 << 20;

/// The hash of every pushed item.
const PUSH_HASH: [u8; 32] = [0; 32];

/// The index of the first item that a key has added, and the hash that a repetition must have.
type KeyRecord = (u64, [u8; 32]);

/// The items of one request.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct NewItems {
    key: u128,
    hash: [u8; 32],
    pub(crate) items: Items,
}

impl NewItems {
    /// Returns an addition whose key conflicts with that of any other items.
    pub(crate) fn page(key: u128, items: Items, is_last: bool) -> Self {
        Self { key, hash: blake3::hash(&encode(&(&items, is_last))).into(), items }
    }

    /// Returns an addition whose key alone identifies it.
    pub(crate) fn push(key: u128, item: Item) -> Self {
        Self { key, hash: PUSH_HASH, items: Items::List(vec![item]) }
    }

    /// Returns whether the items may share a page. A missing input file must fail only its own addition.
    pub(crate) fn can_share_page(&self) -> bool {
        matches!(&self.items, Items::List(items) if items.iter().all(|item| item.file.is_none()))
    }
}

/// The outcome of an addition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Added {
    pub(crate) first: u64,
    pub(crate) is_repeated: bool,
    /// A page of results before which none of the items has one.
    pub(crate) cursor: u64,
}

fn key_of(id: BatchId, key: u128) -> String {
    format!("{}{key:032x}", child_key(id, ADDED))
}

fn append(page: &mut Items, items: &Items) {
    match (page, items) {
        (Items::List(page), Items::List(items)) => page.extend_from_slice(items),
        (page, _) => *page = items.clone(),
    }
}

impl Catalog {
    /// Commits one addition, or several that [can share a page](NewItems::can_share_page). Returns the outcome of each.
    pub(crate) async fn add(
        &self,
        id: BatchId,
        additions: &[NewItems],
    ) -> Result<Vec<Result<Added, BatchError>>, BatchError> {
        self.edit(id, || self.prepare_add(id, additions)).await
    }

    /// Checks that `claimant` may use more space for a batch's items. A repeated addition needs none.
    pub(crate) async fn check_addition_space(
        &self,
        id: BatchId,
        addition: &NewItems,
        claimant: Claimant,
    ) -> Result<(), BatchError> {
        let Err(full) = self.check_capacity((&self.get(id)?.root.owner, claimant), 0, FIXED_BYTES) else {
            return Ok(());
        };

        self.catch_up().await?;
        let is_new = addition.items.count() > 0 && self.known_keys(id, vec![addition.key]).await?.is_empty();
        if is_new { Err(full) } else { Ok(()) }
    }

    async fn prepare_add(&self, id: BatchId, additions: &[NewItems]) -> Edit<Vec<Result<Added, BatchError>>> {
        let stored = self.get(id)?;
        let keys = Vec::from_iter(additions.iter().map(|addition| addition.key));
        let mut known = self.known_keys(id, keys).await?;

        // A key is deleted only once all earlier items have expired, which a long delay can postpone.
        if stored.entry.header.expired.pages > 0 && known.values().any(|(_, hash)| *hash == PUSH_HASH) {
            let expired = self.expired_items(id, &stored).await?;
            known.retain(|_, (index, hash)| *hash != PUSH_HASH || !expired.contains(*index));
        }

        let first = stored.settings.items;
        let mut settings = stored.settings;
        let mut transaction = Transaction::new();
        let mut page = Items::List(Vec::new());
        let mut outcomes = Vec::new();
        for NewItems { key, hash, items } in additions {
            let outcome = match known.get(key) {
                Some((first, earlier)) if earlier == hash => {
                    Ok(Added { first: *first, is_repeated: true, cursor: 0 })
                }
                Some(_) => Err(BatchError::conflict(format!(
                    "this key has already added other items to batch {}; use a new key for new input",
                    stored.root.spec.name
                ))),
                None => self.check_addition(&stored, settings.items, items).map(|()| Added {
                    first: settings.items,
                    is_repeated: false,
                    cursor: stored.entry.progress.pages,
                }),
            };

            if outcome.as_ref().is_ok_and(|added| !added.is_repeated) && items.count() > 0 {
                let record = (settings.items, *hash);
                known.insert(*key, record);
                transaction = transaction.put(key_of(id, *key), encode(&record));
                append(&mut page, items);
                settings.items += items.count();
                settings.bytes += ADDITION_BYTES;
            }
            outcomes.push(outcome);
        }
        if settings.items == first {
            return Ok((None, outcomes));
        }

        Box::pin(self.keep_inputs(id, &stored, &page)).await?;
        let items = self.place(id, &stored, encode(&page), &mut self.page_space(&stored)).await?;
        let page = encode(&ItemPage { first, items });
        let settings = Settings { bytes: settings.bytes + page.len() as u64 + KEY_BYTES, ..settings };
        let transaction = transaction.put(numbered_key(id, ITEMS, settings.items - 1), page);
        Ok((Some(self.write_settings(transaction, id, &stored, settings)), outcomes))
    }

    /// Returns the records of those `keys` that have added items before.
    async fn known_keys(
        &self,
        id: BatchId,
        keys: Vec<u128>,
    ) -> Result<SortedMap<u128, KeyRecord>, BatchError> {
        let entries = self.view(move |view| {
            keys.into_iter()
                .map(|key| Ok((key, view.entry(&key_of(id, key))?)))
                .collect::<Result<Vec<_>, _>>()
        });

        let mut known = SortedMap::new();
        for (key, entry) in entries.await? {
            if let Some(entry) = entry {
                known.insert(key, decode(&entry.value)?);
            }
        }
        Ok(known)
    }

    /// Checks that a batch which has `count` items accepts further ones.
    fn check_addition(&self, stored: &Stored, count: u64, items: &Items) -> Result<(), BatchError> {
        let spec = &stored.root.spec;
        stored.entry.check_accepts_items()?;
        if items.count() == 0 {
            return Ok(());
        }

        if spec.receives_items() {
            return Err(BatchError::invalid(FED_STEP));
        }
        total_items(count, items)?;
        if spec.lease.is_some() && stored.bytes() >= LEASED_BYTES_MAX {
            return Err(BatchError::conflict(format!(
                "batch {} is full; close it, and continue in a new one",
                spec.name
            )));
        }

        // Only the node that has received the request knows its caller, and has applied the lower limit of a user.
        self.check_capacity((&stored.root.owner, Claimant::Admin), 0, FIXED_BYTES)
    }
}
