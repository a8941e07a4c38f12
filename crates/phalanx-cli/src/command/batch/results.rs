//! `phalanx batch wait`, `logs` and `get`, and the summary of a finished batch.

use std::path::Path;
use std::time::Duration;

use clap::Args;
use phalanx_batch::internal::{
    BatchState, DirectoryReport, FailureGroup, Filter, ItemResult, Outcome, Rules, Spec, Status,
};
use phalanx_commands::staging::directory::{Directory, SavedTotals, finish_directory, open_directory};
use phalanx_commands::staging::in_place::refuse_download;
use phalanx_commands::staging::s3::listing_failure;
use phalanx_jobs::items::Cause;
use phalanx_operator::api::batches::{BatchView, FileProblem, attempts, find, item_index};
use phalanx_operator::forms::TimeSpan;
use serde_json::json;
use tokio::time::timeout;

use super::advice::{Advice, Delivery};
use super::connection::Connection;
use super::earlier_files;
use super::follow::Reader;
use super::live::LiveReader;
use super::printer::Printer;
use super::progress::Progress;
use super::views::{self, headline, quote};
use super::warnings::{self, Warnings};
use crate::exit::Failure;
use crate::local_path::LocalPath;
use crate::output::{Format, FormatArguments, RawArguments, escape, plural};
use crate::size::Size;
use crate::target::Target;

/// The width to which an item's values are truncated in a summary.
const LABEL_WIDTH: usize = 40;

#[derive(Debug, Args)]
#[command(after_help = "\
Exits with 0 when every item has succeeded, and with 1 if items failed, the batch was cancelled, its files \
are lost, or the timeout expired.
The batch continues if this command is interrupted.")]
pub(crate) struct Wait {
    /// Name or ID of the batch or pipeline, or PIPELINE:STEP
    batch: String,
    /// Maximum time to wait [default: no limit]
    #[arg(long, value_name = "DURATION")]
    timeout: Option<TimeSpan>,
    #[command(flatten)]
    warnings: Warnings,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Wait {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let connection = Connection::open(&self.target).await?;
        let id = find(&connection.cx, &self.batch).await?.id;
        let progress = Progress::new(self.format.output);
        let watched =
            timeout(self.timeout.map_or(Duration::MAX, Duration::from), progress.watch(&connection, id))
                .await;
        drop(progress);
        let status = match watched {
            Ok(status) => status?,
            Err(_) => find(&connection.cx, &id.to_string()).await?,
        };
        let file_problem = FileProblem::of(&connection.cx, &status).await;
        let batch = BatchView::from(&status).with_file_problem(file_problem);
        self.format.done(&batch)?;
        let doubts = report_published(&status, self.format.output, self.warnings.strict);

        let is_published = status.parts()[0].spec.route().results.is_published();
        let delivery = if is_published { Delivery::Published } else { Delivery::Stored };
        let advice = Advice::new(&self.target, &status.spec.name, delivery);
        let outcome = summarize(&connection, &status, &advice, self.format.output)
            .await
            .and(self.warnings.results(&batch, &doubts));

        let Some(problem) = file_problem else { return outcome };
        let message = format!("{} {}: {}", views::noun(&batch), batch.name, problem.describe());
        if problem == FileProblem::Lost && outcome.is_ok() {
            return Err(Failure::failed(message));
        }
        errln!("phalanx: {message}");
        outcome
    }
}

