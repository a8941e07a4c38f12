//! Derives the files and the items that the results of a step pass on.

use std::collections::VecDeque;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use phalanx_base::planted;
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::items::{BatchId, Content, Feed, FileList, Item, ItemLayout, NamedFile};

use super::page_writer::PageWriter;
use crate::catalog::tree_store::TreeStore;
use crate::catalog::{Catalog, Stored};
use crate::model::backend::Filter;
use crate::model::error::BatchError;
use crate::model::flow::{SourceOrder, result_layout};
use crate::model::{ItemResult, Items, encoded_len};

/// The number of upstream pages of items that are kept for looking up names.
const NAME_PAGES_MAX: usize = 8;

/// The limit on the memory for the lists of all results of a step.
const LOADED_BYTES_MAX: usize = 512 << 20;

/// A successful item with its files and empty directories.
pub(super) struct Product {
    pub(super) item: Item,
    /// The name of the item's `{out}`.
    pub(super) name: Bytes,
    pub(super) files: Vec<(NamedFile, u32)>,
}

/// A reader of the outputs of one step.
pub(in crate::catalog) struct Outputs<'a> {
    catalog: &'a Catalog,
    id: BatchId,
    stored: &'a Stored,
    /// Whether an item may have an input file, whose name its output keeps.
    has_names: bool,
    /// Whether the command has `{out}` or `{outdir}`, so that an item without files has nothing to pass on.
    writes_files: bool,
    layout: ItemLayout,
    store: TreeStore<'a>,
    pages: VecDeque<(u64, Items)>,
    /// The next page of results.
    cursor: u64,
}

impl<'a> Outputs<'a> {
    pub(in crate::catalog) fn new(catalog: &'a Catalog, id: BatchId, stored: &'a Stored) -> Self {
        Self {
            catalog,
            id,
            stored,
            has_names: !stored.root.spec.template.is_empty(),
            writes_files: stored.root.spec.command().is_some_and(|command| command.writes_files()),
            layout: result_layout(&stored.root.spec),
            store: TreeStore::new(&catalog.0.files, id, &stored.root.spec),
            pages: VecDeque::new(),
            cursor: 0,
        }
    }

    /// Returns the next successes in the order of their recording, or `None` after the last.
    pub(super) async fn next_successes(&mut self) -> Result<Option<Vec<ItemResult>>, BatchError> {
        if self.cursor >= self.stored.entry.progress.pages {
            return Ok(None);
        }
        let (mut results, next) = self.catalog.scan(self.id, self.stored, self.cursor, Filter::Final).await?;
        self.cursor = next;
        results.retain(|result| result.end.failure.is_none());
        Ok(Some(results))
    }

    /// Returns all successes in the order of the source.
    pub(super) async fn load_all(mut self) -> Result<Vec<Product>, BatchError> {
        let mut products = SortedMap::new();
        let mut bytes = 0;
        while let Some(results) = self.next_successes().await? {
            for result in results {
                let index = result.index;
                let item = self.required_item(index).await?;
                let name = item.name(index, &self.layout);
                let files = self.entries(result).await?;
                let item = item.with_file(None);

                bytes +=
                    size_of::<Product>() + size_of_val(&files[..]) + encoded_len(&(&item, &name, &files));
                if bytes > LOADED_BYTES_MAX {
                    return Err(BatchError::invalid("the earlier step has too many results to sort them"));
                }
                products.insert((item.rank(index), index), Product { item, name, files });
            }
        }
        Ok(products.into_values().collect())
    }

    /// Writes the items that a command gets from a successful result.
    pub(super) async fn pass_on(
        &mut self,
        result: ItemResult,
        feed: Feed,
        writer: &mut PageWriter<'_>,
    ) -> Result<(), BatchError> {
        let keeps_order = writer.stored.root.spec.has::<SourceOrder>() && !planted!("order-of-arrival");
        let rank = if keeps_order { Some(self.rank(result.index).await?) } else { None };
        if feed == Feed::Item {
            let Some(mut item) = self.whole_item(result, writer).await? else { return Ok(()) };
            if let Some(rank) = rank {
                item.set_rank(rank);
            }
            return writer.push(item).await;
        }

        let mut files = self.files(result).await?.enumerate();
        while let Some((position, file)) = files.next().await {
            let (file, _) = file?;
            if feed == Feed::Line {
                writer.push_lines(&file).await?;
                continue;
            }

            let mut item = Item::new(vec![file.path], Some(file.content));
            if let Some(rank) = &rank {
                item.set_rank([rank, &[position as u64][..]].concat());
            }
            writer.push(item).await?;
        }
        Ok(())
    }

    /// Returns the item that takes the values and all files of a result, unless there are no files.
    async fn whole_item(
        &mut self,
        result: ItemResult,
        writer: &PageWriter<'_>,
    ) -> Result<Option<Item>, BatchError> {
        let index = result.index;
        let list = match result.end.tree() {
            Some(tree) if self.empty_directories(&result).await?.is_empty() => {
                FileList { tree: Some(tree), ..FileList::default() }
            }
            _ => writer.file_list(self.entries(result).await?).await?,
        };
        if list == FileList::default() {
            return Ok(None);
        }

        let item = self.required_item(index).await?;
        let name = item.name(index, &self.layout);
        Ok(Some(item.with_file(FileList { name, ..list }.encode())))
    }

    /// Returns the files and the empty directories of a result.
    async fn entries(&mut self, result: ItemResult) -> Result<Vec<(NamedFile, u32)>, BatchError> {
        let directories = self.empty_directories(&result).await?;
        let mut entries: Vec<_> = self.files(result).await?.try_collect().await?;
        entries.extend(directories.iter().map(|path| (NamedFile::directory(path), 0)));
        Ok(entries)
    }

    /// Returns the empty directories of a result. An item that has written no file passes nothing on.
    pub(super) async fn empty_directories(&self, result: &ItemResult) -> Result<Vec<Bytes>, BatchError> {
        if result.end.files.is_empty() {
            return Ok(Vec::new());
        }
        let attributes = result.end.read_attributes(&self.store).await;
        Ok(attributes.map_err(|error| self.store.explain(error))?.empty_directories)
    }

    /// Returns the collected files, or else the output under the name that `{out}` had.
    pub(super) async fn files(
        &mut self,
        result: ItemResult,
    ) -> Result<BoxStream<'_, Result<(NamedFile, u32), BatchError>>, BatchError> {
        let ItemResult { index, end, .. } = result;
        if self.writes_files || !end.files.is_empty() {
            return Ok(end.read_files(&self.store).map_err(|error| self.store.explain(error)).boxed());
        }

        Ok(stream::iter([Ok((self.output_file(index, end.output).await?, 0))]).boxed())
    }

    /// Returns an item's standard output as a file.
    pub(in crate::catalog) async fn output_file(
        &mut self,
        index: u64,
        content: Content,
    ) -> Result<NamedFile, BatchError> {
        let item = self.item(index).await?;
        let path = item.map_or_else(|| (index + 1).to_string().into(), |it| it.name(index, &self.layout));
        Ok(NamedFile { path, is_executable: false, content })
    }

    /// Returns the [rank](Item::rank) of the item at `index`.
    pub(super) async fn rank(&mut self, index: u64) -> Result<Vec<u64>, BatchError> {
        let item = if self.stored.root.spec.is_fed() { self.item(index).await? } else { None };
        Ok(item.unwrap_or_default().rank(index))
    }

    async fn required_item(&mut self, index: u64) -> Result<Item, BatchError> {
        self.item(index).await?.ok_or_else(|| BatchError::invalid("a result has no item"))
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
