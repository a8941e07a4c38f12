//! A process that hosts many workers, each with its own socket and link.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures_util::stream::{self, StreamExt, TryStreamExt};
use phalanx::{
    Config, Environment, MemoryStore, Meter, Metrics, NodeStatus, Secret, StaticPeers, SystemMeter, Worker,
    WorkerCredential,
};
use tokio::time::{Instant, sleep, timeout};

use super::CLUSTER;
use super::class::{Load, LoadHandler};
use super::disk::Disk;
use super::items::{Sleep, sleeper, slot};
use super::sessions::{Session, session};
use crate::Failure;
use crate::client::{Client, NoCaller, reply, serve_orders};
use crate::order::{Measurement, Order};

/// The number of workers that connect concurrently. It is limited because the benchmark's workers run on one
/// machine and compete for its CPU.
const ATTACHING_MAX: usize = 32;

/// How long one worker may take to become ready, or all workers to get a new owner.
const ATTACH_MAX: Duration = Duration::from_secs(240);

/// How often to poll the workers' owners. Polls are infrequent, because each one takes a millisecond or more
/// of CPU time away from the control nodes when there are thousands of workers.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Executes orders that start and monitor workers. `arguments` are the secret, the comma-separated control
/// node addresses, a directory for persistent state or `-`, and the listen address.
pub(crate) async fn workers(arguments: &[&str], config: Config) -> Result<(), Failure> {
    let [secret, addresses, directory, listen] = arguments else {
        return Err(
            "a worker host needs a secret, control node addresses, a directory and a listen address".into()
        );
    };
    let secret: Secret = secret.parse()?;
    let addresses = addresses.split(',').map(str::parse).collect::<Result<Vec<SocketAddr>, _>>()?;
    // All workers share one thread pool for their handlers.
    let environment = Environment::real()?.with_meter(FixedMeter(SystemMeter::new().measure()));
    reply("ready")?;
    let directory = (*directory != "-").then(|| directory.into());
    serve_orders(Workers {
        credential: secret.worker_credential(),
        addresses,
        directory,
        environment,
        config,
        listen: (*listen).to_owned(),
        workers: Mutex::default(),
    })
    .await
}

struct Workers {
    credential: WorkerCredential,
    addresses: Vec<SocketAddr>,
    directory: Option<PathBuf>,
    environment: Environment,
    config: Config,
    listen: String,
    workers: Mutex<Vec<Worker>>,
}

impl Workers {
    /// Starts one worker and waits until it is ready.
    async fn start(&self, number: usize) -> Result<Worker, Failure> {
        let name = format!("worker-{number}");
        let environment = match &self.directory {
            Some(directory) => self.environment.clone().with_store(Disk::new(directory.clone(), &name)),
            None => self.environment.clone().with_store(MemoryStore::default()),
        };
        let worker = Worker::builder(CLUSTER, self.credential.clone())
            .id(&name)
            .listen(&self.listen)
            .config(self.config.clone())
            .discover(StaticPeers::new(self.addresses.clone()))
            .environment(environment)
            .resources(slot())
            .job::<Sleep>(sleeper())
            .job::<Session>(phalanx::task_fn(session))
            .job::<Load>(LoadHandler);
        let worker = Box::pin(worker.start()).await?;
        let ready = timeout(ATTACH_MAX, worker.wait_for(NodeStatus::Ready)).await;
        ready.map_err(|_| "timed out waiting for a worker to become ready")?;
        Ok(worker)
    }

    /// Starts `count` workers, numbered from `from`, and waits until all are ready.
    async fn attach(&self, count: usize, from: usize) -> Result<Measurement, Failure> {
        let begin = Instant::now();
        let starting = stream::iter(from..from + count).map(|number| self.start(number));
        let started: Vec<Worker> = starting.buffer_unordered(ATTACHING_MAX).try_collect().await?;
        self.workers.lock().unwrap_or_else(PoisonError::into_inner).extend(started);
        let seconds = begin.elapsed().as_secs_f64();
        Ok(Measurement { calls: count as f64, seconds, ..Measurement::default() })
    }

    /// Waits until `count` workers (all if `None`) have an owner for which `matches` returns `true`.
    async fn owned(
        &self,
        count: Option<usize>,
        matches: impl Fn(&str) -> bool,
    ) -> Result<Measurement, Failure> {
        let begin = Instant::now();
        loop {
            let is_late = begin.elapsed() > ATTACH_MAX;
            let (all, owned) = {
                let workers = self.workers.lock().unwrap_or_else(PoisonError::into_inner);
                let is_owned = |worker: &&Worker| worker.owner().is_some_and(|owner| matches(owner.as_str()));
                let owned = match count {
                    // One worker without its owner settles the poll.
                    None if !is_late => workers.iter().take_while(is_owned).count(),
                    _ => workers.iter().filter(is_owned).count(),
                };
                (workers.len(), owned)
            };
            if owned >= count.unwrap_or(all) {
                return Ok(Measurement {
                    calls: 1.0,
                    seconds: begin.elapsed().as_secs_f64(),
                    ..Measurement::default()
                });
            }
            if is_late {
                return Err(
                    format!("timed out: only {owned} of {all} workers have the expected owner").into()
                );
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl Client for Workers {
    type Caller = NoCaller;

    async fn callers(&self, _: usize) -> Result<Vec<NoCaller>, Failure> {
        Err("workers do not make calls".into())
    }

    async fn execute(&self, order: &Order) -> Result<Measurement, Failure> {
        match order {
            Order::Attach { count, from } => self.attach(*count, *from).await,
            Order::Rehome { lost } => self.owned(None, |owner| owner != lost).await,
            Order::Taken { count, by } => self.owned(Some(*count), |owner| owner == by).await,
            _ => Err(format!("workers do not support the order `{order}`").into()),
        }
    }
}

/// A meter that always reports the load that the machine had at startup. The benchmark's workers share one
/// machine, so with real measurements each would report the load changes that the others cause. Idle workers
/// on separate machines would send no such reports.
struct FixedMeter(Metrics);

impl Meter for FixedMeter {
    fn measure(&self) -> Metrics {
        self.0
    }
}
