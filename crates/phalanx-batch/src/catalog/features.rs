//! Finds the features of batches that were stored without a record of their use: by a node before 0.1.16, or by restoring
//! a snapshot of one.

use std::time::Duration;

use phalanx_base::release::Feature;
use tokio::time::sleep;

use super::Catalog;
use super::layout::{Root, batch_of, decode};

/// The least interval between two searches, each of which visits every batch.
const PACE: Duration = Duration::from_secs(10);

/// Returns the newest feature of the batch that an entry of the cluster state defines, if this version can decode it.
#[must_use]
pub fn stored_batch_feature(key: &str, value: &[u8]) -> Option<Feature> {
    let (_, true) = batch_of(key)? else { return None };
    decode::<Root>(value).ok()?.spec.newest_feature()
}

impl Catalog {
    /// Records the use of the stored batches' features as soon as all members have them, until the node stops.
    pub(super) async fn record_features(self) {
        let mut contents = self.0.cache.contents.clone();
        loop {
            let newest = {
                let contents = contents.borrow_and_update();
                let features = contents.batches.values().filter_map(|it| it.root.spec.newest_feature());
                features.max_by_key(Feature::since)
            };

            let is_recorded = match &newest {
                Some(feature) => {
                    self.0.releases.check(feature).is_ok() && self.0.releases.enable(feature).await.is_ok()
                }
                None => true,
            };

            // The first search that finds batches must not wait, because they are loaded after the node has started.
            if !contents.borrow().batches.is_empty() {
                sleep(PACE).await;
            }

            if is_recorded && contents.changed().await.is_err() {
                return;
            }
        }
    }
}
