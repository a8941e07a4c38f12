//! Runs one `phalanx agent` in a namespace and queries it with the CLI.

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use serde::de::DeserializeOwned;

use crate::net::Host;
use crate::seen::{Event, Listing, Status};

/// The timeout of one CLI command, in seconds.
const ANSWER_SECONDS: &str = "15";

/// The number of recent log lines shown on a failure.
const LINES_SHOWN: usize = 12;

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
    log: PathBuf,
    process: Child,
}

/// The settings that all nodes of a cluster share.
pub(crate) struct Setting {
    pub(crate) program: PathBuf,
    pub(crate) folder: PathBuf,
    /// The comma-separated addresses of the control nodes, including those that have not started yet.
    pub(crate) peers: String,
    pub(crate) expected_controls: usize,
    /// The only transport that nodes may use, or `None` to allow any.
    pub(crate) transport: Option<String>,
    /// Whether nodes listen on all interfaces and must detect their advertised address.
    pub(crate) find_themselves: bool,
}

impl Setting {
    /// Creates default settings and generates the cluster's secret in `directory`.
    pub(crate) fn new(program: PathBuf, folder: &Path) -> Self {
        let secret = Command::new(&program).args(["secret", "generate"]).output().unwrap();
        assert!(secret.status.success(), "{}", String::from_utf8_lossy(&secret.stderr));
        let path = folder.join("secret");
        fs::write(&path, secret.stdout).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        Self {
            program,
            folder: folder.to_owned(),
            peers: String::new(),
            expected_controls: 1,
            transport: None,
            find_themselves: false,
        }
    }
}

impl Agent {
    /// Starts a node on a host.
    pub(crate) fn start(setting: &Setting, name: &str, role: Role, host: Host) -> Self {
        let path = |end: &str| setting.folder.join(format!("{name}{end}"));
        let listen = if setting.find_themselves { Ipv4Addr::UNSPECIFIED } else { host.ip };
        let mut lines = vec![
            "cluster = \"namespaces\"".to_owned(),
            format!("node = \"{name}\""),
            format!("listen = \"{listen}:7000\""),
            format!("discover = [\"phalanx://{}\"]", setting.peers),
            format!("secret-file = {:?}", setting.folder.join("secret")),
            format!("data-dir = {:?}", path("")),
            format!("socket = {:?}", path(".sock")),
            "preset = \"lan\"".to_owned(),
        ];
        match role {
            Role::Control => lines.extend([
                "role = \"control\"".to_owned(),
                format!("expected-controls = {}", setting.expected_controls),
                "form-deadline = \"10m\"".to_owned(),
            ]),
            Role::Worker => lines.push("role = \"worker\"".to_owned()),
        }
        if let (Role::Control, Some(transport)) = (role, &setting.transport) {
            lines.push(format!("advertise = [\"phalanx://{}:7000;transport={transport}\"]", host.ip));
        }
        fs::write(path(".toml"), lines.join("\n")).unwrap();
        let log = File::create(path(".log")).unwrap();
        // `ip` and `setpriv` both use `exec`, so the child process is the agent itself.
        let process = command("ip")
            .args(["netns", "exec", &host.namespace, "setpriv", "--pdeathsig", "KILL"])
            .arg(&setting.program)
            .args(["agent", "--config"])
            .arg(path(".toml"))
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        let (name, program) = (name.to_owned(), setting.program.clone());
        Self { socket: path(".sock"), log: path(".log"), name, role, host, program, process }
    }

    /// Runs a CLI command and parses its JSON output. Returns `None` if the agent does not respond.
    fn ask<T: DeserializeOwned>(&self, question: &[&str]) -> Option<T> {
        let said = self.say(question)?;
        let answer = serde_json::from_str(&said);
        Some(answer.unwrap_or_else(|error| {
            panic!("{}: cannot parse the output of {question:?}: {said}: {error}", self.name)
        }))
    }

    fn say(&self, question: &[&str]) -> Option<String> {
        let mut command = command("timeout");
        command.arg(ANSWER_SECONDS).arg(&self.program).args(question).args(["-o", "json", "--socket"]);
        let output = command.arg(&self.socket).output().unwrap();
        let said = String::from_utf8(output.stdout).unwrap();
        // An incomplete list is printed even though the command fails.
        (!said.is_empty() || output.status.success()).then_some(said)
    }

    /// Returns the node's status, or `None` if it does not respond.
    pub(crate) fn status(&self) -> Option<Status> {
        self.ask(&["status"])
    }

    /// Returns this node's list of all nodes, or `None` if it does not respond.
    pub(crate) fn listing(&self) -> Option<Listing> {
        self.ask(&["node", "ls"])
    }

    /// Returns the node's cluster events after event number `since`.
    pub(crate) fn events(&self, since: u64) -> Vec<Event> {
        let said = self.say(&["events", "--since", &since.to_string()]).unwrap_or_default();
        let events = said.lines().map(serde_json::from_str);
        events.map(|event| event.unwrap_or_else(|error| panic!("{}: {said}: {error}", self.name))).collect()
    }

    /// Returns whether the agent's process is still running.
    pub(crate) fn runs(&mut self) -> bool {
        self.process.try_wait().unwrap().is_none()
    }

    /// Returns the last lines of the agent's log.
    pub(crate) fn last_lines(&self) -> String {
        let text = fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(LINES_SHOWN)..].join("\n")
    }
}

/// Returns a command whose environment has no Phalanx settings except `PHALANX_LOG`.
fn command(program: &str) -> Command {
    let mut command = Command::new(program);
    let kept = ["PATH", "PHALANX_LOG"].into_iter().filter_map(|name| Some((name, std::env::var_os(name)?)));
    command.env_clear().env("NO_COLOR", "1").envs(kept);
    command
}

impl Drop for Agent {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
