//! The running demo: its processes, their reported state, and the event loop that drives them.

mod addresses;
mod faults;
mod interruption;
mod journal;
mod live;
mod news;
mod process;
mod script;
mod showing;
mod silence;
mod watches;

use std::collections::{BTreeMap, VecDeque};
use std::error::Error;
use std::path::Path;
use std::time::{Duration, Instant};

use phalanx::{Secret, SystemEntropy};
use phalanx_web::Record;
use tempfile::TempDir;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use crate::AnyError;
use crate::cluster::{Board, Changes, Counts, Watch};
use crate::protocol::{Drivers, Order, Tcp};
use crate::report::Findings;
use crate::shown::{Daemon, Data, Errands, Fleet, Job, Topics};
use crate::work::Work;
use addresses::free_addresses;
use interruption::interruption;
use journal::{Journal, Tone};
use live::Dashboard;
use process::{Processes, Said, Start};

pub(crate) use journal::Mark;
pub(crate) use live::Screen;

/// The capacity of the channel for messages from nodes. A node's output is not read while the channel is
/// full.
const SAID_MAX: usize = 10_000;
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
    /// The number of its workers that had another host when the node exited.
    pub(crate) moved_before_exit: Option<usize>,
}

/// The state of the parent process: the nodes, the workload, the optional scenarios and the results so far.
pub(crate) struct Demo {
    pub(crate) board: Board,
    pub(crate) work: Work,
    pub(crate) processes: Processes,
    pub(crate) journal: Journal,
    pub(crate) changes: Changes,
    pub(crate) findings: Findings,
    pub(crate) leaves: BTreeMap<String, Leave>,
    pub(crate) screen: Option<Screen>,
    /// The web dashboard, which is started once the cluster has formed.
    pub(crate) dashboard: Option<Dashboard>,
    /// A recording of the dashboard, taken at the end of the workload.
    pub(crate) record: Option<Record>,
    pub(crate) errands: Errands,
    /// The Docker daemon, with `--with docker`.
    pub(crate) daemon: Option<Daemon>,
    pub(crate) job: Option<Job>,
    pub(crate) topics: Option<Topics>,
    pub(crate) data: Option<Data>,
    /// Publishes the listener addresses and publishing instructions of `topics` to the MQTT clients.
    pub(crate) fleet: watch::Sender<Fleet>,
    /// The optional features that nodes are started with.
    pub(crate) drivers: Drivers,
    /// Whether new WebAssembly and container operations are started.
    pub(crate) does_errands: bool,
    /// The number of failed operations that no killed or frozen node explains.
    pub(crate) complaints: usize,
    /// The time of the last change to the cluster.
    pub(crate) changed_at: Instant,
    /// Whether files are being sent to workers.
    pub(crate) is_working: bool,
    /// Whether keys can change the cluster. False while the script runs.
    pub(crate) takes_keys: bool,
    pub(crate) peers: Vec<String>,
    /// The TCP transports that nodes listen on.
    pub(crate) tcp: Tcp,
    /// The number of killed control nodes, which still count as members of the roster.
    pub(crate) controls_killed: usize,
    /// The nodes that have exited, with their exit times, oldest first.
    pub(crate) departed: VecDeque<(String, Instant)>,
    watches: Vec<Watch>,
    said: mpsc::Receiver<Said>,
    interrupted: mpsc::Receiver<()>,
    secret: Secret,
    folder: TempDir,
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
    pub(crate) fn new(work: Work, screen: Option<Screen>) -> Result<Self, AnyError> {
        let (said_sender, said) = mpsc::channel(SAID_MAX);
        Ok(Self {
            board: Board::new(now()),
            work,
            processes: Processes::new(said_sender, screen.is_some()),
            journal: Journal { is_silent: screen.is_some(), ..Journal::default() },
            changes: Changes::default(),
            findings: Findings::default(),
            leaves: BTreeMap::new(),
            screen,
            dashboard: None,
            record: None,
            errands: Errands::default(),
            daemon: None,
            job: None,
            topics: None,
            data: None,
            fleet: watch::Sender::default(),
            drivers: Drivers::default(),
            does_errands: false,
            complaints: 0,
            changed_at: now(),
            is_working: false,
            takes_keys: false,
            peers: Vec::new(),
            tcp: Tcp::default(),
            controls_killed: 0,
            departed: VecDeque::new(),
            watches: Vec::new(),
            said,
            interrupted: interruption()?,
            secret: Secret::generate(&SystemEntropy::new()),
            folder: tempfile::tempdir()?,
            started_at: now(),
            next_control: 1,
            next_worker: 1,
            resident_at: now(),
        })
    }

    /// Returns the temporary directory that holds the nodes' stores.
    pub(crate) fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Returns the time since the demo started.
    pub(crate) fn elapsed(&self) -> Duration {
        now() - self.started_at
    }

    pub(crate) fn say(&mut self, what: &str) {
        self.journal.write(self.elapsed(), Tone::Plain, what);
    }

