//! `phalanx cp`: copies files and directories to and from workers.

mod left_out;
mod place;
mod way;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use clap::Args;
use phalanx::NodeId;
use phalanx_drivers::files::{FanOut, FilesClient, FilesClientError, FilesError, Receipt};
use phalanx_operator::forms::{code_of, reason_told};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::command::progress::{Bar, Bars};
use crate::exit::{Exit, Failure};
use crate::output::{Format, FormatArguments, json as forms, print_json, visible};
use crate::size::Size;
use crate::target::Target;
use left_out::LeftOut;
use place::{Place, There, path_here};
use way::{Way, may_pass};

#[derive(Debug, Args)]
#[command(after_help = "\
One path is local, and the other is NODE:ROOT/PATH, where ROOT is a directory named in the worker's \
configuration. If DST ends with /, the source is copied into that directory. Both sides verify the \
transferred data. To resume an interrupted copy, run the same command again.
Examples: phalanx cp model.bin camera-7:models/v2/
          phalanx cp -r site camera-7,camera-8:www/site
          phalanx cp camera-7:logs/today.log .")]
pub(crate) struct Arguments {
    /// File or directory to copy
    #[arg(value_name = "SRC")]
    from: Place,
    /// Destination path
    #[arg(value_name = "DST")]
    to: Place,
    /// Copy directories recursively
    #[arg(short, long)]
    recursive: bool,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

/// The result of the copy to or from one worker.
struct Copied {
    node: NodeId,
    outcome: Result<Receipt, FilesClientError>,
    took: Duration,
}

impl Arguments {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let (bars, left_out) = (Bars::new(self.format.output), LeftOut::default());
        let copied = match (self.from, self.to) {
            (Place::Here(from), Place::There(to)) => {
                check_source(&from, self.recursive)?;
                send(&mut Way::open(&self.target).await?, &from, &to, (&bars, &left_out)).await?
            }
            (Place::There(from), Place::Here(to)) => {
                let [node] = &from.nodes[..] else {
                    return Err(Failure::usage("can only copy from one worker at a time"));
                };
                let to = path_here(&to, from.name());
                let mut way = Way::open(&self.target).await?;
                vec![get(&mut way, node, &from, &to, self.recursive, (&bars, &left_out)).await?]
            }
            (Place::Here(_), Place::Here(_)) => {
                return Err(Failure::usage("both paths are local: write one of them as NODE:ROOT/PATH"));
            }
            (Place::There(_), Place::There(_)) => {
                return Err(Failure::usage(
                    "cannot copy directly between workers: copy to this machine first, then to the \
                     other worker",
                ));
            }
        };
        left_out.lines().iter().for_each(|line| say!("phalanx: {}", visible::line(line)));
        report(&copied, self.format.output)
    }
}

/// Checks that the source exists, and that `-r` was given if it is a directory.
fn check_source(from: &Path, recursive: bool) -> Result<(), Failure> {
    let known =
        std::fs::metadata(from).map_err(|error| Failure::usage(format!("{}: {error}", from.display())))?;
    if known.is_dir() && !recursive {
        return Err(Failure::usage(format!("{} is a directory: use -r to copy it", from.display())));
    }
    Ok(())
}

/// Uploads to one or more workers concurrently, reading the source only once.
async fn send(
    way: &mut Way<'_>,
    from: &Path,
    to: &There,
    (bars, left_out): (&Bars, &LeftOut),
) -> Result<Vec<Copied>, Failure> {
    let real = from.canonicalize()?;
    let name = real.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    let path = to.path_for(&name);
    let shown: BTreeMap<NodeId, Bar> =
        to.nodes.iter().map(|node| (node.clone(), bars.bar(node.as_str()))).collect();
    let began = Instant::now();
    let telling = shown.clone();
    // A worker's last progress report marks the time at which its transfer finished.
    let ends: Arc<Mutex<BTreeMap<NodeId, Duration>>> = Arc::default();
    let ending = ends.clone();
    let mut results = BTreeMap::new();
    let mut left = to.nodes.clone();
    loop {
        let (telling, ending) = (telling.clone(), ending.clone());
        let workers = left.iter().map(|node| way.calls().worker(node));
        let fan_out = FanOut::new(workers).progress(move |node, progress| {
            if let Some(bar) = telling.get(node) {
                bar.tell(progress.bytes, progress.bytes_total);
            }
            let took = Instant::now() - began;
            ending.lock().unwrap_or_else(PoisonError::into_inner).insert(node.clone(), took);
        });
        let noting = left_out.clone();
        let fan_out = fan_out.leave_out(move |error| noting.note(error));
        results.extend(fan_out.put(from, &to.root, &path).await.map_err(Failure::usage)?.results);
        // Retry only the workers that failed. Each keeps the data that it has already received.
        let may_pass = |outcome: &Result<_, _>| outcome.as_ref().is_err_and(may_pass);
        left =
            results.iter().filter(|(_, outcome)| may_pass(outcome)).map(|(node, _)| node.clone()).collect();
        if left.is_empty() || !way.goes_on().await {
            break;
        }
    }
    let all = Instant::now() - began;
    shown.values().for_each(Bar::finish);
    let ends = ends.lock().unwrap_or_else(PoisonError::into_inner);
    let copied = results.into_iter().map(|(node, outcome)| {
        let took = ends.get(&node).copied().unwrap_or(all);
        Copied { node, outcome, took }
    });
    Ok(copied.collect())
}

