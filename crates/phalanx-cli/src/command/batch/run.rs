//! `phalanx run` and `phalanx batch run`: submits a batch or a pipeline and, unless it detaches, collects the results.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::mem::take;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use futures_util::future::{Either, select};
use phalanx::{BatchErrorKind, BatchState, Entropy, SystemEntropy};
use phalanx_batch::internal::{
    CLEANUP_TIMEOUT, Change, DirectoryReport, Filter, Outcome, Rules, Start, Status,
};
use phalanx_commands::form::{BatchForm, CacheSetting, EDITION};
use phalanx_commands::local_files::LocalFiles;
use phalanx_commands::staging::definition::{Definition, LocalAccess};
use phalanx_commands::staging::dependencies::Dependency;
use phalanx_commands::staging::directory::{Directory, check_step_output, finish_directory, open_directory};
use phalanx_commands::staging::known_hashes::known_hashes;
use phalanx_commands::staging::last_run::KeyInputs;
use phalanx_commands::staging::part::Part;
use phalanx_commands::staging::refresh::PendingRefresh;
use phalanx_commands::staging::source::SourceOptions;
use phalanx_commands::staging::stream::ItemStream;
use phalanx_jobs::items::BatchId;
use phalanx_operator::api::batches::BatchView;
use rustix::process::Signal;
use serde_json::json;
use tokio::time::timeout;

use super::advice::{Advice, Delivery};
use super::connection::Connection;
use super::flags::{
    DeclarationArguments, ProgramArguments, ResourceArguments, ScheduleArguments, SchedulingArguments,
    read_definition,
};
use super::follow::Reader;
use super::live::LiveReader;
use super::local::{HostArguments, Local, Options};
use super::login_node::use_login_context;
use super::mistakes::{file_hint, flag_warning, input_hint, program_hint};
use super::printer::Printer;
use super::progress::Progress;
use super::results::{check_downloads, report_files, report_published, summarize};
use super::source::SourceArguments;
use super::stalls::stalled;
use super::submit::submit;
use super::template::{apply_schedule, set_trial_tick};
use super::views::DEFAULT_RETENTION;
use super::warnings::{self, Warnings};
use super::{dry_run, earlier_batches, earlier_files, earlier_steps};
use crate::command::interrupts::{Interrupts, signalled};
use crate::exit::{Exit, Failure};
use crate::local_path::{LocalPath, Location};
use crate::output::{Format, FormatArguments, RawArguments, plural, print, print_json_line};
use crate::target::Target;

