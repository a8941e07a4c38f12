//! However a job's task is stopped, it is recorded as killed with the reason, and the job starts a
//! replacement.

use std::time::Duration;

use phalanx::{
    Control, Count, EndSummary, InstanceRecord, InstanceState, JobName, JobSpec, Jobs, NodeId, Requirements,
    RestartPolicy, TaskId, TaskState,
};
use phalanx_drivers::process::{Policy, Process, Programs, Run, Supervisor, Tell};
use tests::{Cluster, first, soon, until};

const GRACE: Duration = Duration::from_secs(20);

const WORKERS: [&str; 2] = ["stops-w1", "stops-w2"];

/// A shell script that exits successfully on SIGTERM.
const SCRIPT: &str = "trap 'exit 0' TERM; while :; do sleep 0.05; done";

/// A way to stop a task.
#[derive(Debug, Clone, Copy)]
enum Stop {
    /// `phalanx task stop`.
    Task,
    /// The task is stopped by a command that its own job class defines.
    Command,
    /// `phalanx node stop`.
    Node,
    /// The task is stopped by `phalanx node drain --force`.
    Drain,
    /// A graceful shutdown of the task's worker, as on SIGTERM.
    Shutdown,
}

struct Fixture {
    cluster: Cluster,
    directory: tempfile::TempDir,
}

impl Fixture {
    async fn start() -> Self {
        let cluster = Cluster::start(&["stops-c"], &[]).await;
        let directory = tempfile::tempdir().unwrap();
        let mut fixture = Self { cluster, directory };
        for worker in WORKERS {
            fixture.add(worker).await;
        }
        fixture
    }

    /// Starts a worker that runs programs, and WebAssembly modules if that feature is enabled.
    async fn add(&mut self, name: &str) {
        let supervisor = Supervisor::Program(env!("CARGO_BIN_EXE_program-worker").into());
        let logs = self.directory.path().join(name);
        let policy = Policy::new(logs, supervisor).allow_program("sh").allow_root(self.directory.path());
        let builder = self.cluster.worker_builder(name).labels("crew".parse().unwrap());
        let builder = builder.job::<Process>(Programs::new(policy).unwrap());
        #[cfg(feature = "wasm")]
        let builder = builder.job::<phalanx_drivers::wasm::Wasm>(guest::host());

        self.cluster.adopt_worker(builder.start().await.unwrap());
        self.cluster.settled().await;
        #[cfg(feature = "wasm")]
        guest::push(self.cluster.through("stops-c", name)).await;
    }

    fn control(&self) -> &Control {
        self.cluster.control("stops-c")
    }

    async fn record(&self, job: &JobName) -> Option<InstanceRecord> {
        self.control().jobs().job(job).await?.instances.pop()
    }

    /// Waits until the job's only task is running, and returns its attempt number, worker and ID.
    async fn running(&self, job: &JobName) -> (u64, NodeId, TaskId) {
        first(&format!("{job} is running"), async || {
            let record = self.record(job).await.filter(|record| record.state == InstanceState::Running)?;
            Some((record.attempt.0, record.place.clone()?.node, Jobs::task(&record)?))
        })
        .await
    }

    /// Stops the job's task, and checks that it is recorded as killed with `reason` and is replaced.
    async fn stop(&mut self, job: &JobName, stop: Stop, reason: &str) {
        let what = format!("{job}: {stop:?}");
        let (attempt, node, task) = self.running(job).await;
        let worker = self.control().worker(node.clone());
        match stop {
            Stop::Task => worker.stop_task(&task, GRACE).await.unwrap(),
            Stop::Command => {
                let program = worker.task::<Process>(&task).await.unwrap();
                let grace_ms = GRACE.as_millis().try_into().unwrap();
                program.command(Tell::Stop { grace_ms }).await.unwrap();
            }
            Stop::Drain | Stop::Node => {
                if matches!(stop, Stop::Drain) {
                    worker.standby().await.unwrap();
                }
                worker.stop_tasks(GRACE).await.unwrap();
            }
            Stop::Shutdown => soon(&what, self.cluster.take_worker(node.as_str()).shutdown()).await,
        }
        let ended = first(&format!("{what}: the attempt ends"), async || {
            let record = self.record(job).await?;
            record.ended.into_iter().find(|ended| ended.attempt.0 == attempt)
        })
        .await;
        // If the task ran a program, the reason is followed by its exit status.
        assert!(
            ended.state == InstanceState::Killed && ended.reason.starts_with(reason),
            "{what}: {ended:?}"
        );
        let (next, ..) = self.running(job).await;
        assert!(next > attempt, "{what}");
        if matches!(stop, Stop::Shutdown) {
            return self.add(node.as_str()).await;
        }
        let details = worker.task_details(&task).await.unwrap().unwrap();
        assert_eq!((details.state, details.end), (TaskState::Killed, Some(EndSummary::Stopped)), "{what}");
        let ended = worker.ended_tasks().await.unwrap().into_iter().find(|ended| ended.task == task);
        assert_eq!(ended.unwrap().end, EndSummary::Stopped, "{what}");
        worker.take_tasks().await.unwrap();
    }
}

