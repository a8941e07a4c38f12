//! The client API for a set's objects: writes go to all replicas in parallel, and reads use a quorum.

mod batcher;
mod error;
mod listing;
mod locality;
mod lookup;
mod page;
mod quorum;
mod reader;
mod source;
mod stream_upload;
mod survey;
mod upload;
mod worker_clocks;
mod write;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

pub use error::{DataError, Refusal};
pub use listing::{Listing, ObjectInfo};
pub use locality::{Whereabouts, object_of};
pub use reader::Reading;
pub(crate) use survey::{Replica, ShardView, Surveyor};
pub use upload::DataProgress;
pub use write::Kept;

use crate::cluster::{Cluster, KnownSet};
use crate::name::{ObjectName, SetName};
use crate::replica_set::Orders;
use crate::shard::{Part, PartOf};
use batcher::WriteBatcher;
use worker_clocks::WorkerClocks;

/// How long to wait for a new set's shards to be assigned to workers.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to wait for an unknown set to appear in the metadata.
const METADATA_TIMEOUT: Duration = Duration::from_millis(500);

/// The interval at which the metadata is polled while waiting for a set or its placement.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A client for the objects of one set. Cheap to clone; creating or dropping it has no effect on the cluster.
///
/// A write is acknowledged once two workers have it on disk. Of two writes to the same name, the later one
/// wins on every replica. There are no locks or conditional writes: use a database if you need them.
///
/// # Examples
///
/// ```
/// # async fn example(invoices: phalanx_data::DataSet) -> Result<(), Box<dyn std::error::Error>> {
/// // `invoices` comes from `control.data("invoices")?`.
/// invoices.put("2026/0001.txt", "Total: 42 EUR").await?;
/// assert_eq!(invoices.get("2026/0001.txt").await?, "Total: 42 EUR");
///
/// let mut listing = invoices.list("2026/").await?;
/// while let Some(object) = listing.try_next().await? {
///     println!("{}", object.name);
/// }
///
/// invoices.remove("2026/0001.txt").await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct DataSet {
    cluster: Arc<dyn Cluster>,
    set: SetName,
    progress_callback: Option<upload::ProgressCallback>,
    batcher: WriteBatcher,
    clocks: WorkerClocks,
}

phalanx_base::opaque_debug!(DataSet);

impl DataSet {
    /// Creates a client for the named set, without checking that the set exists.
    #[must_use]
    pub fn new(cluster: Arc<dyn Cluster>, set: SetName) -> Self {
        Self {
            cluster,
            set,
            progress_callback: None,
            batcher: WriteBatcher::default(),
            clocks: WorkerClocks::default(),
        }
    }

    /// Returns the name of the set.
    #[must_use]
    pub fn name(&self) -> &SetName {
        &self.set
    }

    /// Returns the cluster that stores the set.
    pub(crate) fn cluster(&self) -> &Arc<dyn Cluster> {
        &self.cluster
    }

    /// Sets a callback that receives the progress of large uploads and downloads.
    #[must_use]
    pub fn on_progress(self, callback: impl Fn(DataProgress) + Send + Sync + 'static) -> Self {
        Self { progress_callback: Some(Arc::new(callback)), ..self }
    }

    /// Fetches the set's metadata. Retries briefly, since a newly created set may not have reached the
    /// queried control node yet.
    pub(crate) async fn metadata(&self) -> Result<Arc<KnownSet>, DataError> {
        let begun = Instant::now();
        loop {
            let metadata = self.cluster.set(&self.set).await;
            let metadata = metadata.map_err(|why| DataError::NotKnown { set: self.set.clone(), why })?;
            match metadata.filter(|metadata| !metadata.policy.is_removed) {
                Some(metadata) => return Ok(metadata),
                None if begun.elapsed() > METADATA_TIMEOUT => return Err(DataError::NoSet(self.set.clone())),
                None => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Returns the data set's metadata, the shard that holds the named object, and that shard's
    /// configuration. Waits until workers have been assigned to the shard.
    async fn resolve_shard(&self, name: &ObjectName) -> Result<(Arc<KnownSet>, PartOf, Orders), DataError> {
        let shard_id = PartOf::holding(&self.set, name);
        let known = self.wait_for_placement(&[shard_id.part]).await?;
        let shard_config = known.orders(shard_id.part);
        Ok((known, shard_id, shard_config))
    }

    /// Returns the set's metadata once all the given shards are assigned to workers.
    async fn wait_for_placement(&self, shards: &[Part]) -> Result<Arc<KnownSet>, DataError> {
        let begun = Instant::now();
        loop {
            let known = self.metadata().await?;
            let shard_config = |shard: Part| known.parts.get(usize::from(shard.number()));
            if shards.iter().all(|shard| {
                shard_config(*shard).is_some_and(|shard_config| !shard_config.places.present.is_empty())
            }) {
                return Ok(known);
            }
            if begun.elapsed() > PLACEMENT_TIMEOUT {
                let waited_s = begun.elapsed().as_secs();
                return Err(DataError::NoPlaces { set: self.set.clone(), waited_s });
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
