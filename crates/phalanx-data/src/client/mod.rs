//! The client API for a set's objects: writes go to all replicas in parallel, and reads use a quorum.

mod error;
mod listing;
mod lookup;
mod near;
mod page;
mod quorum;
mod reading;
mod sending;
mod source;
mod streaming;
mod survey;
mod together;
mod worker_clocks;
mod writing;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

pub use error::{DataError, Refusal};
pub use listing::{Listing, ObjectInfo};
pub use near::{Whereabouts, object_of};
pub use reading::Reading;
pub use sending::DataProgress;
pub(crate) use survey::{Replica, ShardView, Surveyor};
pub use writing::Kept;

use crate::cluster::{Cluster, KnownSet};
use crate::name::{ObjectName, SetName};
use crate::part::{Part, PartOf};
use crate::places::Orders;
use together::Together;
use worker_clocks::WorkerClocks;

/// How long to wait for a new set's shards to be assigned to workers.
const PLACES_WITHIN: Duration = Duration::from_secs(10);

/// How long to wait for an unknown set to appear in the metadata.
const KNOWN_WITHIN: Duration = Duration::from_millis(500);

/// The interval at which the metadata is polled while waiting for a set or its placement.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// A client for the objects of one set. Cheap to clone; creating or dropping it has no effect on the cluster.
///
/// A write is acknowledged once two workers have it on disk. Of two writes to the same name, the later one
/// wins on every replica. There are no locks or conditional writes: use a database if you need them.
#[derive(Clone)]
pub struct DataSet {
    cluster: Arc<dyn Cluster>,
    set: SetName,
    tell: Option<sending::Tell>,
    together: Together,
    clocks: WorkerClocks,
}

impl DataSet {
    /// Creates a client for the named set, without checking that the set exists.
    #[must_use]
    pub fn new(cluster: Arc<dyn Cluster>, set: SetName) -> Self {
        Self { cluster, set, tell: None, together: Together::default(), clocks: WorkerClocks::default() }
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
    pub fn on_progress(self, tell: impl Fn(DataProgress) + Send + Sync + 'static) -> Self {
        Self { tell: Some(Arc::new(tell)), ..self }
    }

    /// Fetches the set's metadata. Retries briefly, since a newly created set may not have reached the
    /// queried control node yet.
    pub(crate) async fn known(&self) -> Result<Arc<KnownSet>, DataError> {
        let begun = Instant::now();
        loop {
            let known = self.cluster.set(&self.set).await;
            let known = known.map_err(|why| DataError::NotKnown { set: self.set.clone(), why })?;
            match known.filter(|known| !known.policy.is_removed) {
                Some(known) => return Ok(known),
                None if begun.elapsed() > KNOWN_WITHIN => return Err(DataError::NoSet(self.set.clone())),
                None => sleep(LOOK_INTERVAL).await,
            }
        }
    }

    /// Returns the set's metadata, and the shard of an object with its configuration. Waits until that shard
    /// has workers.
    async fn place(&self, name: &ObjectName) -> Result<(Arc<KnownSet>, PartOf, Orders), DataError> {
        let of = PartOf::holding(&self.set, name);
        let known = self.placed(&[of.part]).await?;
        let orders = known.orders(of.part);
        Ok((known, of, orders))
    }

    /// Returns the set's metadata once all the given shards are assigned to workers.
    async fn placed(&self, parts: &[Part]) -> Result<Arc<KnownSet>, DataError> {
        let begun = Instant::now();
        loop {
            let known = self.known().await?;
            let orders = |part: Part| known.parts.get(usize::from(part.number()));
            if parts.iter().all(|part| orders(*part).is_some_and(|orders| !orders.places.present.is_empty()))
            {
                return Ok(known);
            }
            if begun.elapsed() > PLACES_WITHIN {
                let waited_s = begun.elapsed().as_secs();
                return Err(DataError::NoPlaces { set: self.set.clone(), waited_s });
            }
            sleep(LOOK_INTERVAL).await;
        }
    }
}
