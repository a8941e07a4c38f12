//! Finds the features of batches that were stored without a record of their use: by a node before 0.1.16, or by restoring
//! a snapshot of one.

use std::time::Duration;

use phalanx_base::release::Feature;
use phalanx_node::internal::FeatureError;
use tokio::time::sleep;

use super::layout::{Root, batch_of, decode};
use super::{Catalog, Stored};
use crate::model::feature;
use crate::model::reruns::Reruns;

/// The least interval between two searches, each of which visits every batch.
const PACE: Duration = Duration::from_secs(10);

/// The delay before a search is repeated whose result could not be recorded yet.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Returns the newest feature of the batch that an entry of the cluster state defines, if this version can decode it.
#[must_use]
pub fn stored_batch_feature(key: &str, value: &[u8]) -> Option<Feature> {
    let (_, true) = batch_of(key)? else { return None };
    decode::<Root>(value).ok()?.spec.newest_feature()
}

impl Catalog {
    /// Records the use of the stored batches' features as soon as that is possible, until the node stops.
    pub(super) async fn record_features(self) {
        let mut contents = self.0.cache.contents.clone();

        // The batches are loaded after the node has started.
        while contents.wait_for(|contents| !contents.batches.is_empty()).await.is_ok() {
            let newest = newest_feature(contents.borrow().batches.values().map(|stored| &**stored));
            let outcome = match &newest {
                Some(feature) => self.0.releases.adopt(feature).await,
                None => Ok(()),
            };

            let is_temporary = matches!(outcome, Err(FeatureError::Joining { .. } | FeatureError::Record(_)));
            sleep(if is_temporary { RETRY_DELAY } else { PACE }).await;
            if outcome.is_ok() && contents.changed().await.is_err() {
                return;
            }
        }
    }
}

fn newest_feature<'a>(batches: impl Iterator<Item = &'a Stored>) -> Option<Feature> {
    let features = batches.flat_map(|stored| {
        let has_reruns = stored.entry.header.reruns != Reruns::default();
        stored.root.spec.newest_feature().into_iter().chain(has_reruns.then_some(feature::RERUNS))
    });
    features.max_by_key(Feature::since)
}