/// Reports how a batch or pipeline has ended, and fails unless every item has succeeded.
pub(super) async fn summarize(
    connection: &Connection,
    status: &Status,
    advice: &Advice<'_>,
    format: Format,
) -> Result<(), Failure> {
    let (batch, name) = (BatchView::from(status), &status.spec.name);
    let took = status.finished_ms.map(|finished| finished.saturating_sub(status.created_ms) as f64 / 1e3);
    let took = took.map(|seconds| format!(" in {}", views::rounded(seconds))).unwrap_or_default();
    let (noun, steps) = (views::noun(&batch), views::step_lines(&batch));
    if status.state == BatchState::Succeeded {
        if format == Format::Table {
            let count =
                if steps.is_empty() { plural(status.items, "item") } else { plural(steps.len(), "step") };
            let cached = if steps.is_empty() { super::views::cached(&batch) } else { String::new() };
            errln!("{noun} {name}: {count} succeeded{cached}{took}");
            steps.iter().for_each(|line| errln!("{line}"));
        }
        return Ok(());
    }
    let mut lines = vec![headline(&batch)];
    if steps.is_empty() {
        lines.extend(failures(connection, status).await);
    }
    for (step, line) in status.steps.iter().zip(steps) {
        lines.push(line);
        lines.extend(failures(connection, step).await.iter().map(|line| format!("    {line}")));
    }
    let mut groups = status.steps.iter().chain([status]).flat_map(|it| &it.totals.failures);
    if groups.any(|group| group.cause == Cause::Exit(141)) {
        let hint = "exit code 141 usually means SIGPIPE: a reader such as `head` closed its pipe early; if that is \
                    intended, put `set +o pipefail` before that line of the script";
        lines.push(hint.to_owned());
    }
    // A batch that has lost items in a merge fails without anything to retry.
    let is_spent = status.state == BatchState::Failed && !status.is_open && batch.succeeded == batch.items;
    // The message of such a failure has its own advice, and no retry of items can cure it.
    let is_permanent = |group: &FailureGroup| group.count == 0 && group.cause == Cause::Storage;
    let workers_save = |spec: &Spec| spec.route().results.is_published();
    let cannot_save =
        status.parts().iter().any(|it| workers_save(&it.spec) && it.totals.failures.iter().any(is_permanent));
    if status.state == BatchState::Cancelled && batch.succeeded > 0 && workers_save(&status.parts()[0].spec) {
        lines.push("the workers may not have saved the files of all items that have succeeded".to_owned());
    }
    let is_unlisted = status.parts().iter().any(|part| listing_failure(part).is_some());
    if !connection.is_local() && (is_unlisted || (!is_spent && !cannot_save)) {
        if batch.failed > 0 {
            lines.push(format!(
                "see their output with `{}`",
                advice.command(&format!("logs {name} --failed"))
            ));
        }

        // A step that an earlier one has blocked continues only with that one.
        let blocked = batch.pipeline.as_ref().filter(|_| status.state == BatchState::UpstreamFailed);
        let retry = format!("`{}`", advice.retry(blocked.unwrap_or(name)));
        let unfinished = plural(batch.remaining, "item");
        lines.push(match (status.state.is_finished(), batch.failed, batch.remaining) {
            (false, ..) => format!("the {noun} has not finished; keep waiting with `{}`", advice.wait()),
            (true, 0, 0) => format!("continue with {retry}"),
            (true, _, 0) => format!("run them again with {retry}"),
            (true, 0, _) => format!("{unfinished} did not finish; continue with {retry}"),
            (true, failed, _) => {
                format!(
                    "{} failed, and {unfinished} did not finish; continue with {retry}",
                    plural(failed, "item")
                )
            }
        });
        lines.extend(status.steps.iter().chain([status]).filter_map(|part| super::retry::hint(part, advice)));
    }
    Err(Failure::failed(lines.join("\n")))
}

/// Returns one line for each cause of failure in a batch or step.
async fn failures(connection: &Connection, status: &Status) -> Vec<String> {
    let indexes: Vec<u64> =
        status.totals.failures.iter().flat_map(|group| &group.examples).copied().collect();
    // An operator who may not read the items still gets their numbers.
    let inputs = connection.batches.items(status.id, &indexes).await.unwrap_or_default();
    let is_text = status.spec.runs_commands();
    let label = |item: u64| match indexes.iter().zip(&inputs).find(|(index, _)| **index + 1 == item) {
        Some((_, input)) if is_text && !input.values.is_empty() => {
            format!("{item} ({})", escape::truncate(&escape::bytes(&input.values.join(&b' ')), LABEL_WIDTH))
        }
        _ => item.to_string(),
    };
    status.totals.failures.iter().map(|group| views::failure(&group.into(), label)).collect()
}

