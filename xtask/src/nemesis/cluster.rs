//! A cluster of agent processes, each in its own network namespace, and the faults that act on it.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use serde_json::Value;
use test_kit::{Process, poll};

use super::schedule::{CONTROLS, Fault, Node};

/// How long to wait for a condition on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(180);

/// The time limit of one CLI command, as an argument of `timeout`.
const COMMAND_TIMEOUT: &str = "20s";

/// A running cluster. Its namespaces end with the sandbox.
#[derive(Debug)]
pub(super) struct Cluster {
    program: PathBuf,
    /// The directory with each node's configuration, data, socket and log, and with the workload's files.
    pub(super) directory: PathBuf,
    /// The control nodes, followed by the workers.
    pub(super) nodes: Vec<Node>,
    /// The agents that have not been killed. Removing one kills it.
    agents: BTreeMap<Node, Process>,
}

impl Cluster {
    /// Creates the network, starts all agents and waits until they are ready. Call it only in the sandbox.
    pub(super) fn start(program: &Path, directory: &Path, workers: &[Node]) -> Result<Self, String> {
        let (nodes, agents) = ([&CONTROLS, workers].concat(), BTreeMap::new());
        let mut cluster = Self { program: program.into(), directory: directory.into(), nodes, agents };
        cluster.write("secret", &cluster.cli(CONTROLS[0], "secret generate")?)?;
        cluster.write("credential", &cluster.cli(CONTROLS[0], "secret generate --worker secret")?)?;
        for node in cluster.nodes.clone() {
            run(&format!("ip netns add {node}"))?;
            run(&format!("ip link add name {node} up master switch type veth peer name eth0 netns {node}"))?;
            run(&format!("ip -n {node} address add {}/24 dev eth0", cluster.address(node)))?;
            run(&format!("ip -n {node} link set eth0 up"))?;
            run(&format!("ip -n {node} link set lo up"))?;
            cluster.configure(node)?;
            cluster.start_agent(node)?;
        }
        let ready = cluster.wait_until_ready();
        cluster.check_agents().and(ready).map(|()| cluster)
    }

    fn address(&self, node: Node) -> String {
        format!("10.77.0.{}", 1 + self.nodes.iter().take_while(|other| **other != node).count())
    }

    fn configure(&self, node: Node) -> Result<(), String> {
        let root = self.directory.display();
        let controls = CONTROLS.map(|control| format!("{}:7000", self.address(control))).join(",");
        let role = if CONTROLS.contains(&node) {
            "secret-file = 'secret'\nexpected-controls = 3\nform-deadline = '30m'\n\
             log = 'info,phalanx::jobs=debug'"
                .to_owned()
        } else {
            // Tasks run in this directory, so its name identifies their worker.
            fs::create_dir(self.directory.join(node))
                .map_err(|error| format!("cannot create {root}/{node}: {error}"))?;
            format!(
                "role = 'worker'\nworker-credential-file = 'credential'\nlabels = 'host={node}'\n\
                 resources = {{ cores = 2 }}\n[drivers.process]\nprograms = ['sh']\nroots = ['{root}/{node}']"
            )
        };
        let text = format!(
            "cluster = 'nemesis'\nnode = '{node}'\nlisten = '{}:7000'\ndiscover = ['phalanx://{controls}']\n\
             data-dir = '{root}/{node}.data'\nsocket = '{root}/{node}.sock'\n{role}\n",
            self.address(node)
        );
        self.write(&format!("{node}.toml"), &text)
    }

    fn start_agent(&mut self, node: Node) -> Result<(), String> {
        let mut command = command(&["ip", "netns", "exec", node], &self.program, &self.directory);
        command.args(["agent", "--config", &format!("{node}.toml")]);
        self.agents.insert(node, Process::logged(&mut command, self.directory.join(format!("{node}.log")))?);
        Ok(())
    }

    /// Starts a CLI command without a time limit against `node`. Dropping the process kills it.
    pub(super) fn spawn_cli(&self, node: Node, arguments: &str, log: &str) -> Result<Process, String> {
        let mut command =
            command(&["env", &format!("PHALANX_SOCKET={node}.sock")], &self.program, &self.directory);
        Process::logged(command.args(arguments.split(' ')), self.directory.join(log))
    }

    /// Returns a client of `node`.
    pub(super) fn client(&self, node: Node) -> Client {
        Client { node, program: self.program.clone(), directory: self.directory.clone() }
    }

    /// Runs a CLI command with space-separated `arguments` against `node`, and returns its stdout.
    pub(super) fn cli(&self, node: Node, arguments: &str) -> Result<String, String> {
        output(&mut self.client(node).command(arguments))
            .map_err(|error| format!("`phalanx {arguments}` on {node} failed: {error}"))
    }

