//! The interface between a worker's batch runner and the class that runs the items.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use phalanx_base::Resources;

use super::{AttemptFiles, BatchId, ChunkStore, Content, Item, ItemEnd, ItemWarning, Keeping};
use crate::secrets::SecretValues;

/// Runs the batch items of one job class. Its futures run on the threads for user code.
pub trait Launcher: Send + Sync {
    /// Returns why this worker would refuse every item of a batch with this template. Must not block for long.
    ///
    /// # Errors
    /// Returns a message that says what to change.
    fn check(&self, template: &Bytes) -> Result<(), String>;

    /// Returns the limit on concurrent items of all batches, if the class has one.
    fn items_max(&self) -> Option<usize>;

    /// Returns whether the launcher passes [`ItemRun::secrets`] on. Otherwise the worker refuses a batch that has any.
    fn takes_secrets(&self) -> bool {
        false
    }

    /// Returns the size and the hash of each file above 1 MiB that the worker has cached for a user. Must not block.
    fn cached(&self, _owner: &str) -> Vec<(u64, super::ChunkHash)> {
        Vec::new()
    }

    /// Returns whether attempts read their input files from [`ItemRun::store`], so that the runner may fetch them early.
    fn fetches_inputs(&self) -> bool {
        false
    }

    /// Checks that batches may save their files in `directory`, which is a real path. Returns the user who writes them,
    /// unless that is the worker's own. Must not block for long.
    ///
    /// # Errors
    /// Returns a message that says what to change.
    fn check_output_directory(&self, _directory: &Path) -> Result<Option<UnixUser>, String> {
        Err("only processes can write their files in place".to_owned())
    }

    /// Runs one attempt. Dropping the future kills it.
    fn run(self: Arc<Self>, run: ItemRun) -> BoxFuture<'static, ItemEnd>;

    /// Checks the pooled processes of a batch that has no more items, and returns a reason to doubt their results.
    fn check_pool(&self, _batch: BatchId) -> BoxFuture<'static, Option<ItemWarning>> {
        Box::pin(async { None })
    }

    /// Frees what the launcher keeps for a batch, such as pooled processes and cached uploads. Must not block.
    fn release(&self, batch: BatchId);
}

/// The user as whom a worker runs items.
#[derive(Debug, Clone)]
pub struct UnixUser {
    /// The user's ID.
    pub user: u32,
    /// The ID of the primary group.
    pub group: u32,
    /// The IDs of the supplementary groups.
    pub groups: Vec<u32>,
}

/// The work that an attempt has left after its program has succeeded.
#[derive(Debug, Clone, Copy)]
pub struct Remainder {
    /// The size of the outputs to store.
    pub bytes: u64,
    /// The limit on such attempts for each running program.
    pub depth_max: usize,
}

/// Lets the runner give an attempt's resources to the next item.
pub type OnExit = Arc<dyn Fn(Remainder) + Send + Sync>;

/// One attempt of an item.
#[derive(Clone)]
pub struct ItemRun {
    /// The item's batch.
    pub batch: BatchId,
    /// The user who submitted the batch.
    pub owner: String,
    /// The batch's template: an encoded [`Command`](super::Command), or nothing for a class in Rust.
    pub template: Bytes,
    /// The item's position in the batch, counted from 0. Users see numbers that count from 1.
    pub index: u64,
    /// The item's input.
    pub item: Item,
    /// The files for [`Piece::Inputs`](super::Piece::Inputs): encoded [`NamedFile`](super::NamedFile)s, each after its
    /// length as a little-endian `u32`. A path that ends with `/` is a directory. The length also covers the file's
    /// [age](super::ages), which follows it unless a control node of 0.1.13 wrote the list.
    pub inputs: Option<Content>,
    /// The trees that replace [`Command::uploads`](super::Command::uploads), if the batch has any.
    pub uploads: Option<super::Uploads>,
    /// The number of this attempt, counted from 1.
    pub attempt: u32,
    /// The tick of the schedule that has started the batch, if its items are calls of a handler.
    pub tick: Option<SystemTime>,
    /// The time limit, which the launcher enforces so that it can keep the output. Transfers of files do not count.
    pub timeout: Option<Duration>,
    /// The resources that are reserved for the attempt.
    pub needs: Arc<Resources>,
    /// The environment variables that name the reserved devices.
    pub devices: Vec<(String, String)>,
    /// The names of the item's input files and result.
    pub layout: super::ItemLayout,
    /// The parts of the worker's context that the item inherits.
    pub inheritance: super::Inheritance,
    /// Whether the thread pools of the item's program are limited to the cores that it needs.
    pub limits_threads: bool,
    /// Whether large outputs stay in the worker's cache, where they would outlive a short retention.
    pub caches_outputs: bool,
    /// Whether enough items of the batch are queued that another one will follow this one at once.
    pub is_followed: bool,
    /// The runner's runtime. An attempt that waits for a pipe which is registered there resumes without a change of
    /// threads, which would cost a large part of a short item.
    #[cfg(feature = "tokio")]
    pub reactor: tokio::runtime::Handle,
    /// The request to stop the attempt, which then has no result.
    #[cfg(feature = "tokio")]
    pub stop: super::StopSignal,
    /// The destination of a handler's events.
    #[cfg(feature = "tokio")]
    pub events: super::EventSink,
    /// `None` if no item could use this attempt's resources before the attempt has ended.
    pub on_exit: Option<OnExit>,
    /// The place where the launcher publishes the attempt's output and usage.
    pub probe: super::Probe,
    /// The batch's secrets.
    pub secrets: Arc<SecretValues>,
    /// The batch's chunks. Its calls wait for as long as the scheduler is unreachable.
    pub store: Arc<dyn ChunkStore>,
    /// The files that bypass those chunks, if the batch has any.
    pub files: Option<Arc<dyn AttemptFiles>>,
}

phalanx_base::opaque_debug!(ItemRun);

impl ItemRun {
    /// Returns how the attempt's outputs are kept.
    #[must_use]
    pub fn keeping(&self) -> Keeping {
        self.files.as_ref().map_or(Keeping::Chunks, |files| files.keeping())
    }

    /// Returns the attempt's files, if they keep outputs in this way.
    #[must_use]
    pub fn keeper(&self, keeping: Keeping) -> Option<Arc<dyn AttemptFiles>> {
        self.files.as_ref().filter(|files| files.keeping() == keeping).cloned()
    }
}
