//! Reads the results of a batch or a pipeline in the order of their recording, prints them and saves their files.

use std::future::pending;
use std::io::{self, ErrorKind};
use std::time::Duration;

use futures_util::future::try_join;
use futures_util::{StreamExt, TryStreamExt, stream};
use phalanx::BatchErrorKind;
use phalanx_batch::internal::{Filter, ItemResult, Request, Response, Spec, Status};
use phalanx_jobs::items::{BatchId, CHUNK_BYTES, Content, NamedFile, transfer_files};
use phalanx_operator::api::batches::{ALL_ITEMS, ItemView, expiry_warning, items};
use phalanx_operator::forms::ApiError;
use phalanx_operator::staging::directory::{Directory, Listed, is_name_taken};
use tokio::time::sleep;

use super::connection::{Connection, unexpected};
use super::live::LiveReader;
use super::order::{HELD_BYTES_MAX, ReorderBuffer};
use super::printer::{Printer, Stream};
use super::progress::{INTERVAL, Progress, is_settled};
use crate::exit::Failure;
use crate::local_files::Use;
use crate::output::{Format, escape, json_line};

/// How long one request waits for results.
const POLL: Duration = Duration::from_secs(10);

/// The number of results whose short outputs are downloaded before any of them is printed.
const GROUP: usize = 64;

/// The number of steps that are followed at once.
const CONCURRENCY: usize = 8;

fn stored_size((_, file): &Listed) -> u64 {
    if let Ok((NamedFile { content: Content::Stored { len, .. }, .. }, _)) = file { *len } else { 0 }
}

fn with_prefix(prefix: &str, file: &NamedFile) -> NamedFile {
    NamedFile { path: [prefix.as_bytes(), &file.path].concat().into(), ..file.clone() }
}

/// Returns whether a batch is not a step on which one of `steps` depends.
pub(super) fn is_final<'a>(spec: &Spec, steps: impl Iterator<Item = &'a Spec>) -> bool {
    let mut needed = steps.flat_map(|other| &other.step).flat_map(|other| other.upstream());
    spec.step.as_ref().is_none_or(|step| !needed.any(|name| *name == step.name))
}

/// A reader of the results of a batch, or of a pipeline. It saves the files of a pipeline's final steps, each in a
/// directory with the step's name.
pub(super) struct Reader<'a> {
    pub(super) connection: &'a Connection,
    pub(super) id: BatchId,
    pub(super) filter: Filter,
    /// The results to print of the steps that are not final, if any.
    pub(super) upstream: Option<Filter>,
    /// The name of the step, if this reader is part of a pipeline's.
    pub(super) step: Option<String>,
    /// Whether the batch is a step, even if it is read alone.
    pub(super) is_step: bool,
    /// The first page that has not been read.
    pub(super) cursor: u64,
    /// The index below which results may have expired.
    pub(super) intact_from: u64,
    pub(super) keeps_order: bool,
    pub(super) printer: Option<Printer>,
    /// The reader of running items, if their output is printed too.
    pub(super) live: Option<LiveReader<'a>>,
    pub(super) directory: Option<&'a Directory>,
    /// The directory for the files of the steps that are neither final nor temporary, if those are saved too.
    pub(super) earlier_steps: Option<&'a Directory>,
    /// Whether this reader saves such a step. It then reads all results, but prints only the failures.
    pub(super) is_earlier_step: bool,
    pub(super) progress: &'a Progress,
    /// The number of files and outputs that could not be downloaded. Each has been reported.
    pub(super) errors: u64,
}

impl<'a> Reader<'a> {
    /// Creates a reader of all final results that neither prints nor saves them.
    pub(super) fn new(connection: &'a Connection, id: BatchId, progress: &'a Progress) -> Self {
        let (printer, directory) = (None, None);
        Self {
            connection,
            id,
            filter: Filter::Final,
            upstream: None,
            step: None,
            is_step: false,
            cursor: 0,
            intact_from: 0,
            keeps_order: false,
            live: None,
            printer,
            directory,
            earlier_steps: None,
            is_earlier_step: false,
            progress,
            errors: 0,
        }
    }

