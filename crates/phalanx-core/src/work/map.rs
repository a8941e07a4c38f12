//! Runs many tasks of one class across all suitable workers.

use std::future::IntoFuture;
use std::pin::Pin;

use phalanx_jobs::JobClass;
use tokio::sync::watch;

use super::error::{MapError, RunError};
use super::options::{Options, work_options};
use super::pool::WorkerPool;
use super::progress::{MapProgress, ProgressTracker};
use super::results::{InFlight, MapArrivals, MapResults};
use crate::control::Control;

/// The default number of concurrent tasks per worker: a few per core of a typical machine.
const PER_WORKER: u32 = 8;

/// The default number of tasks in flight.
const IN_FLIGHT: usize = 256;

/// A boxed iterator over the tasks of a map.
pub(super) type TaskIter<'a, C> = Box<dyn Iterator<Item = <C as JobClass>::Task> + Send + 'a>;

impl Control {
    /// Runs many tasks of a class across all suitable workers, and returns their outputs.
    ///
    /// ```no_run
    /// # use phalanx::{Control, JobClass};
    /// # async fn example<Render: JobClass>(control: Control, frames: Vec<Render::Task>, film: Vec<Render::Task>)
    /// # -> Result<(), Box<dyn std::error::Error>> where Render::Error: std::fmt::Debug + Send + Sync {
    /// // Collect all outputs in task order. The first error stops the remaining tasks.
    /// let pictures = control.map::<Render>(frames).await?;
    ///
    /// // Stream the results if they do not all fit in memory.
    /// let mut results = control.map::<Render>(film).restarts(2).in_order();
    /// while let Some(picture) = results.next().await {
    ///     match picture {
    ///         Ok(picture) => drop(picture),
    ///         Err(error) => eprintln!("one frame is missing: {error}"),
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Each task has the same guarantee as with [`run`](Self::run): it starts at most once, unless
    /// [`restarts`](MapTasks::restarts) allows more. The tasks share one list of workers. Each worker runs at
    /// most [`per_worker`](MapTasks::per_worker) of them at a time, and workers that join later get their
    /// share.
    ///
    /// The control node takes tasks from the iterator lazily, and holds at most
    /// [`at_once`](MapTasks::at_once) tasks and outputs. Memory use is therefore bounded even for a million
    /// tasks, unless the caller collects the outputs.
    pub fn map<'a, C: JobClass>(
        &self,
        tasks: impl IntoIterator<Item = C::Task, IntoIter: Send + 'a>,
    ) -> MapTasks<'a, C> {
        let tasks = tasks.into_iter();
        let total = match tasks.size_hint() {
            (least, Some(most)) if least == most => Some(most as u64),
            _ => None,
        };
        MapTasks {
            control: self.clone(),
            tasks: Box::new(tasks),
            options: Options::default(),
            per_worker: PER_WORKER,
            at_once: IN_FLIGHT,
            tracker: ProgressTracker::new(total),
        }
    }
}

/// A builder for running many tasks, created by [`Control::map`].
///
/// Await it to get all outputs or the first error, or stream the results with [`in_order`](Self::in_order) or
/// [`as_they_come`](Self::as_they_come). Dropping the future or stream stops the tasks in flight.
///
/// # Examples
///
/// ```
/// use phalanx::job_class;
///
/// job_class! { struct Square = "square", version 1 { task: u64 => u64 } }
///
/// # async fn example(control: phalanx::Control) -> Result<(), Box<dyn std::error::Error>> {
/// // Collect all outputs, in input order.
/// let squares = control.map::<Square>(1..=4).await?;
/// assert_eq!(squares, [1, 4, 9, 16]);
///
/// // Or handle each result as soon as its task ends.
/// let mut results = control.map::<Square>(0..1_000).per_worker(2).as_they_come();
/// while let Some((index, result)) = results.next().await {
///     println!("task {index} returned {}", result?);
/// }
/// # Ok(()) }
/// ```
#[must_use = "no task runs until this is awaited or its results are polled"]
pub struct MapTasks<'a, C: JobClass> {
    control: Control,
    tasks: TaskIter<'a, C>,
    options: Options,
    per_worker: u32,
    at_once: usize,
    tracker: ProgressTracker,
}

phalanx_base::opaque_debug!(MapTasks<'a, C: JobClass>);

work_options!(
    MapTasks<'_, C>,
    "Sets the time limit for each task, measured from its first start. By default there is no limit."
);

impl<'a, C: JobClass> MapTasks<'a, C> {
    /// Sets how many of these tasks each worker runs at a time. The default is 8. Use 1 for tasks that need a
    /// whole machine, and more for tasks that mostly wait.
    pub fn per_worker(mut self, count: u32) -> Self {
        self.per_worker = count;
        self
    }

    /// Sets how many tasks may be taken from the iterator before their results are consumed. The default
    /// is 256. This bounds both memory use and concurrency.
    pub fn at_once(mut self, count: usize) -> Self {
        self.at_once = count.max(1);
        self
    }

    /// Returns a receiver for the map's progress.
    #[must_use]
    pub fn progress(&self) -> watch::Receiver<MapProgress> {
        self.tracker.subscribe()
    }

    /// Returns the results as a stream in task order. A slow task delays the results after it.
    pub fn in_order(self) -> MapResults<'a, C> {
        MapResults::new(self.begin())
    }

    /// Returns the results as a stream in completion order, each with its task's zero-based index.
    pub fn as_they_come(self) -> MapArrivals<'a, C> {
        MapArrivals::new(self.begin())
    }

    /// Runs all tasks and returns every result in task order, without stopping at errors.
    pub async fn all(self) -> Vec<Result<C::Output, RunError<C::Error>>> {
        let mut results = self.in_order();
        let mut all = Vec::new();
        while let Some(result) = results.next().await {
            all.push(result);
        }
        all
    }

    fn begin(self) -> InFlight<'a, C> {
        let pool = WorkerPool::new::<C>(&self.control, self.options, self.per_worker);
        InFlight::new(self.control, pool, self.tasks, self.at_once, self.tracker)
    }
}

impl<'a, C: JobClass<Error: std::fmt::Debug>> IntoFuture for MapTasks<'a, C> {
    type Output = Result<Vec<C::Output>, MapError<C::Error>>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send + 'a>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let mut results = self.in_order();
            let mut outputs = Vec::new();
            while let Some(result) = results.next().await {
                outputs.push(result.map_err(|error| MapError { number: outputs.len() as u64, error })?);
            }
            Ok(outputs)
        })
    }
}
