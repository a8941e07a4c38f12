//! Writes an object from a stream that can be read only once, with bounded memory.

use std::io::{self, Write};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};

use bytes::{Bytes, BytesMut};
use futures_util::future::try_join;
use futures_util::{Stream, StreamExt, stream};
use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;
use tokio::sync::mpsc;

use super::lookup::{STRAGGLER_WAIT, lazy_sleep};
use super::quorum::gather;
use super::source::{CHUNK_BYTES, Source, blocking, file_error};
use super::upload::{Progress, send_chunks};
use super::write::{PendingWrite, Round};
use super::{DataError, DataSet, Kept};
use crate::cluster::options;
use crate::digest::ObjectDigest;
use crate::entry::What;
use crate::name::ObjectName;
use crate::wire::{Copies, CopyTask};

/// The maximum number of chunks queued for one replica before backpressure pauses the stream.
const QUEUED_CHUNKS_MAX: usize = 32;

/// The caller's stream, checked against its announced length.
struct Input<'a> {
    chunks: Pin<&'a mut (dyn Stream<Item = io::Result<Bytes>> + Send)>,
    length: Option<u64>,
    received: u64,
}

impl Input<'_> {
    async fn next(&mut self) -> Result<Option<Bytes>, DataError> {
        let chunk = self.chunks.next().await.transpose();
        let chunk = chunk.map_err(|error| DataError::Input { why: error.to_string() })?;
        self.received += chunk.as_ref().map_or(0, |chunk| chunk.len() as u64);
        match self.length {
            Some(length) if self.received > length || chunk.is_none() && self.received < length => {
                Err(DataError::Input {
                    why: format!(
                        "the declared length is {length} bytes, but the stream delivered {}",
                        self.received
                    ),
                })
            }
            _ => Ok(chunk),
        }
    }
}

impl DataSet {
    /// The maximum number of bytes of a stream that [`put_stream`](Self::put_stream) buffers in memory.
    pub const STREAM_BUFFER_BYTES: usize = 32 << 20;

    /// Writes an object of any size from a stream. The object appears only if the stream ends without an error, and with `length` bytes
    /// if that is given.
    ///
    /// A stream of up to [`STREAM_BUFFER_BYTES`](Self::STREAM_BUFFER_BYTES) is collected in memory. A longer one goes straight to the
    /// replicas if its length is given. Otherwise it goes through an unnamed file in [`std::env::temp_dir`], because workers reserve
    /// space before they accept bytes.
    ///
    /// # Errors
    /// Fails like [`put`](Self::put), or with [`DataError::Input`] if the stream fails or its length differs
    /// from `length`.
    pub async fn put_stream(
        &self,
        name: &str,
        length: Option<u64>,
        chunks: impl Stream<Item = io::Result<Bytes>> + Send,
    ) -> Result<Kept, DataError> {
        let (name, chunks) = (ObjectName::new(name)?, pin!(chunks));
        let mut input = Input { chunks, length, received: 0 };
        if let Some(length) = length.filter(|length| *length > Self::STREAM_BUFFER_BYTES as u64) {
            return self.relay(name, length, input).await;
        }
        let mut buffer = BytesMut::new();
        while let Some(chunk) = input.next().await? {
            if buffer.len() + chunk.len() > Self::STREAM_BUFFER_BYTES {
                self.check_writable(&name).await?;
                let source = spool(vec![buffer.freeze(), chunk], input).await?;
                return self.put_large(name, source).await;
            }
            buffer.extend_from_slice(&chunk);
        }
        self.put(name.as_str(), buffer.freeze()).await
    }

    /// Checks that at least one replica answers this caller's requests. This keeps a caller without access
    /// from filling the temporary directory with an upload.
    async fn check_writable(&self, name: &ObjectName) -> Result<(), DataError> {
        let mut write_op = self.begin_large(name.clone(), 0, 0).await?;
        let replies = self.current_entries(&write_op.shard_id, &write_op.shard_config, name, 1).await;
        write_op.refused = replies.failures;
        if replies.answers.is_empty() { Err(write_op.into_error()) } else { Ok(()) }
    }

