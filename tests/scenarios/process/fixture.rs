//! The fixture for the process tests: a cluster whose workers run programs, and a log of their events.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::sync_channel;

use phalanx::{Config, EventContext, EventHandler, NodeId, TaskId, WorkerHandle};
use phalanx_drivers::process::{Policy, Process, Program, Programs, Run, Said, Stream, Supervisor, run};
use test_kit::{TestDirectory, write_executable};
use tests::{Cluster, soon};
use tokio::runtime::Builder;
use tokio::sync::watch;

/// An entry of the event log: the task, the sequence number, and the event, or `None` for a gap.
type LogEntry = (TaskId, u64, Option<Said>);

/// An event handler that records the events of all programs.
#[derive(Clone, Default)]
pub(crate) struct EventLog(watch::Sender<Vec<LogEntry>>);

impl EventHandler<Process> for EventLog {
    type State = ();

    async fn event(&self, cx: &EventContext, (): &mut (), event: Said) {
        self.0.send_modify(|all| all.push((cx.task.clone(), cx.sequence, Some(event))));
    }

    async fn gap(&self, cx: &EventContext, (): &mut (), missing: std::ops::RangeInclusive<u64>) {
        self.0.send_modify(|all| all.push((cx.task.clone(), *missing.start(), None)));
    }
}

impl EventLog {
    /// Returns a program's events in order, without redeliveries.
    pub(crate) fn unique_events(&self, program: &Program) -> Vec<Said> {
        let mut last = 0;
        let mut unique_events = Vec::new();
        for (task, sequence, event) in self.0.borrow().iter() {
            if task == program.task().id() && *sequence > last {
                last = *sequence;
                unique_events.push(
                    event.clone().expect("the outbox does not overflow while the control node is connected"),
                );
            }
        }
        unique_events
    }

    /// Returns all of a program's events across worker restarts, including redeliveries.
    pub(crate) fn all(&self, program: &Program) -> Vec<Said> {
        let entries = self.0.borrow();
        entries
            .iter()
            .filter(|(task, ..)| task == program.task().id())
            .filter_map(|(.., event)| event.clone())
            .collect()
    }

    /// Returns the offset up to which the program's output events are contiguous from the start. Duplicates
    /// are ignored.
    pub(crate) fn contiguous_output_end(&self, program: &Program) -> u64 {
        let mut ranges: Vec<(u64, u64)> = self
            .all(program)
            .iter()
            .filter_map(|event| match event {
                Said::Output(chunk) => Some((chunk.offset, chunk.offset + chunk.bytes.len() as u64)),
                _ => None,
            })
            .collect();
        ranges.sort_unstable();
        ranges.into_iter().fold(0, |end, (from, to)| if from <= end { end.max(to) } else { end })
    }

    /// Waits until the program's events satisfy `holds`, and returns them.
    pub(crate) async fn wait(
        &self,
        program: &Program,
        what: &str,
        holds: impl Fn(&[Said]) -> bool,
    ) -> Vec<Said> {
        let mut changes = self.0.subscribe();
        soon(what, async {
            loop {
                changes.borrow_and_update();
                let events = self.unique_events(program);
                if holds(&events) {
                    return events;
                }
                changes.changed().await.unwrap();
            }
        })
        .await
    }

    /// Waits until the program's entire output on `stream` equals `expected`.
    pub(crate) async fn wait_text(&self, program: &Program, stream: Stream, expected: &str) {
        self.wait(program, &format!("{expected:?} on {stream:?}"), |events| text(events, stream) == expected)
            .await;
    }
}

/// Returns the text that these events carry for one output stream.
pub(crate) fn text(reported: &[Said], stream: Stream) -> String {
    let mut bytes = Vec::new();
    for reported in reported {
        match reported {
            Said::Output(chunk) if chunk.stream == stream => bytes.extend_from_slice(&chunk.bytes),
            _ => {}
        }
    }
    String::from_utf8(bytes).unwrap()
}

/// Returns the supervisor for programs. Any executable that calls `supervise_if_asked` can serve as one.
pub(crate) fn supervisor() -> Supervisor {
    Supervisor::Program(env!("CARGO_BIN_EXE_program-worker").into())
}

/// Returns a policy that allows the programs that these tests run, with its logs and root under `directory`.
pub(crate) fn policy(directory: &Path) -> Policy {
    let policy = Policy::new(directory.join("logs"), supervisor()).allow_root(directory.join("root"));
    fs::create_dir_all(directory.join("root")).unwrap();
    ["sh", "cat", "env", "pwd", "sleep", "/bin/echo", "id", "stty", "tty"]
        .into_iter()
        .fold(policy, Policy::allow_program)
}

