//! Reads the results of a batch or a pipeline in the order in which they were recorded, prints them and saves their files.
//!
//! A step of a pipeline is *final* if no other step depends on it. A result is *final* if its item will not be attempted
//! again.

use std::future::pending;
use std::io::ErrorKind;
use std::time::Duration;

use futures_util::future::try_join;
use futures_util::{StreamExt, stream};
use phalanx::{BatchError, BatchErrorKind};
use phalanx_batch::internal::{
    ALL_ITEMS, Filter, ItemResult, ResultPage, ResultReader, ResultSink, Status, Until, read_results,
};
use phalanx_commands::local_files::Use;
use phalanx_commands::results::{
    Destination, STEP_CONCURRENCY, SaveError, Saver, describe_save_error, expiry_warning,
};
use phalanx_commands::staging::directory::Directory;
use phalanx_jobs::items::{BatchId, CHUNK_BYTES, Content};
use phalanx_operator::api::batches::ItemView;

use super::connection::Connection;
use super::live::LiveReader;
use super::order::{HELD_BYTES_MAX, ReorderBuffer};
use super::printer::{Printer, Stream};
use super::progress::Progress;
use crate::exit::Failure;
use crate::output::{Format, json_line};

/// The number of results whose short outputs are downloaded before any of them is printed.
const GROUP: usize = 64;

/// A reader of the results of a batch, or of a pipeline. It saves the files of a pipeline's final steps, each in a
/// directory with the step's name.
pub(super) struct Reader<'a> {
    pub(super) connection: &'a Connection,
    pub(super) id: BatchId,
    pub(super) filter: Filter,
    /// Selects the results to print from the steps that are not final. `None` skips those steps, unless their files are
    /// saved.
    pub(super) upstream: Option<Filter>,
    /// The name of the step, if this reader reads one step on behalf of the reader of a pipeline.
    pub(super) step: Option<String>,
    /// The index below which results may have expired.
    pub(super) intact_from: u64,
    pub(super) keeps_order: bool,
    pub(super) printer: Option<Printer>,
    /// The reader of the output of running items, if that output is printed before the items end.
    pub(super) live: Option<LiveReader<'a>>,
    pub(super) directory: Option<&'a Directory>,
    /// Saves the results' files in `directory`. `open` creates it, so it is `None` until then, and if there is no
    /// directory.
    pub(super) saver: Option<Saver<'a>>,
    /// The directory for the files of intermediate steps, if those are saved too. It is used for the steps that are not
    /// temporary, and whose files are not among the pipeline's results.
    pub(super) earlier_steps: Option<&'a Directory>,
    /// Whether this reader saves a step that is not final. It then reads all results, but prints only the failures.
    pub(super) is_earlier_step: bool,
    pub(super) progress: &'a Progress,
    /// The number of files and outputs that could not be downloaded. Each has been reported.
    pub(super) errors: u64,
}

impl<'a> Reader<'a> {
    /// Creates a reader of all final results that neither prints nor saves them.
    pub(super) fn new(connection: &'a Connection, id: BatchId, progress: &'a Progress) -> Self {
        Self {
            connection,
            id,
            filter: Filter::Final,
            upstream: None,
            step: None,
            intact_from: 0,
            keeps_order: false,
            live: None,
            printer: None,
            directory: None,
            saver: None,
            earlier_steps: None,
            is_earlier_step: false,
            progress,
            errors: 0,
        }
    }

    /// Reads until the batch is finished, while showing its progress, and returns its last status.
    pub(super) async fn follow(&mut self) -> Result<Status, Failure> {
        let Self { connection, id, progress, .. } = *self;
        let watch = async {
            // Errors are ignored here, because `read` encounters the same ones and reports them.
            let _ = progress.watch(connection, id).await;
            pending().await
        };
        let read = async {
            let status = connection.status(id, Duration::ZERO).await?;
            let Some(directory) = self.directory.take_if(|_| self.keeps_order) else {
                return self.read(&status, true).await;
            };
            // Results are printed in the order of their items, so a result may have to wait for earlier ones. A second
            // reader saves the files without that wait, so that an interruption loses none of them.
            let mut saver = Self {
                directory: Some(directory),
                earlier_steps: self.earlier_steps.take(),
                ..Self::new(connection, id, progress)
            };
            let (saved, printed) = try_join(saver.read(&status, true), self.read(&status, true)).await?;
            self.errors += saver.errors;
            // If the failed items were retried meanwhile, one reader may have ended before the retry. Return the status of
            // the earlier round, which both readers have completed.
            Ok(if saved.round < printed.round { saved } else { printed })
        };
        tokio::select! {
            biased;
            status = read => status,
            status = watch => status,
        }
    }

