//! Advances a step of a pipeline according to the steps on which it depends.
//!
//! Each advance is one transaction, which is conditional on what it was derived from. New items are written together
//! with the cursor into the upstream results. So every result yields its items exactly once, even if two nodes feed the
//! same step, or a replica is stale.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use phalanx_base::sorted::{SharedSort, SortedMap, SortedSet};
use phalanx_consensus::{StateError, Transaction};
use phalanx_jobs::items::{
    BatchId, ChunkHash, Content, ContentWriter, Feed, FileList, Item, ItemLayout, NamedFile,
};

use super::layout::{
    FED, Fed, ITEMS, ItemPage, KEY_BYTES, SETTINGS, Settings, child_key, encode, numbered_key,
};
use super::tree_store::TreeStore;
use super::{Catalog, Stored};
use crate::backend::Filter;
use crate::entry::{Entry, Halt};
use crate::error::{BatchError, BatchErrorKind};
use crate::flow::{LineSplitter, whole_item};
use crate::model::{BatchState, ItemResult, Items, PAGE_BYTES_MAX, Spec, Step, encoded_len};

/// The number of upstream pages of items that are kept for looking up names.
const NAME_PAGES_MAX: usize = 8;

/// The limit on the pages of items that one transaction refers to. They hold about 30 million files.
const PAGES_MAX: usize = 8_000;

/// The next change of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Advance {
    /// All `after` steps have succeeded.
    Start,
    /// This upstream step has results that have not become items.
    Take(BatchId),
    /// The `each` step has succeeded, and all of its results have become items.
    Close,
    /// This upstream step has ended without success, and nothing further comes from it.
    Halt(BatchId),
}

impl Entry {
    /// Returns whether [`Catalog::feed`] has something to do for this batch.
    pub(crate) fn needs_feed(&self, entries: &SortedMap<BatchId, Self>) -> bool {
        self.advance(&|id| entries.get(&id).map(|entry| (entry.state(), entry.progress.pages))).is_some()
    }

    /// `upstream` returns the state of a batch, and its number of pages of results.
    fn advance(&self, upstream: &dyn Fn(BatchId) -> Option<(BatchState, u64)>) -> Option<Advance> {
        let (step, state) = (self.header.spec.step.as_ref()?, self.state());
        if self.gate.halt.is_some() || state.is_finished() || state == BatchState::Submitting {
            return None;
        }
        if self.gate.is_waiting {
            let mut is_ready = true;
            for id in step.after.iter().map(|name| step.id_of(name)) {
                match upstream(id) {
                    Some((BatchState::Succeeded, _)) => {}
                    Some((state, _)) if state.is_finished() => return Some(Advance::Halt(id)),
                    _ => is_ready = false,
                }
            }
            return is_ready.then_some(Advance::Start);
        }
        let id = step.id_of(step.each.as_ref().filter(|_| self.header.is_open)?);
        match upstream(id)? {
            (_, pages) if pages > self.cursor => Some(Advance::Take(id)),
            (BatchState::Succeeded, _) => Some(Advance::Close),
            (state, _) => state.is_finished().then_some(Advance::Halt(id)),
        }
    }
}

