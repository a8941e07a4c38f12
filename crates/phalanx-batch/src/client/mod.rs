//! The typed client of a [`Backend`], which repeats requests while the cluster is unavailable.
//!
//! Every front end uses this retry policy, the [`Writer`] and the [`ResultReader`].

mod batch;
mod builder;
mod chunks;
mod item;
mod link;
mod pipeline;
mod push_keys;
mod queue;
mod quotas;
mod reader;
mod requests;
mod results;
mod schedules;
mod settings;
mod summary;
mod watch;
mod writer;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use phalanx_base::{Entropy, Spawn};
use phalanx_jobs::JobClass;
use phalanx_jobs::items::{BatchId, ChunkStore};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use crate::model::Status;
use crate::model::backend::{Backend, Request, Response};
use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::storage::{CacheUsage, StorageRequest, StorageResponse};
pub use batch::{Batch, BatchProgress};
pub use builder::BatchBuilder;
pub use chunks::Chunks;
pub use item::{BatchItem, ItemState, PushItem};
pub use pipeline::{Pipeline, PipelineBuilder, PipelineStep};
pub use reader::{ResultPage, ResultReader, ResultSink, Until, read_results};
pub use requests::{ALL_ITEMS, CLEANUP_TIMEOUT, TAIL_BYTES};
pub use results::{BatchResults, ItemError};
pub use schedules::Schedules;
pub use settings::BatchSettings;
pub use summary::BatchSummary;
pub use writer::{Addition, Writer, Written};

/// How long the first request of an operation is repeated. It outlasts a failover.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a transfer, a wait or the rest of a submission survives an outage. It outlasts a restart of the whole cluster.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(300);

/// The first and the longest backoff.
const BACKOFF: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(1)];

/// A handle to the batches of a cluster. Cheap to clone. Its futures run on any executor.
///
/// A batch is a list of tasks, called *items*, that the cluster stores and runs whether or not its submitter stays
/// alive. An item may run more than once, and exactly one result is recorded for it.
///
/// While no control node or no quorum is reachable, a call retries for 30 seconds. A wait, a transfer and a submission
/// that has begun retry for five minutes. The call then fails with [`BatchErrorKind::Unavailable`], which does not affect the batch.
///
/// # Examples
///
/// ```
/// # use phalanx_batch::{BatchError, Batches};
/// # use phalanx_jobs::job_class;
/// job_class! { struct Square = "square", version 1 { task: u64 => u64 } }
///
/// # async fn example(batches: Batches) -> Result<(), BatchError> {
/// batches.batch::<Square>(0..1_000_000).name("squares").retries(2).submit().await?;
///
/// // Later, and in any process:
/// let mut results = batches.attach::<Square>("squares").await?.results();
/// while let Some(result) = results.next().await {
///     let (index, output) = result?;
///     println!("item {index}: {output:?}");
/// }
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Batches {
    backend: Arc<dyn Backend>,
    entropy: Arc<dyn Entropy>,
    spawn: Arc<dyn Spawn>,
    retry_timeout: Duration,
}

impl Batches {
    #[doc(hidden)]
    pub fn new(backend: Arc<dyn Backend>, entropy: Arc<dyn Entropy>, spawn: Arc<dyn Spawn>) -> Self {
        Self { backend, entropy, spawn, retry_timeout: RETRY_TIMEOUT }
    }

    /// Returns a handle for requests that continue earlier work, and therefore outlast an outage of five minutes.
    #[doc(hidden)]
    #[must_use]
    pub fn persistent(&self) -> Self {
        Self { retry_timeout: OUTAGE_TIMEOUT, ..self.clone() }
    }

