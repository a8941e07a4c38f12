//! The flags that define a batch or a schedule. They fill the same [`BatchForm`] as a batch file.

use std::path::Path;

use clap::{Args, ValueEnum, value_parser};
use phalanx::{BatchError, Selector};
use phalanx_base::{Resources, ResourcesError};
use phalanx_batch::internal::Timetable;
use phalanx_commands::form::placeholders::check_memory_unit;
use phalanx_commands::form::{BatchForm, LocalFiles, PoolFraming};
use phalanx_commands::staging::definition::Definition;
use phalanx_jobs::internal::SecretRef;
use phalanx_operator::api::Text;
use phalanx_operator::forms::TimeSpan;

use crate::exit::Failure;
use crate::local_path::{LocalPath, to_path_bufs};
use crate::size::Size;

#[derive(Debug, Args)]
#[command(next_help_heading = "Program")]
pub(super) struct ProgramArguments {
    /// Copy a file or directory into the working directory of every item; can be repeated
    #[arg(long, value_name = "PATH", conflicts_with = "cwd")]
    upload: Vec<LocalPath>,
    /// Like --upload, for large data that items only read: a worker keeps one read-only copy for all its items
    #[arg(long, value_name = "PATH", conflicts_with = "cwd")]
    share: Vec<LocalPath>,
    /// Collect each item's standard output as a file of this name, such as '{}.gz'
    #[arg(long, value_name = "NAME", conflicts_with = "pool")]
    stdout: Option<String>,
    /// Name each item's {out} after its values, such as '{sample}.bam' [default: its file's name, its values or its number]
    #[arg(long, value_name = "NAME")]
    out_name: Option<String>,
    /// Send the files that these columns name, such as r1,r2; {r1} is then the file's path on the worker
    #[arg(long, value_name = "COLUMNS", value_delimiter = ',', conflicts_with_all = ["each", "range", "pool"])]
    file_columns: Vec<String>,
    /// Run this text with `bash -euo pipefail` instead of a command; it has $in, $out, $item and $COLUMN
    #[arg(long, value_name = "TEXT")]
    script: Option<String>,
    /// Pass a secret of the vault in an environment variable, or with file:NAME as a file; can be repeated
    #[arg(long = "secret", value_name = "VARIABLE=NAME")]
    secrets: Vec<String>,
    /// Working directory, under one of the worker's roots [default: a fresh one for each attempt]
    #[arg(long, alias = "dir", value_name = "PATH")]
    cwd: Option<String>,
    /// Run each item in a container of this image
    #[arg(long, conflicts_with = "pool")]
    image: Option<String>,
    /// Run in a Python environment with this package, or those of a requirements.txt, lock file or PEP 723 script
    #[arg(long, value_name = "FILE|PACKAGE", conflicts_with = "image")]
    requirements: Vec<String>,
    /// Send this directory of wheels, and install the requirements from it instead of an index
    #[arg(long, value_name = "DIRECTORY", requires = "requirements", conflicts_with = "cwd")]
    wheels: Option<LocalPath>,
    /// Start the program once for many items, which it reads from standard input
    #[arg(long, value_enum, value_name = "FRAMING")]
    pool: Option<Framing>,
}

/// The options that say what the items depend on. They also apply to a batch file
#[derive(Debug, Args)]
#[command(next_help_heading = "Reproducibility")]
pub(super) struct DeclarationArguments {
    /// Set an environment variable, whose value may have placeholders, or pass on one of yours; can be repeated
    #[arg(long, value_name = "NAME[=VALUE]")]
    env: Vec<String>,
    /// Run cached items again when this file or directory changes, without sending it; can be repeated
    #[arg(long, value_name = "PATH")]
    depends: Vec<LocalPath>,
    /// Accept that the cache does not notice changes at or below this path; can be repeated
    #[arg(long, value_name = "PATH")]
    untracked: Vec<LocalPath>,
    /// Run every item, and replace its cached result
    #[arg(long, conflicts_with = "every")]
    refresh: bool,
    /// Skip the paths in uploaded and shared directories that match a pattern, such as '*.log'; can be repeated
    #[arg(long, value_name = "PATTERN")]
    upload_exclude: Vec<String>,
}

