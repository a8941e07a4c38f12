//! Stores the items that a step receives.

use bytes::Bytes;
use futures_util::TryStreamExt;
use phalanx_base::sorted::SharedSort;
use phalanx_consensus::Transaction;
use phalanx_jobs::items::{
    BatchId, Feed, FileList, Item, NamedFile, Repetitions, TreeEntry, tree_order, write_tree,
};

use crate::catalog::layout::{
    FED, Fed, ITEMS, ItemPage, KEY_BYTES, SETTINGS, child_key, encode, numbered_key,
};
use crate::catalog::tree_store::TreeStore;
use crate::catalog::{Catalog, Stored};
use crate::model::error::BatchError;
use crate::model::flow::LineSplitter;
use crate::model::{Items, PAGE_BYTES_MAX, encoded_len};

/// The limit on the pages of items that one transaction refers to. They hold about 30 million files.
const PAGES_MAX: usize = 8_000;

/// The size above which the list of an item's files becomes a tree.
const LIST_BYTES_MAX: usize = 128 << 10;

/// Stores the new items of a step page by page.
pub(super) struct PageWriter<'a> {
    catalog: &'a Catalog,
    id: BatchId,
    pub(super) stored: &'a Stored,
    pub(super) fed: Fed,
    pub(super) space: u64,
    /// The lines so far, if repeated ones get their own names.
    repetitions: Option<Repetitions>,
    /// The items of the next page, and their size.
    items: Vec<Item>,
    bytes: usize,
    /// The records for the cluster state, each after the index of its last item.
    pages: Vec<(u64, Bytes)>,
}

impl<'a> PageWriter<'a> {
    pub(super) fn new(catalog: &'a Catalog, id: BatchId, stored: &'a Stored) -> Self {
        let layout = stored.root.spec.layout();
        let repetitions =
            (layout.feed == Feed::Line && layout.value_names.is_some()).then(Repetitions::default);
        let space = catalog.page_space(stored);
        Self {
            catalog,
            id,
            stored,
            fed: stored.fed,
            space,
            repetitions,
            items: Vec::new(),
            bytes: 0,
            pages: Vec::new(),
        }
    }

    /// Returns the list of an item's files. A worker of 0.1.14 tolerates directories only in a tree.
    pub(super) async fn file_list(&self, files: Vec<(NamedFile, u32)>) -> Result<FileList, BatchError> {
        let has_directories = files.iter().any(|(file, _)| file.directory_path().is_some());
        if !has_directories && encoded_len(&files) <= LIST_BYTES_MAX {
            return Ok(FileList { files, ..FileList::default() });
        }

        let mut entries = Vec::from_iter(files.into_iter().map(|(file, age)| TreeEntry::of_input(file, age)));
        entries.shared_sort_by(|one, other| tree_order(one.path(), other.path()));
        let store = TreeStore::new(&self.catalog.0.files, self.id, &self.stored.root.spec);
        let tree = write_tree(&entries, &store).await.map_err(|error| store.explain(error))?;
        Ok(FileList { tree: Some(tree), ..FileList::default() })
    }

    pub(super) async fn push(&mut self, mut item: Item) -> Result<(), BatchError> {
        if let Some(repetitions) = &mut self.repetitions {
            repetitions.mark(&mut item);
        }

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

    pub(super) async fn push_lines(&mut self, file: &NamedFile) -> Result<(), BatchError> {
        let store = &TreeStore::new(&self.catalog.0.files, self.id, &self.stored.root.spec);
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

    /// Returns the transaction that adds the items, and records the cursor.
    pub(super) async fn finish(mut self) -> Result<Transaction, BatchError> {
        self.flush().await?;

        let Self { id, stored, .. } = self;
        let mut transaction =
            Transaction::new().if_revision(child_key(id, SETTINGS), stored.settings_revision);
        for (last, page) in self.pages {
            transaction = transaction.put(numbered_key(id, ITEMS, last), page);
        }
        let transaction = match stored.fed_revision {
            Some(revision) => transaction.if_revision(child_key(id, FED), revision),
            None => transaction.if_absent(child_key(id, FED)),
        };
        Ok(transaction.put(child_key(id, FED), encode(&self.fed)))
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
