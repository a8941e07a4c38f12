//! The running demo: its processes, their reported state, and the event loop that drives them.

mod addresses;
#[cfg(feature = "services")]
mod connector;
#[cfg(feature = "services")]
mod dashboard;
mod faults;
mod journal;
mod live;
mod process;
mod scenarios;
mod script;
mod workload;

use std::collections::{BTreeMap, VecDeque};
use std::error::Error;
use std::path::Path;
use std::time::{Duration, Instant};

use phalanx_core::{Secret, SystemEntropy};
use tempfile::TempDir;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use self::addresses::free_addresses;
use self::journal::{Journal, Tone};
use self::process::{NodeMessage, Processes};
use self::workload::Workload;
use crate::AnyError;
use crate::checks::{Daemon, Data, Fleet, Job, Operations, Topics};
use crate::cluster::{Changes, ClusterState, Condition, Counts, WAIT_TIMEOUT, Watch};
use crate::protocol::{Drivers, NodeOptions, Notice, Order, Tcp};
use crate::report::Findings;
use crate::work::Progress;

pub(crate) use journal::Mark;
pub(crate) use live::Screen;

/// The capacity of the channel for messages from nodes. A node's output is not read while the channel is
/// full.
const MESSAGES_MAX: usize = 10_000;
/// How long the event loop waits for a message from a node before it does its periodic work.
const TICK: Duration = Duration::from_millis(20);
/// The interval between samples of the total resident memory of all processes.
const MEMORY_INTERVAL: Duration = Duration::from_millis(500);
/// The number of exited nodes that are kept for the live view.
const DEPARTED_MAX: usize = 16;

/// The state of a control node that was ordered to leave.
pub(crate) struct Leave {
    pub(crate) hosted: Vec<String>,
    pub(crate) counts: Counts,
    /// How many of the leaving control node's workers had already moved to another control node when it
    /// exited.
    pub(crate) moved_before_exit: Option<usize>,
}

/// The state of the parent process: the nodes, the workload, the optional scenarios and the results so far.
pub(crate) struct Demo {
    pub(crate) cluster: ClusterState,
    pub(crate) work: watch::Receiver<Progress>,
    pub(crate) processes: Processes,
    pub(crate) journal: Journal,
    pub(crate) changes: Changes,
    pub(crate) findings: Findings,
    pub(crate) leaves: BTreeMap<String, Leave>,
    pub(crate) screen: Option<Screen>,
    /// The web dashboard, which is started once the cluster has formed.
    #[cfg(feature = "services")]
    pub(crate) dashboard: Option<dashboard::Dashboard>,
    /// A recording of the dashboard, taken at the end of the workload.
    #[cfg(feature = "services")]
    pub(crate) record: Option<phalanx_web::Record>,
    pub(crate) operations: Operations,
    /// The Docker daemon, with `--with docker`.
    pub(crate) daemon: Option<Daemon>,
    pub(crate) job: Option<Job>,
    pub(crate) topics: Option<Topics>,
    pub(crate) data: Option<Data>,
    /// The channel that tells the demo's MQTT clients where to connect and what to publish. Its values come
    /// from the `topics` field.
    pub(crate) fleet: watch::Sender<Fleet>,
    /// The optional features that nodes are started with.
    pub(crate) drivers: Drivers,
    /// Whether new WebAssembly and container operations are started.
    pub(crate) runs_operations: bool,
    /// The number of failed operations that no killed or frozen node explains.
    pub(crate) unexplained_failures: usize,
    /// The time of the last change to the cluster.
    pub(crate) changed_at: Instant,
    workload: Workload,
    /// The control node that has last hosted each worker, and when the worker moved there from another one.
    pub(crate) hosts: BTreeMap<String, (String, Option<Instant>)>,
    /// The last logged reason why the workload is stalled.
    stall: Option<String>,
    /// The number of tasks that were ordered to emit events.
    tasks_ordered: usize,
    /// Whether key presses can change the cluster. False while the script runs.
    pub(crate) accepts_keys: bool,
    /// The addresses of all control nodes that were started.
    pub(crate) peers: watch::Sender<Vec<String>>,
    /// The TCP transports that nodes listen on.
    pub(crate) tcp: Tcp,
    /// The number of killed control nodes, which still count as members of the roster.
    pub(crate) controls_killed: usize,
    /// The nodes that have exited, with their exit times, oldest first.
    pub(crate) departed: VecDeque<(String, Instant)>,
    watches: Vec<Watch>,
    messages: mpsc::Receiver<NodeMessage>,
    interrupted: mpsc::Receiver<()>,
    secret: Secret,
    directory: TempDir,
    started_at: Instant,
    next_control: usize,
    next_worker: usize,
    resident_at: Instant,
}