    /// Runs a CLI command against `node`, and parses its JSON output.
    pub(super) fn query<T: DeserializeOwned>(&self, node: Node, arguments: &str) -> Result<T, String> {
        serde_json::from_str(&self.cli(node, &format!("{arguments} --output json"))?)
            .map_err(|error| format!("cannot parse the output of `phalanx {arguments}` on {node}: {error}"))
    }

    /// Writes a file in the cluster's directory.
    pub(super) fn write(&self, name: &str, text: &str) -> Result<(), String> {
        let path = self.directory.join(name);
        fs::write(&path, text).map_err(|error| format!("cannot write {}: {error}", path.display()))
    }

    pub(super) fn wait_until_ready(&self) -> Result<(), String> {
        eventually("all nodes become ready", || {
            self.nodes.iter().try_for_each(|node| self.cli(node, "status --ready").map(drop))
        })
    }

    /// Waits until all control nodes vote. Before that, a partition could fork the cluster state.
    pub(super) fn wait_for_voters(&self) -> Result<(), String> {
        eventually("all control nodes become voters", || {
            CONTROLS.into_iter().try_for_each(|node| {
                let state: Value = self.query(node, "state")?;
                let voters =
                    state["members"].as_array().into_iter().flatten().filter(|it| it["voter"] == true);
                let is_complete = state["mode"] == "quorum" && voters.count() == CONTROLS.len();
                if is_complete { Ok(()) } else { Err(format!("{node} reports {state}")) }
            })
        })
    }

    /// Fails if an agent has exited without being killed.
    pub(super) fn check_agents(&mut self) -> Result<(), String> {
        self.agents.iter_mut().try_for_each(|(node, agent)| match agent.try_wait() {
            Ok(None) => Ok(()),
            Ok(Some(status)) => {
                Err(format!("the agent of {node} exited unexpectedly ({status}); see {node}.log"))
            }
            Err(error) => Err(format!("cannot check the agent of {node}: {error}")),
        })
    }

    pub(super) fn inject(&mut self, fault: &Fault) -> Result<(), String> {
        match fault {
            Fault::Kill(node) => self.agents.remove(node).map(drop).ok_or(format!("{node} is already down")),
            Fault::Freeze(node) => self.agents[node].signal("STOP"),
            Fault::Partition(a, b) => self.drop_packets(a, b).and_then(|()| self.drop_packets(b, a)),
            Fault::OneWay(from, to) => self.drop_packets(from, to),
        }
    }

    pub(super) fn heal(&mut self, fault: &Fault) -> Result<(), String> {
        match fault {
            Fault::Kill(node) => self.start_agent(node),
            Fault::Freeze(node) => self.agents[node].signal("CONT"),
            Fault::Partition(..) | Fault::OneWay(..) => self
                .nodes
                .iter()
                .try_for_each(|node| run(&format!("ip netns exec {node} iptables --wait --flush"))),
        }
    }

    /// Drops packets at the receiver, so that the sender gets no error, as on a real network.
    fn drop_packets(&self, from: &[Node], to: &[Node]) -> Result<(), String> {
        let sources = from.iter().map(|node| self.address(node)).collect::<Vec<_>>().join(",");
        let rule = format!("iptables --wait --append INPUT --source {sources} --jump DROP");
        to.iter().try_for_each(|node| run(&format!("ip netns exec {node} {rule}")))
    }
}

/// Runs CLI commands against one node, from any thread.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) node: Node,
    program: PathBuf,
    pub(super) directory: PathBuf,
}

impl Client {
    /// Returns a CLI command with space-separated `arguments`, which is killed after `COMMAND_TIMEOUT`.
    pub(super) fn command(&self, arguments: &str) -> Command {
        let mut command =
            command(&["timeout", "--signal=KILL", COMMAND_TIMEOUT], &self.program, &self.directory);
        command.args(arguments.split(' ')).env("PHALANX_SOCKET", format!("{}.sock", self.node));
        command
    }
}

/// Returns a command that runs `program` under `wrapper`, without the user's `PHALANX_*` settings.
fn command(wrapper: &[&str], program: &Path, directory: &Path) -> Command {
    let mut command = Command::new(wrapper[0]);
    command.args(&wrapper[1..]).arg(program).current_dir(directory);
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command
}

/// Runs a command line of space-separated words.
fn run(line: &str) -> Result<(), String> {
    let words: Vec<&str> = line.split(' ').collect();
    output(Command::new(words[0]).args(&words[1..]))
        .map(drop)
        .map_err(|error| format!("`{line}` failed: {error}"))
}

fn output(command: &mut Command) -> Result<String, String> {
    let output = command.output().map_err(|error| error.to_string())?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(format!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim())),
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
