//! Helpers that run agents and CLI commands as child processes.

use std::fs;
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;
use test_kit::Process;
pub(crate) use test_kit::{eventually, within};

/// How long an agent may take to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The exit code, standard output and standard error of a finished command.
#[derive(Debug)]
pub(crate) struct CommandOutput {
    pub(crate) code: i32,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl CommandOutput {
    fn new(output: Output) -> Self {
        let text = |bytes| String::from_utf8(bytes).unwrap();
        Self { code: output.status.code().unwrap_or(-1), out: text(output.stdout), err: text(output.stderr) }
    }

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
        CommandOutput::new(self.command(arguments).output().unwrap())
    }

    /// Runs a command to completion with an additional environment variable.
    pub(crate) fn run_with(&self, variable: (&str, &str), arguments: &[&str]) -> CommandOutput {
        CommandOutput::new(self.command(arguments).env(variable.0, variable.1).output().unwrap())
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
        Running(Process::spawn(&mut command).unwrap())
    }

    /// Starts a command in the background with the given standard streams.
    pub(crate) fn start_with(
        &self,
        arguments: &[&str],
        input: Stdio,
        output: Stdio,
        errors: Stdio,
    ) -> Running {
        Running(Process::spawn(self.command(arguments).stdin(input).stdout(output).stderr(errors)).unwrap())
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
        self.spawn_agent(
            (node, node),
            &[&["--data-dir", &format!("{node}.data")], arguments].concat(),
            manager,
        )
    }

    /// Starts an agent named `node` whose socket, log and data directory are named after `files`, so that two
    /// agents can share a node name.
    pub(crate) fn agent_as(&self, files: &str, node: &str, arguments: &[&str]) -> Agent<'_> {
        self.spawn_agent(
            (files, node),
            &[&["--data-dir", &format!("{files}.data")], arguments].concat(),
            None,
        )
    }

    /// Starts an agent without a data directory.
    pub(crate) fn agent_in_memory(&self, node: &str, arguments: &[&str]) -> Agent<'_> {
        self.spawn_agent((node, node), arguments, None)
    }

    fn spawn_agent(
        &self,
        (node, name): (&str, &str),
        arguments: &[&str],
        manager: Option<&Path>,
    ) -> Agent<'_> {
        let socket = format!("{node}.sock");
        let fixed = ["agent", "--node", name, "--socket", &socket];
        let cluster_args = ["--cluster", "media", "--preset", "local", "--log", "info,phalanx=debug"];
        let mut command = self.command(&fixed);
        if !arguments.contains(&"--listen") {
            command.args(["--listen", "127.0.0.1:0"]);
        }
        if !arguments.contains(&"worker") && !arguments.contains(&"--secret-file") {
            command.args(["--secret-file", "secret"]);
        }
        if let Some(manager) = manager {
            command.env("NOTIFY_SOCKET", manager);
        }
        command.args(cluster_args).args(arguments);
        let process = Process::logged(&mut command, self.path(&format!("{node}.log"))).unwrap();
        Agent { env: self, node: node.to_owned(), process }
    }
}

/// A command that runs in the background. It is killed on drop.
pub(crate) struct Running(Process);

impl Running {
    pub(crate) fn child(&mut self) -> &mut Child {
        &mut self.0
    }

    pub(crate) fn signal(&mut self, signal: Signal) {
        self.0.signal(signal.as_raw()).unwrap();
    }

    /// Waits for the command to exit, and returns the output that has not been read yet.
    pub(crate) fn wait(self) -> CommandOutput {
        CommandOutput::new(self.0.output().unwrap())
    }
}

/// An agent process, which is killed on drop.
pub(crate) struct Agent<'a> {
    env: &'a TestEnv,
    node: String,
    process: Process,
}

impl Agent<'_> {
    /// Runs a CLI command against this agent's socket.
    pub(crate) fn cli(&self, arguments: &[&str]) -> CommandOutput {
        let socket = format!("{}.sock", self.node);
        self.env.run(&[arguments, &["--socket", &socket]].concat())
    }

    /// Waits until the agent responds, and returns its status as JSON.
    pub(crate) fn status(&self) -> Value {
        eventually(&format!("{} responds", self.node), || {
            let output = self.cli(&["status", "-o", "json"]);
            if output.code == 0 { Ok(output.json()) } else { Err(output.err) }
        })
    }

    /// Waits until the agent reports that it is ready.
    pub(crate) fn wait_until_ready(&self) {
        let output = self.cli(&["status", "--wait", "30s"]);
        assert_eq!(output.code, 0, "{}: {output:?}", self.node);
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
        self.process.wait_until_logged(text);
    }

    pub(crate) fn log(&self) -> String {
        self.process.log()
    }

    /// Returns the agent's process ID.
    pub(crate) fn id(&self) -> u32 {
        self.process.id()
    }

    /// Sends a signal to the agent's process.
    pub(crate) fn signal(&self, signal: Signal) {
        self.process.signal(signal.as_raw()).unwrap();
    }

    /// Waits for the agent to exit.
    pub(crate) fn wait(&mut self) -> ExitStatus {
        self.process.wait_for_exit(EXIT_TIMEOUT).expect(&self.node)
    }

    /// Waits for the agent to exit, and asserts that it exited with this code.
    pub(crate) fn exits_with(&mut self, code: i32) {
        let status = self.wait();
        assert_eq!(status.code(), Some(code), "{}", self.node);
    }
}

/// Returns a loopback address that never responds, and the UDP socket that reserves it.
pub(crate) fn unresponsive_address() -> (UdpSocket, String) {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap().to_string();
    (socket, address)
}
