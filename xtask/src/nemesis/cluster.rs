//! A cluster of agent processes, each in its own network namespace, and the faults that act on it.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use serde_json::Value;
use test_kit::{Agent, CommandOutput, Host, Launcher, Network, Process, poll};

use super::schedule::{CONTROLS, Fault, Node};

/// How long to wait for a condition on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(180);

/// The time limit of one CLI command, as an argument of `timeout`.
const COMMAND_TIMEOUT: &str = "20s";

/// A running cluster. Its namespaces end with the sandbox.
#[derive(Debug)]
pub(super) struct Cluster {
    /// The launcher's directory has each node's configuration, data, socket and log, and the workload's files.
    pub(super) launcher: Launcher,
    /// The control nodes, followed by the workers.
    pub(super) nodes: Vec<Node>,
    /// The agents that have not been killed. Removing one kills it.
    agents: BTreeMap<Node, Agent>,
    hosts: BTreeMap<Node, Host>,
    _network: Network,
}

impl Cluster {
    /// Creates the network, starts all agents and waits until they are ready. Call it only in the sandbox.
    pub(super) fn start(program: &Path, directory: &Path, workers: &[Node]) -> Result<Self, String> {
        let (nodes, network) = ([&CONTROLS, workers].concat(), Network::temporary(1)?);
        let hosts =
            nodes.iter().map(|node| Ok((*node, network.add_host(0)?))).collect::<Result<_, String>>()?;
        let launcher = Launcher::new(program, directory).with_private_home().with_secrets()?;
        let mut cluster = Self { launcher, nodes, agents: BTreeMap::new(), hosts, _network: network };
        for node in cluster.nodes.clone() {
            cluster.configure(node)?;
            cluster.start_agent(node)?;
        }
        let ready = cluster.wait_until_ready();
        cluster.check_agents().and(ready).map(|()| cluster)
    }

    fn address(&self, node: Node) -> String {
        self.hosts[node].ip.to_string()
    }

    fn configure(&self, node: Node) -> Result<(), String> {
        let root = self.launcher.directory.display();
        let controls = CONTROLS.map(|control| format!("{}:7000", self.address(control))).join(",");
        let role = if CONTROLS.contains(&node) {
            "secret-file = 'secret'\nexpected-controls = 3\nform-deadline = '30m'\n\
             log = 'info,phalanx::jobs=debug'"
                .to_owned()
        } else {
            // Tasks run in this directory, so its name identifies their worker.
            fs::create_dir(self.launcher.path(node))
                .map_err(|error| format!("cannot create {root}/{node}: {error}"))?;
            format!(
                "role = 'worker'\nworker-credential-file = 'worker'\nlabels = 'host={node}'\n\
                 resources = {{ cores = 2 }}\n[drivers.process]\nprograms = ['sh']\nroots = ['{root}/{node}']"
            )
        };
        let text = format!(
            "cluster = 'nemesis'\nlisten = '{}:7000'\ndiscover = ['phalanx://{controls}']\n\
             data-dir = '{root}/{node}.data'\n{role}\n",
            self.address(node)
        );
        self.launcher.write(&format!("{node}.toml"), &text)
    }

    fn start_agent(&mut self, node: Node) -> Result<(), String> {
        let on_host = self.launcher.wrapped(&self.hosts[node].namespace.wrapper());
        self.agents.insert(node, on_host.configured_agent(node)?);
        Ok(())
    }

    /// Starts a CLI command without a time limit against `node`. Dropping the process kills it.
    pub(super) fn spawn_cli(&self, node: Node, arguments: &str, log: &str) -> Result<Process, String> {
        let arguments: Vec<&str> = arguments.split(' ').collect();
        Process::logged(&mut self.launcher.command_for(node, &arguments), self.launcher.path(log))
    }

    /// Returns a client of `node`.
    pub(super) fn client(&self, node: Node) -> Client {
        Client { node, launcher: self.launcher.wrapped(&["timeout", "--signal=KILL", COMMAND_TIMEOUT]) }
    }

