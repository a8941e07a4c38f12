//! Advances a step of a pipeline according to the steps on which it depends.
//!
//! Each advance is one transaction, which is conditional on what it was derived from. New items are written together
//! with the cursor into the upstream results. So every result yields its items exactly once, even if two nodes feed the
//! same step, or a replica is stale.

mod inputs;
mod join;
mod listing;
mod outputs;
mod page_writer;

use std::sync::Arc;

use phalanx_base::sorted::SortedMap;
use phalanx_consensus::{StateError, Transaction};
use phalanx_jobs::items::{BatchId, Content, FileList, Item};

use self::join::{Row, join};
pub(super) use self::outputs::Outputs;
use self::outputs::Product;
use self::page_writer::PageWriter;
use super::layout::{SETTINGS, Settings, child_key};
use super::{Catalog, Stored};
use crate::model::backend::Filter;
use crate::model::entry::{Entry, Halt};
use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::flow::Joined;
use crate::model::{BatchState, ItemResult, Step};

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
        let step = self.header.spec.step.as_ref()?;
        let state = self.state_of_items();
        if self.gate.halt.is_some() || state.is_finished() || state == BatchState::Submitting {
            return None;
        }
        if self.awaits_listing() {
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
        if !self.header.is_open {
            return None;
        }

        let id = step.id_of(step.each.as_ref()?);
        let is_fed_at_once = self.header.spec.is_fed_at_once();
        match upstream(id)? {
            (BatchState::Succeeded, _) if is_fed_at_once && self.cursor == 0 => Some(Advance::Take(id)),
            (_, pages) if !is_fed_at_once && pages > self.cursor => Some(Advance::Take(id)),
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
        let mut writer = PageWriter::new(self, id, stored);
        writer.fed.cursor = match stored.root.spec.is_fed_at_once() {
            true => self.take_all(source, upstream, &mut writer).await?,
            false => self.take_next(source, upstream, &mut writer).await?,
        };
        writer.finish().await
    }

    /// Writes the items for the next pages of results, and returns the new cursor.
    async fn take_next(
        &self,
        source: BatchId,
        upstream: &Stored,
        writer: &mut PageWriter<'_>,
    ) -> Result<u64, BatchError> {
        let first = writer.fed.cursor;

        // Only an item's first success is passed on, even if the item has run again because its files were lost.
        let reruns = &upstream.entry.header.reruns;
        let select = |it: ItemResult| {
            (it.is_final && it.end.failure.is_none() && !reruns.is_repetition(&it)).then_some(it)
        };
        let (mut results, mut cursor) =
            self.scan_with(source, first..upstream.entry.progress.pages, Filter::Final, &select).await?;
        if results.iter().any(|result| result.end.tree().is_some()) {
            // A tree yields many items, so take as few results as possible, and keep the items out of the state.
            results = self.results(source, first).await?;
            cursor = first + 1;
            writer.space = 0;
        }

        let spec = &writer.stored.root.spec;
        let feed = spec.layout().feed;
        let takes_files = spec.command().is_some();
        let mut outputs = Outputs::new(self, source, upstream);
        for result in results.into_iter().filter_map(select) {
            if takes_files {
                outputs.pass_on(result, feed, writer).await?;
                continue;
            }
            let item = match result.end.output {
                Content::Inline(value) => Item::new(vec![value], None),
                // The runner downloads it, and makes it the item's value.
                large @ Content::Stored { .. } => Item::new(Vec::new(), Some(large)),
            };
            writer.push(item).await?;
        }
        Ok(cursor)
    }

    /// Writes the items for all results in the order of the source, and returns a cursor other than 0.
    async fn take_all(
        &self,
        source: BatchId,
        upstream: &Stored,
        writer: &mut PageWriter<'_>,
    ) -> Result<u64, BatchError> {
        // One transaction must refer to all pages.
        writer.space = 0;
        let products = Outputs::new(self, source, upstream).load_all().await?;

        if writer.stored.root.spec.has::<Joined>() {
            self.write_joined(products, writer).await?;
        } else {
            for product in &products {
                for (file, _) in &product.files {
                    writer.push_lines(file).await?;
                }
            }
        }
        Ok(upstream.entry.progress.pages.max(1))
    }

    /// Writes one item for each of the `products` of the `each` step, with the files of its partners in the joined steps.
    async fn write_joined(
        &self,
        products: Vec<Product>,
        writer: &mut PageWriter<'_>,
    ) -> Result<(), BatchError> {
        let spec = &writer.stored.root.spec;
        let Some(step @ Step { each: Some(first), .. }) = &spec.step else { return Ok(()) };

        let mut others = Vec::new();
        for name in spec.joined_steps() {
            let source = step.id_of(&name);
            others.push((name, Outputs::new(self, source, &*self.get(source)?).load_all().await?));
        }

        for Row { product: Product { item, name, files }, problem } in join(first, products, others) {
            let list = FileList { name, problem, ..writer.file_list(files).await? };
            writer.push(item.with_file(list.encode())).await?;
        }
        Ok(())
    }
}
