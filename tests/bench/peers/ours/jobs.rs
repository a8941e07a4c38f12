//! Control nodes that supervise a job, and one process that hosts their workers. The tasks are async tasks in that
//! process, because a program would cost a control node the same.

use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use phalanx::{Config, Control, Count, Environment, FileStore, JobName, Jobs, Secret, SystemEntropy};
use tokio::time::{Instant, sleep};

use super::class::{Load, Work};
use super::cluster::addresses;
use super::control_builder;
use crate::Failure;
use crate::client::{Client, NoCaller, reply, serve_orders};
use crate::helper::Helper;
use crate::order::{Measurement, Order};

/// How long a job may take to start or to be removed.
const JOB_TIMEOUT: Duration = Duration::from_secs(120);

/// The interval at which a job's state is read. It grows with the job, because a read decodes every instance.
const READ_INTERVAL: Duration = Duration::from_millis(5);
const READ_INTERVAL_PER_INSTANCE: Duration = Duration::from_micros(40);

/// Returns a configuration in which no worker's heartbeat is due during a measurement. Otherwise the heartbeats of
/// thousands of workers would hide the cost of supervision.
pub(crate) fn rare_heartbeats() -> Config {
    let (mut config, interval) = (Config::default(), Duration::from_secs(300));
    (config.jobs.beat_interval, config.jobs.silence_max) = (interval, 3 * interval);
    (config.endpoint.worker_keep_alive_interval, config.endpoint.idle_timeout) = (interval, 3 * interval);
    config
}

/// The processes of the job benchmarks.
pub(crate) struct Supervisors {
    controls: Vec<Helper>,
    host: Helper,
}

impl Supervisors {
    /// Starts `count` control nodes with their stores in `directory`, and no workers yet.
    pub(crate) fn start(count: usize, directory: &Path) -> Result<Self, Failure> {
        let (secret, mut controls) = (Secret::generate(&SystemEntropy::new()).expose(), Vec::new());
        for name in (0..count).map(|number| format!("control-{number}")) {
            let (store, peers) = (directory.join(&name).to_string_lossy().into_owned(), addresses(&controls));
            controls.push(Helper::role("supervisor", &[&store, &secret, &name, &peers, &count.to_string()])?);
        }
        let host = Helper::role("workers-quiet", &[&secret, &addresses(&controls), "-", "127.0.0.1:0"])?;
        Ok(Self { controls, host })
    }

    /// Starts the cluster's workers.
    pub(crate) fn attach(&mut self, count: usize) -> Result<(), Failure> {
        self.host.execute(&Order::Attach { count, from: 0 }).map(drop)
    }

    /// Creates a job, and waits until all of its instances run.
    pub(crate) fn run_job(&mut self, count: u32) -> Result<(), Failure> {
        self.controls[0].execute(&Order::Job { count }).map(drop)
    }

    /// Removes the last job, and waits until it is gone.
    pub(crate) fn remove_job(&mut self) -> Result<(), Failure> {
        self.controls[0].execute(&Order::RemoveJob).map(drop)
    }

    /// Returns the total CPU time of the control nodes so far, in microseconds.
    pub(crate) fn cpu_us(&self) -> f64 {
        self.controls.iter().map(Helper::cpu_us).sum()
    }
}

/// Starts a control node with a store at the path in the first argument, and executes orders.
pub(crate) async fn supervisor(arguments: &[&str]) -> Result<(), Failure> {
    let (store, arguments) = arguments.split_first().ok_or("a supervisor needs the path of its store")?;
    let environment = Environment::real()?.with_store(FileStore::open(store)?);
    let control = control_builder(arguments)?.0.config(rare_heartbeats()).environment(environment);
    let control = control.start().await?;
    reply(&control.local_addr().to_string())?;
    serve_orders(JobClient { control, jobs: AtomicU32::new(0), instances: AtomicU32::new(0) }).await
}

struct JobClient {
    control: Control,
    /// The number of jobs so far, which names the last one.
    jobs: AtomicU32,
    /// The size of the last job.
    instances: AtomicU32,
}

impl JobClient {
    fn name(&self) -> Result<JobName, Failure> {
        Ok(format!("job-{}", self.jobs.load(Ordering::Relaxed)).parse()?)
    }

    /// Waits until the last job has `running` tasks, or is gone if that is `None`.
    async fn wait(&self, running: Option<usize>) -> Result<(), Failure> {
        let (name, deadline) = (self.name()?, Instant::now() + JOB_TIMEOUT);
        while self.control.jobs().job(&name).await.map(|job| job.running()) != running {
            if Instant::now() >= deadline {
                return Err(format!("timed out waiting for the tasks of {name}").into());
            }
            sleep(READ_INTERVAL + READ_INTERVAL_PER_INSTANCE * self.instances.load(Ordering::Relaxed)).await;
        }
        Ok(())
    }
}

impl Client for JobClient {
    type Caller = NoCaller;

    async fn callers(&self, _: usize) -> Result<Vec<NoCaller>, Failure> {
        Err("a supervisor makes no calls".into())
    }

    async fn execute(&self, order: &Order) -> Result<Measurement, Failure> {
        let (jobs, begin) = (self.control.jobs(), Instant::now());
        match order {
            Order::Job { count } => {
                self.jobs.fetch_add(1, Ordering::Relaxed);
                self.instances.store(*count, Ordering::Relaxed);
                let work = Work::Emit { events: 1, number: 0 };
                let spec = Jobs::spec::<Load>(self.name()?, &work, Count::Exactly(*count))?;
                jobs.apply(spec).await?;
                self.wait(Some(*count as usize)).await?;
            }
            Order::RemoveJob => {
                let name = self.name()?;
                jobs.remove(&name).await?;
                self.wait(None).await?;
            }
            _ => return Err(format!("a supervisor does not support the order `{order}`").into()),
        }
        Ok(Measurement { seconds: begin.elapsed().as_secs_f64(), ..Measurement::default() })
    }
}