    /// Reads until the batch is finished, while showing its progress, and returns its last status.
    pub(super) async fn follow(&mut self) -> Result<Status, Failure> {
        let (connection, id, progress) = (self.connection, self.id, self.progress);
        let watch = async {
            // The reader meets and reports the same errors.
            let _ = progress.watch(connection, id).await;
            pending().await
        };
        let read = async {
            let status = connection.status(id, Duration::ZERO).await?;
            let Some(directory) = self.directory.take_if(|_| self.keeps_order) else {
                return self.read(&status, true).await;
            };
            // Files do not wait for their turn, so that an interruption loses none.
            let mut saver = Self {
                directory: Some(directory),
                earlier_steps: self.earlier_steps.take(),
                ..Self::new(connection, id, progress)
            };
            let (saved, printed) = try_join(saver.read(&status, true), self.read(&status, true)).await?;
            self.errors += saver.errors;
            // After a retry, one reader may have ended before the other.
            Ok(if saved.round < printed.round { saved } else { printed })
        };
        tokio::select! {
            biased;
            status = read => status,
            status = watch => status,
        }
    }

    /// Reads at least the results that `status` counts. If `follows` is set, reads until the end.
    pub(super) async fn read(&mut self, status: &Status, follows: bool) -> Result<Status, Failure> {
        if status.steps.is_empty() {
            self.is_step = status.spec.step.is_some();
            self.skip_expired(status);
            return self.read_batch((!follows).then_some(status)).await;
        }
        let mut readers: Vec<_> = status.steps.iter().map(|step| self.of_step(step, status)).collect();
        for (reader, step) in readers.iter_mut().zip(&status.steps) {
            reader.iter_mut().for_each(|reader| reader.skip_expired(step));
        }
        let mut status = status.clone();
        if follows {
            let following = stream::iter(readers.iter_mut().flatten()).map(|reader| reader.read_batch(None));
            let concurrency = if self.keeps_order { 1 } else { CONCURRENCY };
            following.buffer_unordered(concurrency).map_ok(drop).try_collect::<()>().await?;
            status = self.connection.status(self.id, Duration::ZERO).await?;
            while !is_settled(&status) {
                sleep(INTERVAL).await;
                status = self.connection.status(self.id, Duration::ZERO).await?;
            }
        }
        // After following, a step has more results only if it was retried when its reader had ended.
        for (reader, step) in readers.iter_mut().zip(&status.steps) {
            let Some(reader) = reader else { continue };
            if reader.cursor < step.pages {
                reader.read_batch(Some(step)).await?;
            }
            self.errors += reader.errors;
        }
        Ok(status)
    }

    /// Starts at a queue's first retained result, with a warning. The node does that itself for a single item.
    fn skip_expired(&mut self, status: &Status) {
        if self.cursor == 0 && !matches!(self.filter, Filter::Item(_)) {
            let expired = status.totals.expired();
            (self.cursor, self.intact_from) = (expired.pages, expired.intact_from);
            if let Some(warning) = expiry_warning(status) {
                self.progress.suspend(|| super::warnings::print(&warning));
            }
        }
    }

