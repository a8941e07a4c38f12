//! Helpers that run agents and CLI commands as child processes.

use std::fs::{self, File};
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// The default timeout for a condition, long enough for a busy machine.
const PATIENCE: Duration = Duration::from_secs(30);

/// How often a condition is polled.
const PAUSE: Duration = Duration::from_millis(50);

/// Polls until the closure returns a value. Panics with the description `what` after `TIMEOUT`.
pub(crate) fn eventually<T>(what: &str, look: impl FnMut() -> Option<T>) -> T {
    within(PATIENCE, what, look)
}

/// Polls like [`eventually`] with a custom timeout, such as a time limit that the manual promises.
pub(crate) fn within<T>(patience: Duration, what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let tries = patience.as_millis() / PAUSE.as_millis();
    for _ in 0..tries {
        if let Some(found) = look() {
            return found;
        }
        std::thread::sleep(PAUSE);
    }
    panic!("timed out after {patience:?} waiting for this condition: {what}");
}

/// The exit code, standard output and standard error of a finished command.
#[derive(Debug)]
pub(crate) struct Said {
    pub(crate) code: i32,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl Said {
    pub(crate) fn json(&self) -> Value {
        assert_eq!(self.code, 0, "{self:?}");
        serde_json::from_str(&self.out).expect(&self.out)
    }

    /// Asserts that the command exited with this code.
    pub(crate) fn ends_with(self, code: i32) -> Self {
        assert_eq!(self.code, code, "{self:?}");
        self
    }
}

/// A temporary working directory for agents and commands. It contains the cluster's `secret`, the matching
/// `worker` credential, and the unrelated secret `other`.
pub(crate) struct Place {
    folder: tempfile::TempDir,
    /// Additional environment variables for every agent and command.
    pub(crate) variables: Vec<(&'static str, String)>,
}

impl Place {
    pub(crate) fn new() -> Self {
        let place = Self { folder: tempfile::tempdir().unwrap(), variables: Vec::new() };
        for (file, arguments) in [("secret", &["secret", "generate"][..]), ("other", &["secret", "generate"])]
        {
            place.write_secret(file, arguments);
        }
        let secret = place.path("secret");
        place.write_secret("worker", &["secret", "generate", "--worker", secret.to_str().unwrap()]);
        place
    }

    fn write_secret(&self, file: &str, arguments: &[&str]) {
        use std::io::Write;
        use std::os::unix::fs::OpenOptionsExt;
        let text = self.run(arguments).ends_with(0).out;
        let mut options = fs::OpenOptions::new();
        options.write(true).create(true).mode(0o600);
        options.open(self.path(file)).unwrap().write_all(text.as_bytes()).unwrap();
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Builds a `phalanx` command that is isolated from the developer's own settings and environment
    /// variables.
    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_phalanx"));
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("PHALANX_")) {
            command.env_remove(name);
        }
        command.env("XDG_RUNTIME_DIR", self.path("run")).env_remove("NOTIFY_SOCKET");
        command.env("XDG_CONFIG_HOME", self.path("settings"));
        command.env_remove("TRACEPARENT").envs(self.variables.iter().map(|(name, value)| (name, value)));
        command.args(arguments).current_dir(self.folder.path()).stdin(Stdio::null());
        command
    }

    /// Runs a command to completion.
    pub(crate) fn run(&self, arguments: &[&str]) -> Said {
        said(&mut self.command(arguments))
    }

    /// Runs a command to completion with an additional environment variable.
    pub(crate) fn run_with(&self, variable: (&str, &str), arguments: &[&str]) -> Said {
        said(self.command(arguments).env(variable.0, variable.1))
    }

    /// Starts a command in the background, with its output piped.
    pub(crate) fn start(&self, arguments: &[&str], input: Stdio) -> Running {
        self.start_at(arguments, input, Stdio::piped(), Stdio::piped())
    }

    /// Starts a command in the background with SIGHUP ignored, as `nohup` does.
    pub(crate) fn start_for_good(&self, arguments: &[&str]) -> Running {
        self.start_by(&["sh", "-c", "trap '' HUP; exec \"$@\"", "sh"], arguments, Stdio::null())
    }

    /// Starts a command in the background through `wrapper`, a command line that must `exec` its remaining
    /// arguments.
    pub(crate) fn start_by(&self, by: &[&str], arguments: &[&str], input: Stdio) -> Running {
        let inner = self.command(arguments);
        let mut command = Command::new(by[0]);
        command.args(&by[1..]).arg(inner.get_program()).args(inner.get_args());
        for (name, value) in inner.get_envs() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        command.current_dir(self.folder.path()).stdin(input).stdout(Stdio::piped()).stderr(Stdio::piped());
        Running { child: Some(command.spawn().unwrap()) }
    }

    /// Starts a command in the background with the given standard streams.
    pub(crate) fn start_at(&self, arguments: &[&str], input: Stdio, output: Stdio, errors: Stdio) -> Running {
        let mut command = self.command(arguments);
        let child = command.stdin(input).stdout(output).stderr(errors).spawn().unwrap();
        Running { child: Some(child) }
    }

    /// Starts an agent that listens on a free loopback port.
    pub(crate) fn agent(&self, node: &str, arguments: &[&str]) -> Agent<'_> {
        self.agent_told(node, arguments, None)
    }