/// Fails if a reader has reported downloads that failed.
pub(super) fn check_downloads(connection: &Connection, errors: u64) -> Result<(), Failure> {
    let hint =
        "; unless the files are lost or deleted, try again with `phalanx batch get` or `phalanx batch logs`";
    let hint = if connection.is_local() { "" } else { hint };
    if errors == 0 {
        Ok(())
    } else {
        Err(Failure::failed(format!("{} failed{hint}", plural(errors, "download"))))
    }
}

fn print_totals(SavedTotals { files, bytes, unchanged, .. }: SavedTotals, path: &Path) {
    let unchanged = match unchanged {
        0 => String::new(),
        1 => ", of which 1 was already there".to_owned(),
        _ => format!(", of which {unchanged} were already there"),
    };
    let path = quote(path.as_os_str().as_encoded_bytes());
    errln!("saved {} ({}) in {path}{unchanged}", plural(files, "file"), Size(bytes));
}

/// Reports what the workers have saved for a finished batch in its directory or bucket, and returns the warnings.
pub(super) fn report_published(status: &Status, format: Format, is_strict: bool) -> Vec<String> {
    let specs = || status.parts().iter().map(|part| &part.spec);
    let mut reports =
        status.parts().iter().filter_map(|part| part.totals.fields.get::<DirectoryReport>().ok()?);
    let Some(report) = reports.next_back() else { return Vec::new() };

    let place = status.parts()[0].spec.route().results;
    let Some(path) = place.path() else { return Vec::new() };

    let own = Rules::of(specs());
    let rules = Rules { is_strict: own.is_strict || is_strict, ..own };
    let warnings = if place.keeps_replaced_files() {
        earlier_files::report(&report, &path, place.side_directory(), rules)
    } else {
        // A strict batch replaces only earlier results, but a control node of 0.1.15 does not count them as such.
        earlier_files::report_bucket(&report, Rules { allows_replacing: own.is_strict, ..rules })
    };

    if format == Format::Table {
        print_totals(report.totals, &path);
    }
    warnings
}

/// Reports what was saved in a directory. Given the status of a finished batch, explains why nothing was.
pub(super) fn report_files(
    connection: &Connection,
    directory: &Directory,
    path: &Path,
    status: Option<&Status>,
) {
    print_totals(directory.totals.get(), path);
    let Some(status) = status.filter(|status| directory.is_unused() && status.state.is_finished()) else {
        return;
    };
    let name = &status.spec.name;
    let (reason, hint) = match (status.steps.is_empty(), status.totals.succeeded) {
        (_, 0) => ("no item has succeeded, so none has files", String::new()),
        (true, _) => (
            "no item wrote a file to {out} or {outdir}, and other files are not kept",
            format!("; print the items' output with `phalanx batch logs {name}`"),
        ),
        (false, _) => (
            "the pipeline's final steps have no files",
            format!("; download those of another step with `phalanx batch get {name}:STEP DIR`"),
        ),
    };
    errln!("{reason}{}", if connection.is_local() { "" } else { hint.as_str() });
}

/// Returns the filter for the item with this number.
fn item_filter(status: &Status, item: u64) -> Result<Filter, Failure> {
    Ok(Filter::Item(item_index(status, item)?))
}