/// Returns a policy for `sh` whose supervisor is started by `script`, which gets the supervisor's command
/// line as its arguments and runs in `directory`.
pub(crate) fn policy_with_wrapper(directory: &Path, script: &str) -> Policy {
    let (wrapper, supervisor) = (directory.join("wrapper"), env!("CARGO_BIN_EXE_program-worker"));
    fs::create_dir_all(directory).unwrap();
    let script = format!("#!/bin/sh\ncd \"${{0%/*}}\"\nset -- '{supervisor}' \"$@\"\n{script}\n");
    write_executable(&wrapper, script);
    Policy::new(directory.join("logs"), Supervisor::Program(wrapper))
        .allow_program("sh")
        .allow_root(directory)
}

/// A cluster of one control node and workers that run programs.
pub(crate) struct Fixture {
    pub(crate) cluster: Cluster,
    pub(crate) event_log: EventLog,
    pub(crate) directory: PathBuf,
}

impl Fixture {
    /// Starts the cluster, with one worker for each name and policy in `workers`.
    pub(crate) async fn start(
        control: &str,
        directory: PathBuf,
        workers: impl IntoIterator<Item = (&str, Policy)>,
    ) -> Self {
        Self::start_with(Cluster::config(), control, directory, workers).await
    }

    /// Starts the cluster like [`Self::start`], with `config` on every node.
    pub(crate) async fn start_with(
        config: Config,
        control: &str,
        directory: PathBuf,
        workers: impl IntoIterator<Item = (&str, Policy)>,
    ) -> Self {
        let mut cluster = Cluster::start_with(config, &[], &[]).await;
        let event_log = EventLog::default();
        let control = cluster.control_builder(control).events::<Process>(event_log.clone());
        cluster.adopt_control(control.start().await.unwrap());
        cluster.control_nodes_formed().await;
        for (name, policy) in workers {
            let programs = Programs::new(policy).unwrap();
            let worker = cluster.worker_builder(name).job::<Process>(programs).start().await.unwrap();
            cluster.adopt_worker(worker);
        }
        cluster.formed().await;
        Self { cluster, event_log, directory }
    }

    /// Returns a handle to the named worker.
    pub(crate) fn worker(&self, name: &str) -> WorkerHandle {
        let control = self.cluster.controls().next().unwrap();
        control.worker(NodeId::new(name).unwrap())
    }

    /// Starts a program on the named worker.
    pub(crate) async fn run(&self, worker: &str, program: Run) -> Program {
        soon("the program starts", run(&self.worker(worker), program)).await.unwrap()
    }

    /// Starts a shell script on the named worker.
    pub(crate) async fn shell(&self, worker: &str, script: &str) -> Program {
        self.run(worker, shell(script)).await
    }
}

/// Returns a request to run `script` in a shell with a standard `PATH`.
pub(crate) fn shell(script: &str) -> Run {
    Run::new("sh").arguments(["-c", script]).environment("PATH", "/usr/bin:/bin")
}

/// The name of the shared worker that has the default limits.
pub(crate) const WORKER: &str = "programs-w";

/// The name of a worker, shared between tests, that has the smallest allowed log size and a low event rate
/// limit.
pub(crate) const CAPPED: &str = "programs-capped";

/// The name of the shared worker that runs at most two programs at a time.
pub(crate) const FEW: &str = "programs-few";

/// Returns the fixture that the process tests share, starting it on first use.
pub(crate) fn fixture() -> &'static Fixture {
    test_kit::start_watchdog();

    static FIXTURE: OnceLock<Fixture> = OnceLock::new();
    FIXTURE.get_or_init(|| {
        let (sender, started) = sync_channel(1);
        let run = move || {
            let runtime = Builder::new_multi_thread().enable_all().build().unwrap();
            let directory = TestDirectory::new().keep_until_exit();
            let [general, capped, few] = ["general", "capped", "few"].map(|name| directory.join(name));
            let capped = policy(&capped).log_bytes_max(2 << 20, 64 << 20).event_bytes_per_second_max(100_000);
            let policies =
                [(WORKER, policy(&general)), (CAPPED, capped), (FEW, policy(&few).programs_max(2))];
            let fixture = Fixture::start("programs-c", directory, policies);
            if sender.send(runtime.block_on(fixture)).is_ok() {
                runtime.block_on(std::future::pending::<()>());
            }
        };
        std::thread::spawn(run);
        started.recv().expect("the shared fixture starts")
    })
}

/// Returns a unique `sleep` duration, which identifies a test's processes by their command line.
pub(crate) fn marker() -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    format!("4000.{}{:03}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed))
}

/// Returns the PIDs of the live processes that have `marker` as an argument.
pub(crate) fn processes(marker: &str) -> Vec<u32> {
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc").unwrap().flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        let arguments = fs::read(entry.path().join("cmdline")).unwrap_or_default();
        if arguments.split(|byte| *byte == 0).any(|argument| argument == marker.as_bytes()) {
            found.push(pid);
        }
    }
    found
}

/// Kills a process with the shell's builtin, because minimal systems have no `kill` executable.
pub(crate) fn kill(pid: &str) {
    test_kit::shell(&format!("kill -KILL {pid}")).unwrap();
}
