//! The worker's side of a download.

use bytes::Bytes;
use phalanx_jobs::{CommandReply, OutgoingTransfer, TaskContext};

use super::class::{CHUNK_BYTES, Files, FilesCommand, FilesReply, Place, Progress, Receipt, Wanted};
use super::error::FilesError;
use super::path::RelativePath;
use super::policy::Access;
use super::server::{
    FileServer, ProgressReporter, blocking_with, next_command, panicked, rejecting_commands,
};
use super::source::Source;

/// The maximum number of bytes hashed per command, so that the slowest disk still replies before the
/// deadline.
const HASH_BYTES: u64 = 256 << 20;

/// Serves a file or directory until the caller has all of it.
pub(super) async fn get(
    server: &FileServer,
    cx: &TaskContext<Files>,
    root: &str,
    path: &str,
) -> Result<Receipt, FilesError> {
    let dir = server.policy.root(root, Access::Read)?;
    let path = RelativePath::parse(path)?;
    let limits = server.policy.limits;
    let opening = cx.blocking(move || Source::open(&dir, &path, limits)?.with_skipped());
    let mut source = opening.await.map_err(|_| panicked())??;
    let mut progress = ProgressReporter::new(cx);
    let mut pending = None;
    loop {
        let next = async {
            match pending.take() {
                Some(command) => Ok(command),
                None => next_command(cx).await,
            }
        };
        tokio::select! {
            biased;
            command = next => {
                let (command, reply) = command?;
                let response;
                (source, response) = blocking_with(cx, source, move |source| handle(source, command)).await?;
                reply.send(response).await;
                if command == FilesCommand::Done {
                    return Ok(receipt(&source));
                }
            }
            transfer = cx.outgoing() => {
                let transfer = transfer.ok_or(FilesError::Interrupted)?;
                (source, pending) = serve_fetch(cx, source, transfer, &mut progress).await?;
            }
        }
    }
}

fn handle(source: &mut Source, command: FilesCommand) -> Result<FilesReply, FilesError> {
    match command {
        FilesCommand::Hash { through } => {
            source.hash_through(through, HASH_BYTES)?;
            let offset = source.cursor().offset(source.manifest());
            Ok(FilesReply::Hashed(Place { offset, so_far: source.cursor().prefix_digest(source.manifest()) }))
        }
        FilesCommand::Done => Ok(FilesReply::Done),
        FilesCommand::Arrived | FilesCommand::Restart => Err(FilesError::OutOfTurn),
    }
}

/// A received command that has not been replied to yet.
type PendingCommand = (FilesCommand, CommandReply<Files>);

/// Sends the data for one fetch request of a download. If the caller abandons the fetch, the task ends.
///
/// A command that arrives after all data was sent also confirms the transfer, because the command can arrive
/// before the transfer's own acknowledgement.
async fn serve_fetch(
    cx: &TaskContext<Files>,
    mut source: Source,
    mut transfer: OutgoingTransfer,
    progress: &mut ProgressReporter<'_>,
) -> Result<(Source, Option<PendingCommand>), FilesError> {
    match postcard::from_bytes(transfer.note()) {
        Ok(Wanted::List) => send(cx, &mut transfer, source.manifest().encode().into()).await?,
        Ok(Wanted::Content { from }) => {
            source = Box::pin(serve_content(cx, source, &mut transfer, progress, from)).await?;
        }
        Err(_) => return Err(FilesError::OutOfTurn),
    }
    tokio::select! {
        biased;
        finished = transfer.finish() => finished.map(|_| (source, None)).map_err(|_| FilesError::Interrupted),
        command = next_command(cx) => Ok((source, Some(command?))),
    }
}

async fn serve_content(
    cx: &TaskContext<Files>,
    mut source: Source,
    transfer: &mut OutgoingTransfer,
    progress: &mut ProgressReporter<'_>,
    from: u64,
) -> Result<Source, FilesError> {
    let (mut at, bytes_total) = (from, source.manifest().bytes());
    if source.cursor().offset(source.manifest()) < from.min(bytes_total) {
        return Err(FilesError::OutOfTurn);
    }
    loop {
        let piece;
        (source, piece) = blocking_with(cx, source, move |source| {
            source.verified_piece(at, CHUNK_BYTES as usize, HASH_BYTES)
        })
        .await?;
        let Some(piece) = piece? else { continue };
        if piece.is_empty() {
            return Ok(source);
        }
        at += piece.len() as u64;
        send(cx, transfer, piece).await?;
        progress.report(Progress { bytes: at.min(bytes_total), bytes_total }).await;
    }
}

/// Sends a chunk. A reader that stalls for too long counts as an interruption.
async fn send(
    cx: &TaskContext<Files>,
    transfer: &mut OutgoingTransfer,
    bytes: Bytes,
) -> Result<(), FilesError> {
    rejecting_commands(cx, transfer.send(bytes)).await?.map_err(|_| FilesError::Interrupted)
}

/// Builds the worker's receipt for a download. `resumed_bytes` is 0, because only the caller knows it.
fn receipt(source: &Source) -> Receipt {
    let manifest = source.manifest();
    let blake3 = manifest.clone().with_digests(source.cursor().digests()).digest();
    Receipt { files: manifest.files(), bytes: manifest.bytes(), resumed_bytes: 0, blake3 }
}
