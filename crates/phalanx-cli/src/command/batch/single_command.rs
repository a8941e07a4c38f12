//! `phalanx submit`: queues one command as a batch of one item.

use std::collections::BTreeMap;
use std::env;
use std::path::{self, Path};

use clap::{ArgAction, Args};
use phalanx::{Entropy, Selector, SystemEntropy};
use phalanx_batch::internal::{BatchState, Start};
use phalanx_commands::form::BatchForm;
use phalanx_commands::staging::environment::pass_search_paths;
use phalanx_commands::staging::part::Part;
use phalanx_commands::staging::source::Source;
use phalanx_jobs::internal::SecretRef;
use phalanx_jobs::items::{BatchId, Cause, Command, Piece, Word};
use phalanx_operator::api::Text;
use phalanx_operator::api::batches::BatchView;
use phalanx_operator::forms::TimeSpan;
use rustix::process::Signal;
use serde_json::json;

use super::advice::{Advice, Delivery};
use super::connection::Connection;
use super::flags::ResourceArguments;
use super::follow::Reader;
use super::live::LiveReader;
use super::printer::Printer;
use super::progress::Progress;
use super::results::check_downloads;
use super::run::{cancel, follow_until_signal};
use super::submit::submit;
use super::views::headline;
use super::{Common, Warnings};
use crate::command::interrupts::{Interrupts, signalled};
use crate::exit::{Exit, Failure};
use crate::local_path::LocalPath;
use crate::output::{Format, RawArguments, print, print_json_line};

/// The exit code of `--wait` if the program has none, as with `phalanx exec`.
const NO_EXIT_CODE: Exit = Exit::Program(255);

#[derive(Debug, Args)]
#[command(after_help = "\
Prints the name of a batch with one item, which the `phalanx batch` commands manage. The program gets its arguments \
unchanged, no input, and your current directory, HOME, PATH and library paths, \
so workers must share your file system.
With --wait, Ctrl-C cancels the program. The exit code is 255 if it could not start, timed out or was cancelled.
Examples: phalanx submit --cores 4 --memory 8GiB -- sh job.sh
          phalanx submit --wait --gpu 1 -- python3 train.py")]
pub(crate) struct Submit {
    /// Program and arguments
    #[arg(trailing_var_arg = true, required = true)]
    command: Vec<String>,
    /// Name of the batch [default: a random name]
    #[arg(long)]
    name: Option<String>,
    /// Print the program's output instead of the name, and exit with its exit code
    #[arg(short, long)]
    wait: bool,
    /// Working directory, under one of the worker's roots [default: the current directory]
    #[arg(long, value_name = "PATH")]
    cwd: Option<LocalPath>,
    /// Run in a fresh directory, without your HOME and search paths, for workers that do not share your file system
    #[arg(long, conflicts_with = "cwd")]
    scratch: bool,
    /// Set an environment variable, or pass on one of yours; can be repeated
    #[arg(long, value_name = "NAME[=VALUE]")]
    env: Vec<String>,
    /// Pass a secret of the vault in an environment variable, or with file:NAME as a file; can be repeated
    #[arg(long = "secret", value_name = "VARIABLE=NAME")]
    secrets: Vec<String>,
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    raw: RawArguments,
    #[command(flatten, next_help_heading = "Scheduling")]
    resources: ResourceArguments,
    /// Label selector that workers must match, such as 'zone=a && !spot'
    #[arg(long = "where", value_name = "SELECTOR")]
    selector: Option<Selector>,
    /// How often to run the program again if it fails
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    retries: u32,
    /// Time limit of each attempt, such as 10m [default: no limit]
    #[arg(long, value_name = "DURATION")]
    timeout: Option<TimeSpan>,
    /// Batches with a higher priority get free resources first
    #[arg(long, value_name = "NUMBER", default_value_t = 0, allow_negative_numbers = true)]
    priority: i32,
    /// How long a worker may be unreachable before the program runs elsewhere [default: 30s]
    #[arg(long, value_name = "DURATION")]
    lost_after: Option<TimeSpan>,
    /// Make an unreachable worker kill the program before --lost-after, so that attempts never overlap
    #[arg(long, value_name = "BOOL", action = ArgAction::Set, num_args = 0..=1, require_equals = true)]
    #[arg(default_value_t = true, default_missing_value = "true")]
    kill_when_lost: bool,
    /// How long to keep the finished batch [default: 7d]
    #[arg(long, value_name = "DURATION")]
    retention: Option<TimeSpan>,
}

fn literal(text: &str) -> Word {
    Word(vec![Piece::Text(text.to_owned().into())])
}

