//! The requests of items for inputs that their clients have kept. They wait on the scheduler's node until the client
//! fetches them. Workers repeat them, so any of them may be dropped.

use std::collections::VecDeque;
use std::time::Duration;

use phalanx_base::NodeId;
use phalanx_jobs::items::{BatchId, InputRequest};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::model::error::BatchError;

/// The number of waiting requests of all batches, beyond which the oldest is dropped.
const REQUESTS_MAX: usize = 1_024;

/// A client counts as absent once a request has waited this long.
const ABSENT_AFTER: Duration = Duration::from_secs(10);

/// The waiting requests, oldest first, with the time since which their client has fetched none. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct InputRequests(watch::Sender<VecDeque<(BatchId, NodeId, InputRequest, Instant)>>);

impl InputRequests {
    /// Returns whether the batch's client is present.
    pub(super) fn add(&self, batch: BatchId, worker: NodeId, request: InputRequest) -> bool {
        let mut since = Instant::now();
        self.0.send_modify(|waiting| {
            since = waiting.iter().find(|it| it.0 == batch).map_or(since, |it| it.3);
            if since.elapsed() >= ABSENT_AFTER {
                // These attempts give up, so a returning client need not answer them.
                waiting.retain(|it| it.0 != batch);
            }
            waiting.retain(|it| (it.0, &it.1, it.2.index) != (batch, &worker, request.index));
            if waiting.len() >= REQUESTS_MAX {
                waiting.pop_front();
            }
            waiting.push_back((batch, worker, request, since));
        });
        since.elapsed() < ABSENT_AFTER
    }

    /// Removes and returns the requests of a batch as soon as it has any, or none after `wait`.
    pub(crate) async fn take(&self, batch: BatchId, wait: Duration) -> Vec<(NodeId, InputRequest)> {
        let (mut changes, mut taken) = (self.0.subscribe(), Vec::new());
        drop(timeout(wait, changes.wait_for(|waiting| waiting.iter().any(|it| it.0 == batch))).await);
        self.0.send_if_modified(|waiting| {
            taken.extend(waiting.iter().filter(|it| it.0 == batch).map(|it| (it.1.clone(), it.2)));
            waiting.retain(|it| it.0 != batch);
            false
        });
        taken
    }
}

pub(super) fn not_an_item() -> BatchError {
    BatchError::invalid("only an item on a worker can request its input")
}