impl DeclarationArguments {
    /// Returns the form with these settings.
    pub(super) fn form(&self) -> Result<BatchForm, Failure> {
        let absolute = |paths: &[LocalPath]| paths.iter().map(std::path::absolute).collect::<Result<_, _>>();
        let mut form = BatchForm {
            refresh: self.refresh,
            untracked: absolute(&self.untracked)?,
            ..BatchForm::default()
        };
        form.local.depends = absolute(&self.depends)?;
        form.local.upload_exclude.clone_from(&self.upload_exclude);

        for text in &self.env {
            match text.split_once('=') {
                Some(("", _)) => {
                    return Err(Failure::usage("an environment variable has no name: use --env NAME=VALUE"));
                }
                Some((name, value)) => _ = form.env.insert(name.to_owned(), value.to_owned()),
                None => form.local.pass_env.push(text.clone()),
            }
        }
        Ok(form)
    }
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Framing {
    /// One line for each item and each result
    Lines,
    /// Length-prefixed frames
    Frames,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Scheduling")]
pub(super) struct SchedulingArguments {
    /// Label selector that workers must match, such as 'zone=a && !spot'
    #[arg(long = "where", value_name = "SELECTOR")]
    selector: Option<Selector>,
    /// How often to run a failed item again [default: 0]
    #[arg(long, value_name = "NUMBER")]
    retries: Option<u32>,
    /// Minimum time between a failure and the next attempt, such as 1m
    #[arg(long, value_name = "DURATION")]
    retry_delay: Option<TimeSpan>,
    /// Time limit of each attempt, such as 10m [default: no limit]
    #[arg(long, value_name = "DURATION")]
    timeout: Option<TimeSpan>,
    /// Maximum number of running items in the whole cluster
    #[arg(short = 'j', long, value_name = "NUMBER", value_parser = value_parser!(u32).range(1..))]
    max_running: Option<u32>,
    /// Abort the batch when this many items have failed
    #[arg(long, value_name = "NUMBER", value_parser = value_parser!(u64).range(1..))]
    max_failures: Option<u64>,
    /// Batches with a higher priority get free resources first [default: 0]
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    priority: Option<i32>,
    /// How long a worker may be unreachable before its items run elsewhere [default: 30s]
    #[arg(long, value_name = "DURATION")]
    lost_after: Option<TimeSpan>,
    /// Make an unreachable worker kill its items before they run elsewhere, as a shared file system needs
    #[arg(long)]
    kill_when_lost: bool,
    /// Send a notice however the batch ends [default: only if a detached or scheduled batch fails]
    #[arg(long)]
    notify: bool,
    /// How long to keep the finished batch, and each result of an open queue [default: 7d, and no limit while open]
    #[arg(long, value_name = "DURATION")]
    retention: Option<TimeSpan>,
    /// Data set for the batch's files [default: the control nodes store them]
    #[arg(long, value_name = "SET")]
    data: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct ResourceArguments {
    /// Cores for each item, such as 0.5; a new batch defaults to 1
    #[arg(long, value_name = "NUMBER", value_parser = amount_of("cores"))]
    cores: Option<Resources>,
    /// Memory for each item, such as 2GiB
    #[arg(long, value_name = "BYTES", value_parser = parse_memory)]
    memory: Option<Size>,
    /// After an out-of-memory kill, run the item again with twice the memory, up to this much
    #[arg(long, value_name = "BYTES", value_parser = parse_memory)]
    pub(super) max_memory: Option<Size>,
    /// GPUs for each item, such as 0.5
    #[arg(long, value_name = "NUMBER", value_parser = amount_of("gpu"))]
    gpu: Option<Resources>,
    /// Other resources for each item, such as licence=1; can be repeated
    #[arg(long, value_name = "NAME=AMOUNT", value_parser = parse_needs)]
    needs: Vec<Resources>,
}

impl ResourceArguments {
    pub(super) fn needs(&self) -> Result<Resources, Failure> {
        let memory = self.memory.map(|size| Resources::new().memory(size.0));
        let needs = self.needs.iter().chain(&self.cores).chain(&self.gpu).chain(&memory);
        needs.flat_map(Resources::thousandths).try_fold(Resources::new(), |all, (name, amount)| {
            match all.get(name) {
                Some(_) => Err(Failure::usage(format!("the amount of {name} is given twice: remove one"))),
                None => Ok(all.with_thousandths(name, amount)),
            }
        })
    }
}

/// Returns the parser of an amount of one resource.
fn amount_of(name: &'static str) -> impl Fn(&str) -> Result<Resources, ResourcesError> + Clone {
    move |text| format!("{name}={text}").parse()
}

fn parse_memory(text: &str) -> Result<Size, String> {
    check_memory_unit(text)?;
    text.parse::<Size>().map_err(|error| error.to_string())
}

fn parse_needs(text: &str) -> Result<Resources, String> {
    text.split(',').filter_map(|need| need.trim().strip_prefix("memory=")).try_for_each(check_memory_unit)?;
    text.parse::<Resources>().map_err(|error| error.to_string())
}

impl ProgramArguments {
    /// Returns the form with these settings.
    pub(super) fn form(&self) -> Result<BatchForm, Failure> {
        // Clap would quote the text in its error, which may be a value in the wrong place.
        let secret = |text: &String| match text.parse::<SecretRef>() {
            Ok(secret) => Ok((secret.variable().to_owned(), secret.source())),
            Err(error) => Err(Failure::usage(format!("--secret: {error}"))),
        };
        Ok(BatchForm {
            secrets: self.secrets.iter().map(secret).collect::<Result<_, _>>()?,
            dir: self.cwd.clone(),
            out_name: self.out_name.clone(),
            script: self.script.clone(),
            stdout: self.stdout.clone(),
            pool: self.pool.map(|framing| match framing {
                Framing::Lines => PoolFraming::Lines,
                Framing::Frames => PoolFraming::Frames,
            }),
            image: self.image.clone(),
            requirements: self.requirements.clone(),
            local: LocalFiles {
                wheels: self.wheels.clone().map(Into::into),
                upload: to_path_bufs(&self.upload),
                file_columns: self.file_columns.clone(),
                share: to_path_bufs(&self.share),
                ..LocalFiles::default()
            },
            ..BatchForm::default()
        })
    }
}

impl SchedulingArguments {
    /// Adds these settings to a form.
    pub(super) fn fill(&self, resources: &ResourceArguments, form: BatchForm) -> Result<BatchForm, Failure> {
        Ok(BatchForm {
            selector: self.selector.as_ref().map(Selector::to_string),
            needs: resources.needs()?.iter().map(|(name, amount)| (name.to_owned(), amount)).collect(),
            max_memory: resources.max_memory.map(|size| size.0),
            retry_delay: self.retry_delay.map(Text),
            retries: self.retries,
            timeout: self.timeout.map(Text),
            max_running: self.max_running,
            max_failures: self.max_failures,
            priority: self.priority,
            retention: self.retention.map(Text),
            lost_after: self.lost_after.map(Text),
            kill_when_lost: self.kill_when_lost,
            notify: self.notify,
            data_set: self.data.clone(),
            ..form
        })
    }
}

/// The options that make a batch a schedule
#[derive(Debug, Args)]
#[command(next_help_heading = "Schedule")]
pub(crate) struct ScheduleArguments {
    /// Run at each tick of a cron expression or an interval, such as '30 2 * * mon-fri', @daily or 15m
    #[arg(long, value_name = "WHEN", value_parser = parse_every)]
    pub(super) every: Option<String>,
    /// Time zone of the cron expression, such as Europe/Berlin [default: UTC]
    #[arg(long, value_name = "ZONE", alias = "time-zone", value_parser = parse_zone)]
    tz: Option<String>,
    /// After downtime, run the latest missed tick once, or skip it [default: once]
    #[arg(long, value_name = "POLICY", value_parser = ["once", "skip"])]
    missed: Option<String>,
    /// What to do at a tick while an earlier run has not finished [default: skip]
    #[arg(long, value_name = "POLICY", value_parser = ["skip", "wait", "replace", "allow"])]
    overlap: Option<String>,
    /// Keep the results of this many successful runs, and as many unsuccessful ones [default: 3]
    #[arg(long, value_name = "NUMBER")]
    keep: Option<u32>,
}

fn parse_every(text: &str) -> Result<String, BatchError> {
    Timetable::new(text, "UTC").map(|_| text.to_owned())
}

fn parse_zone(text: &str) -> Result<String, BatchError> {
    Timetable::check_time_zone(text).map(|()| text.to_owned())
}

impl ScheduleArguments {
    /// Replaces a form's settings with those that are given.
    pub(crate) fn fill(&self, form: &mut BatchForm) {
        form.every = self.every.clone().or(form.every.take());
        form.tz = self.tz.clone().or(form.tz.take());
        form.missed = self.missed.clone().or(form.missed.take());
        form.overlap = self.overlap.clone().or(form.overlap.take());
        form.keep = self.keep.or(form.keep);
    }
}

/// Reads the batch file of `--file`. Each of `params` is `NAME=VALUE`.
pub(crate) fn read_definition(path: &Path, params: &[String]) -> Result<Definition, Failure> {
    let split = |text: &String| match text.split_once('=') {
        Some((name, value)) => Ok((name.to_owned(), value.to_owned())),
        None => Err(Failure::usage(format!("invalid parameter {text:?}: use --param NAME=VALUE"))),
    };
    let params: Vec<_> = params.iter().map(split).collect::<Result<_, _>>()?;
    let mut definition = Definition::read(path, &params)?;
    definition.warnings = super::warnings::sink();
    Ok(definition)
}
