//! Runs agents and CLI commands as child processes.

use std::fs::{self, File};
use std::io::Write;
use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use serde_json::Value;

use crate::directory::TestDirectory;
use crate::isolation::set_home;
use crate::output::CommandOutput;
use crate::process::Process;
use crate::wait::eventually;
use crate::watchdog::start_watchdog;

const READY_TIMEOUT: Duration = Duration::from_secs(60);
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs a `phalanx` executable in one directory, isolated from the developer's own settings. The node `NAME`
/// has its socket `NAME.sock` and its log `NAME.log` there.
#[derive(Debug, Clone, Default)]
pub struct Launcher {
    program: PathBuf,
    /// The working directory of every agent and command.
    pub directory: PathBuf,
    /// Additional environment variables for every agent and command.
    pub variables: Vec<(&'static str, String)>,
    /// The log filter of agents, if it is not `info`. Defaults to `PHALANX_LOG`.
    pub log_filter: Option<String>,
    wrapper: Vec<String>,
    _temporary: Option<Arc<TestDirectory>>,
    /// The parent of `HOME` and `TMPDIR`. It is separate from the working directory, which tests list and upload.
    private: Option<Arc<TestDirectory>>,
}

impl Launcher {
    /// Creates a launcher for an existing directory.
    pub fn new(program: impl Into<PathBuf>, directory: impl Into<PathBuf>) -> Self {
        let log_filter = std::env::var("PHALANX_LOG").ok();
        Self { program: program.into(), directory: directory.into(), log_filter, ..Self::default() }
    }

    /// Creates a launcher for a new directory, which is deleted once the launcher and its agents are dropped.
    pub fn temporary(program: impl Into<PathBuf>) -> Self {
        start_watchdog();
        let directory = Arc::new(TestDirectory::new());
        Self { _temporary: Some(directory.clone()), ..Self::new(program, directory.path()) }
            .with_private_home()
    }

    /// Gives all agents and commands a new `HOME` and `TMPDIR`, which are deleted once the launcher and its agents
    /// are dropped.
    pub fn with_private_home(self) -> Self {
        let private = TestDirectory::new();
        for name in ["home", "tmp"] {
            fs::create_dir(private.path().join(name)).expect("the new directory should be writable");
        }

        // Under root, tasks may run as other users.
        #[cfg(unix)]
        for (name, mode) in [("", 0o755), ("tmp", 0o1777)] {
            let permissions = std::os::unix::fs::PermissionsExt::from_mode(mode);
            fs::set_permissions(private.path().join(name), permissions)
                .expect("the directory should be ours");
        }
        Self { private: Some(Arc::new(private)), ..self }
    }

    /// Generates the cluster's secret in the file `secret`, and the matching credential in `worker`.
    pub fn with_secrets(self) -> Result<Self, String> {
        for (file, flags) in [("secret", &[][..]), ("worker", &["--worker", "secret"])] {
            let output = CommandOutput::of(self.command(&["secret", "generate"]).args(flags))?;
            self.write(file, &output.with_code(0)?.out)?;
        }
        Ok(self)
    }

    /// Returns a launcher that runs the executable through `wrapper`, inside any earlier wrapper. An agent's
    /// wrapper must `exec` its remaining arguments, so that signals reach the agent.
    pub fn wrapped(&self, wrapper: &[&str]) -> Self {
        let mut launcher = self.clone();
        launcher.wrapper.extend(wrapper.iter().map(ToString::to_string));
        launcher
    }

    /// Returns the path of a file in the directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Writes a file in the directory that only its owner can read.
    pub fn write(&self, name: &str, text: &str) -> Result<(), String> {
        let (path, mut options) = (self.path(name), File::options());
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        let file = options.write(true).create(true).truncate(true).open(&path);
        file.and_then(|mut file| file.write_all(text.as_bytes()))
            .map_err(|error| format!("cannot write {}: {error}", path.display()))
    }

