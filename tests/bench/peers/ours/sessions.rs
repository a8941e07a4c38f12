//! Starts and commands of tasks with and without names, on three control nodes with stores on disk.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::future::try_join_all;
use phalanx::prelude::*;
use phalanx::{Class, Environment, FileStore, Requirements, TaskHandle};
use tokio::time::Instant;

use super::voters::wait_for_voters;
use super::{Fleet, control_builder};
use crate::Failure;
use crate::client::{Client, NoCaller, reply, serve_orders};
use crate::helper::Helper;
use crate::order::{Measurement, Order};

const CALLERS: usize = 64;

job_class! {
    /// A task's input is whether it stays, and answers commands.
    pub(super) struct Session = "session", version 1 { task: bool => (), command: () => () }
}

pub(super) async fn session(cx: TaskContext<Session>, stays: bool) -> Result<(), Nothing> {
    while stays && let Some(Signal::Command((), reply)) = cx.recv().await {
        reply.send(Ok(())).await;
    }
    Ok(())
}

/// The processes of the benchmark.
pub(crate) struct Sessions {
    fleet: Fleet,
    _directory: tempfile::TempDir,
}

impl Sessions {
    pub(crate) fn start(workers: usize) -> Result<Self, Failure> {
        let directory = tempfile::tempdir()?;
        let mut fleet = Fleet::start_for_sessions(directory.path())?;
        fleet.attach(workers)?;
        Ok(Self { fleet, _directory: directory })
    }

    /// Runs `count` operations in the last control node.
    pub(crate) fn measure(&mut self, operation: &str, count: usize) -> Result<Measurement, Failure> {
        self.fleet.controls[2].execute(&Order::Sessions { operation: operation.to_owned(), count })
    }

    /// Returns the memory of each control node, in bytes.
    pub(crate) fn memory_bytes(&self) -> Vec<f64> {
        self.fleet.controls.iter().map(Helper::memory_bytes).collect()
    }
}

/// Starts a control node with a store in `directory`, and executes orders.
pub(crate) async fn control(directory: &str, arguments: &[&str]) -> Result<(), Failure> {
    let name = arguments.get(1).ok_or("a control node needs a name")?;
    let environment = Environment::real()?.with_store(FileStore::open(Path::new(directory).join(name))?);
    let control = control_builder(arguments)?.0.environment(environment).start().await?;
    reply(&control.local_addr().to_string())?;
    serve_orders(Callers { control, next: Arc::default() }).await
}

#[derive(Clone)]
struct Callers {
    control: Control,
    /// The counter that makes each name unique.
    next: Arc<AtomicUsize>,
}

impl Callers {
    /// Runs one operation. `own` is the caller's own task, and `name` its name.
    async fn run(&self, operation: &str, name: &str, own: &TaskHandle<Session>) -> Result<(), Failure> {
        let control = &self.control;
        let unused = || format!("session-{:07}", self.next.fetch_add(1, Ordering::Relaxed));
        match operation {
            "start" => {
                let class = Some(Class { name: Session::NAME.to_owned(), version: Session::VERSION });
                let requirements = Requirements { class, ..Requirements::default() };
                let worker =
                    control.assign(&requirements, unused().as_bytes()).await.ok_or("there is no worker")?;
                worker.start::<Session>(true).await?;
            }
            "start-named" => _ = control.named::<Session>(unused()).get_or_start(true).await?,
            "command" => own.command(()).await?,
            "command-named" => control.named::<Session>(name).command(()).await?,
            "run" | "run-alone" => control.run::<Session>(false).await?,
            other => return Err(format!("unknown operation {other:?}").into()),
        }
        Ok(())
    }
}

impl Client for Callers {
    type Caller = NoCaller;

    async fn callers(&self, _: usize) -> Result<Vec<NoCaller>, Failure> {
        Err("this client makes no calls".into())
    }

    async fn execute(&self, order: &Order) -> Result<Measurement, Failure> {
        let Order::Sessions { operation, count } = order else {
            return Err(format!("this client does not support the order `{order}`").into());
        };
        wait_for_voters(&self.control).await?;

        let callers = if operation == "run-alone" { 1 } else { CALLERS };
        let mut tasks = Vec::new();
        for name in (0..callers).map(|number| format!("caller-{number}")) {
            tasks.push((self.control.named::<Session>(&name).get_or_start(true).await?, name));
        }

        let each = count / callers;
        let begin = Instant::now();
        if operation == "map" {
            self.control.map::<Session>(vec![false; each * callers]).await?;
        } else {
            let callers = tasks.into_iter().map(|(own, name)| {
                let callers = self.clone();
                let operation = operation.clone();
                tokio::spawn(async move {
                    for _ in 0..each {
                        callers.run(&operation, &name, &own).await?;
                    }
                    Ok::<_, Failure>(())
                })
            });
            try_join_all(callers).await?.into_iter().collect::<Result<(), _>>()?;
        }

        let seconds = begin.elapsed().as_secs_f64();
        Ok(Measurement { calls: (each * callers) as f64, seconds, ..Measurement::default() })
    }
}