impl Catalog {
    /// Commits the next change of a step, if it has one. An error is temporary.
    pub(crate) async fn feed(&self, id: BatchId) -> Result<(), BatchError> {
        let stored = self.get(id)?;
        let names =
            stored.root.spec.step.iter().flat_map(|step| step.upstream().map(|name| step.id_of(name)));
        // The decision and its conditions must come from the same versions.
        let upstream: SortedMap<_, _> = names.filter_map(|id| Some((id, self.get(id).ok()?))).collect();
        let look = |id| upstream.get(&id).map(|it| (it.entry.state(), it.entry.progress.pages));
        let Some(advance) = stored.entry.advance(&look) else { return Ok(()) };
        let write = |settings| self.write_settings(Transaction::new(), id, &stored, settings);
        let halt = |halt| write(stored.settings.with_halt(Some(halt)));
        let prepared = match advance {
            Advance::Start => self.list_inputs(id, &stored).await.map(|inputs| {
                let mut settings = Settings { inputs, ..stored.settings };
                settings.gate.is_waiting = false;
                write(settings)
            }),
            Advance::Take(source) => self.take(id, &stored, (source, &upstream[&source])).await,
            Advance::Close => Ok(write(Settings { is_open: false, ..stored.settings })),
            // A retry of the upstream step changes its settings.
            Advance::Halt(source) => Ok(halt(Halt::Upstream)
                .if_revision(child_key(source, SETTINGS), upstream[&source].settings_revision)),
        };
        let transaction = match prepared {
            Err(error) if matches!(error.kind(), BatchErrorKind::Storage | BatchErrorKind::Invalid) => {
                tracing::warn!(batch = stored.root.spec.name, %error, "cannot pass results to a step");
                halt(Halt::Storage)
            }
            prepared => prepared?,
        };
        match self.0.state.commit(transaction).await {
            Err(StateError::ConditionFailed { .. }) => self.catch_up().await,
            Err(error) => Err(error.into()),
            Ok(_) => Ok(self.0.cache.update().await?),
        }
    }

    /// Returns the transaction that turns the next results of `source` into items.
    async fn take(
        &self,
        id: BatchId,
        stored: &Stored,
        (source, upstream): (BatchId, &Arc<Stored>),
    ) -> Result<Transaction, BatchError> {
        let (first, mut space) = (stored.fed.cursor, self.page_space(stored));
        let (mut results, mut cursor) = self.scan(source, upstream, first, Filter::Final).await?;
        let feed = stored.root.spec.layout().feed;
        if results.iter().any(|result| result.end.tree().is_some()) {
            // A tree yields many items, so take as few results as possible, and keep the items out of the state.
            (results, cursor, space) = (self.results(source, first).await?, first + 1, 0);
        }
        let takes_files = stored.root.spec.command().is_some();
        let mut outputs = Outputs::new(self, source, upstream);
        let fed = Fed { cursor, ..stored.fed };
        let mut writer = PageWriter {
            catalog: self,
            id,
            stored,
            fed,
            space,
            items: Vec::new(),
            bytes: 0,
            pages: Vec::new(),
        };
        for result in results.into_iter().filter(|result| result.is_final && result.end.failure.is_none()) {
            if takes_files {
                outputs.pass_on(result, feed, &mut writer).await?;
                continue;
            }
            let item = match result.end.output {
                Content::Inline(value) => Item { values: vec![value], file: None },
                // The runner downloads it, and makes it the item's value.
                large @ Content::Stored { .. } => Item { values: Vec::new(), file: Some(large) },
            };
            writer.push(item).await?;
        }
        writer.flush().await?;
        let mut transaction =
            Transaction::new().if_revision(child_key(id, SETTINGS), stored.settings_revision);
        for (last, page) in writer.pages {
            transaction = transaction.put(numbered_key(id, ITEMS, last), page);
        }
        let transaction = match stored.fed_revision {
            Some(revision) => transaction.if_revision(child_key(id, FED), revision),
            None => transaction.if_absent(child_key(id, FED)),
        };
        Ok(transaction.put(child_key(id, FED), encode(&writer.fed)))
    }

