//! Runs one `phalanx agent` in a namespace and queries it with the CLI.

use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde::de::DeserializeOwned;
use test_kit::Process;

use crate::cli_output::{Event, Listing, Status};
use crate::net::Host;

/// The timeout of one CLI command, in seconds.
const CLI_TIMEOUT_SECONDS: &str = "15";

/// The role of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Control,
    Worker,
}

/// A running agent. It is killed on drop, or by the kernel if the test process dies.
pub(crate) struct Agent {
    pub(crate) name: String,
    pub(crate) role: Role,
    pub(crate) host: Host,
    program: PathBuf,
    socket: PathBuf,
    process: Process,
}

/// The settings that all nodes of a cluster share.
pub(crate) struct Settings {
    pub(crate) program: PathBuf,
    pub(crate) directory: PathBuf,
    /// The comma-separated addresses of the control nodes, including those that have not started yet.
    pub(crate) peers: String,
    pub(crate) expected_controls: usize,
    /// The only transport that nodes may use, or `None` to allow any.
    pub(crate) transport: Option<String>,
    /// Whether nodes listen on all interfaces and must detect their advertised address.
    pub(crate) detect_address: bool,
}

impl Settings {
    /// Creates default settings and generates the cluster's secret in `directory`.
    pub(crate) fn new(program: PathBuf, directory: &Path) -> Self {
        let secret = Command::new(&program).args(["secret", "generate"]).output().unwrap();
        assert!(secret.status.success(), "{}", String::from_utf8_lossy(&secret.stderr));
        let path = directory.join("secret");
        fs::write(&path, secret.stdout).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        Self {
            program,
            directory: directory.to_owned(),
            peers: String::new(),
            expected_controls: 1,
            transport: None,
            detect_address: false,
        }
    }
}

impl Agent {
    /// Starts a node on a host.
    pub(crate) fn start(settings: &Settings, name: &str, role: Role, host: Host) -> Self {
        let path = |end: &str| settings.directory.join(format!("{name}{end}"));
        let listen = if settings.detect_address { Ipv4Addr::UNSPECIFIED } else { host.ip };
        let mut lines = vec![
            "cluster = \"namespaces\"".to_owned(),
            format!("node = \"{name}\""),
            format!("listen = \"{listen}:7000\""),
            format!("discover = [\"phalanx://{}\"]", settings.peers),
            format!("secret-file = {:?}", settings.directory.join("secret")),
            format!("data-dir = {:?}", path("")),
            format!("socket = {:?}", path(".sock")),
            "preset = \"lan\"".to_owned(),
        ];
        match role {
            Role::Control => lines.extend([
                "role = \"control\"".to_owned(),
                format!("expected-controls = {}", settings.expected_controls),
                "form-deadline = \"10m\"".to_owned(),
            ]),
            Role::Worker => lines.push("role = \"worker\"".to_owned()),
        }
        if let (Role::Control, Some(transport)) = (role, &settings.transport) {
            lines.push(format!("advertise = [\"phalanx://{}:7000;transport={transport}\"]", host.ip));
        }
        fs::write(path(".toml"), lines.join("\n")).unwrap();
        // `ip` and `setpriv` both use `exec`, so the child process is the agent itself.
        let mut agent = command("ip");
        agent.args(["netns", "exec", &host.namespace, "setpriv", "--pdeathsig", "KILL"]);
        agent.arg(&settings.program).args(["agent", "--config"]).arg(path(".toml"));
        let process = Process::logged(&mut agent, path(".log")).unwrap();
        let (name, program) = (name.to_owned(), settings.program.clone());
        Self { socket: path(".sock"), name, role, host, program, process }
    }

    /// Runs a CLI command and parses its JSON output. Returns `None` if the agent does not respond.
    fn query<T: DeserializeOwned>(&self, arguments: &[&str]) -> Option<T> {
        let stdout = self.run_cli(arguments)?;
        let parsed = serde_json::from_str(&stdout);
        Some(parsed.unwrap_or_else(|error| {
            panic!("{}: cannot parse the output of {arguments:?}: {stdout}: {error}", self.name)
        }))
    }

    fn run_cli(&self, arguments: &[&str]) -> Option<String> {
        let mut command = command("timeout");
        command.arg(CLI_TIMEOUT_SECONDS).arg(&self.program).args(arguments).args(["-o", "json", "--socket"]);
        let output = command.arg(&self.socket).output().unwrap();
        let stdout = String::from_utf8(output.stdout).unwrap();
        // Accept the output of a failed command, because the CLI exits with an error when it prints an
        // incomplete list.
        (!stdout.is_empty() || output.status.success()).then_some(stdout)
    }

    /// Returns the node's status, or `None` if it does not respond.
    pub(crate) fn status(&self) -> Option<Status> {
        self.query(&["status"])
    }

    /// Returns this node's list of all nodes, or `None` if it does not respond.
    pub(crate) fn listing(&self) -> Option<Listing> {
        self.query(&["node", "ls"])
    }

    /// Returns the node's cluster events after event number `since`.
    pub(crate) fn events(&self, since: u64) -> Vec<Event> {
        let stdout = self.run_cli(&["events", "--since", &since.to_string()]).unwrap_or_default();
        let events = stdout.lines().map(serde_json::from_str);
        events.map(|event| event.unwrap_or_else(|error| panic!("{}: {stdout}: {error}", self.name))).collect()
    }

    /// Returns whether the agent's process is still running.
    pub(crate) fn is_running(&mut self) -> bool {
        self.process.try_wait().unwrap().is_none()
    }
}

/// Returns a command whose environment has no Phalanx settings except `PHALANX_LOG`.
fn command(program: &str) -> Command {
    let mut command = Command::new(program);
    let kept = ["PATH", "PHALANX_LOG"].into_iter().filter_map(|name| Some((name, std::env::var_os(name)?)));
    command.env_clear().env("NO_COLOR", "1").envs(kept);
    command
}