#[derive(Debug, Args)]
#[command(after_help = "\
Placeholders: {} the item, {#} its number, {1} or {COLUMN} one of its values, {in} its file, {out} a path \
for its result, {outdir} a directory for several. {.} {/} {//} {/.} are the item without its extension, its \
file name, its directory, and its file name without the extension. Without any placeholder, the item is \
appended. No shell is involved.
A batch file is TOML whose keys are these flags, and `command`. Its [steps.NAME] tables form a pipeline: \
after = [\"STEP\"] waits for a step, whose files are then in {inputs}, and each = \"STEP\" takes its files as items. \
each-item takes all files of an item together with its values, and each-line takes lines. \
join = [\"A\", \"B\"] pairs the items of steps by name. --out saves each step that is not temporary in DIR/STEP.
Each item starts in a fresh directory: send scripts with --upload, and pass environment variables with --env.
--cache does not notice changes of installed programs, of files that items read by absolute path, or of the \
network: use --depends, --refresh or a new SALT.
With --every, local files are captured once. With --in-place, each run lists the directory of --each again.
Ctrl-C cancels the batch. If the terminal or the connection is lost, the batch continues.
Examples: phalanx run --each photos --out thumbs -- convert {in} -resize 200 {out}
          phalanx run --name sweep --range 1..1000 --upload sim.py --detach -- python3 sim.py {}
          phalanx run -- train --rate {1} --depth {2} ::: 0.1 0.01 ::: 4 8
          phalanx run -f pipeline.toml --out results
          phalanx run --name backup --every '30 2 * * *' --tz Europe/Berlin -- backup.sh")]
pub(crate) struct Run {
    /// Program and arguments, optionally followed by lists of values that each start with :::
    #[arg(trailing_var_arg = true, required_unless_present_any = ["image", "file", "script"])]
    command: Vec<OsString>,
    /// Batch file that defines the batch or pipeline, or - to read it from standard input
    #[arg(short, long, conflicts_with_all = [
        "command", "open", "columns", "SourceArguments", "ProgramArguments",
    ])]
    file: Option<LocalPath>,
    /// Set one of the batch file's parameters; can be repeated
    #[arg(long = "param", value_name = "NAME=VALUE", requires = "file", conflicts_with_all = ["command", "ProgramArguments"])]
    params: Vec<String>,
    /// Name of the batch [default: a random name]
    #[arg(long)]
    name: Option<String>,
    /// Print the batch's name and exit once the cluster has accepted it
    #[arg(short, long)]
    detach: bool,
    /// Run the batch on this machine without a cluster
    #[arg(long, conflicts_with_all = ["ssh", "slurm"])]
    local: bool,
    #[command(flatten)]
    hosts: HostArguments,
    /// Reuse the results of items whose command, values and input files are unchanged; false turns that off
    #[arg(long, value_name = "SALT", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    cache: Option<CacheSetting>,
    /// Keep the batch open as a queue for `phalanx batch add`; reads standard input only with --lines -
    #[arg(long)]
    open: bool,
    /// Names of the items' values, such as url,depth; an empty queue needs them for several values
    #[arg(long, value_name = "NAMES", value_delimiter = ',', conflicts_with = "jsonl")]
    columns: Vec<String>,
    /// Print the command of each item and check the batch, but run nothing
    #[arg(long)]
    dry_run: bool,
    /// Save the files that items write to {out} or {outdir} in this directory, or below s3://BUCKET/PREFIX
    #[arg(id = "out", long = "out", value_name = "DIR")]
    destination: Option<Location>,
    /// The directory in which this command saves files.
    #[arg(skip)]
    out: Option<LocalPath>,
    /// Secret of the vault with the AWS_* variables for s3:// URLs [default: s3]
    #[arg(long, value_name = "NAME")]
    s3_secret: Option<String>,
    /// Read the input files where they are, and let the workers write to --out; needs a shared file system
    #[arg(long)]
    in_place: bool,
    /// Print outputs in the order of the items, instead of the order in which they end
    #[arg(short, long, conflicts_with_all = ["detach", "every"])]
    keep_order: bool,
    /// Print whole lines while the items run, instead of each item's output when it ends
    #[arg(long, alias = "lb", conflicts_with_all = ["detach", "every"])]
    line_buffer: bool,
    /// Start each line with the item's values and a tab
    #[arg(long, conflicts_with_all = ["detach", "every"])]
    tag: bool,
    #[command(flatten)]
    warnings: Warnings,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
    #[command(flatten)]
    raw: RawArguments,
    #[command(flatten)]
    source: SourceArguments,
    #[command(flatten)]
    program: ProgramArguments,
    #[command(flatten)]
    declarations: DeclarationArguments,
    #[command(flatten, next_help_heading = "Scheduling")]
    resources: ResourceArguments,
    #[command(flatten)]
    scheduling: SchedulingArguments,
    #[command(flatten)]
    schedule: ScheduleArguments,
    #[arg(skip)]
    edition: EditionRule,
}

#[derive(Debug, Args)]
pub(crate) struct BatchRun {
    #[command(flatten)]
    pub(super) run: Run,
    /// Set of defaults: 2027, or 2028 as in `phalanx run`. Without one, results depend on where the batch runs and on --cache
    #[arg(long, value_name = "YEAR", help_heading = "Reproducibility")]
    edition: Option<u32>,
}

impl BatchRun {
    pub(super) async fn run(self) -> Result<(), Failure> {
        Run { edition: EditionRule::Flag(self.edition), ..self.run }.run().await
    }
}

/// The way in which a command gets its edition.
#[derive(Debug, Clone, Copy, Default)]
enum EditionRule {
    /// Flags have the edition of `phalanx run`, and a batch file must state one.
    #[default]
    Required,
    /// The value of `--edition`, which overrides that of a batch file.
    Flag(Option<u32>),
}

/// The open directories in which a run saves files, and the paths that must not change meanwhile.
struct RunPaths {
    results: Option<Directory>,
    earlier_steps: Option<Directory>,
    dependencies: Vec<Dependency>,
    refreshes: Vec<PendingRefresh>,
}

