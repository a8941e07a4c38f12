//! The tasks that summarize files, and the control nodes' transfers to them.

use std::ffi::OsString;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::stream::{Stream, try_unfold};
use phalanx_core::{Control, JobHandler, NodeId, TaskContext};
use tokio::fs::File;
use tokio::io::AsyncReadExt;
use tokio::time::timeout;

use super::parent::notify;
use crate::AnyError;
use crate::protocol::{Counter, Digest, Notice, Summary, Upload};

/// How long a task waits for its transfer. The control node that has started it may have been killed.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);

const CHUNK_BYTES: usize = 64 << 10;

pub(crate) struct Digester;

impl JobHandler<Digest> for Digester {
    async fn task(&self, _: TaskContext<Digest>, path: OsString) -> Result<Summary, String> {
        Summary::read(path.into()).await.map_err(|error| error.to_string())
    }
}

impl JobHandler<Upload> for Digester {
    async fn task(&self, cx: TaskContext<Upload>, (): ()) -> Result<Summary, String> {
        let transfer = timeout(TRANSFER_TIMEOUT, cx.transfer()).await;
        let mut transfer = transfer.ok().flatten().ok_or("no file has arrived")?;

        let mut counter = Counter::default();
        while let Some(chunk) = transfer.next().await {
            counter.add(&chunk?);
        }
        Ok(counter.summary())
    }
}

/// Sends a file to a new task on `worker`, and reports the task's output to the parent.
pub(crate) async fn upload(control: Control, number: u64, worker: String, path: OsString) {
    let run = async {
        let file = File::open(path).await?;
        let task = control.worker(&worker.parse::<NodeId>()?).start::<Upload>(()).await?;
        task.send(chunks(file)).await?;
        Ok::<_, AnyError>(task.output().await?)
    };
    notify(&Notice::Uploaded { number, result: run.await.map_err(|error| error.to_string()) });
}

fn chunks(file: File) -> impl Stream<Item = std::io::Result<Bytes>> {
    try_unfold(file, async |mut file| {
        let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
        let read = file.read_buf(&mut chunk).await?;
        Ok((read > 0).then(|| (chunk.freeze(), file)))
    })
}
