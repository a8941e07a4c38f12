//! Shares the result of a request among its callers for a while.

use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt, Shared};
use phalanx_base::Spawn;
use phalanx_base::sorted::SortedMap;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::lock;

/// The start of a request, the lifetime of its result, and the result.
type Entry<V> = (Instant, Duration, Shared<oneshot::Receiver<V>>);

pub(super) struct Memo<K, V>(Mutex<SortedMap<K, Entry<V>>>);

impl<K, V> Default for Memo<K, V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Ord, V: Clone + Default + Send + Sync + 'static> Memo<K, V> {
    /// Returns the current result for `key`, or that of a new request. The request runs in a task of its own, because
    /// a caller may stop polling.
    pub(super) async fn get(
        &self,
        key: K,
        lifetime: Duration,
        spawn: &dyn Spawn,
        request: impl FnOnce() -> BoxFuture<'static, V>,
    ) -> V {
        let result = {
            let (mut entries, now) = (lock(&self.0), Instant::now());
            entries.retain(|_, (since, lifetime, _)| now < *since + *lifetime);
            let start = || {
                let (sender, result) = oneshot::channel();
                spawn.spawn(request().map(|value| drop(sender.send(value))).boxed());
                (now, lifetime, result.shared())
            };
            entries.entry(key).or_insert_with(start).2.clone()
        };
        result.await.unwrap_or_default()
    }

    pub(super) fn shorten(&self, key: &K, lifetime: Duration) {
        lock(&self.0).get_mut(key).into_iter().for_each(|entry| entry.1 = lifetime);
    }
}
