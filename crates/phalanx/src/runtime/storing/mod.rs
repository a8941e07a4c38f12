//! Brings to the store what a node wants stored, and tries again where that fails: a full disk has room again some time.
//!
//! The `backlog` decides what is written next, and when; here it is done.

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

/// The one way in which a running node writes to its store. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Storing(Arc<Inner>);

struct Inner {
    store: Arc<dyn Store>,
    spawn: Arc<NodeSpawn>,
    wall_clock: Arc<dyn WallClock>,
    notices: NoticeBoard,
    backlog: Mutex<Backlog>,
    /// Changes when everything was stored or has failed.
    rests: watch::Sender<()>,
    /// How many writes have failed.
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

    /// Stores a value soon, in the place of what waits under its name. A node that stops waits for the first attempt.
    pub(crate) fn keep(&self, name: &'static str, value: impl Into<Bytes>) {
        let begins = self.backlog().put(name, value.into());
        self.write_if(begins);
    }

    /// As [`keep`](Self::keep). The future reports whether this value, or a later one of its name, has reached the store.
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

    /// How many writes have failed since the start.
    pub(crate) fn errors(&self) -> u64 {
        self.0.errors.load(Ordering::Relaxed)
    }

    /// Waits until everything was stored, or has failed.
    pub(crate) async fn attempted(&self) {
        let mut rests = self.0.rests.subscribe();
        while self.backlog().is_writing() {
            // The sender lives as long as this.
            let _ = rests.changed().await;
        }
    }

    /// Whether the last value of this name is not stored.
    pub(crate) fn is_behind(&self, name: &str) -> bool {
        self.backlog().names().contains(&name)
    }

    /// Tries for the last time what has failed: the node is about to stop.
    pub(crate) async fn finish(&self) {
        let begins = self.backlog().retry();
        self.write_if(begins);
        self.attempted().await;
        let left = self.backlog().names();
        if !left.is_empty() {
            tracing::error!(?left, "the node stops, and its last changes are not stored");
        }
    }

    fn write_if(&self, begins: bool) {
        if begins {
            let storing = self.clone();
            self.0.spawn.spawn_write(move || storing.write());
        }
    }

    /// Tries everything that waits, and what comes meanwhile.
    fn write(&self) {
        let mut last_error = None;
        loop {
            // Not in the condition: it would hold the lock for as long as the disk takes.
            let next = self.backlog().take();
            if let Some((name, value)) = next {
                let written = write(self.0.store.as_ref(), name, &value);
                self.backlog().handle_written(name, written.is_ok());
                self.0.errors.fetch_add(written.is_err().into(), Ordering::Relaxed);
                last_error = written.err().or(last_error);
                continue;
            }
            // Before the end of the writing, so that no other writer tells the contrary meanwhile.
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

    /// Says whether the store is behind: in the log once, however often it is tried.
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

/// Writes a value. A store that panics has failed, and is asked again like any other.
fn write(store: &dyn Store, name: &str, value: &[u8]) -> Result<(), StoreError> {
    let caught = catch_unwind(AssertUnwindSafe(|| store.write(name, value)));
    caught.unwrap_or_else(|_| Err(StoreError("it has panicked".into())))
}
