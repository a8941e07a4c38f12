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
use super::notice::{Notice, NoticeBoard};
use super::spawn::NodeSpawn;
use super::store::{Store, StoreError};
use backlog::Backlog;

/// The handle through which a running node makes all writes to its store. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Storing(Arc<Inner>);

struct Inner {
    store: Arc<dyn Store>,
    spawn: Arc<NodeSpawn>,
    wall_clock: Arc<dyn WallClock>,
    notices: NoticeBoard,
    backlog: Mutex<Backlog>,
    /// Signalled when every pending value has been written or has failed.
    rests: watch::Sender<()>,
    /// The number of failed writes.
    errors: AtomicU64,
}

impl Storing {
    pub(crate) fn new(environment: &Environment, spawn: Arc<NodeSpawn>, notices: NoticeBoard) -> Self {
        Self(Arc::new(Inner {
            store: environment.store.clone(),
            spawn,
            wall_clock: environment.wall_clock.clone(),
            notices,
            backlog: Mutex::default(),
            rests: watch::Sender::new(()),
            errors: AtomicU64::new(0),
        }))
    }

    fn backlog(&self) -> MutexGuard<'_, Backlog> {
        self.0.backlog.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a value for writing, replacing any pending value with the same name. A stopping node waits for
    /// the first attempt.
    pub(crate) fn keep(&self, name: &'static str, value: impl Into<Bytes>) {
        let begins = self.backlog().put(name, value.into());
        self.write_if(begins);
    }

    /// Queues a value like [`put`](Self::put). The future resolves to whether this value, or a later one with
    /// the same name, reached the store.
    pub(crate) fn keep_confirmed(&self, name: &'static str, value: Bytes) -> BoxFuture<'static, bool> {
        let (storing, errors) = (self.clone(), self.errors());
        self.keep(name, value);
        Box::pin(async move {
            loop {
                storing.attempted().await;
                // If no write has failed, only a later value can be waiting.
                let is_stored = !storing.is_behind(name);
                if is_stored || storing.errors() != errors {
                    return is_stored;
                }
            }
        })
    }

    /// Returns the number of failed writes since the node started.
    pub(crate) fn errors(&self) -> u64 {
        self.0.errors.load(Ordering::Relaxed)
    }

    /// Waits until every pending value has been written or has failed.
    pub(crate) async fn attempted(&self) {
        let mut rests = self.0.rests.subscribe();
        while self.backlog().is_writing() {
            // Cannot fail, because `self` owns the sender.
            let _ = rests.changed().await;
        }
    }

    /// Returns whether the latest value for `name` has not been stored yet.
    pub(crate) fn is_behind(&self, name: &str) -> bool {
        self.backlog().names().contains(&name)
    }

    /// Retries failed writes one last time before the node stops.
    pub(crate) async fn finish(&self) {
        let begins = self.backlog().retry();
        self.write_if(begins);
        self.attempted().await;
        let left = self.backlog().names();
        if !left.is_empty() {
            tracing::error!(?left, "the node is stopping, but its last changes could not be stored");
        }
    }

    fn write_if(&self, begins: bool) {
        if begins {
            let storing = self.clone();
            self.0.spawn.spawn_write(move || storing.write());
        }
    }

    /// Tries to write every pending value, including those queued in the meantime.
    fn write(&self) {
        let mut last_error = None;
        loop {
            // Not in the `if let`, which would hold the lock during the disk write.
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
            self.tell(last_error.take());
            if self.backlog().end() {
                break;
            }
        }
        self.0.rests.send_replace(());
        self.retry_later();
    }

    fn retry_later(&self) {
        let Some(pause) = self.backlog().begin_pause() else { return };
        let storing = self.clone();
        self.0.spawn.spawn(Box::pin(async move {
            sleep(pause).await;
            let begins = storing.backlog().retry();
            storing.write_if(begins);
        }));
    }

    /// Raises or clears the `StoreBehind` notice. Logs once per outage, not once per retry.
    fn tell(&self, error: Option<StoreError>) {
        let (is_behind, notices) = (self.backlog().is_behind(), &self.0.notices);
        if !is_behind {
            if notices.take_down(|notice| matches!(notice, Notice::StoreBehind { .. })) {
                tracing::info!("the store works again: all changes are stored");
            }
            return;
        }
        let Some(error) = error else { return };
        let told = notices.read().borrow().iter().find_map(Notice::store_behind_since);
        let since_unix_ms = told.unwrap_or_else(|| self.0.wall_clock.unix_ms());
        let notice = Notice::StoreBehind { since_unix_ms, reason: error.to_string() };
        if told.is_none() {
            tracing::warn!("{notice}");
        }
        notices.put_up(notice);
    }
}

/// Writes a value. A panic in the store counts as a failed write, and is retried like one.
fn write(store: &dyn Store, name: &str, value: &[u8]) -> Result<(), StoreError> {
    let caught = catch_unwind(AssertUnwindSafe(|| store.write(name, value)));
    caught.unwrap_or_else(|_| Err(StoreError("the store implementation panicked".into())))
}
