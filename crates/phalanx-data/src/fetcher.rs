//! Downloads the bytes of a large object from one replica.

use std::sync::Arc;

use bytes::Bytes;
use phalanx_base::NodeId;
use phalanx_jobs::{CallError, Fetch, TaskHandle};

use crate::cluster::{Cluster, ask, options};
use crate::entry::Entry;
use crate::name::ObjectName;
use crate::shard::PartOf;
use crate::wire::{Copies, CopyAnswer, CopyCommand, CopyQuestion, CopyTask};

/// The method by which an object's bytes are downloaded.
enum Method {
    NotStarted,
    /// A streaming transfer, which ends at the end of the object.
    Transfer(TaskHandle<Copies>, Box<Fetch>),
    /// The object is downloaded with one request per chunk. This also works on a drained worker, which starts
    /// no new tasks but still answers requests.
    Chunks,
}

/// The object version to download, and the worker that has it.
struct Object {
    cluster: Arc<dyn Cluster>,
    worker: NodeId,
    shard_id: PartOf,
    name: ObjectName,
    entry: Entry,
}

/// Reads one object from one worker, starting at an offset.
pub(crate) struct Fetcher {
    object: Object,
    at: u64,
    method: Method,
}

impl Fetcher {
    pub(crate) fn new(
        cluster: Arc<dyn Cluster>,
        worker: NodeId,
        shard_id: PartOf,
        (name, entry): (ObjectName, Entry),
        at: u64,
    ) -> Self {
        Self { object: Object { cluster, worker, shard_id, name, entry }, at, method: Method::NotStarted }
    }

    /// Returns the next chunk, or `None` at the end of the object.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, String> {
        if self.at >= self.object.entry.bytes() {
            return Ok(None);
        }
        if matches!(self.method, Method::NotStarted) {
            self.method = self.object.begin(self.at).await?;
        }
        let chunk = match &mut self.method {
            Method::Transfer(_, fetch) => match fetch.next().await {
                Some(chunk) => chunk.map_err(|error| error.to_string())?,
                None => Bytes::new(),
            },
            Method::Chunks | Method::NotStarted => self.object.chunk(self.at).await?,
        };
        if chunk.is_empty() {
            return Err("the replica's file is too short".to_owned());
        }
        self.at += chunk.len() as u64;
        Ok(Some(chunk))
    }
}

impl Object {
    async fn begin(&self, at: u64) -> Result<Method, String> {
        let handle = self.cluster.worker(&self.worker).with(options());
        let (shard_id, name, entry) = (self.shard_id.clone(), self.name.clone(), self.entry);
        let task = match handle.start::<Copies>(CopyTask::Give { of: shard_id, name, entry }).await {
            Ok(task) => task,
            Err(CallError::NotExecuted(_)) => return Ok(Method::Chunks),
            Err(error) => return Err(error.to_string()),
        };
        let note = postcard::to_vec(&at).unwrap_or_default();
        let fetch = task.fetch(note).await.map_err(|error| error.to_string())?;
        Ok(Method::Transfer(task, Box::new(fetch)))
    }

    async fn chunk(&self, at: u64) -> Result<Bytes, String> {
        let (shard_id, name) = (self.shard_id.clone(), self.name.clone());
        let request = CopyQuestion::Piece { of: shard_id, name, entry: self.entry, from: at };
        match ask(self.cluster.as_ref(), &self.worker, request).await {
            Ok(CopyAnswer::Piece(chunk)) => Ok(chunk),
            Ok(_) => {
                Err("unexpected reply from the worker, which may run an incompatible version".to_owned())
            }
            Err(error) => Err(error.to_string()),
        }
    }
}

impl Drop for Fetcher {
    /// Asks the worker's task to end. If the command is lost, the task times out shortly afterwards.
    fn drop(&mut self) {
        if let Method::Transfer(task, _) = std::mem::replace(&mut self.method, Method::NotStarted) {
            self.object.cluster.spawn(Box::pin(async move { drop(task.command(CopyCommand::Done).await) }));
        }
    }
}