    /// Runs a CLI command with space-separated `arguments` against `node`, and returns its stdout.
    pub(super) fn cli(&self, node: Node, arguments: &str) -> Result<String, String> {
        let output = self.client(node).run(arguments).with_code(0).map(|output| output.out);
        output.map_err(|error| format!("`phalanx {arguments}` on {node} failed: {error}"))
    }

    /// Runs a CLI command against `node`, and parses its JSON output.
    pub(super) fn query<T: DeserializeOwned>(&self, node: Node, arguments: &str) -> Result<T, String> {
        serde_json::from_str(&self.cli(node, &format!("{arguments} --output json"))?)
            .map_err(|error| format!("cannot parse the output of `phalanx {arguments}` on {node}: {error}"))
    }

    pub(super) fn wait_until_ready(&self) -> Result<(), String> {
        self.nodes.iter().try_for_each(|node| self.agents[node].ready_within(TIMEOUT))
    }

    /// Waits until all control nodes vote. Before that, a partition could fork the cluster state.
    pub(super) fn wait_for_voters(&self) -> Result<(), String> {
        eventually("all control nodes become voters", || {
            CONTROLS.into_iter().try_for_each(|node| {
                check_voters(&self.query(node, "state")?).map_err(|state| format!("{node} reports {state}"))
            })
        })
    }

    /// Fails if an agent has exited without being killed.
    pub(super) fn check_agents(&mut self) -> Result<(), String> {
        self.agents.values_mut().try_for_each(Agent::check_running)
    }

    pub(super) fn inject(&mut self, fault: &Fault) -> Result<(), String> {
        match fault {
            Fault::Kill(node) => self.agents.remove(node).map(drop).ok_or(format!("{node} is already down")),
            Fault::Freeze(node) => self.agents[node].process.signal("STOP"),
            Fault::Partition(a, b) => self.drop_packets(a, b).and_then(|()| self.drop_packets(b, a)),
            Fault::OneWay(from, to) => self.drop_packets(from, to),
        }
    }

    pub(super) fn heal(&mut self, fault: &Fault) -> Result<(), String> {
        match fault {
            Fault::Kill(node) => self.start_agent(node),
            Fault::Freeze(node) => self.agents[node].process.signal("CONT"),
            Fault::Partition(..) | Fault::OneWay(..) => self
                .nodes
                .iter()
                .try_for_each(|node| self.hosts[node].namespace.run("iptables --wait --flush")),
        }
    }

    /// Drops packets at the receiver, so that the sender gets no error, as on a real network.
    fn drop_packets(&self, from: &[Node], to: &[Node]) -> Result<(), String> {
        let sources = from.iter().map(|node| self.address(node)).collect::<Vec<_>>().join(",");
        let rule = format!("iptables --wait --append INPUT --source {sources} --jump DROP");
        to.iter().try_for_each(|node| self.hosts[node].namespace.run(&rule))
    }
}

/// Runs CLI commands against one node, from any thread.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) node: Node,
    pub(super) launcher: Launcher,
}

impl Client {
    /// Runs a CLI command with space-separated `arguments`, and kills it after `COMMAND_TIMEOUT`.
    pub(super) fn run(&self, arguments: &str) -> CommandOutput {
        self.launcher.cli(self.node, &arguments.split(' ').collect::<Vec<_>>())
    }
}

/// Fails unless the output of `phalanx state` shows a quorum of three voters.
pub(crate) fn check_voters(state: &Value) -> Result<(), String> {
    let voters = state["members"].as_array().into_iter().flatten().filter(|it| it["voter"] == true);
    if state["mode"] == "quorum" && voters.count() == CONTROLS.len() {
        Ok(())
    } else {
        Err(state.to_string())
    }
}

#[expect(clippy::disallowed_methods, reason = "real processes run in real time")]
pub(super) fn now() -> Instant {
    Instant::now()
}

/// Polls `check` until it succeeds. After `TIMEOUT`, returns an error with `promise` and the last failure.
pub(super) fn eventually<T>(promise: &str, check: impl FnMut() -> Result<T, String>) -> Result<T, String> {
    poll(TIMEOUT, promise, check).map_err(|error| format!("violated a guarantee: {error}"))
}