impl Run {
    pub(crate) fn has_hosts(&self) -> bool {
        self.hosts.is_given()
    }

    pub(crate) async fn run(self) -> Result<(), Failure> {
        if let Some(warning) = flag_warning::<Self>(&self.command) {
            errln!("phalanx: warning: {warning}");
        }
        let hint = program_hint(&self.command);
        let ignores_allocation = !self.has_hosts() && std::env::var_os("SLURM_JOB_ID").is_some();
        Box::pin(self.start()).await.map_err(|failure| match failure.exit() {
            Exit::Usage | Exit::Failed => failure.with_optional_hint(hint.as_deref()),
            Exit::Unreachable if ignores_allocation => {
                failure.with_hint("to run without a cluster in this Slurm allocation, add --slurm")
            }
            _ => failure,
        })
    }

    async fn start(mut self) -> Result<(), Failure> {
        let definition = self.definition()?;
        self.local |= self.has_hosts();
        if !self.local {
            return Box::pin(self.execute(&definition, None)).await;
        }
        let form = &definition.form;
        let options = Options {
            lasting: &[
                ("--detach", self.detach),
                ("--open", form.open),
                ("--data", form.data_set.is_some()),
                ("--every", self.schedule.every.is_some()),
            ],
            parallelism: form.max_running.filter(|_| !form.needs.contains_key("cores")),
            has_files: !form.local.in_place,
            detects_stalls: true,
            has_cache: form.uses_cache(),
            has_image: form.steps.values().chain([form]).any(|step| step.image.is_some()),
        };
        self.hosts.check_timeout(form).await?;
        let local = self.hosts.prepare(&mut self.target, &options)?;
        local.run(Box::pin(self.execute(&definition, Some(&local)))).await
    }

    /// Reads the batch file, or else collects the flags.
    fn definition(&mut self) -> Result<Definition, Failure> {
        let mut definition = match &self.file {
            Some(path) => read_definition(path, &self.params)?,
            None => {
                let source = SourceOptions::from(take(&mut self.source));
                if !self.columns.is_empty() && source.has_header() {
                    return Err(Failure::usage(
                        "the header of --csv names the columns: remove --columns, or add --no-header",
                    ));
                }
                let form = self.program.form()?;
                let form = BatchForm { open: self.open, columns: take(&mut self.columns), ..form };
                Definition::of_flags(form, take(&mut self.command), source)
            }
        };
        definition.form.edition = self.edition(&definition)?;
        definition.form.dry_run = self.dry_run;
        definition.has_hosts = self.has_hosts();
        definition.accepts_stream = (self.local || self.has_hosts()) && !self.dry_run;
        definition.warnings = warnings::sink();

        let form = &mut definition.form;
        form.override_with(&self.scheduling.fill(&self.resources, self.declarations.form()?)?);
        form.name = self.name.clone().or(form.name.take());
        form.strict |= self.warnings.strict;
        self.warnings.strict = form.strict;
        self.schedule.fill(form);
        self.cache.take().into_iter().for_each(|flag| form.override_cache(flag));
        form.s3_secret = self.s3_secret.take().or(form.s3_secret.take());
        match self.destination.take() {
            Some(Location::S3(url)) => {
                form.out = Some(url);
                form.local.out = None;
            }
            Some(Location::Directory(path)) => {
                form.out = None;
                self.out = Some(path);
            }
            None => {}
        }

        form.local.in_place |= self.in_place;
        if form.local.in_place {
            // The workers save the files, so this command has no output directory of its own.
            if let Some(out) = self.out.take() {
                form.local.out = Some(std::path::absolute(&*out)?);
            }
            definition.has_hosts |= self.local;
        } else if self.schedule.every.is_some() && self.out.is_some() {
            return Err(Failure::usage(
                "the cluster keeps a schedule's files: omit --out, and use `phalanx batch get RUN DIR` after a run. Or \
                 give --out an s3:// URL, or add --in-place if the workers share the directory",
            ));
        } else if let Some(out) = &form.local.out
            && self.out.is_none()
            && !self.detach
        {
            let out = Location::directory(out.into()).map_err(|why| Failure::usage(format!("out: {why}")))?;
            self.out = Some(LocalPath::unchecked(definition.directory.join(out)));
        }
        if self.schedule.every.is_none() {
            set_trial_tick(&mut definition.form);
            definition.form.is_followed = !self.detach && !self.local && !self.dry_run;
        }
        Ok(definition)
    }

