//! One attempt to download a file or directory from a worker.

use std::pin::pin;

use bytes::Bytes;
use phalanx_jobs::{Fetch, TaskHandle, TransferError};

use super::class::{Files, FilesCommand, FilesReply, FilesTask, Place, Receipt, Wanted};
use super::client::{AttemptError, Call, FilesClientError, report_skipped};
use super::commands::{send_command, start, task_error_or, unexpected, with_keepalive};
use super::dir::Dir;
use super::error::FilesError;
use super::incoming::Incoming;
use super::local;
use super::manifest::{Entry, LIST_BYTES_MAX, Limits, Manifest};
use super::path::RelativePath;
use super::stage::Stage;

/// Downloads the content that this node has not received yet.
pub(super) async fn get(
    call: &mut Call,
    directory: &Dir,
    name: &RelativePath,
    is_first: bool,
) -> Result<Receipt, AttemptError> {
    let task = FilesTask::Get { root: call.root.clone(), path: call.path.clone() };
    let task = start(call, task, is_first).await?;
    let got = get_with(call, &task, directory, name).await;
    // The worker would time out by itself. This only ends the task sooner.
    let _ = send_command(&task, FilesCommand::Done).await;
    got
}

async fn get_with(
    call: &mut Call,
    task: &TaskHandle<Files>,
    directory: &Dir,
    name: &RelativePath,
) -> Result<Receipt, AttemptError> {
    let manifest = fetch_manifest(task).await?;
    if manifest.is_directory() && !call.allows_directories {
        return Err(AttemptError::Fatal(FilesClientError::IsFolder));
    }
    let skipped = manifest.entries().iter().filter_map(Entry::skip_error);
    report_skipped(skipped, call.on_skip.as_ref()).map_err(worker_error)?;
    let incoming = {
        let mut opening = pin!(open(call, directory, name, manifest));
        match with_keepalive(task, FilesCommand::Hash { through: 0 }, opening.as_mut()).await {
            Ok(incoming) => incoming?,
            Err(ended) => {
                // The blocking work continues and holds the staging lock. Wait for it, because the next
                // attempt needs the lock.
                let _ = opening.await;
                return Err(ended);
            }
        }
    };
    let incoming = negotiate_resume(task, incoming).await?;
    call.furthest = call.furthest.max(incoming.offset());
    let incoming = read(call, task, incoming).await?;
    let name = name.clone();
    Ok(local::run(move || incoming.commit(&name)).await?)
}

async fn fetch(task: &TaskHandle<Files>, wanted: Wanted) -> Result<Fetch, AttemptError> {
    let note = postcard::to_vec(&wanted).unwrap_or_default();
    match task.fetch(note).await {
        Ok(fetch) => Ok(fetch),
        Err(error) => Err(interruption_error(task, &error).await),
    }
}

/// Returns the next chunk of a fetch, or `None` at the end.
async fn next(task: &TaskHandle<Files>, fetch: &mut Fetch) -> Result<Option<Bytes>, AttemptError> {
    match fetch.next().await.transpose() {
        Ok(chunk) => Ok(chunk),
        Err(error) => Err(interruption_error(task, &error).await),
    }
}

/// Returns the reason for an interrupted transfer, preferring the task's own error.
async fn interruption_error(task: &TaskHandle<Files>, error: &TransferError) -> AttemptError {
    task_error_or(task, AttemptError::Retry(error.to_string())).await
}

/// Fetches the manifest of the download.
async fn fetch_manifest(task: &TaskHandle<Files>) -> Result<Manifest, AttemptError> {
    let mut fetch = fetch(task, Wanted::List).await?;
    let mut encoded = Vec::new();
    while let Some(chunk) = next(task, &mut fetch).await? {
        if encoded.len() + chunk.len() > LIST_BYTES_MAX {
            let why = format!("it is larger than {LIST_BYTES_MAX} bytes");
            return Err(worker_error(FilesError::List { why }));
        }
        encoded.extend_from_slice(&chunk);
    }
    Manifest::decode(&encoded, Limits::NONE).map_err(worker_error)
}

/// Attributes an error to the worker, for an invalid manifest or an entry that cannot be copied.
fn worker_error(error: FilesError) -> AttemptError {
    AttemptError::Fatal(FilesClientError::Worker(error))
}

/// Opens the staging area and scans any data received by earlier attempts.
async fn open(
    call: &Call,
    directory: &Dir,
    name: &RelativePath,
    manifest: Manifest,
) -> Result<Incoming, AttemptError> {
    let place = name.to_string();
    let stage_name = manifest.stage_name(&["get", call.worker.id().as_str(), &call.root, &call.path, &place]);
    let (directory, place) = (directory.try_clone()?, name.clone());
    let opened = local::run(move || {
        let stage = Stage::open(&directory, &stage_name, manifest)?;
        if let Err(error) = stage.check_destination(&place) {
            return stage.discard().and(Err(error));
        }
        let mut incoming = Incoming::new(stage);
        incoming.scan(u64::MAX)?;
        Ok(incoming)
    });
    Ok(opened.await?)
}

/// Restarts the download if the local partial copy differs from the worker's source.
async fn negotiate_resume(
    task: &TaskHandle<Files>,
    mut incoming: Incoming,
) -> Result<Incoming, AttemptError> {
    let ours = incoming.place();
    if ours.offset > 0 && hash_through(task, ours.offset).await? != ours {
        incoming = local::run(move || incoming.restart().map(|()| incoming)).await?;
    }
    Ok(incoming)
}

/// Asks the worker to hash its source up to the offset `through`.
async fn hash_through(task: &TaskHandle<Files>, through: u64) -> Result<Place, AttemptError> {
    let mut before = None;
    loop {
        match send_command(task, FilesCommand::Hash { through }).await? {
            FilesReply::Hashed(place) if place.offset < through && before < Some(place.offset) => {
                before = Some(place.offset);
            }
            FilesReply::Hashed(place) => return Ok(place),
            _ => return Err(unexpected()),
        }
    }
}

/// Fetches the remaining content and writes each chunk as it arrives.
async fn read(
    call: &mut Call,
    task: &TaskHandle<Files>,
    mut incoming: Incoming,
) -> Result<Incoming, AttemptError> {
    let (from, bytes_total) = (incoming.offset(), incoming.bytes_total());
    call.report_progress(from, bytes_total);
    let mut fetch = fetch(task, Wanted::Content { from }).await?;
    while let Some(chunk) = next(task, &mut fetch).await? {
        let before = incoming.offset();
        incoming = write(incoming, chunk).await?;
        if incoming.offset() > before {
            call.furthest = call.furthest.max(incoming.offset());
            call.report_progress(incoming.offset(), bytes_total);
        }
    }
    Ok(incoming)
}

async fn write(mut incoming: Incoming, chunk: Bytes) -> Result<Incoming, AttemptError> {
    let written = local::run(move || match incoming.write(&chunk) {
        Ok(()) => Ok(incoming),
        // Discard the staged content after a write error, because such a copy cannot be resumed.
        Err(error) => incoming.discard().and(Err(error)),
    });
    Ok(written.await?)
}
