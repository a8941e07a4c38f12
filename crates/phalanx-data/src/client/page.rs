//! Fetches one page of a shard's objects from a read quorum.

use futures_util::future::try_join_all;
use phalanx_base::NodeId;
use phalanx_base::sorted::{SortedMap, SortedSet};

use super::survey::{Replica, ShardView};
use super::{DataSet, ObjectInfo, Refusal};
use crate::cluster::{NoAnswer, ask};
use crate::entry::{Entry, What};
use crate::name::ObjectName;
use crate::shard::PartOf;
use crate::wire::{CopyAnswer, CopyQuestion};

/// The maximum number of names in a page, chosen so that the longest names still fit into one message.
pub(super) const PAGE_NAMES_MAX: u32 = 400;

/// The name prefix, start and size of a page to fetch.
pub(super) struct PageRequest<'a> {
    pub(super) prefix: &'a str,
    pub(super) after: Option<ObjectName>,
    pub(super) count: u32,
}

/// One page of a shard's objects, sorted by name.
#[derive(Default)]
pub(super) struct Page {
    pub(super) objects: Vec<ObjectInfo>,
    /// The name after which the next page starts; `None` at the end of the shard.
    pub(super) resume_after: Option<ObjectName>,
}

/// Chooses the replicas to list. Replicas with equal checksums have equal entries, so only one of them is
/// listed. Usually that leaves a single replica.
pub(super) fn sources(view: &ShardView) -> Vec<Replica> {
    let mut replicas = view.replicas.clone();
    if phalanx_base::planted!("data-list-one-replica") {
        replicas.truncate(1);
    }
    let first = usize::from(view.shard.number()).checked_rem(replicas.len()).unwrap_or_default();
    replicas.rotate_left(first);
    let mut sums = SortedSet::new();
    replicas.retain(|replica| replica.size.entries > 0 && sums.insert(replica.size.sum));
    replicas
}

impl DataSet {
    /// Fetches one page of the shard's listing from each replica in `sources`, and merges the pages. For each
    /// object name, the newest entry wins.
    pub(super) async fn page(
        &self,
        view: &ShardView,
        sources: &[Replica],
        request: &PageRequest<'_>,
    ) -> Result<Page, Refusal> {
        let shard_id = PartOf { set: self.set.clone(), part: view.shard };
        let lists: Vec<_> =
            sources.iter().map(|source| self.list_replica(&source.worker, &shard_id, request)).collect();
        let mut lists = try_join_all(lists).await?;
        // The merged page must end where the earliest full page ends, because that replica's later entries
        // are still unknown.
        let full = lists.iter().filter(|list| list.len() >= request.count as usize);
        let resume_after = full.filter_map(|list| list.last()).map(|(name, _)| name).min().cloned();
        let entries = match lists.len() {
            0 | 1 => lists.pop().unwrap_or_default(),
            _ => self.merge(&shard_id, sources, &lists, resume_after.as_ref()).await?,
        };
        let mut objects = Vec::with_capacity(entries.len());
        for (name, entry) in entries {
            if matches!(entry.what, What::Object { .. }) && entry.stamp > view.floor {
                objects.push(ObjectInfo { name, entry });
            }
        }
        Ok(Page { objects, resume_after })
    }

    /// Merges the object lists of several replicas, up to the name `end`. The lists omit tombstones, so if
    /// one replica's list lacks a name, that replica is asked whether the object was removed.
    async fn merge(
        &self,
        shard_id: &PartOf,
        sources: &[Replica],
        lists: &[Vec<(ObjectName, Entry)>],
        end: Option<&ObjectName>,
    ) -> Result<Vec<(ObjectName, Entry)>, Refusal> {
        let mut merged = SortedMap::<ObjectName, Entry>::new();
        for (name, entry) in lists.iter().flatten() {
            if end.is_none_or(|end| name <= end) {
                keep_newest(&mut merged, name, *entry);
            }
        }
        for (source, list) in sources.iter().zip(lists) {
            let mut absent: Vec<ObjectName> = merged.keys().cloned().collect();
            absent.retain(|name| list.binary_search_by(|(listed, _)| listed.cmp(name)).is_err());
            while !absent.is_empty() {
                let names =
                    absent.iter().take(PAGE_NAMES_MAX as usize).map(|name| (name.clone(), None)).collect();
                let message = CopyQuestion::Read { of: shard_id.clone(), names };
                let found = match ask(self.cluster.as_ref(), &source.worker, message).await {
                    Ok(CopyAnswer::Read(found)) if (1..=absent.len()).contains(&found.len()) => found,
                    answer => return Err(refusal(&source.worker, answer)),
                };
                for (name, found) in absent.drain(..found.len()).zip(found) {
                    if let Some(found) = found {
                        keep_newest(&mut merged, &name, found.entry);
                    }
                }
            }
        }
        Ok(merged.into_iter().collect())
    }

    async fn list_replica(
        &self,
        worker: &NodeId,
        shard_id: &PartOf,
        request: &PageRequest<'_>,
    ) -> Result<Vec<(ObjectName, Entry)>, Refusal> {
        let (prefix, after) = (request.prefix.to_owned(), request.after.clone());
        let message = CopyQuestion::List { of: shard_id.clone(), prefix, after, count_max: request.count };
        match ask(self.cluster.as_ref(), worker, message).await {
            Ok(CopyAnswer::List(list)) => Ok(list),
            answer => Err(refusal(worker, answer)),
        }
    }
}

fn keep_newest(entries: &mut SortedMap<ObjectName, Entry>, name: &ObjectName, entry: Entry) {
    let known = entries.entry(name.clone()).or_insert(entry);
    *known = entry.max(*known);
}

fn refusal(worker: &NodeId, answer: Result<CopyAnswer, NoAnswer>) -> Refusal {
    Refusal::new(worker, &answer.err().unwrap_or(NoAnswer::Unexpected))
}
