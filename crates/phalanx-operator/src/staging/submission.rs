//! Sends a batch or a pipeline, its items and their files to the cluster.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use phalanx::{BatchError, BatchErrorKind, Batches, Entropy, SystemEntropy};
use phalanx_batch::internal::{Change, DryRun, Items, PAGE_BYTES_MAX, Request, Response, Spec, Start};
use phalanx_jobs::items::{BatchId, ChunkStore};
use tokio::time::timeout;

use super::content::{Discard, send_pages};
use super::error::{invalid, unexpected};
use super::missing_inputs::warn_of_untracked_file;
use super::part::{Part, refuse_empty};
use super::source::{Source, SourceOptions};
use super::uploads::warn_of_lost_links;
use super::warnings::WarningSink;
use crate::api::batches::check_names;

/// The limit on the items of a merged page.
const MERGED_ITEMS_MAX: usize = 2_048;

/// The timeout for cancelling or removing the batch of a client that gives up.
pub const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);

/// The connection that a [`Submission`] uses, and the observer of its progress.
pub trait Uplink {
    fn batches(&self) -> &Batches;

    /// Sends a request whose failure would waste the transfers before it.
    fn persist(&self, request: Request) -> LocalBoxFuture<'_, Result<Response, BatchError>>;

    /// Returns the store for a batch's files.
    fn store(&self, id: BatchId) -> Arc<dyn ChunkStore + '_>;

    /// Announces the transfer of some bytes, and of all files below a directory.
    fn expect(&self, _bytes: u64, _directory: Option<&Path>) {}

    /// Reports the number of items that the cluster has acknowledged.
    fn note_items(&self, _count: u64) {}
}

impl Uplink for Batches {
    fn batches(&self) -> &Batches {
        self
    }

    fn persist(&self, request: Request) -> LocalBoxFuture<'_, Result<Response, BatchError>> {
        Box::pin(self.call(request))
    }

    fn store(&self, id: BatchId) -> Arc<dyn ChunkStore + '_> {
        self.linked(id, self.chunks(id))
    }
}

/// Appends `next` to `page` if both fit into one request, and otherwise returns it. Pages of files are cut before it is
/// known which contents are inline, so most have space left.
fn merge(page: &mut Items, next: Items) -> Option<Items> {
    let fits =
        postcard::to_extend(&(&*page, &next), Vec::new()).is_ok_and(|both| both.len() <= PAGE_BYTES_MAX);
    match (page, next) {
        (Items::List(items), Items::List(more)) if fits && items.len() + more.len() <= MERGED_ITEMS_MAX => {
            items.extend(more);
            None
        }
        (_, next) => Some(next),
    }
}

/// Removes a batch or pipeline, whether or not it has started. Returns whether that is confirmed.
pub async fn withdraw(batches: &Batches, id: BatchId) -> bool {
    let remove = async {
        // Cancelling fails if the batch is missing or has not started, and then it is not needed.
        let _ = batches.call(Request::Change(id, Change::Cancel)).await;
        batches.call(Request::Change(id, Change::Remove)).await
    };
    matches!(timeout(CLEANUP_TIMEOUT, remove).await, Ok(Ok(_)))
}

/// The transfer of items to one batch.
pub struct Submission<'a> {
    uplink: &'a dyn Uplink,
    warnings: &'a WarningSink,
    id: BatchId,
    /// Whether the batch, or an earlier step of its pipeline, may exist.
    pub is_created: bool,
    /// The number of items that the cluster has acknowledged.
    pub items: u64,
    /// The number of those that were already added with the same key.
    pub repeated: u64,
}

impl<'a> Submission<'a> {
    pub fn new(uplink: &'a dyn Uplink, warnings: &'a WarningSink, id: BatchId) -> Self {
        Self { uplink, warnings, id, is_created: false, items: 0, repeated: 0 }
    }

    /// Stores the batch or pipeline, and applies `start`. No item runs unless all of them are stored.
    pub async fn send_all(&mut self, parts: Vec<Part>, mut start: Option<Start>) -> Result<(), BatchError> {
        let id = self.id;
        for part in parts {
            self.send(part, &mut start).await?;
        }
        let Some(start) = start else { return Ok(()) };
        self.uplink.persist(Request::Change(id, Change::Start(start))).await.map(drop)
    }

