//! Calls a worker that sees the output directory of an in-place batch.

use std::time::Duration;

use futures_util::future::BoxFuture;
use phalanx_base::{NodeId, fields};

use super::protocol::{Call, Request, Response, SessionRequest};
use crate::model::in_place::InPlace;
use crate::model::shortened;
use crate::output::Output;
use crate::routes::{
    Cluster, FoundWorker, Outputs, Problem, Protection, ResultWriter, Rival, RouteCall, Subject, Synced,
};

/// The base timeout of a call, to which the time for reading the call's files is added. It is long, because a sync or a
/// deletion can be slow. A call to a worker that is lost fails without waiting for this timeout.
const CALL_TIMEOUT: Duration = Duration::from_secs(3_600);

/// The slowest rate at which a worker is expected to compare or copy files.
const BYTES_PER_SECOND_MIN: u64 = 1 << 20;

/// The maximum number of workers that are asked, one after another, to delete a group's hidden files.
const CLEANUP_TRIES: usize = 3;

/// The interval between the syncs of a running batch. Each writes out the whole file system, and the manifest.
const SYNC_INTERVAL: Duration = Duration::from_secs(30);

pub(super) struct Worker {
    found: FoundWorker,
    cluster: Cluster,
    subject: Subject,
    settings: InPlace,
}

impl Worker {
    fn new(cluster: &Cluster, subject: &Subject, found: FoundWorker) -> Result<Self, Problem> {
        let settings = subject.specs[found.position].in_place();
        let settings = settings.ok_or_else(|| "the batch has no output directory".to_owned())?;
        Ok(Self { found, cluster: cluster.clone(), subject: subject.clone(), settings })
    }

    /// Returns a worker that could run items of `subject`. Skips the workers in `avoid`.
    pub(super) async fn find(
        cluster: &Cluster,
        subject: &Subject,
        avoid: &[NodeId],
    ) -> Result<Self, Problem> {
        Self::new(cluster, subject, cluster.find_worker(&subject.specs, avoid).await?)
    }

    /// Like [`find`](Self::find), but starts again with all workers once each is in `avoid`.
    pub(super) async fn find_any(
        cluster: &Cluster,
        subject: &Subject,
        avoid: &mut Vec<NodeId>,
    ) -> Result<Self, Problem> {
        match Self::find(cluster, subject, avoid).await {
            Err(_) if !avoid.is_empty() => {
                avoid.clear();
                Self::find(cluster, subject, &[]).await
            }
            found => found,
        }
    }

    pub(super) fn name(&self) -> &NodeId {
        &self.found.name
    }

    /// Sends a request without retrying it. `file_bytes` is the total size of the files in the request, and extends the
    /// timeout.
    pub(super) async fn call(&self, request: Request, file_bytes: u64) -> Result<Response, Problem> {
        let FoundWorker { name, position, .. } = &self.found;
        let class = self.subject.specs[*position].class.clone();
        let call = Call { group: self.subject.id, class, settings: self.settings.clone(), request };

        let timeout = CALL_TIMEOUT + Duration::from_secs(file_bytes / BYTES_PER_SECOND_MIN);
        let reply = self.cluster.call(name, RouteCall::Shared(call), timeout).await;
        match reply.and_then(|reply| fields::decode::<Result<Response, Problem>>(&reply).ok()) {
            Some(Err(Problem::Temporary(reason))) => Err(format!("on {name}, {}", shortened(reason)).into()),
            Some(response) => response,
            None => Err(format!("the worker {name} does not respond").into()),
        }
    }
}

/// A session with a worker that writes to the output directory.
pub(in crate::routes) struct DirectoryWriter {
    worker: Worker,
    session: u64,
}

impl DirectoryWriter {
    pub(in crate::routes) async fn open(
        cluster: &Cluster,
        subject: &Subject,
        avoid: &mut Vec<NodeId>,
    ) -> Result<Self, Problem> {
        let worker = Worker::find_any(cluster, subject, avoid).await?;
        let session = cluster.random();
        let output = subject.specs[0].fields.get().ok().flatten();
        if let Err(problem) = worker.call(Request::Open { session, output }, 0).await {
            avoid.push(worker.found.name);
            return Err(problem);
        }
        Ok(Self { worker, session })
    }

