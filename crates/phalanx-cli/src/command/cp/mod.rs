//! `phalanx cp`: copies files and directories to and from workers.

mod connection;
mod location;
mod skipped;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use clap::Args;
use phalanx::{NodeId, Reason};
use phalanx_base::sorted::SortedMap;
use phalanx_drivers::files::{FanOut, FilesClient, FilesClientError, FilesError, Receipt};
use phalanx_operator::forms::{Code, code_of, reason_told};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::command::progress::{Bar, Bars};
use crate::exit::{Exit, Failure, driver_disabled};
use crate::output::{Format, FormatArguments, escape, print_json};
use crate::size::Size;
use crate::target::Target;
use connection::{Connection, is_retryable};
use location::{Location, RemotePath, local_destination};
use skipped::Skipped;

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
    from: Location,
    /// Destination path
    #[arg(value_name = "DST")]
    to: Location,
    /// Copy directories recursively
    #[arg(short, long)]
    recursive: bool,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

/// The result of the copy to or from one worker.
struct CopyResult {
    node: NodeId,
    outcome: Result<Receipt, FilesClientError>,
    elapsed: Duration,
}

impl Arguments {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let (bars, skipped) = (Bars::new(self.format.output), Skipped::default());
        let copied = match (self.from, self.to) {
            (Location::Local(from), Location::Remote(to)) => {
                check_source(&from, self.recursive)?;
                upload(&mut Connection::open(&self.target).await?, &from, &to, (&bars, &skipped)).await?
            }
            (Location::Remote(from), Location::Local(to)) => {
                let [node] = &from.nodes[..] else {
                    return Err(Failure::usage("can only copy from one worker at a time"));
                };
                let to = local_destination(&to, from.name());
                let mut connection = Connection::open(&self.target).await?;
                vec![download(&mut connection, node, &from, &to, self.recursive, (&bars, &skipped)).await?]
            }
            (Location::Local(_), Location::Local(_)) => {
                return Err(Failure::usage("both paths are local: write one of them as NODE:ROOT/PATH"));
            }
            (Location::Remote(_), Location::Remote(_)) => {
                return Err(Failure::usage(
                    "cannot copy directly between workers: copy to this machine first, then to the \
                     other worker",
                ));
            }
        };
        skipped.lines().iter().for_each(|line| errln!("phalanx: {}", escape::line(line)));
        report(&copied, self.format.output)
    }
}

/// Checks that the source exists, and that `-r` was given if it is a directory.
fn check_source(from: &Path, recursive: bool) -> Result<(), Failure> {
    let metadata =
        std::fs::metadata(from).map_err(|error| Failure::usage(format!("{}: {error}", from.display())))?;
    if metadata.is_dir() && !recursive {
        return Err(Failure::usage(format!("{} is a directory: use -r to copy it", from.display())));
    }
    Ok(())
}

/// Uploads to one or more workers concurrently, reading the source only once.
async fn upload(
    connection: &mut Connection<'_>,
    from: &Path,
    to: &RemotePath,
    (bars, skipped): (&Bars, &Skipped),
) -> Result<Vec<CopyResult>, Failure> {
    let real = from.canonicalize()?;
    let name = real.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    let path = to.path_for(&name);
    let worker_bars: SortedMap<NodeId, Bar> =
        to.nodes.iter().map(|node| (node.clone(), bars.bar(node.as_str()))).collect();
    let began = Instant::now();
    let progress_bars = worker_bars.clone();
    // A worker's last progress report marks the time at which its transfer finished.
    let finish_times: Arc<Mutex<SortedMap<NodeId, Duration>>> = Arc::default();
    let shared_finish_times = finish_times.clone();
    let mut results = SortedMap::new();
    let mut remaining = to.nodes.clone();
    loop {
        let (progress_bars, shared_finish_times) = (progress_bars.clone(), shared_finish_times.clone());
        let workers = remaining.iter().map(|node| connection.calls().worker(node));
        let fan_out = FanOut::new(workers).progress(move |node, progress| {
            if let Some(bar) = progress_bars.get(node) {
                bar.update(progress.bytes, progress.bytes_total);
            }
            let took = Instant::now() - began;
            shared_finish_times.lock().unwrap_or_else(PoisonError::into_inner).insert(node.clone(), took);
        });
        let recorder = skipped.clone();
        let fan_out = fan_out.leave_out(move |error| recorder.record(error));
        results.extend(fan_out.put(from, &to.root, &path).await.map_err(Failure::usage)?.results);
        // Retry only the workers that failed. Each keeps the data that it has already received.
        let should_retry = |outcome: &Result<_, _>| outcome.as_ref().is_err_and(is_retryable);
        remaining = results
            .iter()
            .filter(|(_, outcome)| should_retry(outcome))
            .map(|(node, _)| node.clone())
            .collect();
        if remaining.is_empty() || !connection.prepare_retry().await {
            break;
        }
    }
    let all = Instant::now() - began;
    worker_bars.values().for_each(Bar::finish);
    let finish_times = finish_times.lock().unwrap_or_else(PoisonError::into_inner);
    let copied = results.into_iter().map(|(node, outcome)| {
        let elapsed = finish_times.get(&node).copied().unwrap_or(all);
        CopyResult { node, outcome, elapsed }
    });
    Ok(copied.collect())
}

