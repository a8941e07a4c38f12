//! Runs a worker in a separate process.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use test_kit::Process;

use super::fixture::Fixture;

/// A worker in a separate process, which is killed on drop.
pub(crate) struct WorkerProcess(Process);

impl WorkerProcess {
    /// Starts a worker that runs programs in `directory`. With an `exit_mode` of `keep`, the programs keep
    /// running after the worker exits. With `kill`, they do not.
    pub(crate) fn start(fixture: &Fixture, name: &str, directory: &Path, exit_mode: &str) -> Self {
        Self::start_in_cgroup(fixture, name, directory, exit_mode, None)
    }

    /// Starts a worker through a shell script, which must `exec` its arguments.
    pub(crate) fn start_with_script(
        script: &str,
        fixture: &Fixture,
        name: &str,
        directory: &Path,
        exit_mode: &str,
        group: Option<&str>,
    ) -> Self {
        let mut command = Command::new("sh");
        command.args(["-c", script]).arg(env!("CARGO_BIN_EXE_program-worker"));
        Self::spawn(command, fixture, name, directory, exit_mode, group)
    }

    /// Starts a worker that creates its programs' cgroups under `group`, if one is given.
    pub(crate) fn start_in_cgroup(
        fixture: &Fixture,
        name: &str,
        directory: &Path,
        exit_mode: &str,
        group: Option<&str>,
    ) -> Self {
        Self::spawn(
            Command::new(env!("CARGO_BIN_EXE_program-worker")),
            fixture,
            name,
            directory,
            exit_mode,
            group,
        )
    }

    fn spawn(
        mut command: Command,
        fixture: &Fixture,
        name: &str,
        directory: &Path,
        exit_mode: &str,
        group: Option<&str>,
    ) -> Self {
        let address = fixture.cluster.addresses()[0].to_string();
        let arguments = [
            fixture.cluster.secret.expose().to_string(),
            address,
            name.into(),
            directory.display().to_string(),
            exit_mode.into(),
        ];
        Self(Process::spawn(command.args(arguments).args(group).stdin(Stdio::piped())).unwrap())
    }

    /// Kills the worker with SIGKILL and waits for it to exit.
    pub(crate) fn kill(&mut self) {
        self.0.kill();
    }

    /// Sends the worker a signal, given as a name such as `STOP`.
    pub(crate) fn signal(&self, signal: &str) {
        self.0.signal(signal).unwrap();
    }

    /// Shuts the worker down gracefully and waits for it to exit.
    pub(crate) fn stop(&mut self) {
        self.0.stdin.take().unwrap().write_all(b"stop\n").unwrap();
        assert!(self.0.wait().unwrap().success());
    }
}