#[derive(Debug, Args)]
#[command(after_help = "\
With ITEM, shows all of its attempts, including a running or cancelled one.
With --follow, prints the lines of running items as they are written, unless --keep-order or --failed is given.
With -o json, prints one line for each result.")]
pub(crate) struct Logs {
    /// Name or ID of the batch or pipeline, or PIPELINE:STEP
    batch: String,
    /// Number of an item, counted from 1 [default: all items]
    #[arg(conflicts_with_all = ["failed", "keep_order"])]
    item: Option<u64>,
    /// Only the items that have failed
    #[arg(long)]
    failed: bool,
    /// Keep printing until the batch has finished
    #[arg(short, long)]
    follow: bool,
    /// Print in the order of the items, instead of the order in which they ended
    #[arg(short, long)]
    keep_order: bool,
    /// Start each line with the item's values and a tab
    #[arg(long)]
    tag: bool,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
    #[command(flatten)]
    raw: RawArguments,
}

impl Logs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let connection = Connection::open(&self.target).await?;
        let status = find(&connection.cx, &self.batch).await?;
        let filter = match self.item {
            Some(item) => item_filter(&status, item)?,
            None if self.failed => Filter::Failed,
            None => Filter::Final,
        };
        let format = self.format.output;
        // The bar would erase the unfinished line of a single item, so it is hidden as for JSON.
        let progress = Progress::new(if self.item.is_some() { Format::Json } else { format });
        let printer = Printer::new(format, self.raw.raw, self.tag).for_class(&status.spec.class.name);
        let mut live = LiveReader::new(&connection, status.id, &progress);
        live.is_unbuffered = self.item.is_some();
        let is_live = self.item.is_some() || (self.follow && !self.failed && !self.keep_order);
        let live = (is_live && format == Format::Table).then_some(live);
        let reader = Reader::new(&connection, status.id, &progress);
        let (upstream, printer) = (Some(filter), Some(printer));
        let mut reader = Reader { filter, upstream, keeps_order: self.keep_order, printer, live, ..reader };
        let status = if self.follow { reader.follow().await? } else { reader.read(&status, false).await? };
        match (self.item, reader.live.as_mut().zip(reader.printer.as_mut())) {
            (Some(item), _) if status.state.is_finished() => {
                let mut stopped = attempts(&connection.batches, &status, item).await?;
                stopped.retain(|attempt| attempt.is_cancelled() && !attempt.is_final);
                reader.print(&mut stopped).await?;
            }
            (Some(item), Some((live, printer))) if !self.follow => live.print_once(item - 1, printer).await?,
            _ => {}
        }
        if !self.follow && !status.state.is_finished() {
            errln!("phalanx: the batch has not finished; use --follow to wait for further results");
        }
        if filter == Filter::Final {
            BatchView::from(&status).warnings.iter().for_each(|warning| warnings::print(&warning.message));
        }
        check_downloads(&connection, reader.errors)
    }
}

#[derive(Debug, Args)]
#[command(after_help = "\
A file appears only once it is complete and verified, and all files are synced to the disk before the command \
succeeds. A different file of the same name moves to .DIR.phalanx-kept, or before the edition 2028 to DIR/.replaced. \
Repeat the command to resume: files that are already there are not downloaded again.
For a pipeline, saves the files of each final step in DIR/STEP. Name PIPELINE:STEP for any other step. \
With an edition, saves every step that is not temporary.

