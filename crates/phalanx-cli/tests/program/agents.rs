//! Helpers that run agents and CLI commands as child processes.

use std::fs::{self, File};
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// The default timeout for a condition, long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);

/// How often a condition is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Polls until the closure returns a value. Panics with the description `what` after `TIMEOUT`.
pub(crate) fn eventually<T>(what: &str, poll: impl FnMut() -> Option<T>) -> T {
    within(TIMEOUT, what, poll)
}

/// Polls like [`eventually`] with a custom timeout, such as a time limit that the manual promises.
pub(crate) fn within<T>(timeout: Duration, what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let tries = timeout.as_millis() / POLL_INTERVAL.as_millis();
    for _ in 0..tries {
        if let Some(found) = poll() {
            return found;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    panic!("timed out after {timeout:?} waiting for this condition: {what}");
}

/// The exit code, standard output and standard error of a finished command.
#[derive(Debug)]
pub(crate) struct CommandOutput {
    pub(crate) code: i32,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl CommandOutput {
    pub(crate) fn json(&self) -> Value {
        assert_eq!(self.code, 0, "{self:?}");
        serde_json::from_str(&self.out).expect(&self.out)
    }

    /// Asserts that the command exited with this code.
    pub(crate) fn exits_with(self, code: i32) -> Self {
        assert_eq!(self.code, code, "{self:?}");
        self
    }
}

/// A temporary working directory for agents and commands. It contains the cluster's `secret`, the matching
/// `worker` credential, and the unrelated secret `other`.
pub(crate) struct TestEnv {
    dir: tempfile::TempDir,
    /// Additional environment variables for every agent and command.
    pub(crate) variables: Vec<(&'static str, String)>,
}

impl TestEnv {
    pub(crate) fn new() -> Self {
        let env = Self { dir: tempfile::tempdir().unwrap(), variables: Vec::new() };
        for (file, arguments) in [("secret", &["secret", "generate"][..]), ("other", &["secret", "generate"])]
        {
            env.write_secret(file, arguments);
        }
        let secret = env.path("secret");
        env.write_secret("worker", &["secret", "generate", "--worker", secret.to_str().unwrap()]);
        env
    }

    fn write_secret(&self, file: &str, arguments: &[&str]) {
        use std::io::Write;
        use std::os::unix::fs::OpenOptionsExt;
        let text = self.run(arguments).exits_with(0).out;
        let mut options = fs::OpenOptions::new();
        options.write(true).create(true).mode(0o600);
        options.open(self.path(file)).unwrap().write_all(text.as_bytes()).unwrap();
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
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
        command.args(arguments).current_dir(self.dir.path()).stdin(Stdio::null());
        command
    }

    /// Runs a command to completion.
    pub(crate) fn run(&self, arguments: &[&str]) -> CommandOutput {
        capture(&mut self.command(arguments))
    }

    /// Runs a command to completion with an additional environment variable.
    pub(crate) fn run_with(&self, variable: (&str, &str), arguments: &[&str]) -> CommandOutput {
        capture(self.command(arguments).env(variable.0, variable.1))
    }

    /// Starts a command in the background, with its output piped.
    pub(crate) fn start(&self, arguments: &[&str], input: Stdio) -> Running {
        self.start_with(arguments, input, Stdio::piped(), Stdio::piped())
    }

    /// Starts a command in the background with SIGHUP ignored, as `nohup` does.
    pub(crate) fn start_nohup(&self, arguments: &[&str]) -> Running {
        self.start_wrapped(&["sh", "-c", "trap '' HUP; exec \"$@\"", "sh"], arguments, Stdio::null())
    }

    /// Starts a command in the background through `wrapper`, a command line that must `exec` its remaining
    /// arguments.
    pub(crate) fn start_wrapped(&self, wrapper: &[&str], arguments: &[&str], input: Stdio) -> Running {
        let inner = self.command(arguments);
        let mut command = Command::new(wrapper[0]);
        command.args(&wrapper[1..]).arg(inner.get_program()).args(inner.get_args());
        for (name, value) in inner.get_envs() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        command.current_dir(self.dir.path()).stdin(input).stdout(Stdio::piped()).stderr(Stdio::piped());
        Running { child: Some(command.spawn().unwrap()) }
    }

    /// Starts a command in the background with the given standard streams.
    pub(crate) fn start_with(
        &self,
        arguments: &[&str],
        input: Stdio,
        output: Stdio,
        errors: Stdio,
    ) -> Running {
        let mut command = self.command(arguments);
        let child = command.stdin(input).stdout(output).stderr(errors).spawn().unwrap();
        Running { child: Some(child) }
    }

    /// Starts an agent that listens on a free loopback port.
    pub(crate) fn agent(&self, node: &str, arguments: &[&str]) -> Agent<'_> {
        self.agent_with_notify(node, arguments, None)
    }

    /// Starts an agent that reports its state to the service manager's notification socket, if one is given.
    pub(crate) fn agent_with_notify(
        &self,
        node: &str,
        arguments: &[&str],
        manager: Option<&Path>,
    ) -> Agent<'_> {
        self.spawn_agent((node, node), arguments, manager)
    }

    /// Starts an agent named `node` whose socket, log and data directory are named after `files`, so that two
    /// agents can share a node name.
    pub(crate) fn agent_as(&self, files: &str, node: &str, arguments: &[&str]) -> Agent<'_> {
        self.spawn_agent((files, node), arguments, None)
    }

    fn spawn_agent(
        &self,
        (node, name): (&str, &str),
        arguments: &[&str],
        manager: Option<&Path>,
    ) -> Agent<'_> {
        let (socket, data) = (format!("{node}.sock"), format!("{node}.data"));
        let fixed =
            ["agent", "--node", name, "--socket", &socket, "--data-dir", &data, "--listen", "127.0.0.1:0"];
        let cluster_args = ["--cluster", "media", "--preset", "local", "--log", "info,phalanx=debug"];
        let mut command = self.command(&fixed);
        if !arguments.contains(&"worker") && !arguments.contains(&"--secret-file") {
            command.args(["--secret-file", "secret"]);
        }
        if let Some(manager) = manager {
            command.env("NOTIFY_SOCKET", manager);
        }
        let log = File::create(self.path(&format!("{node}.log"))).unwrap();
        let child =
            command.args(cluster_args).args(arguments).stdout(Stdio::null()).stderr(log).spawn().unwrap();
        Agent { env: self, node: node.to_owned(), child }
    }
}