    /// Returns the reader of one step, unless the step is skipped.
    fn of_step(&self, step: &Status, pipeline: &Status) -> Option<Self> {
        let is_final = is_final(&step.spec, pipeline.steps.iter().map(|step| &step.spec));
        let is_earlier_step = !is_final && self.earlier_steps.is_some() && !step.spec.is_temporary();
        let (filter, directory) = if is_final {
            (self.filter, self.directory)
        } else if is_earlier_step {
            (Filter::Final, self.earlier_steps)
        } else {
            (self.upstream?, None)
        };

        let is_live = self.live.is_some() && filter == Filter::Final && !is_earlier_step;
        Some(Self {
            filter,
            step: step.spec.step.as_ref().map(|step| step.name.clone()),
            is_step: true,
            keeps_order: self.keeps_order,
            printer: self.printer.as_ref().map(Printer::fork),
            live: is_live.then(|| LiveReader::new(self.connection, step.id, self.progress)),
            directory,
            is_earlier_step,
            ..Self::new(self.connection, step.id, self.progress)
        })
    }

    /// Reads at least the results that `snapshot` counts, or else until the batch is finished.
    async fn read_batch(&mut self, snapshot: Option<&Status>) -> Result<Status, Failure> {
        let (id, filter, wait) =
            (self.id, self.filter, if snapshot.is_some() { Duration::ZERO } else { POLL });
        let (mut cursor, mut order) =
            (self.cursor, self.keeps_order.then(|| ReorderBuffer::new(HELD_BYTES_MAX)));
        order.iter_mut().filter(|_| snapshot.is_none()).for_each(|order| order.start_at(self.intact_from));
        let (mut is_item_done, printing_step) = (false, self.printing_step().await?);
        self.note_caught_up(false);
        loop {
            let response = self.next_results(cursor, wait).await?;
            let Response::Results { mut results, cursor: next, is_caught_up, is_end } = response else {
                return Err(unexpected());
            };
            if is_caught_up || is_end {
                self.note_caught_up(is_end);
            }
            if let (Filter::Item(_), Some(last)) = (filter, results.last()) {
                is_item_done = last.is_final && !self.is_reopened(last, cursor).await;
            }
            let last = match snapshot {
                Some(status) => (next >= status.pages).then(|| status.clone()),
                None if is_item_done && is_caught_up => {
                    Some(self.connection.status(id, Duration::ZERO).await?)
                }
                // The node may have no quorum, or the batch may have been retried since.
                None if is_end => Some(self.connection.status(id, Duration::ZERO).await?)
                    .filter(|status| is_settled(status) && next >= status.pages),
                None => None,
            };
            if let Some(live) = self.live.as_ref().filter(|_| filter == Filter::Final) {
                // A failed attempt that is retried is printed only if a part of it already was.
                let mut retried: Vec<_> = results
                    .extract_if(.., |result| !result.is_final)
                    .filter(|it| live.has_printed(it))
                    .collect();
                self.print(&mut retried).await?;
            }
            let (mut results, again) = match &mut order {
                Some(order) => order.push(cursor, results, last.is_some()),
                None => (results, None),
            };
            let rest = snapshot
                .map_or(0.0, |it| it.pages.saturating_sub(next) as f64 / next.abs_diff(cursor).max(1) as f64);
            self.save(&results, printing_step.as_ref(), rest).await?;
            if self.is_earlier_step {
                results.retain(|result| result.end.failure.is_some());
            }
            self.print(&mut results).await?;
            if snapshot.is_none() && again.is_none() && is_caught_up {
                self.print_live(order.as_ref().map(|order| order.next), last.as_ref()).await?;
            }
            match (again, last) {
                (None, Some(status)) => {
                    self.cursor = next;
                    return Ok(status);
                }
                (None, None) if next == cursor && (is_end || snapshot.is_some()) => sleep(INTERVAL).await,
                _ => cursor = again.unwrap_or(next),
            }
        }
    }

    /// Lets the items of a local run continue, which wait while their reader is far behind.
    fn note_caught_up(&self, is_end: bool) {
        let Some(files) = &self.connection.local_files else { return };
        for purpose in
            self.directory.map(|_| Use::Save).into_iter().chain(self.printer.as_ref().map(|_| Use::Print))
        {
            files.claims.note_caught_up(self.id, purpose, is_end);
        }
    }