/// The error that ends the demo when the user presses the quit key.
#[derive(Debug)]
pub(crate) struct Quit;

impl std::fmt::Display for Quit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("quit")
    }
}

impl Error for Quit {}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

pub(crate) fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

impl Demo {
    pub(crate) fn new(work: watch::Receiver<Progress>, screen: Option<Screen>) -> Result<Self, AnyError> {
        let (sender, messages) = mpsc::channel(MESSAGES_MAX);
        Ok(Self {
            cluster: ClusterState::new(now()),
            work,
            processes: Processes::new(sender, screen.is_some()),
            journal: Journal { is_quiet: screen.is_some(), ..Journal::default() },
            changes: Changes::default(),
            findings: Findings::default(),
            leaves: BTreeMap::new(),
            screen,
            #[cfg(feature = "services")]
            dashboard: None,
            #[cfg(feature = "services")]
            record: None,
            operations: Operations::default(),
            daemon: None,
            job: None,
            topics: None,
            data: None,
            fleet: watch::Sender::default(),
            drivers: Drivers::default(),
            runs_operations: false,
            unexplained_failures: 0,
            changed_at: now(),
            workload: Workload::Idle,
            hosts: BTreeMap::new(),
            stall: None,
            tasks_ordered: 0,
            accepts_keys: false,
            peers: watch::Sender::default(),
            tcp: Tcp::default(),
            controls_killed: 0,
            departed: VecDeque::new(),
            watches: Vec::new(),
            messages,
            interrupted: interruption()?,
            secret: Secret::generate(&SystemEntropy::new()),
            directory: tempfile::tempdir()?,
            started_at: now(),
            next_control: 1,
            next_worker: 1,
            resident_at: now(),
        })
    }

    /// Returns the temporary directory that holds the nodes' stores.
    pub(crate) fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Returns the time since the demo started.
    pub(crate) fn elapsed(&self) -> Duration {
        now() - self.started_at
    }

    pub(crate) fn log(&mut self, text: &str) {
        self.journal.write(self.elapsed(), Tone::Plain, text);
    }

    pub(crate) fn log_success(&mut self, text: &str) {
        self.journal.write(self.elapsed(), Tone::Good, text);
    }

    pub(crate) fn log_error(&mut self, text: &str) {
        self.journal.write(self.elapsed(), Tone::Bad, text);
    }

    /// Logs a change to the cluster, and marks it in the plots.
    pub(crate) fn mark(&mut self, text: &str) {
        self.changed_at = now();
        self.journal.mark(self.elapsed(), text);
        self.log(text);
    }

    /// Records that `node` has exited, so that the live view shows it for a while.
    pub(crate) fn record_departure(&mut self, node: &str) {
        if self.departed.len() == DEPARTED_MAX {
            self.departed.pop_front();
        }
        self.departed.push_back((node.to_owned(), now()));
    }

    /// Starts a control node, which waits for `expected` control nodes unless it finds one that is serving.
    pub(crate) fn start_control(&mut self, expected: usize) -> std::io::Result<String> {
        let name = format!("control-{}", self.next_control);
        if self.peers.borrow().len() < self.next_control {
            let address = free_addresses(1, &SystemEntropy::new())?;
            self.peers.send_modify(|peers| peers.extend(address));
        }

        let listen = self.peers.borrow()[self.next_control - 1].clone();
        self.next_control += 1;
        self.start(true, &name, &listen, expected)?;
        self.cluster.controls.insert(name.clone());
        Ok(name)
    }

    pub(crate) fn start_worker(&mut self) -> std::io::Result<String> {
        let name = format!("worker-{}", self.next_worker);
        self.next_worker += 1;
        self.start(false, &name, "127.0.0.1:0", 0)?;
        self.cluster.workers.insert(name.clone());
        Ok(name)
    }