fn spec(spec: JobSpec) -> JobSpec {
    let requirements = Requirements { selector: "crew".parse().unwrap(), ..Requirements::default() };
    let restart = RestartPolicy { pause_initial: Duration::from_millis(50), ..RestartPolicy::default() };
    JobSpec { requirements, restart, ..spec }
}

#[tokio::test(flavor = "multi_thread")]
async fn stopped_task_counts_as_killed_and_is_replaced() {
    let mut fixture = Fixture::start().await;
    let program: JobName = "program".parse().unwrap();
    let run = Run::new("sh").arguments(["-c", SCRIPT]).environment("PATH", "/usr/bin:/bin").must_succeed();
    let jobs = [
        Jobs::spec::<Process>(program.clone(), &run, Count::Exactly(1)).unwrap(),
        #[cfg(feature = "wasm")]
        guest::job(),
    ];
    for job in &jobs {
        fixture.control().jobs().apply(spec(job.clone())).await.unwrap();
    }

    let (itself, by_worker) = ("it was told to stop", "its worker was told to stop");
    for (stop, reason) in [
        (Stop::Task, itself),
        (Stop::Command, itself),
        (Stop::Node, by_worker),
        (Stop::Drain, by_worker),
        (Stop::Shutdown, by_worker),
    ] {
        for job in &jobs {
            // Commands to a WebAssembly guest are opaque, so there is no stop command for it.
            if job.name == program || !matches!(stop, Stop::Command) {
                fixture.stop(&job.name, stop, reason).await;
            }
        }
    }

    for job in &jobs {
        fixture.control().jobs().remove(&job.name).await.unwrap();
    }
    until("the jobs are gone", async || fixture.control().jobs().list().await.is_empty()).await;
    fixture.cluster.shutdown().await;
}

#[cfg(feature = "wasm")]
mod guest {
    use phalanx::{Count, JobSpec, Jobs, WorkerHandle};
    use phalanx_drivers::wasm::{Entry, Grant, Signer, Wasm, WasmClient, WasmHost, WasmPolicy, WasmWork};
    use tests::soon;

    /// A WebAssembly module that waits for commands until it is stopped, and then returns successfully with no
    /// output.
    const GUEST: &str = r#"(module
        (import "phalanx" "command_wait" (func $command_wait (param i32) (result i32)))
        (memory (export "memory") 1)
        (func (export "phalanx_alloc") (param i32) (result i32) (i32.const 1024))
        (func (export "run") (param i32 i32) (result i64)
            (loop $next (br_if $next (i32.ne (call $command_wait (i32.const 60000)) (i32.const -5))))
            (i64.const 0)))"#;

    fn signer() -> Signer {
        Signer::from_seed(&[7; 32])
    }

    pub(super) fn host() -> WasmHost {
        let policy = WasmPolicy::in_memory().allow_signer("stops", signer().key()).grant(Grant::Commands);
        WasmHost::open(policy).unwrap()
    }

    pub(super) async fn push(worker: WorkerHandle) {
        let module = signer().sign("waits", "1", wat::parse_str(GUEST).unwrap()).unwrap();
        soon("the module is pushed", WasmClient::new(worker).push(&module)).await.unwrap();
    }

    pub(super) fn job() -> JobSpec {
        let work = WasmWork::Run { entry: Entry::new("waits", "run"), input: Default::default() };
        Jobs::spec::<Wasm>("guest".parse().unwrap(), &work, Count::Exactly(1)).unwrap()
    }
}