    fn edition(&self, definition: &Definition) -> Result<Option<u32>, Failure> {
        match (self.edition, definition.form.edition) {
            (EditionRule::Flag(flag), stated) => Ok(flag.or(stated)),
            (EditionRule::Required, None) if self.file.is_some() => Err(Failure::usage(format!(
                "the batch file states no edition: add the line `edition = {EDITION}` at its top"
            ))),
            (EditionRule::Required, stated) => Ok(stated.or(Some(EDITION))),
        }
    }

    async fn execute(self, definition: &Definition, local: Option<&Local>) -> Result<(), Failure> {
        if self.schedule.every.is_some() {
            return apply_schedule(definition, &self.target, self.format).await;
        }
        let (form, id) = (&definition.form, BatchId(SystemEntropy::new().bits64()));
        let schedule = form.schedule().map_err(|error| definition.locate(&error))?;
        let name = match (&form.name, &schedule) {
            (Some(name), _) if schedule.is_none() || self.name.is_some() => name.clone(),
            (name, _) => format!("{}-{:08x}", name.as_deref().unwrap_or("batch"), id.0 >> 32),
        };
        let local_files = self.target.local_files();
        let in_place = if form.local.in_place { definition.out() } else { None };
        let access = LocalAccess {
            out: self.out.as_deref().or(in_place.as_deref()),
            local_files: local_files.as_ref(),
        };
        let mut parts = definition.prepare(&name, id, Some(access)).await?;
        if let Some(files) = &local_files {
            for part in &parts {
                let is_uploaded = part.spec.route().results.is_published()
                    && part.spec.is_saved(parts.iter().map(|other| &other.spec));
                let is_saved = is_uploaded || self.destination(part, &parts).is_some();
                files.claims.add_batch(part.id, &part.spec, &part.command, is_saved);
            }
        }
        self.check_out(definition, &parts)?;
        if self.local && access.out.is_none() && form.out.is_none() && !self.dry_run {
            earlier_steps::report_discarded(&parts);
        }
        if schedule.is_some() {
            errln!("phalanx: this is a single run; `phalanx schedule apply` creates the file's schedule");
        }
        if let Some(local) = local {
            Box::pin(local.start_workers(&self.target, &parts)).await?;
        }
        let refreshes = self.attach_refreshes(definition, &mut parts)?;
        let is_repeatable = form.has_edition_2028() && form.name.as_ref() == Some(&name) && !self.local;
        if self.dry_run {
            let name = is_repeatable.then_some(&*name);
            return dry_run::run(&self.target, definition, name, parts, self.format.output).await;
        }

        let connection = Connection::open(&self.target).await?;
        use_login_context(&self.target, &connection, &mut parts).await?;
        let has_directory = parts.iter().any(|part| part.command.directory.is_some());
        let inherits_directory =
            parts[0].spec.inheritance().directory && (self.hosts.slurm || local_files.is_some());
        let hint = input_hint(&parts, form.has_edition_2028());
        let hint = hint.or_else(|| file_hint(&parts, has_directory || inherits_directory));
        let mut paths = RunPaths { refreshes, ..self.open_paths(&parts, local_files.as_ref())? };
        let key_inputs =
            Vec::from_iter(parts.iter().filter_map(|part| KeyInputs::of(definition, part, self.local)));

        let running = if is_repeatable {
            earlier_batches::take_over(&connection, &name, definition, &mut parts).await?
        } else {
            None
        };
        let stream = parts[0].stream.take();
        let objects = parts[0].source.objects.take();

        let mut interrupts = Interrupts::listen()?;
        let (id, items) = if let Some(status) = &running {
            errln!(
                "phalanx: note: batch {name} is already submitted with this definition, and has not finished"
            );
            // That batch has begun with its own view of these.
            paths.dependencies.clear();
            paths.refreshes.clear();
            (status.id, status.items)
        } else {
            paths.refreshes.iter().for_each(PendingRefresh::begin);
            let start = Some(Start { is_open: form.open || stream.is_some() });
            let items =
                submit(&connection, (id, &name), (parts, start), self.format.output, &mut interrupts).await?;
            key_inputs.iter().for_each(KeyInputs::save);
            (id, items)
        };

        if !self.detach {
            let hint = hint.as_deref();
            let following =
                Box::pin(self.attach(&connection, (id, &name), definition, &paths, hint, &mut interrupts));
            return match local {
                Some(local) => {
                    follow_stream(&connection, id, stream, local.follow(&connection, id, following)).await
                }
                None => following.await,
            };
        }
        self.format.print(&json!({"name": name, "id": id.to_string(), "items": items}), |_| {
            let (what, noun) = match (form.steps.len(), &objects) {
                (0, Some(objects)) => (format!("the objects below {}", objects.url), "batch"),
                (0, None) => (plural(items, "item"), "batch"),
                (steps, _) => (plural(steps, "step"), "pipeline"),
            };
            let submitted = if running.is_some() { String::new() } else { format!("submitted {what}; ") };
            errln!("{submitted}follow the {noun} with `phalanx batch wait {name}`");
            if let Some(url) = &form.out {
                errln!("the workers upload its results to {url}");
            } else if !form.local.in_place && !form.open {
                let retention = form.retention.map_or(DEFAULT_RETENTION, |period| period.0);
                errln!("its results expire {retention} after it has finished; --retention changes that");
            }
            print(&format!("{name}\n"))
        })
    }