    fn start(&mut self, is_control: bool, name: &str, listen: &str, expected: usize) -> std::io::Result<()> {
        let options = NodeOptions {
            is_control,
            name: name.to_owned(),
            listen: listen.to_owned(),
            peers: self.peers.borrow().join(","),
            expected,
            store: self.directory().join(format!("{name}.redb")),
            tcp: self.tcp,
            drivers: self.drivers.clone(),
        };
        self.processes.start(&options, &self.secret)
    }

    /// Sends the list of workers to every available control node.
    pub(crate) async fn broadcast_workers(&mut self) -> std::io::Result<()> {
        let order = Order::Workers(self.cluster.workers.iter().cloned().collect());
        for control in
            self.cluster.controls.difference(&self.cluster.unavailable).cloned().collect::<Vec<_>>()
        {
            self.processes.send(&control, &order).await?;
        }
        Ok(())
    }

    /// Runs the event loop until `holds` returns true or `limit` elapses. Returns whether the condition was
    /// met.
    pub(crate) async fn run_until(
        &mut self,
        limit: Duration,
        holds: impl Fn(&Demo) -> bool,
    ) -> Result<bool, AnyError> {
        let until = now() + limit;
        loop {
            if holds(self) {
                return Ok(true);
            }
            if now() >= until {
                return Ok(false);
            }
            self.step().await?;
        }
    }

    /// Removes a control node that was killed or has exited.
    fn control_gone(&mut self, node: &str) {
        self.cluster.control_gone(node);
        if let Some(topics) = &mut self.topics {
            topics.control_gone(now(), node);
        }
    }

    /// Runs one iteration of the event loop: handles the nodes' messages, starts new work and draws the
    /// screen.
    async fn step(&mut self) -> Result<(), AnyError> {
        if self.interrupted.try_recv().is_ok() {
            return Err("interrupted".into());
        }
        if let Ok(Some(message)) = timeout(TICK, self.messages.recv()).await {
            self.handle_message(message).await?;
            for _ in 0..MESSAGES_MAX {
                let Ok(message) = self.messages.try_recv() else { break };
                self.handle_message(message).await?;
            }
        }
        self.cluster.samples.tick(self.elapsed());
        self.note_moves();
        self.poll_watches();
        self.tend_workload().await?;
        self.run_operations().await?;
        self.run_topics().await?;
        self.measure();
        self.show().await
    }

    /// Logs each worker that has a new host.
    fn note_moves(&mut self) {
        for (worker, host) in self.cluster.placed() {
            match self.hosts.get(&worker) {
                Some((last, _)) if *last == host => {}
                Some((last, _)) => {
                    self.log(&format!("{worker} moved from {last} to {host}"));
                    self.hosts.insert(worker, (host, Some(now())));
                }
                None => drop(self.hosts.insert(worker, (host, None))),
            }
        }
    }

    fn measure(&mut self) {
        if now() >= self.resident_at {
            self.resident_at = now() + MEMORY_INTERVAL;
            let (findings, processes) = (&mut self.findings, &self.processes);
            findings.rss_bytes_max = findings.rss_bytes_max.max(processes.total_bytes("status", "VmRSS:"));
            findings.pss_bytes_max =
                findings.pss_bytes_max.max(processes.total_bytes("smaps_rollup", "Pss:"));
        }
    }
}

// Routes each message from a node to the part of the demo that tracks it. The end of a node's output means
// that the node has exited.
impl Demo {
    async fn handle_message(&mut self, NodeMessage { node, notice }: NodeMessage) -> Result<(), AnyError> {
        match notice {
            Some(Notice::Done { number, result }) => self.operations.handle(number, result, &self.cluster),
            Some(Notice::Uploaded { number, result }) => {
                if let Workload::Uploads(uploads) = &mut self.workload {
                    uploads.handle(number, result).await?;
                }
            }
            Some(Notice::JobApplied { result }) => {
                if let Some(job) = &mut self.job {
                    job.applied = Some(result);
                }
            }
            Some(Notice::Job(seen)) => {
                let is_at_rest = self.is_stable();
                if let Some(job) = &mut self.job {
                    job.handle(seen, &self.cluster, is_at_rest);
                }
            }
            Some(Notice::Topics(notice)) => self.handle_topics(&node, notice),
            Some(Notice::Data(notice)) => {
                if let Some(data) = &mut self.data {
                    data.handle(&node, notice);
                }
            }
            Some(Notice::Complained { line }) => self.log_error(&format!("{node} stderr: {line}")),
            Some(notice) => self.cluster.handle(now(), &node, notice),
            None => self.handle_exit(&node).await?,
        }
        Ok(())
    }