    /// Returns the `after` steps, each before those on which it depends, even indirectly.
    fn latest_first<'a>(&self, step: &'a Step) -> Result<Vec<&'a String>, BatchError> {
        let mut names: Vec<_> = step.after.iter().collect();
        let mut level: SortedSet<_> = step.after.iter().cloned().collect();
        for _ in 0..step.count {
            for name in std::mem::take(&mut level) {
                level.extend(
                    self.get(step.id_of(&name))?.root.spec.step.iter().flat_map(Step::upstream).cloned(),
                );
            }
            names.shared_sort_by_key(|name| level.contains(*name));
        }
        Ok(names)
    }

    /// Stores the list of the files of the `after` steps, if the step's command reads them.
    async fn list_inputs(
        &self,
        id: BatchId,
        stored: &Stored,
    ) -> Result<Option<(u64, ChunkHash)>, BatchError> {
        let spec = &stored.root.spec;
        let reads_inputs = spec.command().is_some_and(|command| command.reads_inputs());
        let Some(step) = spec.step.as_ref().filter(|_| reads_inputs) else { return Ok(None) };
        let (area, set) = (spec.group_id(id), spec.data_set.as_deref());
        // A writer's error does not say whether it is temporary, so full or failing disks are detected here.
        self.0.files.check(set).await?;
        let store = self.0.files.store(area, set);
        let mut list = ContentWriter::new(&*store);
        let mut next_age = 0_u32;
        for name in self.latest_first(step)? {
            let first_age = next_age;
            let (source, prefix) = (step.id_of(name), format!("{name}/"));
            let (upstream, mut cursor) = (self.get(source)?, 0);
            let mut outputs = Outputs::new(self, source, &upstream);
            let directory =
                NamedFile { path: Bytes::new(), is_executable: false, content: Content::default() };
            write_input(&mut list, &prefix, (directory, 0)).await?;
            while cursor < upstream.entry.progress.pages {
                let (results, next) = self.scan(source, &upstream, cursor, Filter::Final).await?;
                for result in results.into_iter().filter(|result| result.end.failure.is_none()) {
                    let mut files = outputs.files(result).await?;
                    while let Some((file, age)) = files.try_next().await? {
                        let age = first_age.saturating_add(age);
                        next_age = next_age.max(age.saturating_add(1));
                        write_input(&mut list, &prefix, (file, age)).await?;
                    }
                }
                cursor = next;
            }
        }
        Ok(Some(match list.finish().await.map_err(BatchError::unavailable)? {
            Content::Stored { len, hash } => (len, hash),
            Content::Inline(bytes) => {
                let stored = (bytes.len() as u64, blake3::hash(&bytes).into());
                self.0.files.put(area, set, bytes).await.map(|()| stored)?
            }
        }))
    }
}

/// Appends a file and its age to a list of inputs. A worker of 0.1.13 ignores the age.
async fn write_input(
    list: &mut ContentWriter<'_>,
    prefix: &str,
    (file, age): (NamedFile, u32),
) -> Result<(), BatchError> {
    let file = NamedFile { path: [prefix.as_bytes(), &file.path].concat().into(), ..file };
    let entry = postcard::to_extend(&(file, age), Vec::new()).map_err(BatchError::invalid)?;
    let entry = [&(entry.len() as u32).to_le_bytes()[..], &entry].concat();
    list.write(&entry).await.map_err(BatchError::unavailable)
}

/// Stores the new items of a step page by page.
struct PageWriter<'a> {
    catalog: &'a Catalog,
    id: BatchId,
    stored: &'a Stored,
    fed: Fed,
    space: u64,
    /// The items of the next page, and their size.
    items: Vec<Item>,
    bytes: usize,
    /// The records for the cluster state, each after the index of its last item.
    pages: Vec<(u64, Bytes)>,
}

impl PageWriter<'_> {
    async fn push(&mut self, item: Item) -> Result<(), BatchError> {
        let bytes = encoded_len(&item);
        if bytes > PAGE_BYTES_MAX {
            return Err(BatchError::invalid("the values and the list of files of an item are too large"));
        } else if self.bytes + bytes > PAGE_BYTES_MAX {
            self.flush().await?;
        }
        self.bytes += bytes;
        self.items.push(item);
        Ok(())
    }

    async fn push_lines(&mut self, file: &NamedFile, store: &TreeStore<'_>) -> Result<(), BatchError> {
        let mut lines = LineSplitter::new(&self.stored.root.spec, &file.path);
        let mut pieces = file.content.stream(store);
        while let Some(piece) = pieces.try_next().await.map_err(|error| store.explain(error))? {
            for item in lines.push(&piece) {
                self.push(item).await?;
            }
        }
        let Some(last) = lines.end_line() else { return Ok(()) };
        self.push(last).await
    }

    async fn flush(&mut self) -> Result<(), BatchError> {
        if self.items.is_empty() {
            return Ok(());
        } else if self.pages.len() == PAGES_MAX {
            return Err(BatchError::invalid("the earlier step has returned too many files or lines at once"));
        }
        let items = Items::List(std::mem::take(&mut self.items));
        let content = self.catalog.place(self.id, self.stored, encode(&items), &mut self.space).await?;
        let page = encode(&ItemPage { first: self.fed.items, items: content });
        self.fed.items += items.count();
        self.fed.bytes += page.len() as u64 + KEY_BYTES;
        self.pages.push((self.fed.items - 1, page));
        self.bytes = 0;
        Ok(())
    }
}