impl Submit {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let part = self.part()?;
        Box::pin(self.execute(part)).await.map_err(|failure| match failure.exit() {
            Exit::Program(_) => failure,
            _ if self.wait => Failure::new(NO_EXIT_CODE, failure),
            _ => failure,
        })
    }

    fn directory(&self) -> Result<String, Failure> {
        let path = path::absolute(self.cwd.as_deref().unwrap_or(Path::new("."))).map_err(|error| {
            Failure::usage(format!("cannot find the current directory: {error}; use --cwd"))
        })?;
        let invalid =
            || Failure::usage(format!("the path {} is not UTF-8: use another --cwd", path.display()));
        path.to_str().map(str::to_owned).ok_or_else(invalid)
    }

    fn environment(&self) -> Result<BTreeMap<String, Word>, Failure> {
        let variable = |text: &str| match text.split_once('=') {
            Some(("", _)) => Err(Failure::usage("an environment variable has no name: use --env NAME=VALUE")),
            Some((name, value)) => Ok((name.to_owned(), literal(value))),
            None => env::var(text).map(|value| (text.to_owned(), literal(&value))).map_err(|_| {
                Failure::usage(format!(
                    "cannot pass on {text:?}, which is unset or not UTF-8: use --env NAME=VALUE"
                ))
            }),
        };
        self.env.iter().map(|text| variable(text)).collect()
    }

    fn part(&self) -> Result<Part, Failure> {
        let command = Command {
            words: self.command.iter().map(|word| literal(word)).collect(),
            environment: self.environment()?,
            directory: (!self.scratch).then(|| self.directory()).transpose()?,
            ..Command::default()
        };
        let form = BatchForm {
            needs: self.resources.needs()?.iter().map(|(name, amount)| (name.to_owned(), amount)).collect(),
            max_memory: self.resources.max_memory.map(|size| size.0),
            selector: self.selector.as_ref().map(Selector::to_string),
            retries: Some(self.retries),
            timeout: self.timeout.map(Text),
            priority: Some(self.priority),
            lost_after: self.lost_after.map(Text),
            kill_when_lost: self.kill_when_lost,
            is_followed: self.wait,
            retention: self.retention.map(Text),
            ..BatchForm::default()
        };
        let id = BatchId(SystemEntropy::new().bits64());
        let name = self.name.clone().unwrap_or_else(|| format!("submit-{:08x}", id.0 >> 32));
        let mut spec = form.spec(name, &command, form.values(0, &[], false)).map_err(Failure::usage)?;
        let secrets = self.secrets.iter().map(|text| text.parse::<SecretRef>()).collect::<Result<_, _>>();
        spec.secrets = secrets.map_err(|error| Failure::usage(format!("--secret: {error}")))?;

        let mut part = Part::new(id, spec, command, Source::single());
        if !self.scratch {
            pass_search_paths(&mut part)?;
        }
        Ok(part)
    }

    async fn execute(&self, part: Part) -> Result<(), Failure> {
        let (id, name, format) = (part.id, part.spec.name.clone(), self.common.format);
        let connection = Connection::open(&self.common.target).await?;
        let (mut interrupts, start) = (Interrupts::listen()?, Some(Start { is_open: false }));
        submit(&connection, (id, &name), (vec![part], start), format.output, &mut interrupts).await?;
        if self.wait {
            errln!("submitted {name}");
            return self.attach(&connection, (id, &name), &mut interrupts).await;
        }
        format.print(&json!({"name": name, "id": id.to_string()}), |_| print(&format!("{name}\n")))
    }

    /// Prints the program's output until it ends, and fails with its exit code.
    async fn attach(
        &self,
        connection: &Connection,
        (id, name): (BatchId, &str),
        interrupts: &mut Interrupts,
    ) -> Result<(), Failure> {
        // One item needs no progress bar, so the bar is hidden as for JSON.
        let (format, progress) = (self.common.format.output, Progress::new(Format::Json));
        let mut reader = Reader {
            printer: Some(Printer::new(format, self.raw.raw, false)),
            live: (format == Format::Table).then(|| LiveReader::new(connection, id, &progress)),
            ..Reader::new(connection, id, &progress)
        };
        let continues = format!("the program continues; reattach with `phalanx batch logs {name} --follow`");
        let status = match follow_until_signal(&mut reader, false, interrupts).await {
            Ok(Ok(status)) => status,
            Ok(Err(failure)) if failure.is_broken_pipe() => {
                return Err(signalled(Signal::PIPE.as_raw(), &continues));
            }
            Ok(Err(failure)) if failure.exit() == Exit::NotFound => return Err(failure),
            Ok(Err(failure)) => return Err(failure.with_hint(&continues)),
            Err(signal) if signal == Signal::INT.as_raw() => {
                let advice = Advice::new(&self.common.target, name, Delivery::Stored);
                return Err(signalled(signal, &cancel(connection, (id, name), &advice, interrupts).await));
            }
            Err(signal) => return Err(signalled(signal, &continues)),
        };
        let batch = BatchView::from(&status);
        if format == Format::Json {
            print_json_line(&json!({"batch": batch}))?;
        }
        Warnings { strict: false }.results(&batch, &[])?;
        match status.totals.failures.first().map(|group| group.cause) {
            _ if status.state == BatchState::Succeeded => check_downloads(connection, reader.errors),
            Some(Cause::Exit(code @ 1..=255)) => Err(Failure::new(Exit::Program(code as u8), "")),
            Some(Cause::Signal(signal)) => Err(signalled(signal, "")),
            Some(Cause::OutOfMemory) => Err(signalled(Signal::KILL.as_raw(), "")),
            _ => Err(Failure::failed(headline(&batch))),
        }
    }
}
