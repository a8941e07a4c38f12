//! The simulated environment of the nodes: machines, processes, the network and clocks.

pub(crate) mod clock;
pub(crate) mod disk;
mod dns;
mod gate;
mod index_disk;
mod machine;
pub(crate) mod random;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use phalanx::{
    Address, Config, Control, ControlBuilder, DataServer, Environment, MemoryStore, Secret, StaticPeers,
    Worker, WorkerBuilder,
};
use phalanx_base::{Boot, Role, Work};
use phalanx_transport::TlsProvider;

use crate::history::{Entry, History, Recorder};
use crate::network::{Interface, SimNetwork};
use crate::trace::Trace;
use clock::Clock;
pub(crate) use disk::Health;
use dns::{Names, SimResolver};
use gate::{Gate, GatedSpawn};
pub(crate) use index_disk::IndexDisks;
pub(crate) use machine::Machine;
use random::{SeededEntropy, stream, tls};

/// The port on which every node listens.
const PORT: u16 = 7000;

/// Delay before a node is restarted after it exited on its own or failed to start.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// The user's function that customizes a control node's builder.
pub(crate) type MakeControl = Arc<dyn Fn(ControlBuilder, &NodeSeams) -> ControlBuilder + Send + Sync>;
/// The user's function that customizes a worker's builder.
pub(crate) type MakeWorker = Arc<dyn Fn(WorkerBuilder, &NodeSeams) -> WorkerBuilder + Send + Sync>;

/// The simulation context of one node, passed to the functions that customize its builder.
#[derive(Clone)]
pub struct NodeSeams {
    /// The name of the node and of its machine.
    pub name: String,
    /// The run's history, in which the node's handlers can record entries.
    pub history: Arc<History>,
    /// The node's name and generation. Set once the node has started.
    pub boot: Arc<OnceLock<Boot>>,
    /// The seed of the run, for behaviour that should vary between runs.
    pub seed: u64,
}

phalanx_base::opaque_debug!(NodeSeams);

/// The settings from which a [`World`] is built.
pub(crate) struct Plan {
    pub(crate) controls: usize,
    pub(crate) workers: usize,
    pub(crate) config: Config,
    /// Whether every node is configured with the addresses of the control nodes.
    pub(crate) has_static_peers: bool,
    pub(crate) make_control: MakeControl,
    pub(crate) make_worker: MakeWorker,
    /// The workers' data disks, if object storage is enabled.
    pub(crate) data: Option<Arc<IndexDisks>>,
}

/// A running node.
#[derive(Clone)]
pub(crate) enum Running {
    Control(Box<Control>),
    Worker(Worker),
}

impl Running {
    async fn stopped(&self) {
        match self {
            Self::Control(control) => control.stopped().await,
            Self::Worker(worker) => worker.stopped().await,
        }
    }
}

/// A node's process on a simulated machine.
#[derive(Clone)]
pub(crate) struct Process {
    pub(crate) boot: Boot,
    pub(crate) gate: Arc<Gate>,
    pub(crate) node: Running,
}

/// The machines, processes, network, clock and history of one run.
pub(crate) struct World {
    pub(crate) seed: u64,
    pub(crate) clock: Clock,
    pub(crate) trace: Arc<Trace>,
    pub(crate) network: Arc<SimNetwork>,
    pub(crate) history: Arc<History>,
    pub(crate) machines: BTreeMap<String, Machine>,
    processes: Mutex<BTreeMap<String, Process>>,
    plan: Plan,
    secret: Secret,
    tls: TlsProvider,
}