/// Derives the files that the results of a step pass on.
struct Outputs<'a> {
    catalog: &'a Catalog,
    id: BatchId,
    /// Whether an item may have an input file, whose name its output keeps.
    has_names: bool,
    /// Whether the command has `{out}` or `{outdir}`, so that an item without files has nothing to pass on.
    writes_files: bool,
    spec: &'a Spec,
    layout: ItemLayout,
    store: TreeStore<'a>,
    pages: VecDeque<(u64, Items)>,
}

impl<'a> Outputs<'a> {
    fn new(catalog: &'a Catalog, id: BatchId, stored: &'a Stored) -> Self {
        Self {
            catalog,
            id,
            has_names: !stored.root.spec.template.is_empty(),
            writes_files: stored.root.spec.command().is_some_and(|command| command.writes_files()),
            spec: &stored.root.spec,
            layout: stored.root.spec.layout(),
            store: TreeStore::new(&catalog.0.files, id, &stored.root.spec),
            pages: VecDeque::new(),
        }
    }

    /// Writes the items that a command gets from a successful result.
    async fn pass_on(
        &mut self,
        result: ItemResult,
        feed: Feed,
        writer: &mut PageWriter<'_>,
    ) -> Result<(), BatchError> {
        if feed == Feed::Item {
            let (index, mut list) =
                (result.index, FileList { tree: result.end.tree(), ..FileList::default() });
            if list.tree.is_none() {
                list.files = self.files(result).await?.try_collect().await?;
            }
            if list == FileList::default() {
                return Ok(());
            }
            let item = self.item(index).await?.ok_or_else(|| BatchError::invalid("a result has no item"))?;
            return writer.push(whole_item(self.spec, index, item, list)).await;
        }
        let store = TreeStore::new(&self.catalog.0.files, self.id, self.spec);
        let mut files = self.files(result).await?;
        while let Some((file, _)) = files.try_next().await? {
            match feed {
                Feed::Line => writer.push_lines(&file, &store).await?,
                _ => writer.push(Item { values: vec![file.path], file: Some(file.content) }).await?,
            }
        }
        Ok(())
    }

    /// Returns the collected files, or else the output under the name that `{out}` had.
    async fn files(
        &mut self,
        result: ItemResult,
    ) -> Result<BoxStream<'_, Result<(NamedFile, u32), BatchError>>, BatchError> {
        let ItemResult { index, end, .. } = result;
        if self.writes_files || !end.files.is_empty() {
            return Ok(end.read_files(&self.store).map_err(|error| self.store.explain(error)).boxed());
        }
        let path = self
            .item(index)
            .await?
            .map_or_else(|| (index + 1).to_string().into(), |it| it.name(index, &self.layout));
        Ok(stream::iter([Ok((NamedFile { path, is_executable: false, content: end.output }, 0))]).boxed())
    }

    async fn item(&mut self, index: u64) -> Result<Option<Item>, BatchError> {
        if !self.has_names {
            return Ok(None);
        }
        let find = |(first, page): &(u64, Items)| page.get(index.checked_sub(*first)?);
        let mut item = self.pages.iter().find_map(find);
        if item.is_none() {
            self.pages.truncate(NAME_PAGES_MAX - 1);
            self.pages.push_front(self.catalog.items(self.id, index).await?);
            item = self.pages.front().and_then(find);
        }
        Ok(item)
    }
}