With --strict, exits with 1 unless the batch has succeeded.")]
pub(crate) struct Get {
    /// Name or ID of the batch or pipeline, or PIPELINE:STEP
    batch: String,
    /// Destination directory, which is created if necessary
    #[arg(value_name = "DIR")]
    directory: LocalPath,
    /// Only the files of the item with this number, counted from 1
    #[arg(long, value_name = "NUMBER", conflicts_with = "follow")]
    item: Option<u64>,
    /// Save the files that the item's last failed or cancelled attempt has left, which may be incomplete
    #[arg(long, requires = "item")]
    failed: bool,
    /// Keep downloading until the batch has finished; exit with 1 unless all items succeeded
    #[arg(short, long)]
    follow: bool,
    #[command(flatten)]
    warnings: Warnings,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

/// Returns an item's last failed attempt that has left files.
async fn failed_attempt(connection: &Connection, status: &Status, item: u64) -> Result<ItemResult, Failure> {
    for mut attempt in attempts(&connection.batches, status, item).await?.into_iter().rev() {
        attempt
            .end
            .load_partial_files(&connection.chunks(status.id))
            .await
            .map_err(|error| Failure::failed(error.to_string()))?;
        if attempt.end.failure.is_some() && !attempt.end.files.is_empty() {
            return Ok(attempt);
        }
    }
    Err(Failure::failed(format!("no files of a failed or cancelled attempt of item {item} are recorded")))
}

impl Get {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let connection = Connection::open(&self.target).await?;
        connection.batches.prepare_transfers();
        let status = find(&connection.cx, &self.batch).await?;
        let filter = self.item.map_or(Ok(Filter::Final), |item| item_filter(&status, item))?;
        if !self.failed {
            refuse_download(&status)?;
        }
        let directory = open_directory(&self.directory)?.tracking_download(&status)?;
        earlier_files::report_conversion(&directory, &self.directory);
        let progress = Progress::new(self.format.output);
        let mut reader =
            Reader { filter, directory: Some(&directory), ..Reader::new(&connection, status.id, &progress) };
        let status = match self.item.filter(|_| self.failed) {
            Some(item) => {
                reader.save_attempt(&status, failed_attempt(&connection, &status, item).await?).await?;
                status
            }
            None if self.follow => reader.follow().await?,
            None => reader.read(&status, false).await?,
        };
        let (errors, name) = (reader.errors, &status.spec.name);
        drop(progress);
        let outcome = if status.state.is_finished() && self.item.is_none() {
            Outcome::of_end(status.state == BatchState::Succeeded && errors == 0)
        } else {
            Outcome::Partial
        };
        let report = finish_directory(&directory, outcome).await?;

        let SavedTotals { files, bytes, unchanged, replaced, .. } = report.totals;
        let is_done = status.state == BatchState::Succeeded || self.item.is_some() && !directory.is_unused();
        let batch = BatchView::from(&status);
        let complete = is_done && errors == 0 && !self.failed && (batch.expired == 0 || self.item.is_some());
        let view = json!({
            "name": name, "files": files, "bytes": bytes, "unchanged": unchanged, "complete": complete,
            "replaced": replaced, "warnings": batch.warnings,
        });
        self.format.print(&view, |_| {
            report_files(&connection, &directory, &self.directory, self.item.is_none().then_some(&status));
            Ok(())
        })?;
        if self.item.is_some() && !is_done {
            errln!("phalanx: to save the files of a failed or cancelled attempt, add --failed");
        }
        let is_finished = status.state.is_finished();
        let needs_success =
            self.warnings.strict && !self.failed && !phalanx_base::planted!("strict-get-accepts-failures");
        let reports_end =
            self.follow || (!is_done && (needs_success || (is_finished && directory.is_unused())));
        if !is_done && !reports_end && (self.item.is_some() || batch.succeeded < batch.items) {
            let yet = if is_finished { "" } else { " yet" };
            errln!("phalanx: some items have no files{yet}: {}", headline(&batch));
        }

        let is_strict = self.warnings.strict || batch.strict;
        let rules = Rules { is_strict, is_tracked: directory.is_tracked(), ..Rules::default() };
        let doubts = earlier_files::report(&report, &self.directory, directory.side_directory(), rules);
        earlier_files::report_kept_results(&directory, &self.directory);
        let warned = self.warnings.results(&batch, &doubts);
        if errors > 0 && status.spec.is_temporary() {
            errln!(
                "phalanx: the files of a temporary step are deleted once the steps after it have succeeded"
            );
        }
        check_downloads(&connection, errors)?;
        if reports_end {
            let advice = Advice::new(&self.target, name, Delivery::Download(&self.directory));
            summarize(&connection, &status, &advice, self.format.output).await.and(warned)
        } else {
            warned
        }
    }
}