    /// Starts an agent that reports its state to the service manager's notification socket, if one is given.
    pub(crate) fn agent_told(&self, node: &str, arguments: &[&str], manager: Option<&Path>) -> Agent<'_> {
        self.agent_called((node, node), arguments, manager)
    }

    /// Starts an agent named `node` whose socket, log and data directory are named after `files`, so that two
    /// agents can share a node name.
    pub(crate) fn namesake(&self, files: &str, node: &str, arguments: &[&str]) -> Agent<'_> {
        self.agent_called((files, node), arguments, None)
    }

    fn agent_called(
        &self,
        (node, name): (&str, &str),
        arguments: &[&str],
        manager: Option<&Path>,
    ) -> Agent<'_> {
        let (socket, data) = (format!("{node}.sock"), format!("{node}.data"));
        let fixed =
            ["agent", "--node", name, "--socket", &socket, "--data-dir", &data, "--listen", "127.0.0.1:0"];
        let of_cluster = ["--cluster", "media", "--preset", "local", "--log", "info,phalanx=debug"];
        let mut command = self.command(&fixed);
        if !arguments.contains(&"worker") && !arguments.contains(&"--secret-file") {
            command.args(["--secret-file", "secret"]);
        }
        if let Some(manager) = manager {
            command.env("NOTIFY_SOCKET", manager);
        }
        let log = File::create(self.path(&format!("{node}.log"))).unwrap();
        let child =
            command.args(of_cluster).args(arguments).stdout(Stdio::null()).stderr(log).spawn().unwrap();
        Agent { place: self, node: node.to_owned(), child }
    }
}

fn said(command: &mut Command) -> Said {
    let output = command.output().unwrap();
    Said {
        code: output.status.code().unwrap_or(-1),
        out: String::from_utf8(output.stdout).unwrap(),
        err: String::from_utf8(output.stderr).unwrap(),
    }
}

/// A command that runs in the background. It is killed on drop.
pub(crate) struct Running {
    child: Option<Child>,
}

impl Running {
    pub(crate) fn child(&mut self) -> &mut Child {
        self.child.as_mut().unwrap()
    }

    pub(crate) fn signal(&mut self, signal: Signal) {
        kill_process(Pid::from_child(self.child()), signal).unwrap();
    }

    /// Waits for the command to exit, and returns the output that has not been read yet.
    pub(crate) fn end(mut self) -> Said {
        let output = self.child.take().unwrap().wait_with_output().unwrap();
        Said {
            code: output.status.code().unwrap_or(-1),
            out: String::from_utf8(output.stdout).unwrap(),
            err: String::from_utf8(output.stderr).unwrap(),
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            // Killing fails if the process has already exited.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// An agent process, which is killed on drop.
pub(crate) struct Agent<'a> {
    place: &'a Place,
    node: String,
    child: Child,
}

impl Agent<'_> {
    /// Runs a CLI command against this agent's socket.
    pub(crate) fn ask(&self, arguments: &[&str]) -> Said {
        let socket = format!("{}.sock", self.node);
        self.place.run(&[arguments, &["--socket", &socket]].concat())
    }

    /// Waits until the agent responds, and returns its status as JSON.
    pub(crate) fn status(&self) -> Value {
        eventually(&format!("{} responds; its log: {}", self.node, self.log()), || {
            let said = self.ask(&["status", "-o", "json"]);
            (said.code == 0).then(|| said.json())
        })
    }

    /// Waits until the agent reports that it is ready.
    pub(crate) fn wait_until_ready(&self) {
        let said = self.ask(&["status", "--wait", "30s"]);
        assert_eq!(said.code, 0, "{said:?}; its log: {}", self.log());
    }

    /// Returns the address on which the node listens.
    pub(crate) fn listen(&self) -> String {
        self.status()["listen"].as_str().unwrap().to_owned()
    }

    /// Reads the port of the MQTT listener with this configuration key from the log, because the OS chooses
    /// the port.
    pub(crate) fn mqtt_port(&self, key: &str) -> String {
        eventually("the MQTT listener is bound", || {
            let (log, key) = (self.log(), format!("key={key:?}"));
            let mut lines = log.lines().filter(|line| line.contains("listening for MQTT clients"));
            let line = lines.find(|line| line.split_whitespace().any(|word| word == key))?;
            let address = line.split("address=").nth(1)?.split_whitespace().next()?;
            Some(address.rsplit_once(':')?.1.to_owned())
        })
    }

    /// Waits until the agent's log contains this text. The line may appear after a peer has already seen the
    /// effect.
    pub(crate) fn wait_until_logged(&self, words: &str) {
        eventually(&format!("{} logs {words:?}", self.node), || self.log().contains(words).then_some(()));
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.place.path(&format!("{}.log", self.node))).unwrap_or_default()
    }

    /// Returns the agent's process ID.
    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal to the agent's process.
    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Waits for the agent to exit.
    pub(crate) fn end(&mut self) -> ExitStatus {
        eventually(&format!("{} exits", self.node), || self.child.try_wait().unwrap())
    }

    /// Waits for the agent to exit, and asserts that it exited with this code.
    pub(crate) fn ends_with(&mut self, code: i32) {
        let status = self.end();
        assert_eq!(status.code(), Some(code), "{}: {}", self.node, self.log());
    }
}

impl Drop for Agent<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("---- the log of {} ----\n{}", self.node, self.log());
        }
        // Killing fails if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns a loopback address that never responds, and the UDP socket that reserves it.
pub(crate) fn silent_address() -> (UdpSocket, String) {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap().to_string();
    (socket, address)
}
