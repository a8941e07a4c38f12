//! Samples the workers' clocks, so that a writer with a slow clock does not write objects that expire
//! immediately.

use std::future::ready;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use phalanx_base::NodeId;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::DataSet;
use super::quorum::gather;
use crate::cluster::NoAnswer;
use crate::replica_set::Orders;
use crate::shard::{Part, PartOf};

/// How long a sample of the workers' clocks is reused.
const SAMPLE_LIFETIME: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
struct Sample {
    taken: Instant,
    /// The time according to the workers' clocks, in milliseconds since the Unix epoch. `None` if too few
    /// replicas answered.
    workers_ms: Option<u64>,
}

/// A cache of the time that the workers' clocks last reported, with one sample per shard. Concurrent writers
/// share one request for a new sample. Clones share the cache.
#[derive(Clone, Default)]
pub(super) struct WorkerClocks(Arc<OnceLock<Vec<Mutex<Option<Sample>>>>>);

impl DataSet {
    /// Returns a time that the clocks of at least `needed` replicas have reached, in Unix milliseconds. A
    /// single clock that is ahead therefore does not affect the result. Returns `None` if too few replicas
    /// answer.
    pub(super) async fn workers_ms(
        &self,
        shard_id: &PartOf,
        shard_config: &Orders,
        needed: usize,
    ) -> Option<u64> {
        let begun = Instant::now();
        let samples = self.clocks.0.get_or_init(|| Part::all().map(|_| Mutex::default()).collect());
        let mut last = samples.get(usize::from(shard_id.part.number()))?.lock().await;
        let is_current = |sample: &Sample| match sample.workers_ms {
            Some(_) => sample.taken.elapsed() < SAMPLE_LIFETIME,
            None => sample.taken > begun,
        };
        if let Some(sample) = last.filter(is_current) {
            let elapsed_ms = u64::try_from(sample.taken.elapsed().as_millis()).unwrap_or_default();
            return sample.workers_ms.map(|ms| ms.saturating_add(elapsed_ms));
        }
        // A worker older than 0.1.13 reports no time. It rejects an expired write by its own clock.
        let request = |worker: NodeId| async move {
            Ok::<_, NoAnswer>(self.probe(&worker, shard_id).await?.map_or(0, |found| found.entry.stamp.ms))
        };
        let present = shard_config.places.present.iter().cloned().collect();
        let times =
            gather(present, request, |replies| replies.answers.len() >= needed, ready(())).await.answers;
        let workers_ms = times.values().copied().min().filter(|_| times.len() >= needed);
        *last = Some(Sample { taken: Instant::now(), workers_ms });
        workers_ms
    }
}
