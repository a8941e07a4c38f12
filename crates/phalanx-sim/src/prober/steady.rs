//! The job class whose tasks the cluster keeps at their number: a task of it runs until it is told to stop.

use std::time::Duration;

use phalanx::{Instance, JobClass, JobHandler, Nothing, Signal, TaskContext};
use tokio::time::sleep;

use crate::job_entry::JobEntry;
use crate::world::NodeSeams;

/// The contract.
pub(crate) struct Steady;

impl JobClass for Steady {
    const NAME: &'static str = "phalanx-sim.steady";
    const VERSION: u32 = 1;
    type Request = Nothing;
    type Reply = Nothing;
    /// Anything: another number is another task.
    type Task = u64;
    type Output = ();
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = Nothing;
    type Error = String;
}

/// The worker's half.
pub(crate) struct SteadyJobs {
    seams: NodeSeams,
}

impl SteadyJobs {
    /// For this node.
    pub(crate) fn new(seams: &NodeSeams) -> Self {
        Self { seams: seams.clone() }
    }
}

/// Tells the history that a task runs, and when it does so no more: also where its future is dropped.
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
        let instance = cx.instance().cloned().ok_or("it was started by hand, and not as a part of a job")?;
        let attempt = instance.attempt();
        let _running = Running::begin(&self.seams, instance);
        while let Some(signal) = cx.recv().await {
            if let Signal::Stop { .. } = signal {
                // Most programs end well when they are told to stop, now sooner, now later; some do not listen at all.
                sleep(Duration::from_millis(attempt % 4 * 500)).await;
                if attempt % 5 != 4 {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}
