//! Lists the chunks to which a batch refers. A [sweep](super::sweep) deletes any others, so every field that can hold
//! a [`Content`] must be visited here.

use std::ops::Range;

use futures_util::TryStreamExt;
use phalanx_base::sorted::SortedSet;
use phalanx_jobs::items::{
    BatchId, CHUNK_BYTES, ChunkHash, Content, ContentError, ItemEnd, NamedFile, TreeEntry, read_tree,
};

use super::archive::Series;
use super::layout::{CHECKPOINT, Node, STOPPED, child_key, decode};
use super::stopped::Record;
use super::tree_store::TreeStore;
use super::{Catalog, Group, Stored};
use crate::engine::Ranges;
use crate::model::error::BatchError;
use crate::model::flow::{SourceOrder, visit_inputs};
use crate::model::{ItemResult, Items, Spec};

/// Adds the chunks of one batch to a set.
pub(super) struct References<'a> {
    catalog: &'a Catalog,
    id: BatchId,
    stored: &'a Stored,
    chunks: &'a mut SortedSet<ChunkHash>,
    skips_losses: bool,
}

impl<'a> References<'a> {
    pub(super) fn new(
        catalog: &'a Catalog,
        id: BatchId,
        stored: &'a Stored,
        chunks: &'a mut SortedSet<ChunkHash>,
    ) -> Self {
        Self { catalog, id, stored, chunks, skips_losses: false }
    }

    /// Continues if a chunk of a file or of a list of files is lost. Any chunks that only the lost one refers to are
    /// unreachable anyway.
    pub(super) fn skipping_losses(self) -> Self {
        Self { skips_losses: true, ..self }
    }

    /// Returns the outcome of a listing whose read from `store` has failed.
    fn failed(&self, store: &TreeStore<'_>, error: ContentError) -> Result<(), BatchError> {
        if self.skips_losses && store.has_lost_chunk() {
            return Ok(());
        }
        Err(store.explain(error))
    }

