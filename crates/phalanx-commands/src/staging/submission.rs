//! Sends the files of a batch or a pipeline to the cluster, and passes its items to the [`Writer`].

use futures_util::{StreamExt, TryStreamExt};
use phalanx_batch::internal::{
    Addition, DryRun, InPlace, ItemFiles, Items, Spec, Start, Status, Strict, Writer, Written,
};
use phalanx_batch::{BatchError, Batches};
use phalanx_jobs::items::{BatchId, ChunkStore};

use super::content::{Discard, Inputs, send_pages};
use super::dependencies::Dependency;
use super::part::{Part, refuse_empty};
use super::source::{Source, SourceOptions};
use super::untracked_files;
use super::untracked_files::Declarations;
use super::uplink::Uplink;
use super::warnings::WarningSink;
use crate::compat::warn_of_lost_links;
use crate::error::invalid;
use crate::form::check_names;

/// Stores the batch or pipeline `id`, applies `start`, and returns the number of items. Removes a failed submission.
pub(crate) async fn submit(
    batches: &Batches,
    warnings: &WarningSink,
    id: BatchId,
    parts: Vec<Part>,
    start: Option<Start>,
) -> Result<u64, BatchError> {
    let mut submission = Submission::new(Uplink::new(batches), warnings, id, start);
    let sent = Box::pin(submission.send_all(parts)).await;
    if sent.is_err() {
        submission.writer.discard().await;
    }
    sent
}

/// The submission of a new batch or pipeline.
pub struct Submission<'a> {
    uplink: Uplink<'a>,
    warnings: &'a WarningSink,
    is_open: bool,
    pub writer: Writer<'a>,
}

impl<'a> Submission<'a> {
    pub fn new(uplink: Uplink<'a>, warnings: &'a WarningSink, id: BatchId, start: Option<Start>) -> Self {
        let meter = uplink.meter;
        let writer = Writer::new(uplink.batches, id, start).on_progress(|count| meter.note_items(count));
        Self { uplink, warnings, is_open: start.is_some_and(|start| start.is_open), writer }
    }

    /// Stores and starts the batch or pipeline, and returns the number of items. No item runs unless all are stored.
    pub async fn send_all(&mut self, parts: Vec<Part>) -> Result<u64, BatchError> {
        let marker =
            parts.first().filter(|part| !part.spec.has::<DryRun>()).and_then(|part| part.marker.clone());
        for part in parts {
            self.send(part).await?;
        }

        // The marker is deleted when the batch has succeeded.
        if let Some(note) = marker.as_ref().and_then(|marker| marker.owner_note()) {
            self.warnings.note(&note);
        }
        self.writer.finish().await?;

        if let Some(marker) = marker {
            marker.hand_over();
        }
        Ok(self.writer.written().items)
    }

    async fn send(&mut self, part: Part) -> Result<(), BatchError> {
        let Part { id, spec, uploads, mut source, dependencies, .. } = part;
        if !spec.has::<DryRun>() {
            dependencies.iter().for_each(Dependency::begin_run);
        }
        if source.pages.peek().await?.is_none() {
            refuse_empty(&spec, self.is_open)?;
        }
        warn_of_lost_links(self.uplink.batches, &spec, self.warnings).await;

        let root = source.root.as_deref();
        let mut pages = source.pages.into_stream().fuse().boxed_local();
        if root.is_none() && source.file_columns.is_none() && uploads.stored_bytes() == 0 {
            self.warnings.report_all(&self.writer.create(id, spec, &mut pages).await?);
            return self.writer.add(id, pages, Addition::Submission).await;
        }

        // Chunks belong to a batch, so that must exist before its files are sent.
        let is_forecast = spec.has::<DryRun>();
        self.uplink.batches.prepare_transfers();
        self.warnings.report_all(&self.writer.create_empty(id, spec.clone()).await?);

        let store = self.uplink.linked_store(id);
        match source.bytes {
            _ if spec.has::<InPlace>() => self.uplink.meter.expect(uploads.stored_bytes(), None),
            Some(bytes) => self.uplink.meter.expect(uploads.stored_bytes() + bytes, None),
            None => self.uplink.meter.expect(uploads.stored_bytes(), root),
        }
        uploads.send(&store).await.map_err(|error| store.explain(error))?;

        // A forecast needs only the hashes of the inputs.
        let chunks: &dyn ChunkStore = if is_forecast { &Discard } else { &store };
        let inputs = Inputs::of(&spec, chunks, self.uplink.local_files.as_ref());
        let pages = send_pages(inputs, (root, source.file_columns.as_ref()), pages);
        self.writer.add(id, pages, Addition::Submission).await.map_err(|error| store.explain(error))
    }
}