    /// Makes each cached batch or step start its refresh, or continue one that an earlier run has left incomplete.
    fn attach_refreshes(
        &self,
        definition: &Definition,
        parts: &mut [Part],
    ) -> Result<Vec<PendingRefresh>, Failure> {
        let mut refreshes = Vec::new();
        for part in parts {
            if let Some(inputs) = KeyInputs::of(definition, part, self.local) {
                refreshes.extend(PendingRefresh::attach(definition, part, &inputs)?);
            }
        }

        if refreshes.iter().any(|refresh| refresh.is_continued) {
            errln!("phalanx: note: an earlier --refresh may be incomplete, so only its results are reused");
        }
        Ok(refreshes)
    }

    /// Returns the directory below which the files of a batch or step are saved, if they are.
    fn destination(&self, part: &Part, parts: &[Part]) -> Option<PathBuf> {
        let out = self.out.as_deref()?;
        if part.spec.is_saved(parts.iter().map(|other| &other.spec)) {
            return Some(out.to_owned());
        }
        (self.local && !part.spec.is_temporary()).then(|| earlier_steps::path(out))
    }

    fn open_paths(&self, parts: &[Part], files: Option<&Arc<LocalFiles>>) -> Result<RunPaths, Failure> {
        let dependencies = parts.iter().flat_map(|part| part.dependencies.clone()).collect();
        let mut paths = RunPaths { results: None, earlier_steps: None, dependencies, refreshes: Vec::new() };
        let Some(out) = self.out.as_deref() else { return Ok(paths) };

        let hashes = parts.iter().find_map(|part| known_hashes(&part.spec));
        let open = |path: &Path| {
            let directory = open_directory(path)?.with_local_files(files.map(|files| files.clone() as _));
            Ok::<_, phalanx::BatchError>(directory.with_hashes(hashes.cloned()))
        };

        let results =
            open(out)?.tracking(&parts[0].spec)?.protecting(parts.iter().flat_map(|part| &part.inputs));
        earlier_files::report_conversion(&results, out);
        paths.results = Some(results);
        if self.local && earlier_steps::select(parts).next().is_some() {
            paths.earlier_steps = Some(open(&earlier_steps::create(out)?)?);
        }
        Ok(paths)
    }

    /// Checks that the files of the batch, or of the pipeline's saved steps, have a destination that holds no input.
    fn check_out(&self, definition: &Definition, parts: &[Part]) -> Result<(), Failure> {
        let mut last = parts.iter().filter(|part| part.spec.is_final(parts.iter().map(|other| &other.spec)));
        let steps = &definition.form.steps;
        let inputs = definition.step_inputs();
        for part in parts {
            if let Some(step) = &part.spec.step
                && let Some(out) = self.destination(part, parts)
            {
                check_step_output(&inputs, &step.name, &out)?;
            }
        }

        let writes_files = last.any(|part| part.command.writes_files());
        let workers_save = definition.form.local.in_place || definition.form.out.is_some();
        match (self.out.is_some() || workers_save, self.detach && !workers_save) {
            (true, true) => Err(Failure::usage(
                "the cluster keeps a detached batch's files: omit --out, and use `phalanx batch get` later. Or give \
                 --out an s3:// URL, or add --in-place if the workers share the directory",
            )),
            (false, false) if writes_files && !self.dry_run => Err(Failure::usage(match self.local {
                true => "the items write files: add --out DIR to save them",
                false => "the items write files: add --out DIR to save them, or --detach to get them later",
            })),
            (true, false) if !writes_files && steps.is_empty() => {
                let text = "--out saves only files that items write to {out} or {outdir}, or that --stdout names, and \
                            the command uses none of them";
                self.warnings.input(text).map_err(Failure::usage)
            }
            _ => Ok(()),
        }
    }

