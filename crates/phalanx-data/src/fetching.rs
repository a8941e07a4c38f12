//! Downloads the bytes of a large object from one replica.

use std::sync::Arc;

use bytes::Bytes;
use phalanx_base::NodeId;
use phalanx_jobs::{CallError, Fetch, TaskHandle};

use crate::cluster::{Cluster, ask, options};
use crate::entry::Entry;
use crate::name::ObjectName;
use crate::part::PartOf;
use crate::wire::{Copies, CopyAnswer, CopyCommand, CopyQuestion, CopyTask};

/// The method by which an object's bytes are downloaded.
enum Way {
    NotBegun,
    /// A streaming transfer, which ends at the end of the object.
    Transfer(TaskHandle<Copies>, Box<Fetch>),
    /// One request per chunk. A drained worker starts no new tasks, but still answers requests.
    Pieces,
}

/// The object version to download, and the worker that has it.
struct Object {
    cluster: Arc<dyn Cluster>,
    worker: NodeId,
    of: PartOf,
    name: ObjectName,
    entry: Entry,
}

/// Reads one object from one worker, starting at an offset.
pub(crate) struct Fetching {
    object: Object,
    at: u64,
    way: Way,
}

impl Fetching {
    pub(crate) fn new(
        cluster: Arc<dyn Cluster>,
        worker: NodeId,
        of: PartOf,
        (name, entry): (ObjectName, Entry),
        at: u64,
    ) -> Self {
        Self { object: Object { cluster, worker, of, name, entry }, at, way: Way::NotBegun }
    }

    /// Returns the next chunk, or `None` at the end of the object.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, String> {
        if self.at >= self.object.entry.bytes() {
            return Ok(None);
        }
        if matches!(self.way, Way::NotBegun) {
            self.way = self.object.begin(self.at).await?;
        }
        let piece = match &mut self.way {
            Way::Transfer(_, fetch) => match fetch.next().await {
                Some(piece) => piece.map_err(|error| error.to_string())?,
                None => Bytes::new(),
            },
            Way::Pieces | Way::NotBegun => self.object.piece(self.at).await?,
        };
        if piece.is_empty() {
            return Err("the replica's file is too short".to_owned());
        }
        self.at += piece.len() as u64;
        Ok(Some(piece))
    }
}

impl Object {
    async fn begin(&self, at: u64) -> Result<Way, String> {
        let handle = self.cluster.worker(&self.worker).with(options());
        let (of, name, entry) = (self.of.clone(), self.name.clone(), self.entry);
        let task = match handle.start::<Copies>(CopyTask::Give { of, name, entry }).await {
            Ok(task) => task,
            Err(CallError::NotExecuted(_)) => return Ok(Way::Pieces),
            Err(error) => return Err(error.to_string()),
        };
        let note = postcard::to_stdvec(&at).unwrap_or_default();
        let fetch = task.fetch(note).await.map_err(|error| error.to_string())?;
        Ok(Way::Transfer(task, Box::new(fetch)))
    }

    async fn piece(&self, at: u64) -> Result<Bytes, String> {
        let (of, name) = (self.of.clone(), self.name.clone());
        let question = CopyQuestion::Piece { of, name, entry: self.entry, from: at };
        match ask(self.cluster.as_ref(), &self.worker, question).await {
            Ok(CopyAnswer::Piece(piece)) => Ok(piece),
            Ok(_) => {
                Err("unexpected reply from the worker, which may run an incompatible version".to_owned())
            }
            Err(error) => Err(error.to_string()),
        }
    }
}

impl Drop for Fetching {
    /// Asks the worker's task to end. If the command is lost, the task times out shortly afterwards.
    fn drop(&mut self) {
        if let Way::Transfer(task, _) = std::mem::replace(&mut self.way, Way::NotBegun) {
            self.object.cluster.spawn(Box::pin(async move { drop(task.command(CopyCommand::Done).await) }));
        }
    }
}
