//! Looks up and saves the results of one batch.

use std::sync::Arc;

use bytes::Bytes;
use phalanx_base::fields;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_jobs::items::{Item, ItemEnd};
use serde::{Deserialize, Serialize};

use super::{Execution, Recipe, Refresh, RefreshId, ResultKey, ResultScope, ResultStore};
use crate::model::Spec;
use crate::model::options::Strict;

/// The size of the entries at which a lookup leaves the remaining items to the next one.
const LOOKUP_BYTES: usize = 2 << 20;

/// A cached success.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct CacheEntry {
    pub(crate) end: ItemEnd,
    /// The key of an entry that must exist too. It is written once the batch's pooled processes have passed their check.
    pub(crate) approval: Option<ResultKey>,
}

impl CacheEntry {
    fn encode(&self, key: &ResultKey) -> Option<Bytes> {
        let body = fields::encode(self).ok()?;
        Some([&blake3::keyed_hash(key, &body).as_bytes()[..], &body].concat().into())
    }

    fn decode(key: &ResultKey, bytes: &[u8]) -> Option<Self> {
        let (checksum, body) = bytes.split_first_chunk::<32>()?;
        (blake3::keyed_hash(key, body) == *checksum).then(|| fields::decode(body).ok())?
    }
}

/// The outcome of one item's lookup.
pub(crate) struct Found {
    pub(crate) index: u64,
    pub(crate) key: Option<ResultKey>,
    /// The cached result, whose files the batch now has.
    pub(crate) hit: Option<ItemEnd>,
}

/// The result cache, as one batch uses it.
pub(crate) struct ResultCache {
    pub(crate) store: Arc<dyn ResultStore>,
    pub(crate) scope: ResultScope,
    pub(crate) refresh: Option<RefreshId>,
    /// Whether the batch runs items that have a valid entry.
    pub(crate) replaces_entries: bool,
}

impl ResultCache {
    /// Returns `None` if the batch is not cached, or if an input is unknown for now.
    pub(crate) async fn recipe(&self, spec: &Spec, secrets: Option<Vec<u8>>) -> Option<Recipe> {
        let secrets = secrets.filter(|_| spec.is_cached())?;
        let context = (&self.scope.owner, secrets, self.store.context(spec).await?);
        Recipe::new(spec, context, &*self.scope.chunks).await
    }

    /// Looks up the first `items`, and at least one.
    pub(crate) async fn look_up(
        &self,
        spec: &Spec,
        recipe: Option<&Recipe>,
        items: Vec<(u64, Item)>,
    ) -> Vec<Found> {
        let mut found = Vec::new();
        for (index, item) in items {
            let key = async { recipe?.key(index, &item, &*self.scope.chunks).await }.await;
            found.push(Found { index, key, hit: None });
        }
        if spec.has::<Refresh>() && !phalanx_base::planted!("refresh-reuses") {
            return found;
        }

        let entries = self.read(found.iter().filter_map(|it| it.key).collect()).await;
        let unread = found.iter().position(|it| it.key.is_some_and(|key| !entries.contains_key(&key)));
        found.truncate(unread.unwrap_or(usize::MAX));

        let mut hits: Vec<_> = entries.into_iter().filter_map(|(key, entry)| Some((key, entry?))).collect();
        let approvals: SortedSet<_> = hits.iter().filter_map(|(_, (entry, _))| entry.approval).collect();
        let (approvals, is_strict) = (self.read(Vec::from_iter(approvals)).await, spec.has::<Strict>());
        hits.retain(|(_, (entry, _))| {
            entry.approval.is_none_or(|key| matches!(approvals.get(&key), Some(Some(_))))
                && !(is_strict && entry.end.warning().is_some())
                && (self.refresh.is_none() || entry.end.fields.get().ok() == Some(self.refresh))
        });
        let ends = hits.iter().map(|(_, (entry, _))| &entry.end).collect();
        let mut restored = self.store.restore(&self.scope, ends).await.into_iter();
        hits.retain(|_| restored.next() == Some(true));

        let (mut ends, mut renewals) = (SortedMap::new(), Vec::new());
        for (key, (CacheEntry { mut end, .. }, needs_renewal)) in hits {
            // The entry may come from 0.1.14, or from a batch that was no step.
            if spec.step.is_some() && !matches!(end.fields.get(), Ok(Some(Execution(_)))) {
                let _ =
                    end.fields.set(&Execution::of_bytes(&fields::encode(&(key, &end)).unwrap_or_default()));
            }
            renewals.extend(needs_renewal.then(|| (key, CacheEntry { end: end.clone(), approval: None })));
            ends.insert(key, end);
        }
        self.save(renewals).await;
        found.iter_mut().for_each(|it| it.hit = it.key.and_then(|key| ends.get(&key).cloned()));
        found
    }

    /// Returns the entries of the first `keys`, each with whether it needs a renewal.
    async fn read(&self, mut keys: Vec<ResultKey>) -> SortedMap<ResultKey, Option<(CacheEntry, bool)>> {
        let (mut entries, mut bytes) = (SortedMap::new(), 0);
        while !keys.is_empty() && bytes < LOOKUP_BYTES {
            let mut stored = self.store.read(&self.scope, keys.clone()).await;
            if !(1..=keys.len()).contains(&stored.len()) {
                stored = vec![None; keys.len()];
            }
            for (key, stored) in keys.drain(..stored.len()).zip(stored) {
                bytes += stored.as_ref().map_or(0, |it| it.bytes.len());
                let entry =
                    stored.and_then(|it| Some((CacheEntry::decode(&key, &it.bytes)?, it.needs_renewal)));
                entries.insert(key, entry);
            }
        }
        entries
    }

    /// Saves results after their files, as far as the store accepts them.
    pub(crate) async fn save(&self, mut entries: Vec<(ResultKey, CacheEntry)>) {
        if entries.is_empty() {
            return;
        }
        if let Some(refresh) = &self.refresh {
            for (_, entry) in &mut entries {
                // Without the field, the item only runs once more.
                let _ = entry.end.fields.set(refresh);
            }
        }

        // A full store refuses the new result, and must not return the replaced one afterwards.
        if self.replaces_entries {
            let removals = entries.iter().map(|(key, _)| (*key, Bytes::new()));
            self.store.write(&self.scope, removals.collect()).await;
        }

        let kept = self.store.keep(&self.scope, entries.iter().map(|(_, entry)| &entry.end).collect()).await;
        let kept = entries.iter().zip(kept).filter(|(_, is_kept)| *is_kept);
        let encoded = kept.filter_map(|((key, entry), _)| Some((*key, entry.encode(key)?))).collect();
        self.store.write(&self.scope, encoded).await;
    }
}
