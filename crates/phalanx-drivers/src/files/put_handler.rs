//! The worker's side of an upload.

use bytes::Bytes;
use phalanx_jobs::{TaskContext, Transfer};

use super::claims::Claim;
use super::class::{Announced, Files, FilesCommand, FilesReply, Progress, Receipt};
use super::error::FilesError;
use super::incoming::Incoming;
use super::manifest::{LIST_BYTES_MAX, Manifest};
use super::path::RelativePath;
use super::policy::Access;
use super::server::{
    FileServer, ProgressReporter, blocking_with, next_command, panicked, rejecting_commands,
};
use super::stage::Stage;

/// The maximum number of bytes that one command hashes. The limit lets the worker reply before the deadline
/// even on a very slow disk.
const SCAN_BYTES: u64 = 256 << 20;

/// An incoming file copy and the exclusive lock on it. They are moved together into each blocking operation,
/// so that the lock cannot be released while the operation runs.
struct Staged {
    incoming: Incoming,
    _claim: Claim,
}

/// Receives an upload and moves it to its destination once it is complete.
pub(super) async fn put(
    server: &FileServer,
    cx: &TaskContext<Files>,
    root: &str,
    path: &str,
    what: Announced,
) -> Result<Receipt, FilesError> {
    let dir = server.policy.root(root, Access::Write)?;
    let path = RelativePath::parse(path)?;
    let limits = server.policy.limits;
    let manifest = match what {
        Announced::File(entry) => Manifest::new(vec![entry], limits)?,
        Announced::Folder => Manifest::decode(&receive_list(cx).await?, limits)?,
    };
    let name = manifest.stage_name(&["put", &path.to_string()]);
    let claim = server.claims.claim(&format!("{root}\0{name}")).await?;
    let superseded = claim.superseded();
    let receiving = async move {
        let destination = path.clone();
        let opening = cx.blocking(move || {
            let stage = Stage::open(&dir, &name, manifest)?;
            match stage.check_destination(&destination) {
                Ok(()) => Ok(Staged { incoming: Incoming::new(stage), _claim: claim }),
                Err(error) => stage.discard().and(Err(error)),
            }
        });
        let staged = opening.await.map_err(|_| panicked())??;
        let (staged, transfer) = negotiate_resume(cx, staged).await?;
        receive_content(cx, staged, transfer, path).await
    };
    tokio::select! {
        biased;
        () = superseded => Err(FilesError::Superseded),
        received = receiving => received,
    }
}

/// Receives the encoded manifest of a directory.
async fn receive_list(cx: &TaskContext<Files>) -> Result<Vec<u8>, FilesError> {
    let mut transfer = next_transfer(cx).await?;
    let mut list = Vec::new();
    while let Some(chunk) = next_chunk(cx, &mut transfer).await? {
        if list.len() + chunk.len() > LIST_BYTES_MAX {
            return Err(FilesError::List { why: format!("it is larger than {LIST_BYTES_MAX} bytes") });
        }
        list.extend_from_slice(&chunk);
    }
    Ok(list)
}

async fn next_transfer(cx: &TaskContext<Files>) -> Result<Transfer, FilesError> {
    rejecting_commands(cx, cx.transfer()).await?.ok_or(FilesError::Interrupted)
}

/// Returns the next chunk, or `None` at the end. A sender that stalls for too long counts as an interruption.
async fn next_chunk(cx: &TaskContext<Files>, transfer: &mut Transfer) -> Result<Option<Bytes>, FilesError> {
    rejecting_commands(cx, transfer.next()).await?.transpose().map_err(|_| FilesError::Interrupted)
}

/// Answers the sender's commands that determine where an interrupted upload resumes. Returns when the
/// transfer of the content starts.
async fn negotiate_resume(
    cx: &TaskContext<Files>,
    mut staged: Staged,
) -> Result<(Staged, Transfer), FilesError> {
    let mut is_scanned = false;
    loop {
        let (command, reply) = tokio::select! {
            biased;
            command = next_command(cx) => command?,
            transfer = cx.transfer(), if is_scanned => {
                return Ok((staged, transfer.ok_or(FilesError::Interrupted)?));
            }
        };
        let is_restart = match command {
            FilesCommand::Arrived => false,
            FilesCommand::Restart => true,
            _ => {
                reply.send(Err(FilesError::OutOfTurn)).await;
                continue;
            }
        };
        let scanned;
        (staged, scanned) = blocking_with(cx, staged, move |staged| {
            let incoming = &mut staged.incoming;
            if is_restart {
                incoming.restart()?;
            }
            Ok(incoming.scan(SCAN_BYTES)?.then(|| incoming.place()))
        })
        .await?;
        is_scanned = matches!(scanned, Ok(Some(_)));
        reply.send(scanned.map(|place| place.map_or(FilesReply::Looking, FilesReply::Arrived))).await;
    }
}

/// Receives the content and moves it to its destination.
async fn receive_content(
    cx: &TaskContext<Files>,
    mut staged: Staged,
    mut transfer: Transfer,
    path: RelativePath,
) -> Result<Receipt, FilesError> {
    let mut progress = ProgressReporter::new(cx);
    while let Some(chunk) = next_chunk(cx, &mut transfer).await? {
        let written;
        (staged, written) = blocking_with(cx, staged, move |staged| staged.incoming.write(&chunk)).await?;
        if let Err(error) = written {
            // Content that does not fit on the disk or does not match the manifest cannot be resumed.
            let discarding = cx.blocking(move || staged.incoming.discard());
            let discarded = discarding.await.map_err(|_| panicked())?;
            return discarded.and(Err(error));
        }
        let (bytes, bytes_total) = (staged.incoming.offset(), staged.incoming.bytes_total());
        progress.report(Progress { bytes, bytes_total }).await;
    }
    let committing = cx.blocking(move || {
        let Staged { incoming, _claim } = staged;
        incoming.commit(&path)
    });
    committing.await.map_err(|_| panicked())?
}
