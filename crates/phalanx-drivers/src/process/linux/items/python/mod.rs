//! The job class that runs batch items in warm Python interpreters.
//!
//! The client ships the interpreter's main loop, so this driver knows nothing about pickles. The format of
//! templates and frames is described in `docs/design/python.md`.

mod deliveries;
pub(in crate::process) mod environments;
mod interpreter;
mod launcher;
mod shared_values;

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use phalanx_jobs::items::Launcher;
use phalanx_jobs::{JobHandler, Nothing, TaskContext, job_class};
use tokio::time::timeout;

use self::launcher::PythonLauncher;
use crate::items::{Cache, last_line};
use crate::process::class::{ProcessError, Run};
use crate::process::linux::policy::{Permit, Policy};

/// How long an interpreter may take to print its version.
const PROBE_TIMEOUT: Duration = Duration::from_secs(30);

/// The oldest minor version of Python 3 that the client supports.
const MINOR_MIN: u32 = 10;

job_class! {
    /// The job class of the Python package's `Executor`. It runs code only in batch items. Its tasks receive
    /// their large arguments, and end the interpreters of a closed executor.
    #[derive(Debug)]
    pub struct Python = "python", version 1 { task: u128 => () }
}

/// The [`JobHandler`] for [`Python`], created by [`Programs::python`](crate::process::Programs::python).
///
/// A caller can run any code, as the user and within the limits of the process driver's [`Policy`].
#[derive(Debug)]
pub struct Interpreters(Arc<PythonLauncher>);

impl Interpreters {
    pub(in crate::process) async fn new(
        policy: Policy,
        cache: Arc<Cache>,
        interpreter: &str,
        idle_timeout: Duration,
    ) -> Result<Self, ProcessError> {
        let (permit, version) = match policy.environments.as_ref().filter(|_| interpreter.is_empty()) {
            None => find(&policy, interpreter).await?,
            // uv can download Python.
            Some(environments) => match find(&policy, "python3").await {
                Ok(installed) => installed,
                Err(_) => (permit(&policy, &environments.uv)?, String::new()),
            },
        };
        Ok(Self(Arc::new(PythonLauncher::new(policy, cache, permit, version, idle_timeout))))
    }

    /// Returns the interpreter's major and minor version, such as `3.12`, or nothing if only uv provides Python.
    #[must_use]
    pub fn version(&self) -> &str {
        &self.0.version
    }
}

impl JobHandler<Python> for Interpreters {
    async fn task(&self, cx: TaskContext<Python>, token: u128) -> Result<(), Nothing> {
        self.0.dismiss(token);
        self.0.deliveries.accept(&cx, token).await;
        Ok(())
    }

    fn launcher(&self) -> Option<Arc<dyn Launcher>> {
        Some(self.0.clone())
    }
}

fn permit(policy: &Policy, program: &str) -> Result<Permit, ProcessError> {
    policy.clone().allow_program(program).check(&Run::new(program))
}

/// Returns the permit and the version of an installed interpreter.
async fn find(policy: &Policy, interpreter: &str) -> Result<(Permit, String), ProcessError> {
    let permit = permit(policy, interpreter)?;
    let version = probe(&permit.program, policy).await.map_err(|why| {
        ProcessError::CannotStart(format!("{} is not a usable Python: {why}", permit.program.display()))
    })?;
    Ok((permit, version))
}

/// Returns the version of the interpreter at `program`.
async fn probe(program: &Path, policy: &Policy) -> Result<String, String> {
    let mut command = Command::new(program);
    command.args(["-E", "-S", "-c", "import sys; print('%d.%d' % sys.version_info[:2])"]);
    command.env_clear().envs(policy.inherited()).current_dir("/").stdin(Stdio::null());
    if let Some((user, group)) = policy.user {
        // The items' user may be able to modify the interpreter.
        command.uid(user).gid(group);
    }
    let mut command = tokio::process::Command::from(command);
    let output = timeout(PROBE_TIMEOUT, command.kill_on_drop(true).output()).await;
    let output = output.map_err(|_| format!("it did not print its version within {PROBE_TIMEOUT:?}"))?;
    let output = output.map_err(|error| error.to_string())?;
    if !output.status.success() {
        return Err(format!("{}: {}", output.status, last_line(&output.stderr)));
    }
    let version = last_line(&output.stdout);
    match version.strip_prefix("3.").and_then(|minor| minor.parse::<u32>().ok()) {
        Some(MINOR_MIN..) => Ok(version),
        _ => Err(format!("it reports the version {version:?}; use Python 3.{MINOR_MIN} or later")),
    }
}