    /// Frees the space that a result of a local run takes.
    fn release(connection: &Connection, id: BatchId, purpose: Use, result: &ItemResult) {
        if let Some(files) = connection.local_files.as_ref().filter(|_| result.is_final) {
            files.claims.release(id, purpose, result.index);
        }
    }

    /// Returns whether a retry has superseded a result that was read from `cursor`.
    async fn is_reopened(&self, result: &ItemResult, cursor: u64) -> bool {
        let filter = Filter::Summaries { first: result.index, end: result.index + 1, only_failed: false };
        let response = self
            .connection
            .call(Request::Results { id: self.id, cursor, filter, wait: Duration::ZERO })
            .await;
        matches!(response, Ok(Response::Results { results, .. }) if !results.iter().any(|it| it.is_final && it.round == result.round))
    }

    async fn next_results(&mut self, cursor: u64, wait: Duration) -> Result<Response, Failure> {
        let (id, filter) = (self.id, self.filter);
        if let Some(live) = &mut self.live {
            let filter = if filter == Filter::Final { Filter::Attempts } else { filter };
            match self
                .connection
                .retry(Request::Results { id, cursor, filter, wait: wait.min(live.wait()) })
                .await
            {
                Err(error) if error.kind() == BatchErrorKind::Unsupported => {
                    live.note_delay("the control node is too old".to_owned())
                }
                response => return Ok(response.map_err(ApiError::from)?),
            }
        }
        Ok(self.connection.persist(Request::Results { id, cursor, filter, wait }).await?)
    }

    /// Prints the output of the running items, or only of the one whose `turn` it is. `last` is the final status.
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

    /// Returns the spec of a step whose standard output is its file, if files are saved.
    async fn printing_step(&self) -> Result<Option<Spec>, Failure> {
        if !self.is_step || self.directory.is_none() {
            return Ok(None);
        }
        // The status of a pipeline has no commands.
        let spec = self.connection.status(self.id, Duration::ZERO).await?.spec;
        Ok(spec.command().is_some_and(|command| !command.writes_files()).then_some(spec))
    }

    /// Returns the outputs of a step's successful items, under the names that a later step would see.
    async fn outputs(&self, results: &[ItemResult], spec: &Spec) -> Result<Vec<(u64, NamedFile)>, Failure> {
        let printed =
            results.iter().filter(|result| result.end.failure.is_none() && result.end.files.is_empty());
        let indexes: Vec<u64> = printed.clone().map(|result| result.index).collect();
        let (inputs, layout) =
            (items(&self.connection.cx.batches(), self.id, &indexes).await?, spec.layout());
        let files = printed.zip(inputs).map(|(ItemResult { index, end, .. }, item)| {
            let path = item.name(*index, &layout);
            (*index, NamedFile { path, is_executable: false, content: end.output.clone() })
        });
        Ok(files.collect())
    }

    /// Saves the files of some results. About `rest` times as many follow.
    pub(super) async fn save(
        &mut self,
        results: &[ItemResult],
        printing_step: Option<&Spec>,
        rest: f64,
    ) -> Result<(), Failure> {
        let (Some(directory), progress) = (self.directory, self.progress) else { return Ok(()) };
        let lists = &self.connection.chunks(self.id);
        let outputs = match printing_step {
            Some(spec) => self.outputs(results, spec).await?,
            None => Vec::new(),
        };
        let files = || {
            let files = directory.list(results, lists);
            files.chain(stream::iter(&outputs).map(|(index, file)| (*index, Ok((file.clone(), None)))))
        };
        if progress.is_shown() {
            let bytes = files().fold(0, async |sum, file| stored_size(&file).saturating_add(sum)).await;
            let mut counts = progress.meter.counts();
            (counts.total, counts.unlisted) =
                (counts.total.saturating_add(bytes), (bytes as f64 * rest) as u64);
        }
        progress.transfer("saved", Box::pin(self.download(directory, files()))).await?;
        results.iter().for_each(|result| Self::release(self.connection, self.id, Use::Save, result));
        Ok(())
    }

