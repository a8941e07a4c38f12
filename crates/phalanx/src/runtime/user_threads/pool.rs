//! A runtime for user code, with counters of its polls.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use phalanx_base::Work;
use tokio::runtime::{Builder, Runtime};

/// The maximum number of spare threads. Code that blocks more threads than this delays other code.
const SPARES_MAX: usize = 32;

pub(super) struct Pool {
    pub(super) runtime: Runtime,
    /// Whether the pool has run its latest probe task.
    is_responsive: Arc<AtomicBool>,
    pub(super) polls: Arc<PollCounters>,
}

/// Counts the polls of user code on a pool's threads.
#[derive(Default)]
pub(super) struct PollCounters {
    in_flight: AtomicUsize,
    ended: AtomicU64,
}

/// A guard that counts a poll as in flight until it is dropped.
pub(super) struct PollGuard<'a>(&'a PollCounters);

impl PollCounters {
    pub(super) fn begin(&self) -> PollGuard<'_> {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        PollGuard(self)
    }

    /// Runs a task to completion, counting its polls.
    pub(super) async fn run(self: Arc<Self>, mut work: Work) {
        poll_fn(|cx| {
            let _guard = self.begin();
            work.as_mut().poll(cx)
        })
        .await;
    }

    /// Returns the number of completed polls if every thread is currently inside a poll.
    fn polls_if_all_busy(&self, threads: usize) -> Option<u64> {
        let ended = self.ended.load(Ordering::Acquire);
        (self.in_flight.load(Ordering::Acquire) >= threads).then_some(ended)
    }
}

impl Drop for PollGuard<'_> {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::Release);
        self.0.ended.fetch_add(1, Ordering::Release);
    }
}

impl Pool {
    pub(super) fn new(builder: &mut Builder) -> std::io::Result<Self> {
        let runtime = builder.thread_name("phalanx-user").enable_all().build()?;
        Ok(Self { runtime, is_responsive: Arc::new(AtomicBool::new(true)), polls: Arc::default() })
    }

    /// Calls [`PollCounters::polls_if_all_busy`] with this pool's thread count.
    pub(super) fn polls_if_all_busy(&self) -> Option<u64> {
        self.polls.polls_if_all_busy(self.runtime.metrics().num_workers())
    }

    pub(super) fn probe(&self) {
        self.is_responsive.store(false, Ordering::Relaxed);
        let is_responsive = self.is_responsive.clone();
        self.runtime.spawn(async move { is_responsive.store(true, Ordering::Relaxed) });
    }

    pub(super) fn is_responsive(&self) -> bool {
        self.is_responsive.load(Ordering::Relaxed)
    }
}

/// Adds a spare pool and returns its index. Returns `None` if the limit is reached or its thread cannot be
/// started.
pub(super) fn add(pools: &mut Vec<Pool>) -> Option<usize> {
    // An empty list means that the threads have been shut down.
    if pools.is_empty() || pools.len() > SPARES_MAX {
        return None;
    }
    let spare = Pool::new(Builder::new_multi_thread().worker_threads(1)).ok()?;
    pools.push(spare);
    tracing::debug!(
        spares = pools.len() - 1,
        "the user threads are unresponsive; switching to a spare thread"
    );
    Some(pools.len() - 1)
}
