//! A control node and a worker that runs programs and keeps their logs.

use std::path::Path;

use phalanx::{Secret, SystemEntropy, WorkerHandle};

use super::WORKER;
use crate::Failure;
use crate::helper::Helper;
use crate::order::{Measurement, Order};

/// The program to run. It does nothing, so only the cost of starting it is measured.
const PROGRAM: &str = "true";

/// The control node and worker processes of the `starts` benchmark.
pub(crate) struct Runner {
    control: Helper,
    worker: Helper,
}

impl Runner {
    /// Starts a control node and a worker. The worker retains up to `logs` program logs in `directory`, and
    /// first runs that many programs so that it starts at this limit.
    pub(crate) fn start(directory: &Path, logs: usize) -> Result<Self, Failure> {
        std::fs::create_dir(directory)?;
        let secret = Secret::generate(&SystemEntropy::new()).expose();
        let control = Helper::role("control", &[&secret, "control-0", "", "1"])?;
        let arguments = [&secret, &control.greeting, &*directory.to_string_lossy(), &logs.to_string()];
        let worker = Helper::role("runner", &arguments)?;
        let mut runner = Self { control, worker };
        runner.run(logs)?;
        Ok(runner)
    }

    /// Runs `count` programs one after another. The CPU time includes the worker and all its child processes.
    pub(crate) fn run(&mut self, count: usize) -> Result<Measurement, Failure> {
        let cpu_us = |worker: &Helper| worker.cpu_us() + worker.children_cpu_us();
        let before_us = cpu_us(&self.worker);
        let figures = self.control.execute(&Order::Starts { count })?;
        Ok(Measurement { cpu_us: cpu_us(&self.worker) - before_us, ..figures })
    }
}

/// Runs the worker. `arguments` are the secret, the control node's address, the log directory and the number
/// of logs to retain.
#[cfg(target_os = "linux")]
pub(crate) async fn runner(arguments: &[&str]) -> Result<(), Failure> {
    use std::net::SocketAddr;

    use phalanx::{NodeStatus, StaticPeers, Worker};
    use phalanx_drivers::process::{Policy, Process, Programs, Supervisor};

    use super::class::{Load, LoadHandler};
    use crate::client::{reply, wait_for_stdin_eof};

    let [secret, address, directory, logs] = arguments else {
        return Err(
            "a worker that runs programs needs a secret, an address, a directory and a log count".into()
        );
    };
    let policy =
        Policy::new(*directory, Supervisor::ThisProgram).allow_program(PROGRAM).allow_root(*directory);
    let worker = Worker::builder(super::CLUSTER, secret.parse::<Secret>()?.worker_credential())
        .id(WORKER)
        .listen("127.0.0.1:0")
        .discover(StaticPeers::new([address.parse::<SocketAddr>()?]))
        .job::<Load>(LoadHandler)
        .job::<Process>(Programs::new(policy.logs_kept_max(logs.parse()?))?);
    let worker = worker.start().await?;
    worker.wait_for(NodeStatus::Ready).await;
    reply("ready")?;
    wait_for_stdin_eof().await
}

/// Runs the program `count` times, waiting for each run to exit.
#[cfg(target_os = "linux")]
pub(super) async fn run_each(worker: &WorkerHandle, count: usize) -> Result<Measurement, Failure> {
    use phalanx_drivers::process::{Run, run};

    let begin = tokio::time::Instant::now();
    for _ in 0..count {
        let finished = run(worker, Run::new(PROGRAM)).await?.finished().await?;
        if !finished.exit.is_success() {
            return Err(format!("{PROGRAM} failed: {}", finished.exit).into());
        }
    }
    Ok(Measurement { calls: count as f64, seconds: begin.elapsed().as_secs_f64(), ..Measurement::default() })
}

#[cfg(not(target_os = "linux"))]
pub(crate) async fn runner(_: &[&str]) -> Result<(), Failure> {
    Err("running programs is only supported on Linux".into())
}

#[cfg(not(target_os = "linux"))]
pub(super) async fn run_each(_: &WorkerHandle, _: usize) -> Result<Measurement, Failure> {
    Err("running programs is only supported on Linux".into())
}
