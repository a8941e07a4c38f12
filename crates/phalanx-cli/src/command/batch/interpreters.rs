//! Tracks the workers that keep interpreters for the bridge's executor, and ends those when the executor closes.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use phalanx::NodeId;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_jobs::items::{BatchId, Command};
use tokio::time::timeout;

use super::connection::Connection;
use super::held_items::Python;

/// How long the bridge's exit waits for the workers. One that misses the request applies its idle timeout.
const DISMISSAL_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
struct State {
    /// The token of each batch's `runtime.zip`.
    tokens: SortedMap<BatchId, u128>,
    workers: SortedSet<(NodeId, u128)>,
}

#[derive(Default)]
pub(super) struct Interpreters(Mutex<State>);

impl Interpreters {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn note_batch(&self, batch: BatchId, command: &Command) {
        let runtime = command.uploads.iter().find(|upload| upload.path == "runtime.zip");
        self.state().tokens.extend(runtime.map(|upload| (batch, upload.content.token())));
    }

    pub(super) fn forget_batch(&self, batch: BatchId) {
        self.state().tokens.remove(&batch);
    }

    pub(super) fn note_result(&self, batch: BatchId, worker: &NodeId) {
        let State { tokens, workers } = &mut *self.state();
        workers.extend(tokens.get(&batch).map(|token| (worker.clone(), *token)));
    }

    /// Ends the executor's idle interpreters, which no other executor could use.
    pub(super) async fn dismiss(&self, connection: &Connection) {
        let workers = std::mem::take(&mut self.state().workers);
        let dismiss = async {
            workers.first()?;
            let calls = &connection.cx.after_failover().await.calls().await.ok()?;
            let tasks = workers.iter().map(|(worker, token)| async move {
                calls.worker(worker).start::<Python>(*token).await.ok()?.output().await.ok()
            });
            Some(join_all(tasks).await)
        };
        let _ = timeout(DISMISSAL_TIMEOUT, Box::pin(dismiss)).await;
    }
}
