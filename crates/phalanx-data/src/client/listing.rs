//! The objects of a set in the order of their names, merged from the pages of all shards.

use std::collections::{BTreeSet, VecDeque};
use std::future::pending;
use std::time::Duration;

use futures_util::future::join_all;
use phalanx_base::NodeId;
use phalanx_base::sorted::{SharedSort, SortedMap};
use tokio::time::timeout;

use super::page::{PAGE_NAMES_MAX, Page, PageRequest, sources};
use super::quorum::gather;
use super::survey::{Replica, Surveyor};
use super::{DataError, DataSet, Refusal};
use crate::entry::Entry;
use crate::name::ObjectName;
use crate::replica_set::ReplicaState;
use crate::shard::{PARTS, Part};

/// The minimum page size, in object names, that a listing requests from each shard.
const PAGE_NAMES_MIN: u32 = 16;

/// The timeout of each attempt to fetch pages. The first is short, so that a worker that freezes during a
/// listing causes little delay. The next attempt chooses its replicas again, without that worker.
const ATTEMPT_TIMEOUTS: [Duration; 4] =
    [Duration::from_secs(1), Duration::from_secs(30), Duration::from_secs(30), Duration::from_secs(30)];

/// An object in a listing, with its metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ObjectInfo {
    /// The object's name.
    pub name: ObjectName,
    /// The object's size, hash and timestamp.
    pub entry: Entry,
}

/// The objects of a set, in the order of their names.
///
/// A complete list reflects every write that was acknowledged before it began. It is not a snapshot: later changes may or may not appear.
pub struct Listing {
    set: DataSet,
    surveyor: Surveyor,
    prefix: String,
    /// The shards that have more objects, each with the name after which its next page starts.
    cursors: SortedMap<Part, Option<ObjectName>>,
    /// Fetched objects that have not been returned yet, sorted.
    fetched: VecDeque<ObjectInfo>,
    /// The number of objects at the front of `fetched` that can be returned now, because no object that is
    /// still to be fetched sorts before them.
    ready: usize,
    page_names: u32,
    incomplete: Vec<(Part, Vec<Refusal>)>,
}

phalanx_base::opaque_debug!(Listing);

impl DataSet {
    /// Lists the objects whose names start with `prefix`. Read the list with [`Listing::try_next`].
    ///
    /// # Errors
    /// [`DataError`] if the set is not known, or has no workers.
    pub async fn list(&self, prefix: &str) -> Result<Listing, DataError> {
        self.list_after(prefix, None).await
    }

    /// Lists the objects whose names start with `prefix` and sort after `after`.
    ///
    /// # Errors
    /// Fails like [`list`](Self::list).
    pub async fn list_after(&self, prefix: &str, after: Option<&ObjectName>) -> Result<Listing, DataError> {
        Ok(Listing {
            set: self.clone(),
            surveyor: Surveyor::new(self).await?,
            prefix: prefix.to_owned(),
            cursors: Part::all().map(|shard| (shard, after.cloned())).collect(),
            fetched: VecDeque::new(),
            ready: 0,
            page_names: PAGE_NAMES_MAX,
            incomplete: Vec::new(),
        })
    }
}

impl Listing {
    /// Fetches smaller pages, for a caller that will read only about `count` objects.
    #[must_use]
    pub fn expecting(mut self, count: usize) -> Self {
        // Request twice a shard's average share of `count`, since names are not spread evenly over the
        // shards.
        let share = u32::try_from(count / usize::from(PARTS) * 2).unwrap_or(u32::MAX);
        self.page_names = share.clamp(PAGE_NAMES_MIN, PAGE_NAMES_MAX);
        self
    }

    /// Returns the next object, or `None` at the end of a complete list.
    ///
    /// # Errors
    /// [`DataError::Incomplete`] as soon as a shard has too few in-sync replicas.
    pub async fn try_next(&mut self) -> Result<Option<ObjectInfo>, DataError> {
        self.fill().await;
        self.check_complete()?;
        Ok(self.next().await)
    }

    /// Returns the next object that any reachable replica has, even if the data set is degraded. Use this to
    /// salvage what is left of such a set. The list might be incomplete, so call
    /// [`check_complete`](Self::check_complete) at its end, or use [`try_next`](Self::try_next) instead.
    pub async fn next(&mut self) -> Option<ObjectInfo> {
        if self.ready == 0 {
            self.fill().await;
        }
        self.ready = self.ready.saturating_sub(1);
        self.fetched.pop_front()
    }

    /// Checks that no shard has been left out of the listing so far.
    ///
    /// # Errors
    /// [`DataError::Incomplete`] names the shards that have too few in-sync replicas.
    pub fn check_complete(&self) -> Result<(), DataError> {
        match self.incomplete.is_empty() {
            true => Ok(()),
            false => {
                Err(DataError::Incomplete { set: self.set.set.clone(), shards: self.incomplete.clone() })
            }
        }
    }

    /// Returns the shards that have too few in-sync replicas. Their objects may be missing from the list, or
    /// stale.
    #[must_use]
    pub fn silent(&self) -> &[(Part, Vec<Refusal>)] {
        &self.incomplete
    }

