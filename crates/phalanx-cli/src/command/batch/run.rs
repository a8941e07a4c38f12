//! `phalanx batch run`: submits a batch and, unless it detaches, collects the results.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum, value_parser};
use phalanx::{Entropy, Selector, SystemEntropy};
use phalanx_base::{Resources, ResourcesError};
use phalanx_batch::internal::{Change, PAGE_BYTES_MAX, Request, Spec, Start};
use phalanx_jobs::items::{BatchId, Command, Piece, Pool};
use phalanx_jobs::wire::ClassId;
use phalanx_operator::api::batches::BatchView;
use phalanx_operator::forms::TimeSpan;
use phalanx_operator::forms::batch::{Values, parse_command, parse_word};
use rustix::process::Signal;
use serde_json::json;
use tokio::time::timeout;

use super::connection::Connection;
use super::directory::Directory;
use super::dry_run;
use super::follow::{Printer, Reader};
use super::progress::Progress;
use super::results::{check_downloads, report_files, summarize};
use super::source::{LIST, Source, SourceArguments, check_separators};
use super::submit::{Submission, Upload, hash_uploads, no_items};
use super::views::quote;
use crate::command::interrupts::Interrupts;
use crate::exit::{Exit, Failure};
use crate::output::{Format, FormatArguments, RawArguments, plural, print, print_json_line};
use crate::size::Size;
use crate::target::Target;