/// The addition of items to a queue.
pub struct Appender<'a> {
    uplink: Uplink<'a>,
    warnings: &'a WarningSink,
    queue: &'a Status,
    key: Option<&'a str>,
    writer: Writer<'a>,
}

impl<'a> Appender<'a> {
    /// Prepares an addition with an optional idempotency key.
    pub fn new(
        uplink: Uplink<'a>,
        warnings: &'a WarningSink,
        queue: &'a Status,
        key: Option<&'a str>,
    ) -> Self {
        // The lookup of the queue was the operation's first request.
        let meter = uplink.meter;
        let writer = Writer::new(&uplink.batches.persistent(), queue.id, None)
            .on_progress(|count| meter.note_items(count));
        Self { uplink, warnings, queue, key, writer }
    }

    /// Returns the counts so far, also after an error.
    pub fn written(&self) -> Written {
        // Without a key, a repeated page is this addition's own retry.
        let written = self.writer.written();
        Written { repeated: if self.key.is_some() { written.repeated } else { 0 }, ..written }
    }

    /// Adds the items of a source. If that `is_finite`, all its items are checked before any is added.
    ///
    /// `local` has the options with which the source was opened on this machine. Without it, no file is read, and the cluster
    /// refuses the items of a queue with file columns.
    pub async fn append(
        &mut self,
        mut source: Source,
        local: Option<&SourceOptions>,
        is_finite: bool,
    ) -> Result<(), BatchError> {
        if source.objects.is_some() {
            return Err(invalid(
                "a queue cannot take objects from S3: submit a batch, or a schedule with --cache",
            ));
        }

        let Status { id, spec, .. } = self.queue;
        let positions = positions(spec, &source.columns)?;
        let reorder = |mut page| {
            if let (Some(positions), Items::List(items)) = (&positions, &mut page) {
                for item in items {
                    item.values = positions.iter().filter_map(|at| item.values.get(*at).cloned()).collect();
                }
            }
            page
        };

        let directory = source.root.as_deref().unwrap_or("".as_ref());
        let columns = local.and_then(|options| options.file_columns(spec, directory));
        if is_finite && (columns.is_some() || spec.layout().out_name.is_some()) {
            let pages: Vec<_> = source.read_ahead().await?.into_iter().map(reorder).collect();
            let label = |index| source.label(index);
            if let Some(columns) = &columns {
                columns.check(&pages, label, self.warnings).map_err(invalid)?;
            }
            if let Err(error) = check_names(spec, self.queue.items, &pages, label) {
                self.refuse_if_new(&error.to_string()).await?;
            }
        }

        if let Some(text) = untracked_files::warning(
            spec,
            &[],
            &mut source,
            &Declarations::of_addition(spec, local.is_some()),
        )
        .await?
        {
            if local.is_none() && !spec.has_edition() {
                // The value only looks like a path.
                self.warnings.report(&text);
            } else if spec.has::<Strict>() || self.warnings.input(&text).is_err() {
                self.refuse_if_new(&text).await?;
            }
        }

        let root = source.root.as_deref();
        if source.bytes.is_none() {
            self.uplink.meter.expect(0, root);
        }
        let files = ItemFiles { are_items: root.is_some(), has_columns: columns.is_some() };
        let addition = self.key.map_or(Addition::Stream, |key| Addition::Commands(key, files));

        let store = self.uplink.linked_store(*id);
        let pages = send_pages(
            Inputs::of(spec, &store, self.uplink.local_files.as_ref()),
            (root, columns.as_ref()),
            source.pages.into_stream().map_ok(reorder),
        );
        self.writer.add(*id, pages, addition).await.map_err(|error| store.explain(error))
    }

    /// Refuses the items, unless their key has already added some. A client without this check may have begun the addition,
    /// and only the same items can complete it.
    async fn refuse_if_new(&self, problem: &str) -> Result<(), BatchError> {
        if let Some(key) = self.key
            && !self.writer.accepts_as_new(key).await?
        {
            self.warnings.report(problem);
            return Ok(());
        }
        Err(invalid(problem))
    }
}

/// If the input has the batch's columns in another order, returns the position of each of them in the input.
fn positions(spec: &Spec, columns: &[String]) -> Result<Option<Vec<usize>>, BatchError> {
    if !spec.runs_commands() {
        let class = &spec.class.name;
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