    /// Handles the exit of a node's process. Killed nodes are ignored, because they were already removed from
    /// the cluster state.
    async fn handle_exit(&mut self, node: &str) -> Result<(), AnyError> {
        let (is_control, is_worker) =
            (self.cluster.controls.contains(node), self.cluster.workers.contains(node));
        if !is_control && !is_worker {
            return Ok(());
        }
        self.cluster.exited(now(), node);
        self.changed_at = now();
        let is_graceful = self.processes.reap(node).await;
        self.record_departure(node);
        if is_graceful && let Some(leave) = self.leaves.get_mut(node) {
            let moved =
                leave.hosted.iter().filter(|worker| self.cluster.is_hosted_elsewhere(worker, node)).count();
            leave.moved_before_exit = Some(moved);
            let all = leave.hosted.len();
            self.log(&format!("{node} exited; {moved} of its {all} workers had already moved"));
        } else {
            self.findings.ended_by_themselves += 1;
            self.log_error(&format!("{node} exited unexpectedly"));
            self.operations.killed(now());
            if is_control {
                self.cluster.control_crashed(node);
            }
        }
        self.operations.node_lost(node);
        if is_control {
            self.control_gone(node);
            if self.accepts_keys {
                self.watch(Condition::Balanced);
            }
        } else {
            self.cluster.worker_gone(node);
            self.broadcast_workers().await?;
        }
        Ok(())
    }
}

/// The maximum number of conditions that the demo watches in the background. This bounds memory if the user
/// holds down a keyboard key.
const WATCHES_MAX: usize = 100;

impl Demo {
    /// Runs the event loop until `condition` holds. Returns the milliseconds from `since` until then, or
    /// `None` on timeout.
    pub(crate) async fn wait(
        &mut self,
        condition: &Condition,
        since: Instant,
    ) -> Result<Option<u64>, AnyError> {
        let until = now() + WAIT_TIMEOUT;
        loop {
            if let Some(at) = condition.holds(&self.cluster, since, now()) {
                return Ok(Some(self.condition_met(condition, at - since)));
            }
            if now() >= until {
                self.log_error(&condition.timeout_message());
                return Ok(None);
            }
            self.step().await?;
        }
    }

    /// Watches `condition` in the background, and logs when it holds or times out.
    pub(crate) fn watch(&mut self, condition: Condition) {
        if self.watches.len() < WATCHES_MAX {
            self.watches.push(Watch { condition, since: now(), deadline: now() + WAIT_TIMEOUT });
        }
    }

    fn poll_watches(&mut self) {
        for watch in std::mem::take(&mut self.watches) {
            if let Some(at) = watch.condition.holds(&self.cluster, watch.since, now()) {
                self.condition_met(&watch.condition, at - watch.since);
            } else if now() >= watch.deadline {
                self.log_error(&watch.condition.timeout_message());
            } else {
                self.watches.push(watch);
            }
        }
    }

    fn condition_met(&mut self, condition: &Condition, after: Duration) -> u64 {
        let after_ms = millis(after);
        self.log_success(&condition.success_message(after_ms));
        match condition {
            Condition::NotConnected(worker) => self.operations.node_lost(worker),
            Condition::Balanced => {
                if let Some(change) = self.changes.finish(self.elapsed(), &self.cluster)
                    && let (Some(workers), Some(partitions)) = (change.workers, change.partitions)
                {
                    self.log_success(&format!(
                        "workers moved: {} (minimum {}); partitions moved: {} (minimum {})",
                        workers.moved, workers.ideal, partitions.partitions, partitions.ideal
                    ));
                }
            }
            _ => {}
        }
        after_ms
    }
}

/// Returns a channel that receives a message on Ctrl-C or `SIGTERM`, so that the demo can stop the cluster
/// and restore the terminal.
fn interruption() -> std::io::Result<mpsc::Receiver<()>> {
    let (interrupt, interrupted) = mpsc::channel(1);
    #[cfg(unix)]
    let mut terminated = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    tokio::spawn(async move {
        #[cfg(unix)]
        tokio::select! {
            biased;
            _ = tokio::signal::ctrl_c() => {}
            _ = terminated.recv() => {}
        }
        #[cfg(not(unix))]
        let _ = tokio::signal::ctrl_c().await;
        let _ = interrupt.send(()).await;
    });
    Ok(interrupted)
}
