//! Keeps a cluster state writable that has grown under the larger default quota of an earlier release.
//!
//! The *floor* is the lower bound of the default quota. A node determines it once and persists it, so that a state
//! which has reached its quota gets no larger one from a restart.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use phalanx_base::Spawn;
use phalanx_consensus::internal::{Consensus, DEFAULT_QUOTA};
use tokio::sync::{oneshot, watch};
use tokio::time::sleep;

use crate::runtime::store::quota_floor;
use crate::runtime::stored;
use crate::setup::NodeContext;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the node's floor. At the first start after an upgrade, the earlier default applies until it is known.
pub(super) fn load(
    node: &NodeContext,
    state_path: &Path,
    state: &Consensus,
    had_state: bool,
) -> watch::Receiver<u64> {
    let value = node.environment.store.read(stored::QUOTA_FLOOR).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the lower bound of the state's quota, so it is determined again");
        None
    });
    if let Some(floor) = value.and_then(|value| String::from_utf8(value).ok()?.parse::<u64>().ok()) {
        return watch::channel(floor).1;
    }

    if !had_state {
        node.store_writer.put(stored::QUOTA_FLOOR, "0");
        return watch::channel(0).1;
    }

    let (sender, receiver) = watch::channel(DEFAULT_QUOTA);
    let measuring = measure(state_path.to_owned(), state.clone(), node.spawn.clone());
    let store_writer = node.store_writer.clone();
    node.spawn.spawn(Box::pin(async move {
        if let Some(floor) = measuring.await {
            store_writer.put(stored::QUOTA_FLOOR, floor.to_string());
            sender.send_replace(floor);
        }
    }));
    receiver
}

async fn measure(state_path: PathBuf, state: Consensus, spawn: Arc<dyn Spawn>) -> Option<u64> {
    // The replica may be stale, or may not have applied its log yet.
    while state.catch_up().await.is_err() {
        sleep(RETRY_INTERVAL).await;
    }
    let bytes = state.local_status().bytes;

    let (sender, measured) = oneshot::channel();
    spawn.spawn_brief(Box::new(move || _ = sender.send(quota_floor(&state_path, bytes))));
    measured.await.ok()?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_name_is_stable() {
        assert_eq!(stored::QUOTA_FLOOR, "quota-floor");
    }
}
