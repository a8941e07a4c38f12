//! The worker's tasks that receive and send the bytes of large objects.

use std::sync::Arc;
use std::time::Duration;

use phalanx_jobs::{OutgoingTransfer, Signal, TaskContext, Transfer};
use tokio::time::timeout;

use crate::depot::{Arrival, Depot, ObjectFile};
use crate::entry::Entry;
use crate::name::ObjectName;
use crate::part::PartOf;
use crate::wire::{Copies, CopyCommand, CopyError, CopySoFar, CopyTaskEnd};

/// How long a transfer task waits for an idle caller. Until it ends, no other caller can resume the same
/// upload.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// Runs blocking work on a value, and returns the value together with the result.
async fn with<T: Send + 'static, R: Send + 'static>(
    cx: &TaskContext<Copies>,
    mut it: T,
    work: impl FnOnce(&mut T) -> R + Send + 'static,
) -> Result<(T, R), CopyError> {
    let done = cx.blocking(move || {
        let done = work(&mut it);
        (it, done)
    });
    done.await.map_err(|error| CopyError::Disk(error.to_string()))
}

/// The next input of a transfer task.
enum Heard {
    Bytes(Transfer),
    Wanted(OutgoingTransfer),
    Command(CopyCommand, phalanx_jobs::CommandReply<Copies>),
}

/// Waits for the caller's next command or transfer. Fails if the task is stopped or the caller is idle for
/// [`IDLE_MAX`].
async fn heard(cx: &TaskContext<Copies>) -> Result<Heard, CopyError> {
    let next = async {
        loop {
            tokio::select! {
                biased;
                signal = cx.recv() => match signal {
                    Some(Signal::Command(command, reply)) => return Some(Heard::Command(command, reply)),
                    Some(Signal::Status(_)) => {}
                    Some(Signal::Stop { .. }) | None => return None,
                },
                transfer = cx.transfer() => return transfer.map(Heard::Bytes),
                wanted = cx.outgoing() => return wanted.map(Heard::Wanted),
            }
        }
    };
    timeout(IDLE_MAX, next).await.ok().flatten().ok_or(CopyError::Interrupted)
}

/// Runs an upload task: receives the bytes of an object, resuming an interrupted upload.
pub(super) async fn take(
    cx: &TaskContext<Copies>,
    depot: &Arc<Depot>,
    id: u128,
    bytes: u64,
) -> Result<CopyTaskEnd, CopyError> {
    let depot = depot.clone();
    let opened = cx.blocking(move || depot.arrive(id, bytes)).await;
    let mut arrival = opened.map_err(|error| CopyError::Disk(error.to_string()))??;
    loop {
        match heard(cx).await? {
            Heard::Command(command, reply) => {
                if command == CopyCommand::Restart {
                    let restarted;
                    (arrival, restarted) = with(cx, arrival, Arrival::restart).await?;
                    restarted?;
                }
                let (bytes, digest) = arrival.so_far();
                reply.send(Ok(CopySoFar { bytes, digest })).await;
            }
            Heard::Bytes(transfer) => {
                arrival = receive(cx, arrival, transfer).await?;
                let finished = cx.blocking(move || arrival.finish()).await;
                let finished = finished.map_err(|error| CopyError::Disk(error.to_string()))??;
                return finished.map(CopyTaskEnd::Taken).ok_or(CopyError::Interrupted);
            }
            Heard::Wanted(wanted) => {
                wanted.fail("this task receives an upload and cannot be fetched from").await
            }
        }
    }
}

async fn receive(
    cx: &TaskContext<Copies>,
    mut arrival: Arrival,
    mut transfer: Transfer,
) -> Result<Arrival, CopyError> {
    while let Some(chunk) = transfer.next().await {
        let chunk = chunk.map_err(|error| {
            tracing::debug!(%error, "an upload was interrupted");
            CopyError::Interrupted
        })?;
        let taken;
        (arrival, taken) = with(cx, arrival, move |arrival| arrival.take(&chunk)).await?;
        taken?;
    }
    Ok(arrival)
}

/// Runs a download task: sends the bytes of an object each time that the caller fetches them.
pub(super) async fn give(
    cx: &TaskContext<Copies>,
    depot: &Arc<Depot>,
    of: PartOf,
    name: ObjectName,
    entry: Entry,
) -> Result<CopyTaskEnd, CopyError> {
    let open = || {
        let (store, of, name) = (depot.clone(), of.clone(), name.clone());
        async move {
            let opened = cx.blocking(move || store.open_object(&of, &name, &entry)).await;
            opened.map_err(|error| CopyError::Disk(error.to_string()))??.ok_or(CopyError::Gone)
        }
    };
    // Each fetch closes the file. An idle task would otherwise keep the space of a removed object.
    let mut opened = Some(open().await?);
    loop {
        match heard(cx).await? {
            Heard::Wanted(wanted) => {
                let file = match opened.take() {
                    Some(file) => file,
                    None => open().await?,
                };
                send(cx, depot, file, wanted).await?;
            }
            Heard::Command(command, reply) => {
                reply.send(Ok(CopySoFar { bytes: 0, digest: crate::ObjectDigest::of(&[]) })).await;
                if command == CopyCommand::Done {
                    return Ok(CopyTaskEnd::Given);
                }
            }
            Heard::Bytes(transfer) => drop(transfer),
        }
    }
}

/// Serves one fetch. The fetch's note is the offset at which to start.
async fn send(
    cx: &TaskContext<Copies>,
    store: &Arc<Depot>,
    mut file: ObjectFile,
    mut wanted: OutgoingTransfer,
) -> Result<(), CopyError> {
    let mut from: u64 = postcard::from_bytes(wanted.note()).unwrap_or_default();
    loop {
        let depot = store.clone();
        let piece;
        (file, piece) = with(cx, file, move |file| depot.read_chunk(file, from)).await?;
        match piece {
            Ok(piece) if piece.is_empty() => {
                drop(file);
                // A reader that did not receive everything fetches again.
                let _ = wanted.finish().await;
                return Ok(());
            }
            Ok(piece) => {
                from += piece.len() as u64;
                if wanted.send(piece).await.is_err() {
                    return Ok(());
                }
            }
            Err(error) => {
                wanted.fail(&error.to_string()).await;
                return Err(error.into());
            }
        }
    }
}