    /// Reads at least the results that existed when `status` was taken. If `follows` is set, continues until the batch is
    /// finished.
    pub(super) async fn read(&mut self, status: &Status, follows: bool) -> Result<Status, Failure> {
        let batches = &self.connection.batches;
        if status.steps.is_empty() {
            let cursor = self.open(status).await?;
            return read_results(batches, status, follows, 1, vec![(cursor, self)]).await;
        }

        let mut cursors = Vec::new();
        let mut readers = Vec::new();
        for step in &status.steps {
            if let Some(mut reader) = self.of_step(step, status) {
                cursors.push(reader.open(step).await?);
                readers.push(reader);
            }
        }

        let concurrency = if self.keeps_order { 1 } else { STEP_CONCURRENCY };
        let sinks = cursors.into_iter().zip(&mut readers).collect();
        let last = read_results(batches, status, follows, concurrency, sinks).await?;
        self.errors += readers.iter().map(|reader| reader.errors).sum::<u64>();
        Ok(last)
    }

    /// Prepares to read a batch or step. If some results of a queue have expired, prints a warning, and starts at the first
    /// result that is retained.
    async fn open(&mut self, status: &Status) -> Result<ResultReader, Failure> {
        if !matches!(self.filter, Filter::Item(_)) {
            self.intact_from = status.totals.expired().intact_from;
            if let Some(warning) = expiry_warning(status) {
                self.progress.suspend(|| super::warnings::print(&warning));
            }
        }

        if let Some(directory) = self.directory {
            let destination = match self.step.clone() {
                None => Destination::Top,
                Some(step) if self.is_earlier_step && !directory.is_tracked() => {
                    Destination::EarlierStep(step)
                }
                Some(step) => Destination::Step(step),
            };
            let saver = Saver::new(self.connection.uplink(self.progress), self.id, directory, destination);
            self.saver = Some(saver.with_step_outputs(&status.spec).await?);
        }
        Ok(ResultReader::retained(&self.connection.batches, status, self.filter))
    }

    /// Saves the files of one attempt.
    pub(super) async fn save_attempt(&mut self, status: &Status, attempt: ItemResult) -> Result<(), Failure> {
        self.open(status).await?;
        self.save(&[attempt], 0.0).await
    }

    /// Returns the reader of one step, unless the step is skipped.
    fn of_step(&self, step: &Status, pipeline: &Status) -> Option<Self> {
        let is_final = step.spec.is_final(pipeline.steps.iter().map(|step| &step.spec));
        let is_result = step.spec.is_saved(pipeline.steps.iter().map(|step| &step.spec));
        let destination = if is_result { self.directory } else { self.earlier_steps };
        let is_earlier_step = !is_final && destination.is_some() && !step.spec.is_temporary();
        let (filter, directory) = if is_final {
            (self.filter, self.directory)
        } else if is_earlier_step {
            (Filter::Final, destination)
        } else {
            (self.upstream?, None)
        };

        let is_live = self.live.is_some() && filter == Filter::Final && !is_earlier_step;
        Some(Self {
            filter,
            step: step.spec.step.as_ref().map(|step| step.name.clone()),
            keeps_order: self.keeps_order,
            printer: self.printer.as_ref().map(Printer::fork),
            live: is_live.then(|| LiveReader::new(self.connection, step.id, self.progress)),
            directory,
            is_earlier_step,
            ..Self::new(self.connection, step.id, self.progress)
        })
    }

