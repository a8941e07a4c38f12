//! A queue on three control nodes with stores on disk, and a worker. The pushers run in the first control node.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use phalanx::{
    Batch, Control, Environment, FileStore, NodeStatus, Resources, Secret, Worker, job_class, task_fn,
};
use tokio::sync::OnceCell;

use super::voters::{VOTERS, wait_for_voters};
use super::{CLUSTER, control_builder};
use crate::Failure;
use crate::client::{Caller, Client, reply, serve_orders, wait_for_stdin_eof};
use crate::helper::Helper;
use crate::order::{Measurement, Order};

/// The worker's slots, as many as the baseline has consumers.
const SLOTS: f64 = 16.0;

const BACKLOG_ITEMS: usize = 100_000;
const HOUR: Duration = Duration::from_secs(3_600);

job_class! {
    /// Returns its payload, and fails if that is empty.
    struct Echo = "echo", version 1 { task: Bytes => Bytes, error: () }
}

/// The items that wait in the queue throughout a measurement.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Backlog {
    None,
    Delayed,
    Retrying,
}

impl Backlog {
    fn argument(self) -> String {
        format!("{self:?}")
    }
}

/// The processes of the queue benchmarks.
pub(crate) struct Queue(Vec<Helper>);

impl Queue {
    pub(crate) fn start(directory: &Path, backlog: Backlog) -> Result<Self, Failure> {
        let secret = Secret::random().expose();
        let mut nodes = Vec::<Helper>::new();
        for name in (0..VOTERS).map(|number| format!("control-{number}")) {
            let peers = nodes.first().map(|first| first.greeting.clone()).unwrap_or_default();
            let store = directory.join(&name).to_string_lossy().into_owned();
            let arguments = [&backlog.argument(), &*store, &secret, &name, &peers, &VOTERS.to_string()];
            nodes.push(Helper::role("queue-control", &arguments)?);
        }

        nodes.push(Helper::role("queue-worker", &[&secret, &nodes[0].greeting])?);
        Ok(Self(nodes))
    }

    /// Runs an order. The reported CPU time covers all nodes.
    pub(crate) fn measure(&mut self, order: &Order) -> Result<Measurement, Failure> {
        let before_us = self.cpu_us();
        let figures = self.0[0].execute(order)?;
        Ok(Measurement { cpu_us: self.cpu_us() - before_us, ..figures })
    }

    fn cpu_us(&self) -> f64 {
        self.0.iter().map(Helper::cpu_us).sum()
    }
}

pub(crate) async fn control(backlog: &str, store: &str, arguments: &[&str]) -> Result<(), Failure> {
    let backlog =
        [Backlog::None, Backlog::Delayed, Backlog::Retrying].into_iter().find(|it| it.argument() == backlog);
    let environment = Environment::real()?.with_store(FileStore::open(store)?);
    let control = control_builder(arguments)?.0.environment(environment).start().await?;

    reply(&control.local_addr().to_string())?;
    serve_orders(Pushers { control, backlog: backlog.ok_or("unknown backlog")?, queue: OnceCell::new() })
        .await
}

pub(crate) async fn worker(secret: &str, address: &str) -> Result<(), Failure> {
    let worker = Worker::builder(CLUSTER, secret.parse::<Secret>()?.worker_credential())
        .peers(address.parse::<SocketAddr>()?)
        .resources(Resources::new().cores(SLOTS))
        .job::<Echo>(task_fn(async |payload: Bytes| if payload.is_empty() { Err(()) } else { Ok(payload) }))
        .start()
        .await?;
    worker.wait_for(NodeStatus::Ready).await;

    reply("ready")?;
    wait_for_stdin_eof().await
}

struct Pushers {
    control: Control,
    backlog: Backlog,
    queue: OnceCell<Batch<Echo>>,
}

impl Pushers {
    async fn open(&self) -> Result<Batch<Echo>, Failure> {
        wait_for_voters(&self.control).await?;
        let mut queue = self.control.batch::<Echo>([]).retries(1).retry_delay(HOUR).open().await?;

        match self.backlog {
            Backlog::None => {}
            Backlog::Delayed => {
                let pushes = stream::iter(0..BACKLOG_ITEMS)
                    .map(|_| queue.push(Bytes::new()).delay(HOUR).into_future());
                pushes.buffer_unordered(1_000).map_ok(drop).try_collect::<()>().await?;
            }
            Backlog::Retrying => queue.add(std::iter::repeat_n(Bytes::new(), BACKLOG_ITEMS)).await?,
        }

        // Items start in order, so this one ends after the backlog's attempts.
        queue.call(Bytes::from_static(b"last")).await?;
        Ok(queue)
    }
}

impl Client for Pushers {
    type Caller = Batch<Echo>;

    async fn callers(&self, count: usize) -> Result<Vec<Batch<Echo>>, Failure> {
        Ok(vec![self.queue.get_or_try_init(|| self.open()).await?.clone(); count])
    }
}

impl Caller for Batch<Echo> {
    async fn call(&mut self, payload: Bytes) -> Result<(), Failure> {
        let output = self.push(payload.clone()).await?.output().await??;
        if output == payload { Ok(()) } else { Err("the output differs from the payload".into()) }
    }
}