fn capture(command: &mut Command) -> CommandOutput {
    let output = command.output().unwrap();
    CommandOutput {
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
    pub(crate) fn wait(mut self) -> CommandOutput {
        let output = self.child.take().unwrap().wait_with_output().unwrap();
        CommandOutput {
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
    env: &'a TestEnv,
    node: String,
    child: Child,
}

impl Agent<'_> {
    /// Runs a CLI command against this agent's socket.
    pub(crate) fn cli(&self, arguments: &[&str]) -> CommandOutput {
        let socket = format!("{}.sock", self.node);
        self.env.run(&[arguments, &["--socket", &socket]].concat())
    }

    /// Waits until the agent responds, and returns its status as JSON.
    pub(crate) fn status(&self) -> Value {
        eventually(&format!("{} responds; its log: {}", self.node, self.log()), || {
            let output = self.cli(&["status", "-o", "json"]);
            (output.code == 0).then(|| output.json())
        })
    }

    /// Waits until the agent reports that it is ready.
    pub(crate) fn wait_until_ready(&self) {
        let output = self.cli(&["status", "--wait", "30s"]);
        assert_eq!(output.code, 0, "{output:?}; its log: {}", self.log());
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
            let line = lines.find(|line| line.split_whitespace().any(|field| field == key))?;
            let address = line.split("address=").nth(1)?.split_whitespace().next()?;
            Some(address.rsplit_once(':')?.1.to_owned())
        })
    }

    /// Waits until the agent's log contains this text. The line may appear after a peer has already seen the
    /// effect.
    pub(crate) fn wait_until_logged(&self, text: &str) {
        eventually(&format!("{} logs {text:?}", self.node), || self.log().contains(text).then_some(()));
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.env.path(&format!("{}.log", self.node))).unwrap_or_default()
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
    pub(crate) fn wait(&mut self) -> ExitStatus {
        eventually(&format!("{} exits", self.node), || self.child.try_wait().unwrap())
    }

    /// Waits for the agent to exit, and asserts that it exited with this code.
    pub(crate) fn exits_with(&mut self, code: i32) {
        let status = self.wait();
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
pub(crate) fn unresponsive_address() -> (UdpSocket, String) {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap().to_string();
    (socket, address)
}