    /// Sends the stream to all replicas at once. A replica that fails or stalls gets the object later through
    /// repair, since the stream cannot be read again.
    async fn relay(&self, name: ObjectName, bytes: u64, input: Input<'_>) -> Result<Kept, DataError> {
        let id = u128::from(self.cluster.lot()) << 64 | u128::from(self.cluster.lot());
        let mut write_op = self.begin_large(name, bytes, id).await?;
        let (mut senders, mut receivers) = (SortedMap::new(), SortedMap::new());
        for worker in &write_op.shard_config.places.present {
            let (sender, receiver) = mpsc::channel(QUEUED_CHUNKS_MAX);
            senders.insert(worker.clone(), sender);
            receivers.insert(worker.clone(), receiver);
        }
        let (needed, progress) = (write_op.needed, Progress::new(self, bytes));
        let uploads = gather(
            senders.keys().cloned().collect(),
            |worker| {
                let chunks = receivers.remove(&worker);
                self.upload(worker, CopyTask::Take { id, bytes }, chunks, &progress)
            },
            |replies| replies.answers.len() >= needed,
            progress.stalled(),
        );
        let (digest, uploads) =
            try_join(distribute(input, senders, needed), async { Ok(uploads.await) }).await?;
        if let Some(digest) = digest.filter(|_| !uploads.answers.is_empty())
            && self.commit_relayed(&mut write_op, What::Object { bytes, digest }).await?
        {
            return Ok(write_op.into_success());
        }
        write_op.refused.extend(uploads.failures);
        Err(write_op.into_error())
    }

    async fn commit_relayed(&self, write_op: &mut PendingWrite, what: What) -> Result<bool, DataError> {
        write_op.sent.entry.what = what;
        match self.commit(write_op).await? {
            Round::Stored => return Ok(true),
            Round::UploadMissing(workers) => {
                let why = "a concurrent write or a replica move discarded the upload: send it again";
                write_op.refused.extend(workers.into_iter().map(|worker| (worker, why.to_owned())));
            }
            _ => {}
        }
        Ok(false)
    }

    async fn upload(
        &self,
        worker: NodeId,
        task: CopyTask,
        mut queue: Option<mpsc::Receiver<Bytes>>,
        progress: &Progress,
    ) -> Result<ObjectDigest, String> {
        let task = self.cluster.worker(&worker).with(options()).start::<Copies>(task).await;
        let task = task.map_err(|error| error.to_string())?;
        let (report, mut sent) = (progress.reporter(worker), 0);
        let chunks = stream::poll_fn(move |context| match &mut queue {
            Some(queue) => queue.poll_recv(context),
            None => std::task::Poll::Ready(None),
        });
        let chunks = chunks.map(move |chunk: Bytes| {
            sent += chunk.len() as u64;
            report(sent);
            Ok(chunk)
        });
        send_chunks(&task, chunks).await.map_err(|(why, _)| why)
    }
}

/// Queues each chunk for every replica that keeps up. Returns the hash of the stream, or `None` if fewer than `needed` replicas are left.
async fn distribute(
    mut input: Input<'_>,
    mut queues: SortedMap<NodeId, mpsc::Sender<Bytes>>,
    needed: usize,
) -> Result<Option<ObjectDigest>, DataError> {
    let mut hasher = blake3::Hasher::new();
    while let Some(mut chunk) = input.next().await? {
        hasher.update(&chunk);
        while !chunk.is_empty() {
            let piece = chunk.split_to(chunk.len().min(CHUNK_BYTES));
            let queued = gather(
                queues.keys().cloned().collect(),
                |worker| queues[&worker].send(piece.clone()),
                |replies| replies.answers.len() >= needed,
                lazy_sleep(STRAGGLER_WAIT),
            );
            let queued = queued.await.answers;
            queues.retain(|worker, _| queued.contains_key(worker));
            if queues.len() < needed {
                return Ok(None);
            }
        }
    }
    Ok(Some(hasher.finalize().into()))
}

/// Writes `chunks` and the rest of the stream into an unnamed temporary file.
async fn spool(mut chunks: Vec<Bytes>, mut input: Input<'_>) -> Result<Source, DataError> {
    let error = |error: io::Error| {
        let why =
            format!("cannot buffer an upload of unknown length: {error}; give its length, or set TMPDIR");
        file_error(&std::env::temp_dir(), &why)
    };
    let mut file = blocking(tempfile::tempfile).await.flatten().map_err(error)?;
    while !chunks.is_empty() {
        let write = move || chunks.iter().try_for_each(|chunk| file.write_all(chunk)).map(|()| file);
        file = blocking(write).await.flatten().map_err(error)?;
        chunks = input.next().await?.into_iter().collect();
    }
    Ok(Source::Spool(Arc::new(Mutex::new(file)), input.received))
}
