//! Runs one `phalanx agent` in a namespace and queries it with the CLI.

use std::net::Ipv4Addr;

use serde::de::DeserializeOwned;
use test_kit::{Agent, Host, Launcher};

use crate::namespaces::cli_output::{Event, Listing, Status};

/// The timeout of one CLI command, in seconds.
const CLI_TIMEOUT_SECONDS: &str = "15";

/// The role of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Control,
    Worker,
}

/// A running agent. It is killed on drop, or by the kernel if the test process dies.
pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) role: Role,
    pub(crate) host: Host,
    pub(crate) agent: Agent,
    cli: Launcher,
}

/// The settings that all nodes of a cluster share.
#[derive(Default)]
pub(crate) struct Settings {
    pub(crate) launcher: Launcher,
    /// The comma-separated addresses of the control nodes, including those that have not started yet.
    pub(crate) peers: String,
    pub(crate) expected_controls: usize,
    /// The only transport that nodes may use, or `None` to allow any.
    pub(crate) transport: Option<String>,
    /// Whether nodes listen on all interfaces and must detect their advertised address.
    pub(crate) detect_address: bool,
}

impl Node {
    /// Starts a node on a host.
    pub(crate) fn start(settings: &Settings, name: &str, role: Role, host: Host) -> Self {
        let listen = if settings.detect_address { Ipv4Addr::UNSPECIFIED } else { host.ip };
        let mut lines = vec![
            "cluster = \"namespaces\"".to_owned(),
            format!("listen = \"{listen}:7000\""),
            format!("discover = [\"phalanx://{}\"]", settings.peers),
            "secret-file = \"secret\"".to_owned(),
            format!("data-dir = \"{name}\""),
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
        settings.launcher.write(&format!("{name}.toml"), &lines.join("\n")).unwrap();
        let on_host = settings.launcher.wrapped(&host.namespace.wrapper());
        let agent = on_host.wrapped(&["setpriv", "--pdeathsig", "KILL"]).configured_agent(name).unwrap();
        let cli = settings.launcher.wrapped(&["timeout", CLI_TIMEOUT_SECONDS]);
        Self { name: name.to_owned(), role, host, agent, cli }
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
        let output = self.cli.cli(&self.name, &[arguments, &["-o", "json"]].concat());
        // Accept the output of a failed command, because the CLI exits with an error when it prints an
        // incomplete list.
        (!output.out.is_empty() || output.code == 0).then_some(output.out)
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
}