async fn download(
    connection: &mut Connection<'_>,
    node: &NodeId,
    from: &RemotePath,
    to: &PathBuf,
    recursive: bool,
    (bars, skipped): (&Bars, &Skipped),
) -> Result<CopyResult, Failure> {
    let bar = bars.bar(node.as_str());
    let began = Instant::now();
    let outcome = loop {
        let progress_bar = bar.clone();
        let client = FilesClient::new(connection.calls().worker(node))
            .progress(move |progress| progress_bar.update(progress.bytes, progress.bytes_total));
        let recorder = skipped.clone();
        let client = client.leave_out(move |error| recorder.record(error));
        let client = if recursive { client } else { client.files_only() };
        match client.get(&from.root, &from.path, to).await {
            Err(error) if is_retryable(&error) && connection.prepare_retry().await => {}
            outcome => break outcome,
        }
    };
    bar.finish();
    match outcome {
        Err(FilesClientError::IsFolder) => Err(Failure::usage(format!(
            "{node}:{}/{} is a directory: use -r to copy it",
            from.root, from.path
        ))),
        outcome => Ok(CopyResult { node: node.clone(), outcome, elapsed: Instant::now() - began }),
    }
}

/// Prints the result for each worker, and returns an error if any copy failed.
fn report(copied: &[CopyResult], format: Format) -> Result<(), Failure> {
    match format {
        Format::Json => print_json(&copied.iter().map(view).collect::<Vec<_>>())?,
        Format::Table => copied.iter().filter_map(summary).for_each(|message| errln!("{message}")),
    }
    let failed: Vec<(String, Exit)> = copied
        .iter()
        .filter_map(|copied| {
            let error = copied.outcome.as_ref().err()?;
            Some((format!("{}: {}", copied.node, error_message(error)), code(error).into()))
        })
        .collect();
    // Use the generic exit code if the workers failed for different reasons.
    let exit = match &failed[..] {
        [] => return Ok(()),
        [(_, first), others @ ..] if others.iter().all(|(_, exit)| exit == first) => *first,
        _ => Exit::Failed,
    };
    let lines: Vec<String> = failed.into_iter().map(|(message, _)| message).collect();
    Err(Failure::new(exit, lines.join("\n")))
}

/// Returns the category of a failed copy.
fn code(error: &FilesClientError) -> Code {
    match error {
        FilesClientError::Worker(FilesError::NotFound { .. } | FilesError::NoSuchRoot { .. }) => {
            Code::NotFound
        }
        FilesClientError::Call(reason) => code_of(reason),
        FilesClientError::GaveUp { .. } => Code::Unreachable,
        _ => Code::Failed,
    }
}

/// Formats a copy error for the user.
fn error_message(error: &FilesClientError) -> String {
    match error {
        FilesClientError::Call(Reason::NoSuchClass) => {
            driver_disabled("drivers.files.read or drivers.files.write")
        }
        FilesClientError::Call(reason) => reason_told(reason),
        FilesClientError::Worker(FilesError::TooLarge { path, bytes, bytes_max }) => format!(
            "{path:?} is {}, but the worker's limit is {}: raise drivers.files.file-bytes-max in its \
             configuration",
            Size(*bytes),
            Size(*bytes_max)
        ),
        // The caller prefixes the message with the worker's name.
        FilesClientError::Worker(error) => error.to_string(),
        error => error.to_string(),
    }
}

fn hash(receipt: &Receipt) -> String {
    phalanx_base::hex::encode(receipt.blake3.as_ref())
}

fn summary(copied: &CopyResult) -> Option<String> {
    let receipt = copied.outcome.as_ref().ok()?;
    let resumed = match receipt.resumed_bytes {
        0 => String::new(),
        bytes => format!(", resumed after {}", Size(bytes)),
    };
    let rate = Size(
        (receipt.bytes.saturating_sub(receipt.resumed_bytes) as f64 / copied.elapsed.as_secs_f64().max(0.001))
            as u64,
    );
    Some(format!(
        "{}: {}, {}{resumed}, verified, {rate}/s",
        copied.node,
        crate::output::plural(receipt.files, "file"),
        Size(receipt.bytes)
    ))
}

fn view(copied: &CopyResult) -> Value {
    let kind = copied.outcome.as_ref().err().map(code);
    let mut view = json!({
        "node": copied.node.as_str(),
        "seconds": copied.elapsed.as_secs_f64(),
        "error": copied.outcome.as_ref().err().map(ToString::to_string),
        "code": kind.map(Code::number),
        "kind": kind,
    });
    if let Ok(receipt) = &copied.outcome {
        let more = json!({
            "files": receipt.files,
            "bytes": receipt.bytes,
            "resumed_bytes": receipt.resumed_bytes,
            "blake3": hash(receipt),
        });
        phalanx_operator::forms::add(&mut view, more);
    }
    view
}
