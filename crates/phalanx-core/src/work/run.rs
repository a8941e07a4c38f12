//! Runs one task on any suitable worker.

use std::future::IntoFuture;
use std::pin::Pin;

use phalanx_jobs::{EncodedTask, JobClass, PayloadError};

use super::error::RunError;
use super::options::{Options, work_options};
use super::pool::WorkerPool;
use super::runner::{DeadlineStart, spawn_task};
use crate::control::Control;

impl Control {
    /// Runs a task on the best available worker, and returns its output.
    ///
    /// ```no_run
    /// # use phalanx::{Control, JobClass, Requirements, RunError};
    /// # async fn example<Render: JobClass>(control: Control, frame: Render::Task, next: Render::Task)
    /// # -> Result<(), RunError<Render::Error>> {
    /// let picture = control.run::<Render>(frame).await?;
    ///
    /// // Run on a worker with a GPU, and restart up to twice if the worker is lost.
    /// let requirements = Requirements { selector: "gpu".parse().unwrap(), ..Requirements::default() };
    /// let picture = control.run::<Render>(next).requirements(requirements).restarts(2).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// The control node chooses a worker like [`submit`](Self::submit), and waits while all eligible workers
    /// are unavailable. It tries another worker if the chosen one definitely did not start the task. If no
    /// worker is eligible, it fails immediately, so [wait for workers](Self::wait_for_workers) first when the
    /// cluster has just started.
    ///
    /// **The task starts at most once**, unless [`restarts`](RunTask::restarts) allows more. By default,
    /// losing its worker therefore fails with [`RunError::Lost`]. The task may have done its work by then,
    /// and may even still be running if only the link was lost.
    ///
    /// Nothing happens until the [`RunTask`] is awaited. Dropping the future stops the task: its worker asks
    /// it to stop, and kills it ten seconds later. If the worker is unreachable, the control node retries for
    /// an hour, unless the control node itself stops. Use [`submit`](Self::submit) for a task that should
    /// outlive its caller, and [`jobs`](Self::jobs) for one that should outlive this node.
    ///
    /// # Errors
    /// Returns a [`RunError`] that describes what happened to the task.
    #[allow(clippy::needless_pass_by_value, reason = "each call takes its message")]
    pub fn run<C: JobClass>(&self, task: C::Task) -> RunTask<C> {
        RunTask { control: self.clone(), task: EncodedTask::new(&task), options: Options::default() }
    }
}

/// A builder for running one task, created by [`Control::run`]. Await it to run the task.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// use phalanx::{Requirements, job_class};
///
/// job_class! { struct Transcode = "transcode", version 1 { task: String => u64 } }
///
/// # async fn example(control: phalanx::Control) -> Result<(), Box<dyn std::error::Error>> {
/// let frames = control
///     .run::<Transcode>("intro.mp4".to_owned())
///     .requirements(Requirements { selector: "gpu".parse()?, ..Requirements::default() })
///     .deadline(Duration::from_secs(600))
///     .await?;
/// println!("transcoded {frames} frames");
/// # Ok(()) }
/// ```
#[must_use = "nothing runs until it is awaited"]
pub struct RunTask<C: JobClass> {
    control: Control,
    task: Result<EncodedTask<C>, PayloadError>,
    options: Options,
}

phalanx_base::opaque_debug!(RunTask<C: JobClass>);

work_options!(
    RunTask<C>,
    "Sets the total time limit for finding a worker, running the task and any restarts. By default \
     there is no limit."
);

impl<C: JobClass> IntoFuture for RunTask<C> {
    type Output = Result<C::Output, RunError<C::Error>>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let Self { control, task, options } = self;
            let task = task.map_err(RunError::Payload)?;
            let pool = WorkerPool::new::<C>(&control, options, 1);
            spawn_task(&pool, task, DeadlineStart::Submission, None).await
        })
    }
}
