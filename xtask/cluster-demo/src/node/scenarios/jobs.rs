//! The node side of the job scenario. The job's tasks idle until they are stopped. They run only on workers,
//! because control nodes do not register the class.

use std::time::Duration;

use phalanx_core::{
    Control, Count, JobClass, JobHandler, JobSpec, Jobs, LostPolicy, Nothing, RestartPolicy, Signal,
    TaskContext,
};
use tokio::time::{MissedTickBehavior, interval};

use crate::AnyError;
use crate::node::parent::notify;
use crate::protocol::{JobSnapshot, Notice, RunningAttempt};

/// The job's name.
const JOB: &str = "demo/post";

/// How long a worker may be missing before its instances are replaced.
const LOST_AFTER: Duration = Duration::from_secs(2);

/// The grace period for stopping a task. The demo's tasks do not use it up, because they stop immediately.
const STOP_GRACE: Duration = Duration::from_secs(5);

/// The interval at which each control node reports the job's state to the parent.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// A job class whose tasks idle until they are stopped.
pub(crate) struct Idle;

impl JobClass for Idle {
    const NAME: &'static str = "post";
    const VERSION: u32 = 1;
    type Request = Nothing;
    type Reply = Nothing;
    type Task = ();
    type Output = ();
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = Nothing;
    type Error = String;
}

/// The worker-side handler of `Idle`.
pub(crate) struct IdleHandler;

impl JobHandler<Idle> for IdleHandler {
    async fn task(&self, cx: TaskContext<Idle>, (): ()) -> Result<(), String> {
        while let Some(signal) = cx.recv().await {
            if matches!(signal, Signal::Stop { .. }) {
                break;
            }
        }
        Ok(())
    }
}

/// Applies the demo's job with `count` instances.
pub(crate) async fn apply(control: &Control, count: u32) -> Result<(), AnyError> {
    let spec = Jobs::spec::<Idle>(JOB.parse()?, &(), Count::Exactly(count))?;
    let restart = RestartPolicy { pause_initial: Duration::from_millis(100), ..RestartPolicy::default() };
    let on_lost = LostPolicy::Replace { lost_after: LOST_AFTER };
    let spec = JobSpec { restart, on_lost, stop_grace: STOP_GRACE, ..spec };
    Ok(control.jobs().apply(spec).await.map(drop)?)
}

/// Periodically reports the job's state to the parent, once the job exists. Runs until it is aborted.
pub(crate) async fn report_job(control: Control) {
    let Ok(name) = JOB.parse() else { return };
    let mut ticks = interval(REPORT_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let Some(job) = control.jobs().job(&name).await else { continue };
        let all = control.tasks().await.tasks.into_iter();
        let held = all.filter_map(|(worker, task)| {
            let instance = task.instance.filter(|instance| instance.job() == JOB)?;
            let (name, attempt) = (instance.name().to_owned(), instance.attempt());
            Some(RunningAttempt { instance: name, attempt, worker: worker.to_string() })
        });
        notify(&Notice::Job(JobSnapshot { running: job.running(), held: held.collect() }));
    }
}