    fn store(&self) -> TreeStore<'a> {
        TreeStore::new(&self.catalog.0.files, self.id, &self.stored.root.spec)
    }

    /// Adds everything that has neither expired nor been released.
    pub(super) async fn add_live(&mut self, group: &Group) -> Result<(), BatchError> {
        self.add_unpaged().await?;
        for (series, positions, with_files) in self.live_pages(group) {
            self.add_live_pages(series, positions, with_files).await?;
        }
        Ok(())
    }

    /// Returns the arguments of [`add_live_pages`](Self::add_live_pages) for the live items and results.
    pub(super) fn live_pages(&self, group: &Group) -> [(Series, Range<u64>, bool); 2] {
        let Stored { entry, archive, root, fed, .. } = self.stored;
        // A schedule's template holds the other items of a run, like its uploads.
        let items = if root.template.is_some() { fed.items } else { entry.header.items };
        [
            (Series::Items, archive.floors[1]..items, !group.has_released_input(self.stored)),
            (Series::Results, archive.floors[0]..entry.progress.pages, !group.is_released(self.id)),
        ]
    }

    /// Adds the uploads, the checkpoints, the list of inputs and the stopped attempts.
    pub(super) async fn add_unpaged(&mut self) -> Result<(), BatchError> {
        let (catalog, id, Stored { entry, archive, root, .. }) = (self.catalog, self.id, self.stored);
        for spec in [&root.spec, &entry.header.spec] {
            if root.template.is_some() && spec.uploads() == root.spec.uploads() {
                continue;
            }
            self.add_uploads(spec).await?;
        }
        let checkpoint = catalog.value::<(Content, u64)>(child_key(id, CHECKPOINT)).await?.map(|it| it.0);
        let inputs = entry.header.spec.step.as_ref().and_then(|step| step.inputs.clone());
        if let Some(list) = &inputs
            && root.spec.has::<SourceOrder>()
        {
            // The inputs outside the steps' directories belong to no result.
            self.add_listed(list, |file| !file.path.contains(&b'/')).await?;
        }
        for content in [checkpoint, archive.checkpoint.clone(), inputs] {
            self.add(&content.unwrap_or_default()).await?;
        }
        for record in catalog.keys(id, STOPPED, String::new(), u64::MAX).await? {
            let (.., content): Record = decode(&record.value)?;
            self.add(&content).await?;
            self.add_attempt(decode::<ItemResult>(&catalog.fetch(id, content).await?)?.end, true).await?;
        }
        Ok(())
    }

    pub(super) async fn add_uploads(&mut self, spec: &Spec) -> Result<(), BatchError> {
        for tree in spec
            .uploads()
            .into_iter()
            .flat_map(|it| it.shared.into_iter().chain([it.tree]))
            .collect::<Vec<_>>()
        {
            self.add_tree(&tree).await?;
        }
        for file in spec.command().unwrap_or_default().uploads {
            self.add(&file.content).await?;
        }
        Ok(())
    }

    /// Adds all files below `{inputs}`.
    pub(super) async fn add_step_inputs(&mut self) -> Result<(), BatchError> {
        match self.stored.entry.header.spec.step.as_ref().and_then(|step| step.inputs.as_ref()) {
            Some(list) => self.add_listed(list, |_| true).await,
            None => Ok(()),
        }
    }

    /// Adds the selected files of the list of a step's inputs.
    async fn add_listed(
        &mut self,
        inputs: &Content,
        is_selected: fn(&NamedFile) -> bool,
    ) -> Result<(), BatchError> {
        let store = self.store();
        let mut contents = Vec::new();
        let select = |file: NamedFile| {
            if is_selected(&file) {
                contents.push(file.content);
            }
        };
        visit_inputs(inputs, &store, select).await.or_else(|error| self.failed(&store, error))?;

        for content in &contents {
            self.add(content).await?;
        }
        Ok(())
    }

    /// Like [`add_pages`](Self::add_pages), but omits the inputs of spent items, so that they can be deleted.
    ///
    /// The page of a spent item is kept for as long as an older item has no result. That older item may be waiting for
    /// disk space, so it would never finish if the page also kept the inputs.
    pub(super) async fn add_live_pages(
        &mut self,
        series: Series,
        positions: Range<u64>,
        with_files: bool,
    ) -> Result<(), BatchError> {
        let mut spent = Ranges::default();
        if series == Series::Items && with_files && self.stored.entry.header.expired.pages > 0 {
            spent = self.catalog.spent_items(self.id, self.stored).await?;
        }
        self.add_pages(series, positions, with_files, &spent).await
    }

    /// Adds pages and their contents, except for the inputs of the `skipped` items. The files that steps pass to each
    /// other are added only `with_files`.
    pub(super) async fn add_pages(
        &mut self,
        series: Series,
        mut rest: Range<u64>,
        with_files: bool,
        skipped: &Ranges,
    ) -> Result<(), BatchError> {
        while !rest.is_empty() {
            let mut path = Vec::new();
            let note = |node: &Node| {
                path.push(node.content.clone());
                true
            };
            for page in self.catalog.pages(self.id, series, rest.clone(), note).await? {
                self.add(&page.content).await?;
                let bytes = self.catalog.fetch(self.id, page.content).await?;
                if series == Series::Results {
                    for mut result in decode::<Vec<ItemResult>>(&bytes)? {
                        self.stored.entry.header.reruns.revoke(&mut result);
                        self.add_attempt(result.end, with_files).await?;
                    }
                } else if with_files {
                    let items = decode(&bytes)?;
                    let mut indexes = Ranges::default();
                    indexes.insert(rest.start..rest.end.min(page.positions.end));

                    let first = page.positions.start;
                    for run in Vec::from_iter(indexes.difference(skipped).iter()) {
                        self.add_items(&items, run.start - first..run.end - first).await?;
                    }
                }
                rest.start = page.positions.end;
            }
            for list in path {
                self.add(&list).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn add_items(&mut self, items: &Items, offsets: Range<u64>) -> Result<(), BatchError> {
        let (Items::List(items), layout) = (items, self.stored.root.spec.layout()) else { return Ok(()) };
        for item in items.iter().take(offsets.end as usize).skip(offsets.start as usize) {
            for content in layout.contents(item) {
                self.add(&content).await?;
            }
            if let Some(tree) = layout.file_list(item).and_then(|list| list.tree) {
                self.add_tree(&tree).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn add_attempt(&mut self, mut end: ItemEnd, with_files: bool) -> Result<(), BatchError> {
        let with_files = with_files || end.failure.is_some();
        self.add(&end.log).await?;
        // Without collected files, the output is what a step passes on.
        if with_files || !end.files.is_empty() {
            self.add(&end.output).await?;
        }
        for listing in end.listings() {
            self.add(&listing).await?;
        }
        if !with_files {
            return Ok(());
        }
        self.add_files(&end).await?;
        end.files.clear();
        let store = self.store();
        end.load_partial_files(&store).await.or_else(|error| self.failed(&store, error))?;
        self.add_files(&end).await
    }

    async fn add_files(&mut self, end: &ItemEnd) -> Result<(), BatchError> {
        if let Some(tree) = end.tree() {
            return self.add_tree(&tree).await;
        }
        for file in &end.files {
            self.add(&file.content).await?;
        }
        Ok(())
    }

    async fn add_tree(&mut self, tree: &Content) -> Result<(), BatchError> {
        self.add(tree).await?;

        let store = self.store();
        let mut entries = read_tree(tree, &store);
        loop {
            match entries.try_next().await {
                Ok(Some(TreeEntry::File(file, _))) => self.add(&file.content).await?,
                Ok(Some(_)) => {}
                Ok(None) => return Ok(()),
                Err(error) => return self.failed(&store, error),
            }
        }
    }

    /// Adds the chunks of a content. The root chunk is added before it is read, so the set has it even if the read fails.
    async fn add(&mut self, content: &Content) -> Result<(), BatchError> {
        match *content {
            Content::Inline(_) => {}
            Content::Stored { .. } if !self.catalog.0.files.is_in_chunks(content) => {}
            Content::Stored { len, hash } if len <= CHUNK_BYTES as u64 => _ = self.chunks.insert(hash),
            Content::Stored { hash, .. } => {
                self.chunks.insert(hash);
                let store = self.store();
                match content.chunks(&store).await {
                    Ok(chunks) => self.chunks.extend(chunks),
                    Err(error) => return self.failed(&store, error),
                }
            }
        }
        Ok(())
    }
}