    /// Signals that this reader has caught up. A local run holds items back while too many results are unread, so this lets
    /// them continue.
    fn note_caught_up(&self, is_end: bool) {
        let Some(files) = &self.connection.local_files else { return };
        for purpose in
            self.directory.map(|_| Use::Save).into_iter().chain(self.printer.as_ref().map(|_| Use::Print))
        {
            files.claims.note_caught_up(self.id, purpose, is_end);
        }
    }

    /// In a local run, records that a final result has been printed or saved, so that its space can be freed.
    fn release(connection: &Connection, id: BatchId, purpose: Use, result: &ItemResult) {
        if let Some(files) = connection.local_files.as_ref().filter(|_| result.is_final) {
            files.claims.release(id, purpose, result.index);
        }
    }

    async fn next_page(&mut self, cursor: &mut ResultReader) -> Result<Option<ResultPage>, BatchError> {
        let Some(live) = &mut self.live else { return cursor.next().await };

        // Live output is polled between pages, so wait for a page only until the next poll is due. Also request the
        // attempts that were retried, because a part of their output may have been printed.
        let wait = cursor.wait;
        cursor.wait = wait.min(live.wait());
        if self.filter == Filter::Final {
            cursor.filter = Filter::Attempts;
        }
        let page = cursor.next().await;
        cursor.wait = wait;
        cursor.filter = self.filter;

        if page.as_ref().is_err_and(|error| error.kind() == BatchErrorKind::Unsupported) {
            live.note_delay("the control node is too old".to_owned());
            return cursor.next().await;
        }
        page
    }

    /// Prints the output of the running items. If results are printed in order, `turn` is the index of the next item, and
    /// only its output is printed. `last` is the final status of the batch, once it is known.
    async fn print_live(&mut self, turn: Option<u64>, last: Option<&Status>) -> Result<(), Failure> {
        let Some((live, printer)) = self.live.as_mut().zip(self.printer.as_mut()) else { return Ok(()) };
        let only = if let Filter::Item(index) = self.filter { Some(index) } else { turn };
        match last {
            Some(Status { state, totals, items, .. }) => {
                live.finish(state.is_finished() && totals.succeeded + totals.failed < *items, printer).await
            }
            None if live.wait().is_zero() => {
                live.poll(only.map_or(ALL_ITEMS, |index| index..index + 1), printer).await
            }
            None => Ok(()),
        }
    }

    /// Saves the files of `results`. `rest` estimates how many results are still to come, as a multiple of these. The
    /// progress display uses it to estimate the total size.
    async fn save(&mut self, results: &[ItemResult], rest: f64) -> Result<(), Failure> {
        let Some(saver) = &self.saver else { return Ok(()) };
        let files = saver.files(results).await?;
        if self.progress.is_shown() {
            let bytes = saver.size(&files).await;
            let mut counts = self.progress.meter.counts();
            counts.total = counts.total.saturating_add(bytes);
            counts.unlisted = (bytes as f64 * rest) as u64;
        }

        let is_local = self.connection.is_local();
        let mut on_error = |error: SaveError| {
            self.errors += 1;
            let text = describe_save_error(&error);
            let hint = match error.cause.kind() {
                // A local run keeps no results, so all further work would be lost.
                ErrorKind::StorageFull | ErrorKind::QuotaExceeded if is_local => {
                    let message = format!("{text}; free space, or use another --out");
                    return Err(BatchError::new(BatchErrorKind::Storage, message));
                }
                ErrorKind::AlreadyExists if self.is_earlier_step => {
                    "; a step with `temporary = true` is not saved"
                }
                _ => "",
            };
            self.progress.suspend(|| errln!("phalanx: {text}{hint}"));
            Ok(())
        };
        self.progress.transfer("saved", Box::pin(saver.save(&files, &mut on_error))).await?;

        results.iter().for_each(|result| Self::release(self.connection, self.id, Use::Save, result));
        Ok(())
    }