    /// Builds a command without standard input.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let line: Vec<_> = self.wrapper.iter().map(AsRef::as_ref).chain([self.program.as_os_str()]).collect();
        let mut command = self.other_program(line[0]);
        command.args(&line[1..]).args(arguments);
        command
    }

    /// Builds a command for another program, such as a script that calls the CLI. The command has the launcher's
    /// directory and environment variables, and no standard input.
    pub fn other_program(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new(program);
        if let Some(private) = &self.private {
            set_home(&mut command, &private.path().join("home"));
            command.env("TMPDIR", private.path().join("tmp"));
        }

        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("PHALANX_")) {
            command.env_remove(name);
        }
        command.env("XDG_RUNTIME_DIR", self.path("run")).env("XDG_CONFIG_HOME", self.path("settings"));
        command.env_remove("NOTIFY_SOCKET").env_remove("TRACEPARENT").envs(self.variables.iter().cloned());
        command.current_dir(&self.directory).stdin(Stdio::null());
        command
    }

    /// Builds a command that connects to the socket of `node`.
    pub fn command_for(&self, node: &str, arguments: &[&str]) -> Command {
        let (own, rest) = arguments.split_at(arguments.iter().take_while(|word| **word != "--").count());
        self.command(&[own, &["--socket", &format!("{node}.sock")], rest].concat())
    }

    /// Runs a command to completion.
    pub fn run(&self, arguments: &[&str]) -> CommandOutput {
        CommandOutput::of(&mut self.command(arguments)).expect("the CLI should run")
    }

    /// Runs a command to completion with an additional environment variable.
    pub fn run_with(&self, (name, value): (&str, &str), arguments: &[&str]) -> CommandOutput {
        CommandOutput::of(self.command(arguments).env(name, value)).expect("the CLI should run")
    }

    /// Runs a command against the socket of `node`.
    pub fn cli(&self, node: &str, arguments: &[&str]) -> CommandOutput {
        CommandOutput::of(&mut self.command_for(node, arguments)).expect("the CLI should run")
    }

    /// Starts an agent of the cluster `media` with the `local` preset. By default, the agent listens on a free
    /// loopback port and has the data directory `NODE.data`.
    pub fn agent(&self, node: &str, arguments: &[&str]) -> Agent {
        self.agent_as(node, node, arguments)
    }

    /// Like [`Self::agent`], but names the socket, log and data directory after `files`, so that two agents
    /// can share a node name.
    pub fn agent_as(&self, files: &str, node: &str, arguments: &[&str]) -> Agent {
        let data = ["--data-dir", &format!("{files}.data")];
        let data = if arguments.contains(&data[0]) { &[][..] } else { &data };
        self.local_agent(files, node, &[data, arguments].concat())
    }

    /// Like [`Self::agent`], without a data directory.
    pub fn agent_in_memory(&self, node: &str, arguments: &[&str]) -> Agent {
        self.local_agent(node, node, arguments)
    }

    fn local_agent(&self, files: &str, node: &str, arguments: &[&str]) -> Agent {
        let mut flags = vec!["--node", node, "--cluster", "media", "--preset", "local"];
        if !arguments.contains(&"--listen") {
            flags.extend(["--listen", "127.0.0.1:0"]);
        }
        if !arguments.contains(&"worker") && !arguments.contains(&"--secret-file") {
            flags.extend(["--secret-file", "secret"]);
        }
        self.agent_with_flags(files, &[&flags, arguments].concat()).expect("the agent should start")
    }

    /// Starts an agent with the configuration file `NODE.toml`.
    pub fn configured_agent(&self, node: &str) -> Result<Agent, String> {
        self.agent_with_flags(node, &["--node", node, "--config", &format!("{node}.toml")])
    }

    fn agent_with_flags(&self, name: &str, flags: &[&str]) -> Result<Agent, String> {
        let log: Vec<&str> = self.log_filter.iter().flat_map(|filter| ["--log", filter]).collect();
        self.spawn(name, &[&["agent", "--socket", &format!("{name}.sock")], &log[..], flags].concat())
    }

    /// Starts any command that runs a node, such as `init`, with exactly these arguments.
    pub fn spawn(&self, name: &str, arguments: &[&str]) -> Result<Agent, String> {
        let process = Process::logged(&mut self.command(arguments), self.path(&format!("{name}.log")))?;
        let launcher = Self { wrapper: Vec::new(), ..self.clone() };
        Ok(Agent { process, name: name.to_owned(), launcher, listen: OnceLock::new() })
    }
}