    pub(crate) fn check(&mut self, what: &str) {
        self.journal.write(self.elapsed(), Tone::Good, what);
    }

    pub(crate) fn complain(&mut self, what: &str) {
        self.journal.write(self.elapsed(), Tone::Bad, what);
    }

    /// Logs a change to the cluster, and marks it in the plots.
    pub(crate) fn mark(&mut self, what: &str) {
        self.changed_at = now();
        self.journal.mark(self.elapsed(), what);
        self.say(what);
    }

    /// Records that `node` has exited, so that the live view shows it for a while.
    pub(crate) fn remember(&mut self, node: &str) {
        if self.departed.len() == DEPARTED_MAX {
            self.departed.pop_front();
        }
        self.departed.push_back((node.to_owned(), now()));
    }

    /// Starts a control node.
    pub(crate) fn start_control(&mut self, expected: usize) -> std::io::Result<String> {
        let name = format!("control-{}", self.next_control);
        if self.peers.len() < self.next_control {
            self.peers.extend(free_addresses(1, &SystemEntropy::new())?);
        }
        let listen = self.peers[self.next_control - 1].clone();
        self.dashboard.iter().for_each(|dashboard| dashboard.know(&self.peers));
        self.next_control += 1;
        self.start("control", &name, &listen, expected)?;
        self.board.controls.insert(name.clone());
        Ok(name)
    }

    pub(crate) fn start_worker(&mut self) -> std::io::Result<String> {
        let name = format!("worker-{}", self.next_worker);
        self.next_worker += 1;
        self.start("worker", &name, "127.0.0.1:0", 0)?;
        self.board.workers.insert(name.clone());
        Ok(name)
    }

    fn start(&mut self, role: &str, name: &str, listen: &str, expected: usize) -> std::io::Result<()> {
        let peers = self.peers.join(",");
        let (folder, secret, drivers) = (self.folder.path(), &self.secret, &self.drivers);
        let (peers, tcp) = (&peers, self.tcp);
        self.processes.start(&Start { role, name, listen, peers, expected, folder, secret, tcp, drivers })
    }

    /// Starts the dashboard. In live mode, also opens it in a browser.
    async fn open_dashboard(&mut self) -> std::io::Result<()> {
        let dashboard = Dashboard::open(&self.secret, &self.peers).await?;
        if self.screen.is_some() {
            self.say(&format!("dashboard: {}", dashboard.link));
            // If no browser opens, the user can still follow the logged link.
            let _ = dashboard.show(self.folder.path());
        }
        self.dashboard = Some(dashboard);
        Ok(())
    }

    /// Records the dashboard for the report, while the workload continues.
    async fn take_record(&mut self) -> Result<(), AnyError> {
        let Some(taking) = self.dashboard.as_ref().map(Dashboard::record) else { return Ok(()) };
        while !taking.is_finished() {
            self.step().await?;
        }
        self.record = Some(taking.await?);
        Ok(())
    }

    /// Sends the list of workers to every available control node.
    pub(crate) async fn tell_workers(&mut self) -> std::io::Result<()> {
        let order = Order::Workers(self.board.workers.iter().cloned().collect());
        for control in self.board.controls.difference(&self.board.unfit).cloned().collect::<Vec<_>>() {
            self.processes.order(&control, &order).await?;
        }
        Ok(())
    }

    /// Runs the event loop until `holds` returns true or `limit` elapses. Returns whether the condition was
    /// met.
    pub(crate) async fn pump_until(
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

    /// Abandons the files and operations in flight at `node`, since no result will arrive for them.
    pub(crate) fn node_lost(&mut self, node: &str) {
        self.work.node_lost(node);
        self.errands.node_lost(node);
    }

    /// Removes a control node that was killed or has exited.
    fn control_gone(&mut self, node: &str) {
        self.board.control_gone(node);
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
        if let Ok(Some(said)) = timeout(TICK, self.said.recv()).await {
            self.handle(said).await?;
            for _ in 0..SAID_MAX {
                let Ok(said) = self.said.try_recv() else { break };
                self.handle(said).await?;
            }
        }
        self.board.samples.tick(self.elapsed());
        self.look_after_watches();
        self.ship().await?;
        self.run_errands().await?;
        self.run_topics().await?;
        self.measure();
        self.show().await
    }

    async fn ship(&mut self) -> std::io::Result<()> {
        if !self.is_working {
            return Ok(());
        }
        self.work.refill();
        for shipment in self.work.shipments(&self.board) {
            let order = Order::Ship { number: shipment.number, worker: shipment.worker, path: shipment.path };
            self.processes.order(&shipment.control, &order).await?;
        }
        Ok(())
    }

    fn measure(&mut self) {
        if now() >= self.resident_at {
            self.resident_at = now() + MEMORY_INTERVAL;
            let resident = self.processes.resident_bytes();
            self.findings.rss_bytes_max = self.findings.rss_bytes_max.max(resident);
        }
    }
}
