//! A cached listing from a server, and the watch that keeps it up to date. Both outlive individual lookups: a
//! node repeats its lookup every 30 s for as long as it runs, and a new listing and TLS session each time
//! would burden a server that has many nodes.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::Mutex as AsyncMutex;
use tokio::time::{Instant, sleep_until};

use super::{HttpError, Lines};

/// The maximum lifetime of a watch. It is then restarted, in case the server has disappeared without closing
/// the connection.
const WATCH_TIME_MAX: Duration = Duration::from_secs(300);

/// How long a watch must stay open to count as successful, even if it later ends with an error.
const WATCH_HEALTHY: Duration = Duration::from_secs(10);

/// The last listing from a server, together with the watch that keeps it up to date.
pub(crate) struct WatchCache<T> {
    state: Mutex<CacheState<T>>,
    /// The lock that a caller holds while it fetches a listing.
    list_lock: AsyncMutex<()>,
    /// The current watch, locked by the caller that waits for changes.
    pub(crate) watch: AsyncMutex<Option<Watch>>,
    /// Whether a watch is active. Callers read this flag when they cannot inspect the `watch` field because
    /// it is locked.
    is_watched: AtomicBool,
}

struct CacheState<T> {
    listing: Option<T>,
    list_count: u64,
}

impl<T> Default for WatchCache<T> {
    fn default() -> Self {
        let state = Mutex::new(CacheState { listing: None, list_count: 0 });
        Self {
            state,
            list_lock: AsyncMutex::default(),
            watch: AsyncMutex::default(),
            is_watched: AtomicBool::new(false),
        }
    }
}

impl<T> WatchCache<T> {
    fn state(&self) -> MutexGuard<'_, CacheState<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Awaits `list` to fetch a listing, caches the listing, and applies `read` to it. Only one caller
    /// fetches at a time. If another caller fetched a listing while this call was waiting, that listing is
    /// used instead.
    pub(crate) async fn list<R, E>(
        &self,
        list: impl Future<Output = Result<T, E>>,
        read: impl Fn(&T) -> R,
    ) -> Result<R, E> {
        let before = self.state().list_count;
        let _guard = self.list_lock.lock().await;
        {
            let state = self.state();
            if let Some(listing) = state.listing.as_ref().filter(|_| state.list_count != before) {
                return Ok(read(listing));
            }
        }
        let listing = list.await?;
        let result = read(&listing);
        let mut state = self.state();
        (state.listing, state.list_count) = (Some(listing), state.list_count + 1);
        Ok(result)
    }

    /// Applies `f` to the cached listing. Returns `None` if there is no valid listing.
    pub(crate) fn with<R>(&self, f: impl FnOnce(&mut T) -> R) -> Option<R> {
        self.state().listing.as_mut().map(f)
    }

    /// Discards the cached listing, so that the next caller must fetch a new one.
    pub(crate) fn invalidate(&self) {
        self.state().listing = None;
    }

    /// Replaces the watch in `slot`, which is the locked `watch` field, and updates `is_watched`.
    pub(crate) fn set_watch(&self, slot: &mut Option<Watch>, watch: Option<Watch>) {
        self.is_watched.store(watch.is_some(), Ordering::Relaxed);
        *slot = watch;
    }

    /// Returns whether an active watch is keeping the cached listing up to date.
    ///
    /// First passes any lines that the watch has received to `handle_line`, which can return `false` to end
    /// the watch. If another caller is waiting for changes, that caller handles the lines instead.
    pub(crate) fn is_watched(&self, mut handle_line: impl FnMut(&[u8]) -> bool) -> bool {
        let Ok(mut slot) = self.watch.try_lock() else { return self.is_watched.load(Ordering::Relaxed) };
        let Some(watch) = slot.as_mut() else { return false };
        loop {
            match watch.lines.next().now_or_never() {
                None if Instant::now() < watch.ends_at => return true,
                Some(Ok(Some(line))) if handle_line(&line) => {}
                _ => {
                    self.set_watch(&mut slot, None);
                    return false;
                }
            }
        }
    }
}

impl<T> fmt::Debug for WatchCache<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WatchCache").field("is_watched", &self.is_watched).finish_non_exhaustive()
    }
}

/// A streaming HTTP response that delivers one line per change.
pub(crate) struct Watch {
    lines: Lines,
    ends_at: Instant,
    /// The time at which the watch will have stayed open long enough to count as healthy. `None` once it has
    /// been reported as healthy.
    healthy_at: Option<Instant>,
}

/// The next event from a [`Watch`].
pub(crate) enum WatchUpdate {
    /// The server sent a line, which usually describes a change.
    Line(Vec<u8>),
    /// The watch has lasted long enough to count as successful.
    Healthy,
    /// The server closed the watch, or it reached its maximum lifetime.
    Ended,
}

impl Watch {
    pub(crate) fn new(lines: Lines) -> Self {
        let now = Instant::now();
        Self { lines, ends_at: now + WATCH_TIME_MAX, healthy_at: Some(now + WATCH_HEALTHY) }
    }

    /// Waits for the next event of the watch. Cancellation safe.
    pub(crate) async fn next(&mut self) -> Result<WatchUpdate, HttpError> {
        let wakes_at = self.healthy_at.unwrap_or(self.ends_at);
        tokio::select! {
            biased;
            () = sleep_until(wakes_at) => {
                Ok(if self.healthy_at.take().is_some() { WatchUpdate::Healthy } else { WatchUpdate::Ended })
            }
            line = self.lines.next() => Ok(line?.map_or(WatchUpdate::Ended, WatchUpdate::Line)),
        }
    }
}