impl World {
    /// Creates a world in which no node runs yet. Must be called within the simulation's runtime.
    pub(crate) fn new(seed: u64, plan: Plan) -> Arc<Self> {
        let clock = Clock::start();
        let trace = Arc::new(Trace::new());
        let history = History::new(clock, trace.clone());
        let network = SimNetwork::new(stream(seed, "network"), clock, trace.clone());
        let controls =
            (1..=plan.controls).map(|n| (format!("control-{n}"), Role::Control, [10, 0, 0, n as u8]));
        let workers = (1..=plan.workers).map(|n| (format!("worker-{n}"), Role::Worker, [10, 0, 1, n as u8]));
        let list: Vec<_> =
            controls.chain(workers).map(|(name, role, ip)| (name, role, IpAddr::from(ip))).collect();
        let names: Names = Arc::new(list.iter().map(|(name, _, ip)| (host(name), *ip)).collect());
        let machine = |(name, role, ip): (String, Role, IpAddr)| {
            let machine = Machine::new(role, ip, clock, Arc::new(SimResolver::new(names.clone())));
            (name, machine)
        };
        let machines = list.into_iter().map(machine).collect();
        let secret = Secret::generate(&SeededEntropy::new(stream(seed, "secret")));
        let (processes, tls) = (Mutex::default(), tls(seed));
        Arc::new(Self { seed, clock, trace, network, history, machines, processes, plan, secret, tls })
    }

    fn processes(&self) -> MutexGuard<'_, BTreeMap<String, Process>> {
        self.processes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the machine with this name.
    ///
    /// # Panics
    ///
    /// Panics if there is no such machine, which is a bug in the scenario.
    pub(crate) fn machine(&self, name: &str) -> &Machine {
        self.machines.get(name).unwrap_or_else(|| panic!("the simulation has no node named {name:?}"))
    }

    /// Returns the process that runs on a machine, if any.
    pub(crate) fn process(&self, name: &str) -> Option<Process> {
        self.processes().get(name).cloned()
    }

    /// Returns every running control node, including paused ones.
    pub(crate) fn controls(&self) -> Vec<(Process, Control)> {
        let control = |process: &Process| match &process.node {
            Running::Control(control) => Some((process.clone(), control.as_ref().clone())),
            Running::Worker(_) => None,
        };
        self.processes().values().filter_map(control).collect()
    }

    /// Returns every running worker, including paused ones.
    pub(crate) fn workers(&self) -> Vec<(Process, Worker)> {
        let worker = |process: &Process| match &process.node {
            Running::Worker(worker) => Some((process.clone(), worker.clone())),
            Running::Control(_) => None,
        };
        self.processes().values().filter_map(worker).collect()
    }

    /// Returns the workers' data disks, if object storage is enabled.
    pub(crate) fn data_disks(&self) -> Option<&IndexDisks> {
        self.plan.data.as_deref()
    }

    /// Returns the data server of each worker, by machine name.
    pub(crate) fn data_servers(&self) -> BTreeMap<String, DataServer> {
        self.plan.data.as_ref().map(|disks| disks.servers()).unwrap_or_default()
    }

    /// Spawns `work` in a process, so that it is paused and killed with the process.
    pub(crate) fn run_in(process: &Process, work: Work) {
        tokio::spawn(process.gate.run(work));
    }

    /// Starts a machine's node, unless it is running or a fault holds it down. Retries until the start
    /// succeeds.
    pub(crate) async fn ensure_running(self: Arc<Self>, name: String) {
        loop {
            if self.machine(&name).is_held() || self.process(&name).is_some() {
                return;
            }
            match self.start(&name).await {
                Ok(process) => return self.supervise(name, process),
                Err(why) => {
                    self.trace.add(self.clock.elapsed(), format_args!("{name} does not start: {why}"));
                    tokio::time::sleep(RESTART_DELAY).await;
                }
            }
        }
    }

