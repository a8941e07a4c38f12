//! An agent of either version.

use std::time::Duration;

use test_kit::{Agent, poll};

/// How long to wait for a condition on a busy machine.
pub(super) const TIMEOUT: Duration = Duration::from_secs(90);

/// A running agent. Dropping this value kills the process.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) name: &'static str,
    /// Whether the node runs the current version.
    pub(super) is_new: bool,
    pub(super) agent: Agent,
}

impl Node {
    /// Waits for the agent to exit with an error, and returns its log.
    pub(super) fn wait_for_failure(mut self) -> Result<String, String> {
        match self.agent.wait_for_exit(TIMEOUT) {
            Ok(status) if matches!(status.code(), Some(1 | 2)) => Ok(self.agent.log()),
            outcome => Err(format!("{} should have exited with an error: {outcome:?}", self.name)),
        }
    }

    /// Stops the agent with `SIGTERM`, as a service manager does, and waits for it to exit.
    pub(super) fn stop(&mut self) -> Result<(), String> {
        self.agent.process.signal("TERM")?;
        match self.agent.wait_for_exit(TIMEOUT) {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(format!("{} failed while stopping: {status}", self.name)),
            Err(error) => Err(format!("{} did not stop: {error}", self.name)),
        }
    }
}

/// Polls `check` until it succeeds. After `TIMEOUT`, returns an error with `what` and the last failure.
pub(super) fn eventually<T>(what: &str, check: impl FnMut() -> Result<T, String>) -> Result<T, String> {
    poll(TIMEOUT, what, check)
}