    async fn send(&self, request: SessionRequest, file_bytes: u64) -> Result<Response, Problem> {
        self.worker.call(Request::Session(self.session, request), file_bytes).await
    }

    async fn synced(&self, request: SessionRequest) -> Result<Synced, Problem> {
        match self.send(request, 0).await? {
            Response::Synced(synced) => Ok(synced),
            _ => Err("the worker has sent an invalid response".to_owned().into()),
        }
    }
}

impl ResultWriter for DirectoryWriter {
    fn worker(&self) -> &FoundWorker {
        &self.worker.found
    }

    fn sync_interval(&self) -> Duration {
        SYNC_INTERVAL
    }

    fn save(&mut self, outputs: Outputs) -> BoxFuture<'_, Result<Vec<u64>, Problem>> {
        let mut bytes = 0_u64;
        for (_, output) in &outputs.outputs {
            if let Output::File { file, .. } = output {
                bytes = bytes.saturating_add(file.content.size());
            }
        }

        let request = if self.worker().protects_results() {
            SessionRequest::SaveAndReport(outputs)
        } else {
            let Outputs { batch, destination, outputs } = outputs;
            SessionRequest::Save { batch, destination, outputs }
        };
        Box::pin(async move {
            match self.send(request, bytes).await? {
                Response::Unsaved(items) => Ok(items),
                _ => Ok(Vec::new()),
            }
        })
    }

    fn note_delivered(&mut self, outputs: Outputs) -> BoxFuture<'_, Result<(), Problem>> {
        Box::pin(async move {
            // An older worker would retire the files that it has not saved itself.
            if !self.worker().protects_results() {
                return self.save(outputs).await.map(drop);
            }
            self.send(SessionRequest::Delivered(outputs), 0).await.map(drop)
        })
    }

    fn protect(&mut self, protection: Protection) -> BoxFuture<'_, Result<(), Problem>> {
        Box::pin(async move {
            self.worker().check_protects(&protection)?;
            if self.worker().protects_results() {
                self.send(SessionRequest::Protect(protection), 0).await?;
            }
            Ok(())
        })
    }

    fn outdate(&mut self, rival: Rival) -> BoxFuture<'_, Result<(), Problem>> {
        Box::pin(async move {
            if self.worker().protects_results() {
                self.send(SessionRequest::RenewOlderThan(rival.age), 0).await?;
            }
            Ok(())
        })
    }

    fn sync(&mut self) -> BoxFuture<'_, Result<Synced, Problem>> {
        Box::pin(self.synced(SessionRequest::Sync))
    }

    fn finish(&mut self, has_succeeded: bool) -> BoxFuture<'_, Result<Synced, Problem>> {
        Box::pin(self.synced(SessionRequest::Finish { has_succeeded }))
    }
}

/// Asks a worker to delete the hidden files of `subject`. Tries the worker `known` first, if there is one.
///
/// This is best effort. It returns silently if no worker sees the marker directory, because that directory may have been
/// deleted already.
pub(in crate::routes) async fn clean(cluster: &Cluster, subject: &Subject, mut known: Option<FoundWorker>) {
    let mut failed = Vec::new();
    while failed.len() < CLEANUP_TRIES {
        let worker = match known.take() {
            Some(found) => Worker::new(cluster, subject, found),
            None => Worker::find(cluster, subject, &failed).await,
        };
        let Ok(worker) = worker else { return };

        let request = Request::Clean { removes_marker: !subject.is_scheduled };
        let Err(problem) = worker.call(request, 0).await else { return };

        let batch = subject.specs[0].group_name();
        tracing::warn!(batch, %problem, "cannot delete the hidden files of a batch");
        failed.push(worker.found.name);
    }
}
