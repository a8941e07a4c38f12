//! The job class of the built-in supervised jobs.

use std::time::Duration;

use phalanx::{Instance, JobClass, JobHandler, Nothing, Signal, TaskContext};
use tokio::time::sleep;

use super::Starts;
use crate::job_entry::JobEntry;
use crate::world::NodeSeams;

/// A job class whose tasks run until they are stopped.
pub(crate) struct Steady;

impl JobClass for Steady {
    const NAME: &'static str = "phalanx-sim.steady";
    const VERSION: u32 = 1;
    type Request = Nothing;
    type Reply = Nothing;
    /// An arbitrary number. Changing it changes the job's task definition.
    type Task = u64;
    type Output = ();
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = Nothing;
    type Error = String;
}

/// The job handler of [`Steady`], which runs on workers.
pub(crate) struct SteadyJobs {
    seams: NodeSeams,
    starts: Starts,
}

impl SteadyJobs {
    /// Creates the job handler for the node that `seams` describes.
    pub(crate) fn new(seams: &NodeSeams, starts: &Starts) -> Self {
        Self { seams: seams.clone(), starts: starts.clone() }
    }
}

/// A guard that records a task's start in the history, and its end on drop. This also covers a task whose
/// future is dropped.
pub(super) struct Running<'a> {
    seams: &'a NodeSeams,
    instance: Instance,
}

impl<'a> Running<'a> {
    pub(super) fn begin(seams: &'a NodeSeams, instance: Instance) -> Self {
        if let Some(worker) = seams.boot.get().cloned() {
            seams.history.record_job(&JobEntry::Began { worker, instance: instance.clone() });
        }
        Self { seams, instance }
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        if let Some(worker) = self.seams.boot.get().cloned() {
            self.seams.history.record_job(&JobEntry::Ended { worker, instance: self.instance.clone() });
        }
    }
}

impl JobHandler<Steady> for SteadyJobs {
    async fn task(&self, cx: TaskContext<Steady>, _: u64) -> Result<(), String> {
        let instance = cx.instance().cloned().ok_or("the task is not part of a job")?;
        let attempt = instance.attempt();
        self.starts.report(&cx);
        let _running = Running::begin(&self.seams, instance);
        while let Some(signal) = cx.recv().await {
            if let Signal::Stop { .. } = signal {
                // Model real programs: most exit cleanly after a varying delay, and some ignore the stop
                // signal.
                sleep(Duration::from_millis(attempt % 4 * 500)).await;
                if attempt % 5 != 4 {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}