    /// Spawns a task that restarts the node if its process exits on its own.
    fn supervise(self: Arc<Self>, name: String, process: Process) {
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = process.gate.dead() => return,
                () = process.node.stopped() => {}
            }
            // Give the node's remaining links time to close.
            tokio::time::sleep(RESTART_DELAY).await;
            if self.process(&name).is_some_and(|now| Arc::ptr_eq(&now.gate, &process.gate)) {
                self.end(&name, false);
            }
            self.ensure_running(name).await;
        });
    }

    async fn start(&self, name: &str) -> Result<Process, String> {
        let machine = self.machine(name);
        let (node_name, history) = (name.to_owned(), self.history.clone());
        let gate = Gate::new(Arc::new(move |panic: &str| {
            history.record(&Entry::Panicked { node: node_name.clone(), words: panic.to_owned() });
        }));
        let environment = self.environment(name, machine, &gate);
        let seams = NodeSeams {
            name: name.to_owned(),
            history: self.history.clone(),
            boot: Arc::default(),
            seed: self.seed,
        };
        let (boot, node) = match machine.role {
            Role::Control => {
                let builder = Control::builder("sim", &self.secret)
                    .id(name)
                    .listen(&SocketAddr::new(machine.ip, PORT).to_string())
                    .expected_controls(self.plan.controls)
                    .discover(self.peers())
                    .config(self.plan.config.clone())
                    .environment(environment);
                let control = (self.plan.make_control)(builder, &seams).start().await;
                let control = control.map_err(|error| error.to_string())?;
                (control.boot().clone(), Running::Control(Box::new(control)))
            }
            // No simulated machine has the operator role.
            Role::Worker | Role::Operator => {
                let builder = Worker::builder("sim", self.secret.worker_credential())
                    .id(name)
                    .listen(&SocketAddr::new(machine.ip, PORT).to_string())
                    .discover(self.peers())
                    .config(self.plan.config.clone())
                    .environment(environment);
                let worker = (self.plan.make_worker)(builder, &seams).start().await;
                let worker = worker.map_err(|error| error.to_string())?;
                (worker.boot().clone(), Running::Worker(worker))
            }
        };
        self.history
            .record(&Entry::Started { boot: boot.clone(), is_control: machine.role == Role::Control });
        let _ = seams.boot.set(boot.clone());
        let process = Process { boot, gate, node };
        self.processes().insert(name.to_owned(), process.clone());
        Ok(process)
    }

    fn environment(&self, name: &str, machine: &Machine, gate: &Arc<Gate>) -> Environment {
        let random = stream(self.seed, &format!("{name} {}", machine.next_boot()));
        Environment {
            network: Arc::new(Interface { network: self.network.clone(), ip: machine.ip }),
            wall_clock: machine.time.clone(),
            entropy: Arc::new(SeededEntropy::new(random)),
            tls: self.tls.clone(),
            resolver: machine.resolver.clone(),
            store: match machine.disk.lock().is_unused {
                true => Arc::new(MemoryStore::default()),
                false => machine.disk.clone(),
            },
            spawn: Arc::new(GatedSpawn(gate.clone())),
            // Use two cores to exercise the interaction between proxy shards.
            cores: NonZeroUsize::MIN.saturating_add(1),
            observer: Arc::new(Recorder(self.history.clone())),
            // Measuring the real machine's load would make runs nondeterministic.
            meter: None,
        }
    }

    /// Returns the addresses of all control nodes, or none if the nodes must discover each other.
    fn peers(&self) -> StaticPeers {
        if !self.plan.has_static_peers {
            return StaticPeers::default();
        }
        let controls = self.machines.iter().filter(|(_, machine)| machine.role == Role::Control);
        let address = |(name, _): (&String, _)| -> Address {
            format!("{}:{PORT}", host(name)).parse().expect("a machine name should form a valid address")
        };
        StaticPeers::new(controls.map(address))
    }

    /// Kills a machine's process immediately, if one is running. `killed` only determines how the history
    /// records the stop.
    pub(crate) fn end(&self, name: &str, killed: bool) {
        let Some(process) = self.processes().remove(name) else { return };
        self.network.unbind(self.machine(name).ip);
        process.gate.kill();
        self.history.record(&Entry::Stopped { boot: process.boot, killed });
    }

    /// Kills all processes at the end of the simulation.
    pub(crate) fn end_all(&self) {
        let processes = std::mem::take(&mut *self.processes());
        processes.values().for_each(|process| process.gate.kill());
    }

    /// Shuts a machine's node down gracefully, and waits until it has stopped.
    pub(crate) async fn shut_down(&self, name: &str) {
        let Some(process) = self.process(name) else { return };
        self.machine(name).count_leave();
        match &process.node {
            Running::Control(control) => control.shutdown().await,
            Running::Worker(worker) => worker.shutdown().await,
        }
    }
}

/// Returns the DNS name of a machine.
fn host(name: &str) -> String {
    format!("{name}.sim")
}