    /// Skips ahead to the objects whose names sort after `name`, without fetching those in between.
    pub fn skip_past(&mut self, name: &ObjectName) {
        let skipped = self.fetched.partition_point(|object| object.name <= *name);
        self.fetched.drain(..skipped);
        self.ready = self.ready.saturating_sub(skipped);
        for cursor in self.cursors.values_mut().filter(|cursor| cursor.as_ref() < Some(name)) {
            *cursor = Some(name.clone());
        }
    }

    /// Fetches pages until an object is ready or all shards have ended.
    async fn fill(&mut self) {
        while self.ready == 0 {
            self.ready = match self.cursors.values().min() {
                Some(end) => self.fetched.partition_point(|object| Some(&object.name) <= end.as_ref()),
                None => self.fetched.len(),
            };
            if self.ready > 0 || self.cursors.is_empty() {
                return;
            }
            self.fetch(self.running_low()).await;
        }
    }

    /// Returns the shards for which less than one page of objects is buffered. Fetching the next pages of
    /// exactly these shards together saves round trips, and keeps at most two pages per shard in memory.
    fn running_low(&self) -> Vec<Part> {
        let mut waiting = SortedMap::<Part, u32>::new();
        for object in &self.fetched {
            *waiting.entry(Part::of(&object.name)).or_default() += 1;
        }
        let is_low = |shard: &Part| waiting.get(shard).is_none_or(|count| *count < self.page_names);
        self.cursors.keys().copied().filter(is_low).collect()
    }

    /// Fetches the next page of each shard, from other replicas where one fails.
    async fn fetch(&mut self, mut shards: Vec<Part>) {
        let mut failed = SortedMap::new();
        for limit in ATTEMPT_TIMEOUTS {
            if shards.is_empty() {
                return;
            }
            shards = self.attempt(&shards, limit, &mut failed).await;
        }
        for shard in shards {
            self.cursors.remove(&shard);
            self.note_incomplete(
                shard,
                failed.iter().map(|(worker, why)| Refusal::new(worker, why)).collect(),
            );
        }
    }

    /// Tries once to fetch a page of each shard. Returns the shards to retry, and adds the workers that
    /// returned an error to `failed`.
    async fn attempt(
        &mut self,
        shards: &[Part],
        limit: Duration,
        failed: &mut SortedMap<NodeId, String>,
    ) -> Vec<Part> {
        let views = self.surveyor.survey(shards, failed, Duration::ZERO).await;
        let sources: Vec<Vec<Replica>> = views.iter().map(sources).collect();
        let (set, mut pages) = (&self.set, Vec::new());
        for (view, sources) in views.iter().zip(&sources) {
            let after = self.cursors[&view.shard].clone();
            let request = PageRequest { prefix: &self.prefix, after, count: self.page_names };
            pages.push(async move { timeout(limit, set.page(view, sources, &request)).await });
        }
        let pages = join_all(pages).await;

        // A page does not include its replica's state, so check the state again. A replica that was emptied
        // or released since the last check returns an empty page.
        let listed: BTreeSet<NodeId> = sources.iter().flatten().map(|source| source.worker.clone()).collect();
        let request = |worker: NodeId| async move {
            let status =
                timeout(limit, set.worker_status(&worker)).await.map_err(|error| error.to_string())?;
            status.map_err(|error| error.to_string())
        };
        let statuses = gather(listed.into_iter().collect(), request, |_| false, pending()).await.answers;

        let mut again = Vec::new();
        for ((view, sources), page) in views.into_iter().zip(sources).zip(pages) {
            let is_intact = |source: &Replica| {
                statuses.get(&source.worker).map(|status| status.shard(view.shard)).is_some_and(|now| {
                    let was_reset =
                        now.state == ReplicaState::Filling && source.state != ReplicaState::Filling;
                    !was_reset && now.size.entries >= source.size.entries
                })
            };
            match page {
                Ok(Ok(page)) if sources.iter().all(is_intact) => {
                    self.accept(view.shard, page);
                    if let Some(shortfall) = view.shortfall {
                        self.note_incomplete(view.shard, shortfall);
                    }
                }
                Ok(Err(Refusal { worker, why })) => {
                    failed.insert(worker, why);
                    again.push(view.shard);
                }
                _ => again.push(view.shard),
            }
        }
        self.fetched
            .make_contiguous()
            .shared_sort_by(|one, other| one.name.as_str().cmp(other.name.as_str()));
        again
    }

    fn accept(&mut self, shard: Part, page: Page) {
        self.fetched.extend(page.objects);
        match page.resume_after {
            Some(name) => self.cursors.insert(shard, Some(name)),
            None => self.cursors.remove(&shard),
        };
    }

    fn note_incomplete(&mut self, shard: Part, reasons: Vec<Refusal>) {
        if let Err(at) = self.incomplete.binary_search_by_key(&shard, |(shard, _)| *shard) {
            self.incomplete.insert(at, (shard, reasons));
        }
    }
}
