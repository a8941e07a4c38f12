//! A worker as a process of its own.

use std::io::Write;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use super::stage::Stage;

/// A worker as a process of its own. Killed when it is dropped.
pub(crate) struct Apart(Child);

impl Apart {
    /// Starts one that runs programs in this folder, and may `keep` them, or `kill`s them.
    pub(crate) fn start(stage: &Stage, name: &str, folder: &Path, keeping: &str) -> Self {
        Self::start_in(stage, name, folder, keeping, None)
    }

    /// The same by a script, which becomes its arguments.
    pub(crate) fn start_by(
        script: &str,
        stage: &Stage,
        name: &str,
        folder: &Path,
        keeping: &str,
        group: Option<&str>,
    ) -> Self {
        let mut command = Command::new("sh");
        command.args(["-c", script]).arg(env!("CARGO_BIN_EXE_program-worker"));
        Self::spawn(command, stage, name, folder, keeping, group)
    }

    /// The same with control groups below this one.
    pub(crate) fn start_in(
        stage: &Stage,
        name: &str,
        folder: &Path,
        keeping: &str,
        group: Option<&str>,
    ) -> Self {
        Self::spawn(Command::new(env!("CARGO_BIN_EXE_program-worker")), stage, name, folder, keeping, group)
    }

    fn spawn(
        mut command: Command,
        stage: &Stage,
        name: &str,
        folder: &Path,
        keeping: &str,
        group: Option<&str>,
    ) -> Self {
        let address = stage.cluster.addresses()[0].to_string();
        let arguments = [
            stage.cluster.secret.expose().to_string(),
            address,
            name.into(),
            folder.display().to_string(),
            keeping.into(),
        ];
        Self(command.args(arguments).args(group).stdin(Stdio::piped()).spawn().unwrap())
    }

    /// Kills it, as nothing else does: without a word.
    pub(crate) fn kill(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }

    /// Sends it a signal, such as `-STOP`.
    pub(crate) fn signal(&self, signal: &str) {
        assert!(Command::new("kill").args([signal, &self.0.id().to_string()]).status().unwrap().success());
    }

    /// Lets it stop in order.
    pub(crate) fn stop(&mut self) {
        self.0.stdin.take().unwrap().write_all(b"stop\n").unwrap();
        assert!(self.0.wait().unwrap().success());
    }
}

impl Drop for Apart {
    fn drop(&mut self) {
        // It may have been killed before.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
