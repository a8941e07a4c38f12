//! Writes a node's values to its store in the background, and retries after failures such as a full disk.
//!
//! `backlog` decides what to write next and when. This module does the I/O.

mod backlog;
#[cfg(test)]
mod tests;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use phalanx_base::Spawn;
use tokio::sync::watch;
use tokio::time::sleep;

use super::environment::{Environment, WallClock};
use super::notice::{Notice, NoticeRegistry};
use super::spawn::NodeSpawn;
use super::store::{Store, StoreError};
use backlog::Backlog;

/// The handle through which a running node makes all writes to its store. Cheap to clone.
#[derive(Clone)]
pub struct StoreWriter(Arc<Inner>);

phalanx_base::opaque_debug!(StoreWriter);

struct Inner {
    store: Arc<dyn Store>,
    spawn: Arc<NodeSpawn>,
    wall_clock: Arc<dyn WallClock>,
    notices: NoticeRegistry,
    backlog: Mutex<Backlog>,
    /// Signalled when every pending value has been written or has failed.
    idle: watch::Sender<()>,
    /// The number of failed writes.
    errors: AtomicU64,
}

impl StoreWriter {
    pub(crate) fn new(environment: &Environment, spawn: Arc<NodeSpawn>, notices: NoticeRegistry) -> Self {
        Self(Arc::new(Inner {
            store: environment.store.clone(),
            spawn,
            wall_clock: environment.wall_clock.clone(),
            notices,
            backlog: Mutex::default(),
            idle: watch::Sender::new(()),
            errors: AtomicU64::new(0),
        }))
    }

    fn backlog(&self) -> MutexGuard<'_, Backlog> {
        self.0.backlog.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a value for writing, replacing any pending value with the same name. A stopping node waits for
    /// the first attempt.
    pub fn put(&self, name: &'static str, value: impl Into<Bytes>) {
        let should_start = self.backlog().put(name, value.into());
        self.write_if(should_start);
    }

    /// Queues a value like [`put`](Self::put). The future resolves to whether this value, or a later one with
    /// the same name, reached the store.
    pub(crate) fn put_confirmed(&self, name: &'static str, value: Bytes) -> BoxFuture<'static, bool> {
        let (writer, errors) = (self.clone(), self.errors());
        self.put(name, value);
        Box::pin(async move {
            loop {
                writer.wait_idle().await;
                // If the name is still pending although no write has failed, a later value was queued for it,
                // so keep waiting.
                let is_stored = !writer.is_behind(name);
                if is_stored || writer.errors() != errors {
                    return is_stored;
                }
            }
        })
    }

    /// Returns whether a write has failed, and no retry has succeeded yet.
    #[must_use]
    pub fn is_failing(&self) -> bool {
        self.errors() > 0 && self.0.notices.read().borrow().iter().any(|it| it.store_behind_since().is_some())
    }

    /// Returns the number of failed writes since the node started.
    pub(crate) fn errors(&self) -> u64 {
        self.0.errors.load(Ordering::Relaxed)
    }

    /// Waits until every pending value has been written or has failed.
    pub(crate) async fn wait_idle(&self) {
        let mut idle = self.0.idle.subscribe();
        while self.backlog().is_writing() {
            // Cannot fail, because `self` owns the sender.
            let _ = idle.changed().await;
        }
    }

    /// Returns whether the latest value for `name` has not been stored yet.
    pub(crate) fn is_behind(&self, name: &str) -> bool {
        self.backlog().names().contains(&name)
    }

    /// Retries failed writes one last time before the node stops.
    pub(crate) async fn finish(&self) {
        let should_start = self.backlog().retry();
        self.write_if(should_start);
        self.wait_idle().await;
        let left = self.backlog().names();
        if !left.is_empty() {
            tracing::error!(?left, "the node is stopping, but its last changes could not be stored");
        }
    }

    fn write_if(&self, should_start: bool) {
        if should_start {
            let writer = self.clone();
            self.0.spawn.spawn_write(move || writer.write());
        }
    }

    /// Tries to write every pending value, including those queued in the meantime.
    fn write(&self) {
        let mut last_error = None;
        loop {
            // Take the value outside the `if let`, which would hold the lock during the disk write.
            let next = self.backlog().take();
            if let Some((name, value)) = next {
                let written = write(self.0.store.as_ref(), name, &value);
                self.backlog().handle_written(name, written.is_ok());
                self.0.errors.fetch_add(written.is_err().into(), Ordering::Relaxed);
                last_error = written.err().or(last_error);
                continue;
            }
            // Report before clearing the writing flag, so that this cannot overwrite the next writer's
            // report.
            self.update_notice(last_error.take());
            if self.backlog().end() {
                break;
            }
        }
        self.0.idle.send_replace(());
        self.retry_later();
    }

    fn retry_later(&self) {
        let Some(backoff) = self.backlog().begin_backoff() else { return };
        let writer = self.clone();
        self.0.spawn.spawn(Box::pin(async move {
            sleep(backoff).await;
            let should_start = writer.backlog().retry();
            writer.write_if(should_start);
        }));
    }

    /// Raises or clears the `StoreBehind` notice. Logs once per outage, not once per retry.
    fn update_notice(&self, error: Option<StoreError>) {
        let (is_behind, notices) = (self.backlog().is_behind(), &self.0.notices);
        if !is_behind {
            if notices.clear(|notice| matches!(notice, Notice::StoreBehind { .. })) {
                tracing::info!("the store works again: all changes are stored");
            }
            return;
        }
        let Some(error) = error else { return };
        let behind_since = notices.read().borrow().iter().find_map(Notice::store_behind_since);
        let since_unix_ms = behind_since.unwrap_or_else(|| self.0.wall_clock.unix_ms());
        let notice = Notice::StoreBehind { since_unix_ms, reason: error.to_string() };
        if behind_since.is_none() {
            tracing::warn!("{notice}");
        }
        notices.set(notice);
    }
}

/// Writes a value. A panic in the store counts as a failed write, and is retried like one.
fn write(store: &dyn Store, name: &str, value: &[u8]) -> Result<(), StoreError> {
    let caught = catch_unwind(AssertUnwindSafe(|| store.write(name, value)));
    caught.unwrap_or_else(|_| Err(StoreError("the store implementation panicked".into())))
}