    async fn download(
        &mut self,
        directory: &Directory,
        files: impl stream::Stream<Item = Listed>,
    ) -> Result<(), Failure> {
        let (meter, is_local) = (&self.progress.meter, self.connection.is_local);
        let chunks = &self.connection.chunks(self.id).counted(meter);
        let prefix = &self.step.as_ref().map(|step| format!("{step}/")).unwrap_or_default();
        let earlier_step = if self.is_earlier_step { self.step.as_deref() } else { None };
        let mut saved = transfer_files(files.map(|listed| {
            let (size, (index, file)) = (stored_size(&listed), listed);
            (size, async move {
                let (file, time) =
                    file.map_err(|error| (index + 1, "the files".into(), io::Error::other(error)))?;
                let mut target = with_prefix(prefix, &file);
                let mut outcome = directory.save(index, &target, time, chunks).await;
                // The items of an earlier step may share names, because the next step can take each item alone.
                if let Some(step) = earlier_step
                    && outcome.as_ref().is_err_and(is_name_taken)
                {
                    target = with_prefix(&format!("{step}@{}/", index + 1), &file);
                    outcome = directory.save(index, &target, time, chunks).await;
                }

                let was_present = outcome.map_err(|error| (index + 1, target.path, error))?;
                if was_present || is_local {
                    meter.counts().done += size;
                }
                Ok::<_, (u64, bytes::Bytes, io::Error)>(())
            })
        }));
        while let Some(outcome) = saved.next().await {
            tokio::task::consume_budget().await;
            let Err((item, path, error)) = outcome else { continue };
            self.connection.check()?;
            self.errors += 1;
            let path = escape::bytes(&path);
            // A local run keeps no results, so all further work would be lost.
            if is_local && matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) {
                let message =
                    format!("cannot save {path} of item {item}: {error}; free space, or use another --out");
                return Err(Failure::failed(message));
            }
            let hint = match error.kind() == ErrorKind::AlreadyExists && !self.connection.is_local {
                true => format!(", or fetch this one with `phalanx batch get BATCH OTHER_DIR --item {item}`"),
                false => String::new(),
            };
            self.progress.suspend(|| errln!("phalanx: cannot save {path} of item {item}: {error}{hint}"));
        }
        Ok(())
    }

    pub(super) async fn print(&mut self, results: &mut [ItemResult]) -> Result<(), Failure> {
        let Some(printer) = &mut self.printer else { return Ok(()) };
        let chunks = &self.connection.chunks(self.id);
        let indexes: Vec<u64> = results.iter().map(|result| result.index).collect();
        let needs_inputs = printer.format == Format::Json || printer.tags;
        let mut inputs =
            items(&self.connection.cx.batches(), self.id, if needs_inputs { &indexes } else { &[] })
                .await?
                .into_iter();
        for group in results.chunks_mut(GROUP) {
            let contents = group.iter_mut().flat_map(|result| [&mut result.end.output, &mut result.end.log]);
            let short = contents.filter(
                |content| matches!(content, Content::Stored { len, .. } if *len <= CHUNK_BYTES as u64),
            );
            stream::iter(short)
                .for_each_concurrent(None, |content| async move {
                    // Printing tries again, and reports the error.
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
                    let unread = |error| Failure::failed(format!("cannot list the files of {name}: {error}"));
                    let view = ItemView::load(result, &item, chunks).await;
                    let mut view = view.or_else(|error| self.connection.check().and(Err(unread(error))))?;
                    view.attempt.step.clone_from(&self.step);
                    printer.push(Stream::Out, json_line(&view).as_bytes(), self.progress)?;
                } else if let Err(error) =
                    printer.print(result, (offsets, &tag), chunks, self.progress).await?
                {
                    self.connection.check()?;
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
