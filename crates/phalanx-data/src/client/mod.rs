//! The objects of a set, for programs: written to all replicas at once, and read from a quorum of them.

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

/// How long a new set is waited for until it has workers.
const PLACES_WITHIN: Duration = Duration::from_secs(10);

/// How long a set is waited for that is not there.
const KNOWN_WITHIN: Duration = Duration::from_millis(500);

/// How often it is looked for them.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// The objects of one set. Cheap to clone; making and dropping it does nothing.
///
/// A write counts once two workers have it on the disk; of two writes of one name the later one wins, at every copy. There is no lock and
/// no condition: for these take a database.
#[derive(Clone)]
pub struct DataSet {
    cluster: Arc<dyn Cluster>,
    set: SetName,
    tell: Option<sending::Tell>,
    together: Together,
    clocks: WorkerClocks,
}

impl DataSet {
    /// The set of this name, whether it is there or not.
    #[must_use]
    pub fn new(cluster: Arc<dyn Cluster>, set: SetName) -> Self {
        Self { cluster, set, tell: None, together: Together::default(), clocks: WorkerClocks::default() }
    }

    /// Its name.
    #[must_use]
    pub fn name(&self) -> &SetName {
        &self.set
    }

    /// Where it is.
    pub(crate) fn cluster(&self) -> &Arc<dyn Cluster> {
        &self.cluster
    }

    /// The same, and a function that hears how far large objects are.
    #[must_use]
    pub fn on_progress(self, tell: impl Fn(DataProgress) + Send + Sync + 'static) -> Self {
        Self { tell: Some(Arc::new(tell)), ..self }
    }

    /// What is known of the set. One that was made a moment ago may not have come to the control node that is asked.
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

    /// Where an object is, once that is decided.
    async fn place(&self, name: &ObjectName) -> Result<(Arc<KnownSet>, PartOf, Orders), DataError> {
        let of = PartOf::holding(&self.set, name);
        let known = self.placed(&[of.part]).await?;
        let orders = known.orders(of.part);
        Ok((known, of, orders))
    }

    /// What is known of the set, once these shards have workers.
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
