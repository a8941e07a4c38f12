//! The worker's tasks that receive and send the bytes of large objects.

use std::sync::Arc;
use std::time::Duration;

use phalanx_jobs::{OutgoingTransfer, Signal, TaskContext, Transfer};
use tokio::time::timeout;

use crate::entry::Entry;
use crate::name::ObjectName;
use crate::shard::PartOf;
use crate::store::{Arrival, ObjectFile, ReplicaStore};
use crate::wire::{Copies, CopyCommand, CopyError, CopySoFar, CopyTaskEnd};

/// How long a transfer task waits for an idle caller. Until the task ends, no other caller can resume the
/// same upload.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// Runs blocking work on a value, and returns the value together with the result.
async fn run_blocking<T: Send + 'static, R: Send + 'static>(
    cx: &TaskContext<Copies>,
    mut value: T,
    work: impl FnOnce(&mut T) -> R + Send + 'static,
) -> Result<(T, R), CopyError> {
    let done = cx.blocking(move || {
        let done = work(&mut value);
        (value, done)
    });
    done.await.map_err(|error| CopyError::Disk(error.to_string()))
}

/// The next input of a transfer task.
enum Input {
    Upload(Transfer),
    Fetch(OutgoingTransfer),
    Command(CopyCommand, phalanx_jobs::CommandReply<Copies>),
}

/// Waits for the caller's next command or transfer. Fails if the task is stopped or the caller is idle for
/// [`IDLE_MAX`].
async fn next_input(cx: &TaskContext<Copies>) -> Result<Input, CopyError> {
    let next = async {
        loop {
            tokio::select! {
                biased;
                signal = cx.recv() => match signal {
                    Some(Signal::Command(command, reply)) => return Some(Input::Command(command, reply)),
                    Some(Signal::Status(_)) => {}
                    Some(Signal::Stop { .. }) | None => return None,
                },
                transfer = cx.transfer() => return transfer.map(Input::Upload),
                outgoing = cx.outgoing() => return outgoing.map(Input::Fetch),
            }
        }
    };
    timeout(IDLE_MAX, next).await.ok().flatten().ok_or(CopyError::Interrupted)
}

/// Runs an upload task: receives the bytes of an object, resuming an interrupted upload.
pub(super) async fn run_upload(
    cx: &TaskContext<Copies>,
    store: &Arc<ReplicaStore>,
    id: u128,
    bytes: u64,
) -> Result<CopyTaskEnd, CopyError> {
    let store = store.clone();
    let opened = cx.blocking(move || store.arrive(id, bytes)).await;
    let mut upload = opened.map_err(|error| CopyError::Disk(error.to_string()))??;
    loop {
        match next_input(cx).await? {
            Input::Command(command, reply) => {
                if command == CopyCommand::Restart {
                    let restarted;
                    (upload, restarted) = run_blocking(cx, upload, Arrival::restart).await?;
                    restarted?;
                }
                let (bytes, digest) = upload.so_far();
                reply.send(Ok(CopySoFar { bytes, digest })).await;
            }
            Input::Upload(transfer) => {
                upload = receive(cx, upload, transfer).await?;
                let finished = cx.blocking(move || upload.finish()).await;
                let finished = finished.map_err(|error| CopyError::Disk(error.to_string()))??;
                return finished.map(CopyTaskEnd::Taken).ok_or(CopyError::Interrupted);
            }
            Input::Fetch(outgoing) => {
                outgoing.fail("this task receives an upload and cannot be fetched from").await
            }
        }
    }
}

async fn receive(
    cx: &TaskContext<Copies>,
    mut upload: Arrival,
    mut transfer: Transfer,
) -> Result<Arrival, CopyError> {
    while let Some(chunk) = transfer.next().await {
        let chunk = chunk.map_err(|error| {
            tracing::debug!(%error, "an upload was interrupted");
            CopyError::Interrupted
        })?;
        let appended;
        (upload, appended) = run_blocking(cx, upload, move |upload| upload.take(&chunk)).await?;
        appended?;
    }
    Ok(upload)
}

/// Runs a download task: sends the bytes of an object each time that the caller fetches them.
pub(super) async fn run_download(
    cx: &TaskContext<Copies>,
    store: &Arc<ReplicaStore>,
    shard_id: PartOf,
    name: ObjectName,
    entry: Entry,
) -> Result<CopyTaskEnd, CopyError> {
    let open = || {
        let (task_store, shard_id, name) = (store.clone(), shard_id.clone(), name.clone());
        async move {
            let opened = cx.blocking(move || task_store.open_object(&shard_id, &name, &entry)).await;
            opened.map_err(|error| CopyError::Disk(error.to_string()))??.ok_or(CopyError::Gone)
        }
    };
    // Close the file after each fetch. An idle task would otherwise keep a removed object's disk space in
    // use.
    let mut opened = Some(open().await?);
    loop {
        match next_input(cx).await? {
            Input::Fetch(outgoing) => {
                let file = match opened.take() {
                    Some(file) => file,
                    None => open().await?,
                };
                send(cx, store, file, outgoing).await?;
            }
            Input::Command(command, reply) => {
                reply.send(Ok(CopySoFar { bytes: 0, digest: crate::ObjectDigest::of(&[]) })).await;
                if command == CopyCommand::Done {
                    return Ok(CopyTaskEnd::Given);
                }
            }
            Input::Upload(transfer) => drop(transfer),
        }
    }
}

/// Sends an object's bytes in response to one fetch. The note attached to the fetch holds the offset at which
/// to start.
async fn send(
    cx: &TaskContext<Copies>,
    store: &Arc<ReplicaStore>,
    mut file: ObjectFile,
    mut outgoing: OutgoingTransfer,
) -> Result<(), CopyError> {
    let mut from: u64 = postcard::from_bytes(outgoing.note()).unwrap_or_default();
    loop {
        let task_store = store.clone();
        let chunk;
        (file, chunk) = run_blocking(cx, file, move |file| task_store.read_chunk(file, from)).await?;
        match chunk {
            Ok(chunk) if chunk.is_empty() => {
                drop(file);
                // A reader that did not receive everything fetches again.
                let _ = outgoing.finish().await;
                return Ok(());
            }
            Ok(chunk) => {
                from += chunk.len() as u64;
                if outgoing.send(chunk).await.is_err() {
                    return Ok(());
                }
            }
            Err(error) => {
                outgoing.fail(&error.to_string()).await;
                return Err(error.into());
            }
        }
    }
}