async fn get(
    way: &mut Way<'_>,
    node: &NodeId,
    from: &There,
    to: &PathBuf,
    recursive: bool,
    (bars, left_out): (&Bars, &LeftOut),
) -> Result<Copied, Failure> {
    let bar = bars.bar(node.as_str());
    let began = Instant::now();
    let outcome = loop {
        let telling = bar.clone();
        let client = FilesClient::new(way.calls().worker(node))
            .progress(move |progress| telling.tell(progress.bytes, progress.bytes_total));
        let noting = left_out.clone();
        let client = client.leave_out(move |error| noting.note(error));
        let client = if recursive { client } else { client.files_only() };
        match client.get(&from.root, &from.path, to).await {
            Err(error) if may_pass(&error) && way.goes_on().await => {}
            outcome => break outcome,
        }
    };
    bar.finish();
    match outcome {
        Err(FilesClientError::IsFolder) => Err(Failure::usage(format!(
            "{node}:{}/{} is a directory: use -r to copy it",
            from.root, from.path
        ))),
        outcome => Ok(Copied { node: node.clone(), outcome, took: Instant::now() - began }),
    }
}

/// Prints the result for each worker, and returns an error if any copy failed.
fn report(copied: &[Copied], format: Format) -> Result<(), Failure> {
    match format {
        Format::Json => print_json(&copied.iter().map(form).collect())?,
        Format::Table => copied.iter().filter_map(words).for_each(|words| say!("{words}")),
    }
    let failed: Vec<(String, Exit)> = copied
        .iter()
        .filter_map(|copied| {
            let error = copied.outcome.as_ref().err()?;
            Some((format!("{}: {}", copied.node, told(error)), exit(error)))
        })
        .collect();
    // Use the generic exit code if the workers failed for different reasons.
    let exit = match &failed[..] {
        [] => return Ok(()),
        [(_, first), others @ ..] if others.iter().all(|(_, exit)| exit == first) => *first,
        _ => Exit::Failed,
    };
    let lines: Vec<String> = failed.into_iter().map(|(words, _)| words).collect();
    Err(Failure::new(exit, lines.join("\n")))
}

/// Returns the exit code for a failed copy.
fn exit(error: &FilesClientError) -> Exit {
    match error {
        FilesClientError::Worker(FilesError::NotFound { .. } | FilesError::NoSuchRoot { .. }) => {
            Exit::NotFound
        }
        FilesClientError::Call(reason) => code_of(reason).into(),
        FilesClientError::GaveUp { .. } => Exit::Unreachable,
        _ => Exit::Failed,
    }
}

/// Formats a copy error for the user.
fn told(error: &FilesClientError) -> String {
    match error {
        FilesClientError::Call(reason) => reason_told(reason),
        FilesClientError::Worker(FilesError::TooLarge { path, bytes, bytes_max }) => format!(
            "{path:?} is {}, but the worker's limit is {}: raise drivers.files.file-bytes-max in its \
             configuration",
            Size(*bytes),
            Size(*bytes_max)
        ),
        error => error.to_string(),
    }
}

fn hash(receipt: &Receipt) -> String {
    receipt.blake3.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

fn words(copied: &Copied) -> Option<String> {
    let receipt = copied.outcome.as_ref().ok()?;
    let resumed = match receipt.resumed_bytes {
        0 => String::new(),
        bytes => format!(", resumed after {}", Size(bytes)),
    };
    let pace = Size(
        (receipt.bytes.saturating_sub(receipt.resumed_bytes) as f64 / copied.took.as_secs_f64().max(0.001))
            as u64,
    );
    Some(format!(
        "{}: {}, {}{resumed}, verified, {pace}/s",
        copied.node,
        crate::output::plural(receipt.files, "file"),
        Size(receipt.bytes)
    ))
}

fn form(copied: &Copied) -> Value {
    let mut form = json!({
        "node": copied.node.as_str(),
        "seconds": copied.took.as_secs_f64(),
        "error": copied.outcome.as_ref().err().map(ToString::to_string),
    });
    if let Ok(receipt) = &copied.outcome {
        let more = json!({
            "files": receipt.files,
            "bytes": receipt.bytes,
            "resumed_bytes": receipt.resumed_bytes,
            "blake3": hash(receipt),
        });
        forms::add(&mut form, more);
    }
    form
}