    pub(super) async fn print(&mut self, results: &mut [ItemResult]) -> Result<(), Failure> {
        let Some(printer) = &mut self.printer else { return Ok(()) };
        let chunks = &self.connection.chunks(self.id);
        let indexes: Vec<u64> = results.iter().map(|result| result.index).collect();
        let needs_inputs = printer.format == Format::Json || printer.tags;
        let mut inputs = self
            .connection
            .batches
            .persistent()
            .items(self.id, if needs_inputs { &indexes } else { &[] })
            .await?
            .into_iter();
        for group in results.chunks_mut(GROUP) {
            let contents = group.iter_mut().flat_map(|result| [&mut result.end.output, &mut result.end.log]);
            let short = contents.filter(
                |content| matches!(content, Content::Stored { len, .. } if *len <= CHUNK_BYTES as u64),
            );
            stream::iter(short)
                .for_each_concurrent(None, |content| async move {
                    // Ignore a failed download here. Printing the result repeats the download, and reports the error.
                    if let Ok(bytes) = content.read(chunks).await {
                        *content = Content::Inline(bytes);
                    }
                })
                .await;
            let _turn = self.progress.output.lock().await;
            for result in group.iter_mut() {
                let step = self.step.as_ref().map(|step| format!(" of step {step}")).unwrap_or_default();
                let name = format!("item {}{step}", result.index + 1);
                let (item, offsets) =
                    (inputs.next(), self.live.as_mut().map_or([0; 2], |live| live.take(result)));
                let tag = item.as_ref().map(|item| Printer::tag(result.index, item)).unwrap_or_default();
                if let Some(item) = item.filter(|_| printer.format == Format::Json) {
                    let unread = |error| {
                        BatchError::new(
                            BatchErrorKind::Storage,
                            format!("cannot list the files of {name}: {error}"),
                        )
                    };
                    let view = ItemView::load(result, &item, chunks).await;
                    let mut view = view.map_err(|error| chunks.explain(unread(error)))?;
                    view.attempt.step.clone_from(&self.step);
                    printer.push(Stream::Out, json_line(&view).as_bytes(), self.progress)?;
                } else if let Err(error) =
                    printer.print(result, (offsets, &tag), chunks, self.progress).await?
                {
                    chunks.check()?;
                    self.errors += 1;
                    printer.note(&format!("the output of {name} is incomplete: {error}"), self.progress)?;
                } else {
                    printer.note_failure(result, &name, self.progress)?;
                }
                (result.end.output, result.end.log) = Default::default();
                Self::release(self.connection, self.id, Use::Print, result);
            }
            printer.flush(self.progress)?;
        }
        Ok(())
    }
}

impl ResultSink for Reader<'_> {
    type Error = Failure;

    async fn consume(&mut self, cursor: &mut ResultReader) -> Result<(), Failure> {
        let follows = cursor.until() == Until::Finished;
        let mut order = self.keeps_order.then(|| ReorderBuffer::new(HELD_BYTES_MAX));
        if let Some(order) = &mut order
            && follows
        {
            order.start_at(self.intact_from);
        }

        self.note_caught_up(false);
        while let Some(mut page) = self.next_page(cursor).await? {
            if page.is_caught_up || page.is_end {
                self.note_caught_up(page.is_end);
            }

            // Print a failed attempt that is retried only if a part of its output has already been printed live.
            if let Some(live) = &self.live
                && self.filter == Filter::Final
            {
                let retried = page.results.extract_if(.., |result| !result.is_final);
                let mut printed = Vec::from_iter(retried.filter(|result| live.has_printed(result)));
                self.print(&mut printed).await?;
            }

            // The reorder buffer drops results that are too far ahead of the next item to print. `again` is then the cursor
            // from which they must be read again.
            let (mut results, again) = match &mut order {
                Some(order) => order.push(page.cursor, page.results, cursor.is_done()),
                None => (page.results, None),
            };

            let next = cursor.cursor();
            let pages_left =
                if let Until::Pages(count) = cursor.until() { count.saturating_sub(next) } else { 0 };
            self.save(&results, pages_left as f64 / next.abs_diff(page.cursor).max(1) as f64).await?;
            if self.is_earlier_step {
                results.retain(|result| result.end.failure.is_some());
            }
            self.print(&mut results).await?;

            if let Some(earlier) = again {
                cursor.rewind(earlier);
            } else if follows && page.is_caught_up {
                self.print_live(order.as_ref().map(|order| order.next), cursor.final_status()).await?;
            }
        }
        Ok(())
    }
}