    /// Creates a batch or step, and stores its items. Takes `start` if one request can do all of that.
    async fn send(&mut self, part: Part, start: &mut Option<Start>) -> Result<(), BatchError> {
        let Part { id, spec, uploads, mut source, .. } = part;
        self.id = id;
        let first = source.pages.next().await?;
        let second = if first.is_some() { source.pages.next().await? } else { None };
        if first.is_none() {
            refuse_empty(&spec, start.is_some_and(|start| start.is_open))?;
        }
        warn_of_untracked_file(&spec, first.as_ref(), self.warnings)?;
        warn_of_lost_links(self.uplink.batches(), &spec, self.warnings).await;
        let empty = Items::List(Vec::new());
        let has_files = source.root.is_some() || source.file_columns.is_some();
        if second.is_none() && !has_files && uploads.stored_bytes() == 0 {
            let start = start.take_if(|_| spec.step.is_none());
            return self.create(spec, first.unwrap_or(empty), start).await;
        }
        let root = source.root.as_deref();
        if has_files || uploads.stored_bytes() > 0 {
            self.uplink.batches().prepare_transfers();
        }
        let is_forecast = spec.has::<DryRun>();
        self.create(spec, empty, None).await?;
        let store = self.uplink.store(id);
        let chunks = &*store;
        self.uplink.expect(
            uploads.stored_bytes() + source.bytes.unwrap_or(0),
            root.filter(|_| source.bytes.is_none()),
        );
        uploads.send(chunks).await?;
        let Some(first) = first else { return Ok(()) };
        let rest = second.map(|second| stream::iter([Ok(second)]).chain(source.pages.into_stream()));
        // A forecast needs only the hashes of the inputs. A store of whole files sends none anyway.
        let inputs: &dyn ChunkStore =
            if is_forecast && chunks.whole_files().is_none() { &Discard } else { chunks };
        let mut pages = send_pages(
            inputs,
            (root, source.file_columns.as_ref()),
            stream::iter([Ok(first)]).chain(stream::iter(rest).flatten()),
        );
        let Some(mut page) = pages.try_next().await? else { return Ok(()) };
        while let Some(next) = pages.try_next().await? {
            if let Some(next) = if has_files { merge(&mut page, next) } else { Some(next) } {
                self.add(self.items.into(), std::mem::replace(&mut page, next), false).await?;
            }
        }
        self.add(self.items.into(), page, true).await.map(drop)
    }

    async fn create(&mut self, spec: Spec, items: Items, start: Option<Start>) -> Result<(), BatchError> {
        let (count, was_created) = (items.count(), std::mem::replace(&mut self.is_created, true));
        let response = self
            .uplink
            .batches()
            .call(Request::Create { id: self.id, spec: Box::new(spec), items, start })
            .await;
        self.is_created = was_created
            || response.as_ref().err().is_none_or(|error| error.kind() == BatchErrorKind::Unavailable);
        self.warnings.response(&response?);
        self.items = self.items.saturating_add(count);
        Ok(())
    }

    /// Adds the items of a source to a queue, and returns the index of the first one. `key` is the idempotency key.
    /// If the source `is_finite`, its file columns and output names are checked before any item is added.
    pub async fn append(
        &mut self,
        spec: &Spec,
        key: Option<&str>,
        (mut source, options): (Source, &SourceOptions),
        is_finite: bool,
    ) -> Result<Option<u64>, BatchError> {
        let hash = key.and_then(|key| blake3::hash(key.as_bytes()).as_bytes().first_chunk().copied());
        let mut page_key = hash.map_or_else(|| SystemEntropy::new().bits128(), u128::from_le_bytes);
        let uplink = self.uplink;
        let (positions, chunks) = (positions(spec, &source.columns)?, uplink.store(self.id));
        uplink.expect(0, source.root.as_deref().filter(|_| source.bytes.is_none()));
        let order = |mut page| {
            if let (Some(positions), Items::List(items)) = (&positions, &mut page) {
                for item in items {
                    item.values = positions.iter().filter_map(|at| item.values.get(*at).cloned()).collect();
                }
            }
            page
        };
        let columns = options.file_columns(spec, source.root.as_deref().unwrap_or("".as_ref()));
        if (columns.is_some() || spec.layout().out_name.is_some()) && is_finite {
            let pages: Vec<_> = source.read_ahead().await?.into_iter().map(order).collect();
            let label = |index| source.label(index);
            columns
                .as_ref()
                .map_or(Ok(0), |it| it.check(&pages, label, &options.warnings))
                .map_err(invalid)?;
            check_names(spec, &pages, label).map_err(invalid)?;
        }
        let ordered = source.pages.into_stream().map_ok(order);
        let mut pages = send_pages(&*chunks, (source.root.as_deref(), columns.as_ref()), ordered);
        let (mut first, mut next) = (None, pages.try_next().await?);
        while let Some(page) = next.take() {
            // A key covers the end of the input. A stream must not wait for its next page.
            if key.is_some() {
                next = pages.try_next().await?;
            }
            first = first.or(Some(self.add(page_key, page, next.is_none()).await?));
            page_key = page_key.wrapping_add(1);
            if key.is_none() {
                next = pages.try_next().await?;
            }
        }
        Ok(first)
    }

    /// Adds a page of items whose files are stored. Returns the index of the first one.
    async fn add(&mut self, key: u128, items: Items, is_last: bool) -> Result<u64, BatchError> {
        let count = items.count();
        let Response::Added { first, is_repeated } =
            self.uplink.persist(Request::Add { id: self.id, key, items, is_last }).await?
        else {
            return Err(unexpected());
        };
        self.items += count;
        self.repeated += if is_repeated { count } else { 0 };
        self.uplink.note_items(self.items);
        Ok(first)
    }
}

/// If the input has the batch's columns in another order, returns the position of each of them in the input.
fn positions(spec: &Spec, columns: &[String]) -> Result<Option<Vec<usize>>, BatchError> {
    let class = &*spec.class.name;
    if !matches!(class, "process" | "docker") {
        return Err(invalid(format!("the items of the class {class} are not text: add them from Rust")));
    }
    if spec.columns.is_empty() || columns.is_empty() || spec.columns == columns {
        return Ok(None);
    }
    let position = |name| columns.iter().position(|column| column == name);
    let positions: Vec<usize> = spec.columns.iter().filter_map(position).collect();
    if spec.columns.len() == columns.len() && (0..columns.len()).all(|at| positions.contains(&at)) {
        return Ok(Some(positions));
    }
    Err(invalid(format!("the input has the columns {columns:?}, but the batch has {:?}", spec.columns)))
}