    /// Prints and saves results until the batch has finished. `hint` is shown if items fail and none succeeds.
    async fn attach(
        &self,
        connection: &Connection,
        (id, name): (BatchId, &str),
        definition: &Definition,
        paths: &RunPaths,
        hint: Option<&str>,
        interrupts: &mut Interrupts,
    ) -> Result<(), Failure> {
        let form = &definition.form;
        let format = self.format.output;
        let progress = Progress::new(format);
        let printer = Some(Printer::new(format, self.raw.raw, self.tag));
        let live =
            (self.line_buffer && format == Format::Table).then(|| LiveReader::new(connection, id, &progress));
        let reader = Reader::new(connection, id, &progress);
        let upstream = Some(Filter::Failed);
        let directory = paths.results.as_ref();
        let earlier_steps = paths.earlier_steps.as_ref();
        let mut reader = Reader {
            keeps_order: self.keep_order,
            printer,
            live,
            directory,
            earlier_steps,
            upstream,
            ..reader
        };
        let outcome = follow_until_signal(&mut reader, definition.uses_s3(), interrupts).await;
        let errors = reader.errors;
        drop(progress);

        let saved = match &outcome {
            Ok(Ok(status)) => Outcome::of_end(status.state == BatchState::Succeeded && errors == 0),
            _ => Outcome::Partial,
        };
        let mut doubts = self.finish_saving(connection, form, paths, saved).await?;
        if saved == Outcome::Partial {
            doubts.iter().for_each(|text| warnings::print(text));
        }

        let delivery = match self.out.as_deref() {
            Some(out) => Delivery::Download(out),
            None if form.local.in_place || form.out.is_some() => Delivery::Published,
            None => Delivery::Stored,
        };
        // A file that could not be saved has its own message.
        let is_unfinished = saved != Outcome::Complete && errors == 0;
        if connection.is_local() && is_unfinished && !matches!(delivery, Delivery::Stored) {
            let remedy =
                if form.uses_cache() { "" } else { "; with --cache, a repetition skips the finished items" };
            errln!("the saved results are incomplete: repeat the command to finish them{remedy}");
        }

        let advice = Advice::new(&self.target, name, delivery);
        let continues = format!("batch {name} continues in the cluster; reattach with `{}`", advice.follow());
        let status = match outcome {
            Ok(Ok(status)) => status,
            Ok(Err(failure)) if failure.is_broken_pipe() => {
                return Err(signalled(Signal::PIPE.as_raw(), &continues));
            }
            Ok(Err(failure)) if failure.exit() == Exit::NotFound || connection.is_local() => {
                return Err(failure);
            }
            Ok(Err(failure)) => return Err(failure.with_hint(&continues)),
            Err(signal) if signal == Signal::INT.as_raw() && !connection.is_local() => {
                return Err(signalled(signal, &cancel(connection, (id, name), &advice, interrupts).await));
            }
            Err(signal) => return Err(signalled(signal, &continues)),
        };
        match (format, directory.zip(self.out.as_deref())) {
            (Format::Json, _) => print_json_line(&json!({"batch": BatchView::from(&status)}))?,
            (Format::Table, Some((directory, path))) => {
                report_files(connection, directory, path, Some(&status))
            }
            (Format::Table, None) => {}
        }

        doubts.extend(report_published(&status, format, form.strict));

        // The items of a failed batch may still be retried.
        if status.state == BatchState::Succeeded {
            doubts.extend(BTreeSet::from_iter(paths.dependencies.iter().filter_map(Dependency::end_run)));
            paths.refreshes.iter().for_each(PendingRefresh::end);
        }
        let summary =
            summarize(connection, &status, &advice, format).await.and(check_downloads(connection, errors));
        let hint = hint.filter(|_| status.totals.succeeded == 0 && status.totals.failed > 0);
        let summary = summary.map_err(|failure| failure.with_optional_hint(hint));
        summary.and(self.warnings.results(&BatchView::from(&status), &doubts))
    }