    /// Returns a builder for a batch that runs each of `items` as a task of class `C`.
    ///
    /// The items are taken from the iterator and sent a page at a time. Each may have 128 KiB when serialized.
    pub fn batch<'a, C: JobClass>(
        &self,
        items: impl IntoIterator<Item = C::Task, IntoIter: Send + 'a>,
    ) -> BatchBuilder<'a, C> {
        BatchBuilder::new(
            self.clone(),
            builder::encode_tasks::<C>(items.into_iter(), builder::encode_task::<C>),
        )
    }

    /// Returns the batch with this name, which any process may have submitted.
    ///
    /// # Errors
    /// Returns [`BatchErrorKind::NotFound`] if there is no such batch, and [`BatchErrorKind::Invalid`] if it has
    /// another class or class version than `C`.
    pub async fn attach<C: JobClass>(&self, name: &str) -> Result<Batch<C>, BatchError> {
        self.batch_of(&self.find(name).await?)
    }

    fn batch_of<C: JobClass>(&self, status: &Status) -> Result<Batch<C>, BatchError> {
        let name = &status.spec.name;
        if let Some(step) = status.steps.first() {
            let step = &step.spec.name;
            return Err(BatchError::invalid(format!("{name} is a pipeline; attach a step, such as {step}")));
        }
        let class = &status.spec.class;
        if class.name != C::NAME || class.version != C::VERSION {
            return Err(BatchError::invalid(format!(
                "batch {name} has the class {} version {}, not {} version {}; a new version needs a batch with another name",
                class.name,
                class.version,
                C::NAME,
                C::VERSION
            )));
        }
        Ok(Batch::new(self.clone(), status.id, name.clone()))
    }

    /// Returns the size of the caller's [result cache](BatchBuilder::cache), or that of every user's.
    ///
    /// # Errors
    /// Returns [`BatchErrorKind::Denied`] for `all_users` unless the caller is an admin.
    pub async fn cache_usage(&self, all_users: bool) -> Result<Vec<CacheUsage>, BatchError> {
        self.cache(all_users, false).await
    }

    /// Removes the results that [`cache_usage`](Self::cache_usage) counts, and returns their size. Batches keep their own.
    ///
    /// # Errors
    /// Returns [`BatchErrorKind::Denied`] for `all_users` unless the caller is an admin.
    pub async fn clear_cache(&self, all_users: bool) -> Result<Vec<CacheUsage>, BatchError> {
        self.cache(all_users, true).await
    }

    async fn cache(&self, is_for_all: bool, clears: bool) -> Result<Vec<CacheUsage>, BatchError> {
        match self.storage(StorageRequest::Cache { is_for_all, clears }).await? {
            Some(StorageResponse::Cache(users)) => Ok(users),
            _ => Err(unexpected()),
        }
    }

    /// Sends a request, and repeats it while the cluster is unavailable.
    #[doc(hidden)]
    pub async fn call(&self, request: Request) -> Result<Response, BatchError> {
        self.repeat(request, self.retry_timeout).await
    }

    /// Returns the chunks of a batch.
    #[doc(hidden)]
    #[must_use]
    pub fn chunks(&self, id: BatchId) -> Arc<dyn ChunkStore> {
        Arc::new(Chunks::new(self, id, |_| ()))
    }

    /// Wraps the chunks of a batch, so that those which its owner has stored before are not sent again.
    #[doc(hidden)]
    #[must_use]
    pub fn linked(&self, id: BatchId, store: Arc<dyn ChunkStore>) -> Arc<dyn ChunkStore> {
        Arc::new(link::Linker { batches: self.clone(), id, store, queue: Arc::default() })
    }

    /// Starts to connect for the transfer of chunks.
    #[doc(hidden)]
    pub fn prepare_transfers(&self) {
        self.backend.prepare_transfers();
    }

    async fn repeat(&self, request: Request, limit: Duration) -> Result<Response, BatchError> {
        let mut deadline = None;
        let mut backoff = BACKOFF[0];
        loop {
            let error = match self.backend.call(request.clone()).await {
                Err(error) if error.kind() == BatchErrorKind::Unavailable => error,
                response => return response,
            };

            let now = Instant::now();
            if now >= *deadline.get_or_insert(now + limit) || !self.sleep(backoff).await {
                return Err(error);
            }
            backoff = BACKOFF[1].min(2 * backoff);
        }
    }

    /// Sleeps on the spawner's executor. Returns false if that has stopped.
    async fn sleep(&self, time: Duration) -> bool {
        let (elapsed, timer) = oneshot::channel();
        self.spawn.spawn(Box::pin(async move {
            sleep(time).await;
            let _ = elapsed.send(());
        }));
        timer.await.is_ok()
    }
}

impl fmt::Debug for Batches {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Batches").finish_non_exhaustive()
    }
}

fn unexpected() -> BatchError {
    BatchError::invalid("the control node sent an unexpected response; use the same version on both sides")
}
