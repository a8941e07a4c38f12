//! The result streams of a map, and the in-flight tasks behind them.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{Stream, StreamExt};
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::{EncodedTask, JobClass};
use tokio::sync::watch;

use super::error::RunError;
use super::map::TaskIter;
use super::pool::WorkerPool;
use super::progress::{MapProgress, ProgressTracker};
use super::runner::{DeadlineStart, spawn_task};
use crate::control::Control;

type Outcome<C> = Result<<C as JobClass>::Output, RunError<<C as JobClass>::Error>>;

/// The tasks of a `map` call that are in flight, and the iterator over those that have not started yet.
pub(super) struct InFlight<'a, C: JobClass> {
    /// Keeps the node running while the results are awaited.
    _control: Control,
    pool: Arc<WorkerPool>,
    /// The remaining tasks, or `None` once the iterator is exhausted and must not be called again.
    tasks: Option<TaskIter<'a, C>>,
    running: FuturesUnordered<BoxFuture<'static, (u64, Outcome<C>)>>,
    begun: u64,
    at_once: usize,
    tracker: ProgressTracker,
}

impl<'a, C: JobClass> InFlight<'a, C> {
    pub(super) fn new(
        control: Control,
        pool: Arc<WorkerPool>,
        tasks: TaskIter<'a, C>,
        at_once: usize,
        tracker: ProgressTracker,
    ) -> Self {
        let running = FuturesUnordered::new();
        Self { _control: control, pool, tasks: Some(tasks), running, begun: 0, at_once, tracker }
    }

    /// Starts tasks up to the concurrency limit, and polls for the result of any task. `held` is the number
    /// of results that the caller is buffering. They count towards the limit too.
    fn poll_any(&mut self, cx: &mut Context<'_>, held: usize) -> Poll<Option<(u64, Outcome<C>)>> {
        while self.running.len() + held < self.at_once
            && let Some(tasks) = &mut self.tasks
        {
            match tasks.next() {
                Some(task) => self.begin(&task),
                None => self.tasks = None,
            }
        }
        let next = ready!(self.running.poll_next_unpin(cx));
        if let Some((_, outcome)) = &next {
            self.tracker.update(|progress| match outcome {
                Ok(_) => progress.done += 1,
                Err(_) => progress.failed += 1,
            });
        }
        Poll::Ready(next)
    }

    fn begin(&mut self, task: &C::Task) {
        let number = self.begun;
        self.begun += 1;
        self.tracker.update(|progress| progress.begun += 1);
        self.running.push(match EncodedTask::<C>::new(task) {
            Ok(task) => {
                let outcome =
                    spawn_task(&self.pool, task, DeadlineStart::FirstSlot, Some(self.tracker.clone()));
                Box::pin(async move { (number, outcome.await) })
            }
            Err(error) => Box::pin(std::future::ready((number, Err(RunError::Payload(error))))),
        });
    }
}

/// A `Stream` of the results of a [`MapTasks`](crate::MapTasks), in task order. Dropping it stops the tasks
/// in flight.
#[must_use = "nothing runs until a result is awaited"]
pub struct MapResults<'a, C: JobClass> {
    in_flight: InFlight<'a, C>,
    next: u64,
    /// The results that arrived out of order, by task index.
    early: SortedMap<u64, Outcome<C>>,
}

phalanx_base::opaque_debug!(MapResults<'a, C: JobClass>);

impl<'a, C: JobClass> MapResults<'a, C> {
    pub(super) fn new(in_flight: InFlight<'a, C>) -> Self {
        Self { in_flight, next: 0, early: SortedMap::new() }
    }

    /// Waits for the next result. Returns `None` after the last one. Cancellation safe.
    pub async fn next(&mut self) -> Option<Result<C::Output, RunError<C::Error>>> {
        poll_fn(|cx| self.poll_next_unpin(cx)).await
    }

    /// Returns a receiver for the map's progress.
    #[must_use]
    pub fn progress(&self) -> watch::Receiver<MapProgress> {
        self.in_flight.tracker.subscribe()
    }
}

// No field is structurally pinned.
impl<C: JobClass> Unpin for MapResults<'_, C> {}

impl<C: JobClass> Stream for MapResults<'_, C> {
    type Item = Result<C::Output, RunError<C::Error>>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            let next = self.next;
            let held = self.early.len();
            if let Some(outcome) = self.early.remove(&next) {
                self.next += 1;
                return Poll::Ready(Some(outcome));
            }
            match ready!(self.in_flight.poll_any(cx, held)) {
                Some((number, outcome)) => drop(self.early.insert(number, outcome)),
                None => return Poll::Ready(None),
            }
        }
    }
}

/// A `Stream` of the results of a [`MapTasks`](crate::MapTasks) in completion order, each with its task's
/// index. Dropping it stops the tasks in flight.
#[must_use = "nothing runs until a result is awaited"]
pub struct MapArrivals<'a, C: JobClass>(InFlight<'a, C>);

phalanx_base::opaque_debug!(MapArrivals<'a, C: JobClass>);

impl<'a, C: JobClass> MapArrivals<'a, C> {
    pub(super) fn new(in_flight: InFlight<'a, C>) -> Self {
        Self(in_flight)
    }

    /// Waits for the next result, and returns it with its task's index. Returns `None` after the last one.
    /// Cancellation safe.
    pub async fn next(&mut self) -> Option<(u64, Result<C::Output, RunError<C::Error>>)> {
        poll_fn(|cx| self.poll_next_unpin(cx)).await
    }

    /// Returns a channel that reports the progress of the tasks in this `map` call.
    #[must_use]
    pub fn progress(&self) -> watch::Receiver<MapProgress> {
        self.0.tracker.subscribe()
    }
}

// No field is structurally pinned.
impl<C: JobClass> Unpin for MapArrivals<'_, C> {}

impl<C: JobClass> Stream for MapArrivals<'_, C> {
    type Item = (u64, Result<C::Output, RunError<C::Error>>);

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_any(cx, 0)
    }
}