/// An agent process, which is killed on drop.
#[derive(Debug)]
pub struct Agent {
    /// The agent's process. The field comes first, so that a failed test prints the log before it is deleted.
    pub process: Process,
    name: String,
    launcher: Launcher,
    /// The listen address from the first status, which saves a run of the CLI.
    listen: OnceLock<Value>,
}

impl Agent {
    /// Runs a CLI command against this agent's socket.
    pub fn cli(&self, arguments: &[&str]) -> CommandOutput {
        self.launcher.cli(&self.name, arguments)
    }

    /// Waits until the agent responds, and returns its status.
    pub fn status(&self) -> Value {
        let socket = self.launcher.path(&format!("{}.sock", self.name));
        eventually(&format!("{} exists", socket.display()), || socket.exists());
        eventually(&format!("{} responds", self.name), || self.cli(&["status", "-o", "json"]).try_json())
    }

    /// Waits until the agent reports that it is ready.
    pub fn ready_within(&self, timeout: Duration) -> Result<(), String> {
        let output = self.cli(&["status", "-o", "json", "--wait", &format!("{}s", timeout.as_secs())]);
        let status = output.try_json().map_err(|error| format!("{} is not ready: {error}", self.name))?;
        self.listen.get_or_init(|| status["listen"].clone());
        Ok(())
    }

    /// Like [`Self::ready_within`], but panics after a timeout that only catches hangs.
    pub fn wait_until_ready(&self) {
        self.ready_within(READY_TIMEOUT).unwrap_or_else(|error| panic!("{error}"));
    }

    /// Returns the address on which the node listens.
    pub fn listen(&self) -> String {
        let address = self.listen.get_or_init(|| self.status()["listen"].take());
        address.as_str().expect("the status should have an address").to_owned()
    }

    /// Reads the port of the MQTT listener with this configuration key from the log, because the OS chooses
    /// the port.
    pub fn mqtt_port(&self, key: &str) -> String {
        eventually("the MQTT listener is bound", || {
            let (log, key) = (self.log(), format!("key={key:?}"));
            let mut lines = log.lines().filter(|line| line.contains("listening for MQTT clients"));
            let line = lines.find(|line| line.split_whitespace().any(|field| field == key))?;
            let address = line.split("address=").nth(1)?.split_whitespace().next()?;
            Some(address.rsplit_once(':')?.1.to_owned())
        })
    }

    /// Sends a signal to the agent's process.
    #[cfg(unix)]
    pub fn signal(&self, signal: rustix::process::Signal) {
        rustix::process::kill_process(rustix::process::Pid::from_child(self), signal).expect(&self.name);
    }

    /// Fails if the agent has exited.
    pub fn check_running(&mut self) -> Result<(), String> {
        let status = self.try_wait().map_err(|error| format!("cannot check {}: {error}", self.name))?;
        status.map_or(Ok(()), |status| Err(format!("the agent of {} has exited ({status})", self.name)))
    }

    /// Waits for the agent to exit.
    pub fn wait(&mut self) -> ExitStatus {
        self.process.wait_for_exit(EXIT_TIMEOUT).expect(&self.name)
    }

    /// Waits for the agent to exit, and asserts that it exited with `code`.
    #[track_caller]
    pub fn exits_with(&mut self, code: i32) {
        assert_eq!(self.wait().code(), Some(code), "{}", self.name);
    }
}

impl Deref for Agent {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}

impl DerefMut for Agent {
    fn deref_mut(&mut self) -> &mut Process {
        &mut self.process
    }
}