/// The timeout for cancelling or removing the batch before the command exits.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
#[command(after_help = "\
Placeholders: {} the item, {#} its number, {1} or {COLUMN} one of its values, {in} its file, {out} a path \
for its result, {outdir} a directory for several. {.} {/} {//} {/.} are the item without its extension, its \
file name, its directory, and its file name without the extension. Without any placeholder, the item is \
appended. No shell is involved.
Ctrl-C cancels the batch. If the terminal or the connection is lost, the batch continues.
Examples: phalanx batch run --each photos --out thumbs -- convert {in} -resize 200 {out}
          phalanx batch run --name sweep --range 1..1000 --upload sim.py --detach -- python3 sim.py {}
          phalanx batch run -- train --rate {1} --depth {2} ::: 0.1 0.01 ::: 4 8")]
pub(crate) struct Run {
    /// Program and arguments, optionally followed by lists of values that each start with :::
    #[arg(trailing_var_arg = true, required_unless_present = "image")]
    command: Vec<OsString>,
    /// Name of the batch [default: a random name]
    #[arg(long)]
    name: Option<String>,
    /// Print the batch's name and exit once the cluster has accepted it
    #[arg(short, long)]
    detach: bool,
    /// Keep the batch open as a queue for `phalanx batch add`; reads standard input only with --lines -
    #[arg(long)]
    open: bool,
    /// Names of the items' values, such as url,depth; an empty queue needs them for several values
    #[arg(long, value_name = "NAMES", value_delimiter = ',', conflicts_with_all = ["csv", "jsonl"])]
    columns: Vec<String>,
    /// Print the command of each item and check the batch, but run nothing
    #[arg(long)]
    dry_run: bool,
    /// Save the files that items write to {out} or {outdir} in this directory
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Print outputs in the order of the items, instead of the order in which they end
    #[arg(short, long, conflicts_with = "detach")]
    keep_order: bool,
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
    scheduling: SchedulingArguments,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Program")]
struct ProgramArguments {
    /// Copy a file or directory into the working directory of every item; can be repeated
    #[arg(long, value_name = "PATH", conflicts_with = "cwd")]
    upload: Vec<PathBuf>,
    /// Collect each item's standard output as a file of this name, such as '{}.gz'
    #[arg(long, value_name = "NAME", conflicts_with = "pool")]
    stdout: Option<OsString>,
    /// Set an environment variable, whose value may have placeholders; can be repeated
    #[arg(long, value_name = "NAME=VALUE")]
    env: Vec<String>,
    /// Working directory, under one of the worker's roots [default: a fresh one for each attempt]
    #[arg(long, alias = "dir", value_name = "PATH")]
    cwd: Option<String>,
    /// Run each item in a container of this image
    #[arg(long, conflicts_with = "pool")]
    image: Option<String>,
    /// Start the program once for many items, which it reads from standard input
    #[arg(long, value_enum, value_name = "FRAMING")]
    pool: Option<Framing>,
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
struct SchedulingArguments {
    /// Cores for each item, such as 0.5 [default: 1]
    #[arg(long, value_name = "NUMBER", value_parser = amount_of("cores"))]
    cores: Option<Resources>,
    /// Memory for each item, such as 2GiB
    #[arg(long, value_name = "BYTES", value_parser = parse_memory)]
    memory: Option<Size>,
    /// GPUs for each item, such as 0.5
    #[arg(long, value_name = "NUMBER", value_parser = amount_of("gpu"))]
    gpu: Option<Resources>,
    /// Other resources for each item, such as licence=1; can be repeated
    #[arg(long, value_name = "NAME=AMOUNT", value_parser = parse_needs)]
    needs: Vec<Resources>,
    /// Label selector that workers must match, such as 'zone=a && !spot'
    #[arg(long = "where", value_name = "SELECTOR")]
    selector: Option<Selector>,
    /// How often to run a failed item again
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    retries: u32,
    /// Time limit of each attempt, such as 10m [default: no limit]
    #[arg(long, value_name = "DURATION")]
    timeout: Option<TimeSpan>,
    /// Maximum number of running items in the whole cluster
    #[arg(short = 'j', long, value_name = "NUMBER", value_parser = value_parser!(u32).range(1..))]
    max_running: Option<u32>,
    /// Abort the batch when this many items have failed
    #[arg(long, value_name = "NUMBER", value_parser = value_parser!(u64).range(1..))]
    max_failures: Option<u64>,
    /// Batches with a higher priority get free resources first
    #[arg(long, value_name = "NUMBER", default_value_t = 0, allow_negative_numbers = true)]
    priority: i32,
    /// How long a worker may be unreachable before its items run elsewhere [default: 30s]
    #[arg(long, value_name = "DURATION")]
    lost_after: Option<TimeSpan>,
    /// Data set for the batch's files [default: the control nodes store them]
    #[arg(long, value_name = "SET")]
    data: Option<String>,
}

/// Returns the parser of an amount of one resource.
fn amount_of(name: &'static str) -> impl Fn(&str) -> Result<Resources, ResourcesError> + Clone {
    move |text| format!("{name}={text}").parse()
}

/// Refuses an amount of memory without a unit, which means megabytes in Slurm.
fn check_unit(amount: &str) -> Result<(), String> {
    match amount.trim().parse::<f64>() {
        Ok(number) if number > 0.0 => Err(format!("memory needs a unit, such as {number}MiB")),
        _ => Ok(()),
    }
}

fn parse_memory(text: &str) -> Result<Size, String> {
    check_unit(text)?;
    text.parse::<Size>().map_err(|error| error.to_string())
}

fn parse_needs(text: &str) -> Result<Resources, String> {
    text.split(',').filter_map(|need| need.trim().strip_prefix("memory=")).try_for_each(check_unit)?;
    text.parse::<Resources>().map_err(|error| error.to_string())
}

impl ProgramArguments {
    /// Builds the template, without its uploads.
    fn command(&self, words: &[OsString], source: &Source, is_open: bool) -> Result<Command, Failure> {
        let (count, has_files) = (source.width, source.root.is_some());
        let values = Values { count, columns: &source.columns, has_files, is_open };
        let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
        let word = |text: &[u8]| parse_word(text, values);
        let variable = |text: &String| match text.split_once('=') {
            Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), word(value.as_bytes())?)),
            _ => Err(Failure::usage(format!("invalid environment variable {text:?}: use --env NAME=VALUE"))),
        };
        let command = Command {
            words: match words.is_empty() && self.image.is_some() {
                true => Vec::new(),
                false => parse_command(&words, values, self.pool.is_some())?,
            },
            environment: self.env.iter().map(variable).collect::<Result<_, _>>()?,
            directory: self.cwd.clone(),
            uploads: Vec::new(),
            stdout_file: self.stdout.as_ref().map(|name| word(name.as_bytes())).transpose()?,
            pool: self.pool.map(|framing| match framing {
                Framing::Lines => Pool::Lines,
                Framing::Frames => Pool::Frames,
            }),
            image: self.image.clone(),
        };
        let name = command.stdout_file.as_ref().map(|name| &name.0[..]);
        let is_path = |piece: &Piece| matches!(piece, Piece::Out(_) | Piece::OutDirectory | Piece::In);
        if name.is_some_and(|name| {
            name.iter().any(is_path) || name.iter().all(|piece| matches!(piece, Piece::Text(_)))
        }) {
            return Err(Failure::usage(
                "--stdout needs a relative name that differs between items, such as '{}.gz' or '{#}.txt'",
            ));
        }
        if has_files && command.pool.is_some() {
            return Err(Failure::usage(
                "a pooled process cannot receive files: add --no-copy to pass their paths",
            ));
        }
        if has_files && !pieces(&command).any(|piece| *piece == Piece::In) {
            errln!("phalanx: warning: the command does not use {{in}}, the file's path on the worker");
        }
        Ok(command)
    }
}

fn pieces(command: &Command) -> impl Iterator<Item = &Piece> {
    command.words.iter().chain(command.environment.values()).flat_map(|word| &word.0)
}

impl SchedulingArguments {
    fn spec(&self, name: String, command: &Command, source: &Source) -> Result<Spec, Failure> {
        let class = if command.image.is_some() { "docker" } else { "process" };
        let defaults = Spec::new(name, ClassId { name: class.into(), version: 1 });
        let memory = self.memory.map(|size| Resources::new().memory(size.0));
        let needs = self.needs.iter().chain(&self.cores).chain(&self.gpu).chain(&memory);
        let names: Vec<&str> = needs.clone().flat_map(Resources::iter).map(|(name, _)| name).collect();
        if let Some((_, name)) = names.iter().enumerate().find(|(at, name)| names[..*at].contains(name)) {
            return Err(Failure::usage(format!("the amount of {name} is given twice: remove one")));
        }
        let needs = needs.fold(defaults.needs.clone(), Resources::with_all);
        needs.check().map_err(Failure::usage)?;
        let template = postcard::to_extend(command, Vec::new()).map_err(Failure::usage)?;
        if template.len() > PAGE_BYTES_MAX {
            return Err(Failure::usage(format!(
                "the command and its list of {} exceed {}; upload an archive instead of many files",
                plural(command.uploads.len(), "upload"),
                Size(PAGE_BYTES_MAX as u64)
            )));
        }
        Ok(Spec {
            template: template.into(),
            columns: source.columns.clone(),
            values: Some(source.width),
            needs,
            selector: self.selector.as_ref().map(Selector::to_string).unwrap_or_default(),
            retries: self.retries,
            timeout: self.timeout.map(Duration::from),
            max_running: self.max_running,
            max_failures: self.max_failures,
            priority: self.priority,
            lost_after: self.lost_after.map_or(defaults.lost_after, Duration::from),
            data_set: self.data.clone(),
            ..defaults
        })
    }
}

impl Run {
    pub(super) async fn run(mut self) -> Result<(), Failure> {
        check_separators(&self.command)?;
        self.source.output.clone_from(&self.out);
        let end = self.command.iter().position(|word| word == LIST).unwrap_or(self.command.len());
        let (words, lists) = self.command.split_at(end);
        let source = self.open_source(lists)?;
        let mut command = self.program.command(words, &source, self.open)?;
        self.check_out(&command)?;
        let uploads = hash_uploads(&self.program.upload).await?;
        command.uploads = uploads.iter().map(|upload| upload.1.clone()).collect();
        let id = BatchId(SystemEntropy::new().bits64());
        let name = self.name.clone().unwrap_or_else(|| format!("batch-{:08x}", id.0 >> 32));
        let spec = self.scheduling.spec(name.clone(), &command, &source)?;
        if self.dry_run {
            dry_run::check(&self.target, spec).await?;
            let count = dry_run::print(&command, source, self.format.output).await?;
            return if count == 0 && !self.open { Err(no_items()) } else { Ok(()) };
        }
        let connection = Connection::open(&self.target).await?;
        let directory = self.out.as_deref().map(Directory::open).transpose()?;
        let mut interrupts = Interrupts::listen()?;
        let mut submission = Submission::new(&connection, id);
        self.submit(&mut submission, spec, &uploads, source, &mut interrupts).await?;
        if !self.detach {
            return self.attach(&connection, (id, &name), directory.as_ref(), &mut interrupts).await;
        }
        self.format.print(&json!({"name": name, "id": id.to_string(), "items": submission.items}), |_| {
            errln!(
                "submitted {}; follow the batch with `phalanx batch wait {name}`",
                plural(submission.items, "item")
            );
            print(&format!("{name}\n"))
        })
    }

    /// Opens the source, and names its values with `--columns`.
    fn open_source(&self, lists: &[OsString]) -> Result<Source, Failure> {
        let (source, width) = (self.source.open(lists, self.open)?, self.columns.len());
        let is_empty_queue = self.open && lists.is_empty() && !self.source.is_given();
        if width == 0 {
            Ok(source)
        } else if width == source.width || is_empty_queue {
            Ok(Source { columns: self.columns.clone(), width, ..source })
        } else {
            let (names, values) = (plural(width as u64, "name"), plural(source.width as u64, "value"));
            Err(Failure::usage(format!("--columns has {names}, but each item has {values}")))
        }
    }

    /// Checks that the items' files have a destination.
    fn check_out(&self, command: &Command) -> Result<(), Failure> {
        let is_output = |piece: &Piece| matches!(piece, Piece::Out(_) | Piece::OutDirectory);
        let writes_files = command.stdout_file.is_some() || pieces(command).any(is_output);
        match (&self.out, self.detach) {
            (Some(_), true) => Err(Failure::usage(
                "the cluster keeps a detached batch's files: omit --out, and use `phalanx batch get` later",
            )),
            (None, false) if writes_files && !self.dry_run => Err(Failure::usage(
                "the items write files: add --out DIR to save them, or --detach to get them later",
            )),
            (Some(_), false) if !writes_files => {
                errln!(
                    "phalanx: warning: --out saves only files that items write to {{out}} or {{outdir}}, or \
                     that --stdout names, and the command uses none of them"
                );
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Submits the batch. After a failure or a signal, removes what was submitted.
    async fn submit(
        &self,
        submission: &mut Submission<'_>,
        spec: Spec,
        uploads: &[Upload],
        source: Source,
        interrupts: &mut Interrupts,
    ) -> Result<(), Failure> {
        let (name, progress) = (spec.name.clone(), Progress::new(self.format.output));
        let start = Start { is_open: self.open };
        let failure = tokio::select! {
            biased;
            submitted = submission.submit((spec, start), uploads, source, &progress) => {
                match submitted {
                    Ok(()) => return Ok(()),
                    Err(failure) => failure,
                }
            }
            signal = interrupts.next() => signalled(signal, "the submission was interrupted"),
        };
        drop(progress);
        if !submission.is_created
            || matches!(timeout(CLEANUP_TIMEOUT, submission.withdraw()).await, Ok(Ok(())))
        {
            return Err(failure);
        }
        Err(failure
            .with_hint(&format!("the batch may still exist: check with `phalanx batch describe {name}`")))
    }

    /// Prints and saves results until the batch has finished.
    async fn attach(
        &self,
        connection: &Connection,
        (id, name): (BatchId, &str),
        directory: Option<&Directory>,
        interrupts: &mut Interrupts,
    ) -> Result<(), Failure> {
        let (format, progress) = (self.format.output, Progress::new(self.format.output));
        let printer = Some(Printer::new(format, self.raw.raw));
        let reader = Reader::new(connection, id, &progress);
        let mut reader = Reader { keeps_order: self.keep_order, printer, directory, ..reader };
        let outcome = tokio::select! {
            biased;
            signal = interrupts.next() => Err(signal),
            status = reader.follow() => Ok(status),
        };
        let errors = reader.errors;
        drop(progress);
        let reattach = match &self.out {
            Some(out) => format!("phalanx batch get {name} {} --follow", quote(out.as_os_str().as_bytes())),
            None => format!("phalanx batch logs {name} --follow"),
        };
        let continues = format!("batch {name} continues in the cluster; reattach with `{reattach}`");
        let status = match outcome {
            Ok(Ok(status)) => status,
            Ok(Err(failure)) if failure.is_broken_pipe() => {
                return Err(signalled(Signal::PIPE.as_raw(), &continues));
            }
            Ok(Err(failure)) if failure.exit() == Exit::NotFound => return Err(failure),
            Ok(Err(failure)) => return Err(failure.with_hint(&continues)),
            Err(signal) if signal == Signal::INT.as_raw() => {
                return Err(signalled(signal, &cancel(connection, id, name, interrupts).await));
            }
            Err(signal) => return Err(signalled(signal, &continues)),
        };
        match (format, directory.zip(self.out.as_deref())) {
            (Format::Json, _) => print_json_line(&json!({"batch": BatchView::from(&status)}))?,
            (Format::Table, Some((directory, path))) => report_files(directory, path, Some(&status)),
            (Format::Table, None) => {}
        }
        summarize(connection, &status, format).await.and(check_downloads(errors))
    }
}

/// Cancels a batch unless another signal arrives first, and returns the message for the user.
async fn cancel(connection: &Connection, id: BatchId, name: &str, interrupts: &mut Interrupts) -> String {
    let is_cancelled = tokio::select! {
        biased;
        response = timeout(CLEANUP_TIMEOUT, connection.call(Request::Change(id, Change::Cancel))) => {
            matches!(response, Ok(Ok(_)))
        }
        _ = interrupts.next() => false,
    };
    match is_cancelled {
        true => format!("batch {name} is cancelled; continue it with `phalanx batch retry {name}`"),
        false => format!("batch {name} may still be running; stop it with `phalanx batch cancel {name}`"),
    }
}

/// Returns a failure with the exit code that a shell reports for a signal.
fn signalled(signal: i32, message: &str) -> Failure {
    Failure::new(Exit::Program(128 + (signal & 0x7f) as u8), message)
}
