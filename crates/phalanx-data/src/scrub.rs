//! Verifies all replicas of a set on demand.

use std::collections::BTreeMap;

use futures_util::{StreamExt, stream};
use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;

use crate::client::DataSet;
use crate::cluster::Cluster;
use crate::maintenance::{Reply, Request, request, verify};
use crate::name::ObjectName;
use crate::shard::{Part, PartOf};

/// The maximum number of workers that verify concurrently. Each one verifies one shard at a time.
const CONCURRENT_WORKERS_MAX: usize = 8;

/// The maximum number of damaged objects that are named per worker.
const NAMES_MAX: usize = 100;

/// The result of verifying one worker's replicas of a set.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Scrubbed {
    /// The number of objects checked.
    pub objects: u64,
    /// The total size of the checked objects in bytes.
    pub bytes: u64,
    /// The number of damaged objects. They are in quarantine until they are repaired.
    pub damaged: u64,
    /// The names of the first damaged objects.
    pub names: Vec<ObjectName>,
    /// The error that stopped the worker from verifying all of its replicas, if any.
    pub error: Option<String>,
}

impl DataSet {
    /// Verifies every replica of every object against its hash. Returns `None` if the set does not exist.
    ///
    /// # Errors
    /// Returns a message if the set's metadata cannot be fetched from a control node.
    #[doc(hidden)]
    pub async fn scrub(&self) -> Result<Option<BTreeMap<NodeId, Scrubbed>>, String> {
        let cluster = self.cluster().as_ref();
        let Some(known) = cluster.set(self.name()).await? else { return Ok(None) };
        let mut shards: SortedMap<NodeId, Vec<PartOf>> = SortedMap::new();
        for (shard, shard_config) in Part::all().zip(&known.parts) {
            for worker in shard_config.places.readers() {
                shards
                    .entry(worker.clone())
                    .or_default()
                    .push(PartOf { set: self.name().clone(), part: shard });
            }
        }
        let scrubs = stream::iter(shards).map(|(worker, shards)| async move {
            let mut scrubbed = Scrubbed::default();
            scrubbed.error = scrub(cluster, &worker, &shards, &mut scrubbed).await.err();
            (worker, scrubbed)
        });
        Ok(Some(scrubs.buffer_unordered(CONCURRENT_WORKERS_MAX).collect().await))
    }
}

async fn scrub(
    cluster: &dyn Cluster,
    worker: &NodeId,
    shards: &[PartOf],
    total: &mut Scrubbed,
) -> Result<(), String> {
    for shard_id in shards {
        let verified = verify(cluster, worker, shard_id).await.map_err(|error| error.to_string())?;
        let verified = verified.ok_or("the worker's version cannot verify replicas: upgrade it")?;
        total.objects = total.objects.saturating_add(verified.objects);
        total.bytes = total.bytes.saturating_add(verified.bytes);
        total.damaged = total.damaged.saturating_add(verified.damaged);
        if verified.damaged > 0
            && let Ok(Some(Reply::Damaged(damaged))) =
                request(cluster, worker, Request::Damaged { of: shard_id.clone() }).await
        {
            total.names.extend(damaged.into_iter().map(|(name, _)| name).take(NAMES_MAX - total.names.len()));
        }
    }
    Ok(())
}