    /// Ends the saving of files in `--out`, and returns the warnings about that directory.
    async fn finish_saving(
        &self,
        connection: &Connection,
        form: &BatchForm,
        paths: &RunPaths,
        outcome: Outcome,
    ) -> Result<Vec<String>, Failure> {
        let Some((directory, out)) = paths.results.as_ref().zip(self.out.as_deref()) else {
            return Ok(Vec::new());
        };

        // A sync would delay the cancellation of an interrupted run. It is needed only to write the manifest, or if no
        // lasting cluster has the files.
        let needs_sync = outcome != Outcome::Partial || connection.is_local() || directory.is_tracked();
        let report = if needs_sync {
            finish_directory(directory, outcome).await?
        } else {
            DirectoryReport { totals: directory.totals.get(), ..DirectoryReport::default() }
        };

        if let Some(directory) = &paths.earlier_steps {
            directory.sync().await?;
            earlier_steps::report_saved(directory, out);
        }

        let rules = Rules {
            is_strict: form.strict,
            is_tracked: directory.is_tracked(),
            is_cached: form.uses_cache(),
            allows_replacing: false,
        };
        Ok(earlier_files::report(&report, out, directory.side_directory(), rules))
    }
}

/// Runs `following` while the rest of a pipe is added to the batch. After an invalid item, the earlier ones still finish.
async fn follow_stream(
    connection: &Connection,
    id: BatchId,
    stream: Option<ItemStream>,
    following: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    let Some(stream) = stream else { return following.await };
    let adding = Box::pin(stream.add_to(&connection.batches, id));

    let (added, followed) = match select(adding, Box::pin(following)).await {
        Either::Left((added, following)) => (added, following.await),
        // A batch succeeds only after it was closed, so this does not wait for the pipe.
        Either::Right((Ok(()), adding)) => (adding.await, Ok(())),
        Either::Right((failed, _)) => return failed,
    };
    match (added, followed) {
        (Err(error), Err(failure)) if error.kind() == BatchErrorKind::Invalid => {
            Err(failure.with_hint(&error.to_string()))
        }
        (Err(error), Ok(())) => Err(Failure::from(error).with_hint("only a part of the input has run")),
        (_, followed) => followed,
    }
}

/// Reads results until the batch ends, or returns the number of a signal. A local batch does not outlive the command,
/// so it is then cancelled, and its recorded results are still read.
pub(super) async fn follow_until_signal(
    reader: &mut Reader<'_>,
    uses_s3: bool,
    interrupts: &mut Interrupts,
) -> Result<Result<Status, Failure>, i32> {
    let (connection, id) = (reader.connection, reader.id);
    let mut following = Box::pin(reader.follow());
    let outcome = tokio::select! {
        biased;
        signal = interrupts.next() => Err(signal),
        status = &mut following => Ok(status),
        failure = Box::pin(stalled(connection, id, uses_s3)) => Ok(Err(failure)),
    };
    let cancel = connection.batches.change(id, Change::Cancel);
    match (&outcome, connection.is_local()) {
        (Err(_), true) => drop(tokio::join!(biased; cancel, following)),
        (Ok(Err(_)), true) => drop(timeout(CLEANUP_TIMEOUT, cancel).await),
        _ => {}
    }
    outcome
}

/// Cancels a batch unless another signal arrives first, and returns the message for the user.
pub(super) async fn cancel(
    connection: &Connection,
    (id, name): (BatchId, &str),
    advice: &Advice<'_>,
    interrupts: &mut Interrupts,
) -> String {
    let is_cancelled = tokio::select! {
        biased;
        response = timeout(CLEANUP_TIMEOUT, connection.batches.change(id, Change::Cancel)) => {
            matches!(response, Ok(Ok(())))
        }
        _ = interrupts.next() => false,
    };
    if is_cancelled {
        format!("batch {name} is cancelled; continue it with `{}`", advice.retry(name))
    } else {
        format!(
            "batch {name} may still be running; stop it with `{}`",
            advice.command(&format!("cancel {name}"))
        )
    }
}
