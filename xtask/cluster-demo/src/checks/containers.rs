//! The checks of the container scenario. Each worker loads an image, and runs containers that succeed, fail
//! or are stopped. Every exit code and last line of output is verified.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::Serialize;

use super::Failure;
use crate::protocol::{ContainerOperation, ContainerOutcome, Script};

/// The results of the container scenario.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct ContainersReport {
    pub(crate) images_loaded: u64,
    /// The number of containers that were started.
    pub(crate) started: u64,
    /// The numbers of containers that exited as expected: successfully, with the intended error, and after
    /// being stopped.
    pub(crate) succeeded: u64,
    pub(crate) failed_as_told: u64,
    pub(crate) stopped: u64,
    /// The number of containers with an unexpected exit code or output.
    pub(crate) wrong: u64,
    /// The number of operations that failed.
    pub(crate) failed: u64,
    /// The number of failed operations that were in flight when a node was killed or frozen, or began shortly
    /// after.
    pub(crate) failed_by_kill: u64,
    /// The number of containers that gracefully stopped workers left on the daemon.
    pub(crate) left: u64,
    /// The number of containers that killed workers left on the daemon. The demo has removed them.
    pub(crate) left_by_kill: u64,
}

impl ContainersReport {
    /// Returns the number of containers that exited as expected.
    pub(crate) fn ended(&self) -> u64 {
        self.succeeded + self.failed_as_told + self.stopped
    }

    /// Returns whether each of the three expected outcomes was seen at least once: a container that
    /// succeeded, one that failed on purpose, and one that was stopped.
    pub(crate) fn is_exercised(&self) -> bool {
        self.succeeded > 0 && self.failed_as_told > 0 && self.stopped > 0
    }

    pub(crate) fn is_correct(&self) -> bool {
        self.wrong == 0 && self.failed == self.failed_by_kill
    }
}

#[derive(Debug, Default)]
struct WorkerState {
    has_image: bool,
    ended: u64,
}

/// Chooses each worker's next container operation, and checks the outcomes.
pub(crate) struct Containers {
    pub(crate) is_closing: bool,
    pub(crate) report: ContainersReport,
    archive: PathBuf,
    workers: BTreeMap<String, WorkerState>,
    numbers: u64,
}

/// The number of `Script` kinds. A worker is done once it has run each kind.
const SCRIPTS: u64 = 3;

impl Containers {
    /// Creates the checker. `archive` is the path of the image archive.
    pub(crate) fn new(archive: PathBuf) -> Self {
        Self {
            is_closing: false,
            report: ContainersReport::default(),
            archive,
            workers: BTreeMap::new(),
            numbers: 0,
        }
    }

    /// Returns whether `worker` has run a container of each kind.
    pub(crate) fn is_done(&self, worker: &str) -> bool {
        self.workers.get(worker).is_some_and(|state| state.ended >= SCRIPTS)
    }

    pub(crate) fn next(&mut self, worker: &str) -> Option<ContainerOperation> {
        let state = self.workers.entry(worker.to_owned()).or_default();
        if self.is_closing && state.ended >= SCRIPTS {
            return None;
        }
        if !state.has_image {
            return Some(ContainerOperation::Load(self.archive.clone()));
        }
        self.numbers += 1;
        self.report.started += 1;
        Some(ContainerOperation::Run(match state.ended % SCRIPTS {
            0 => Script::Say(self.numbers),
            1 => Script::Fail(self.numbers),
            _ => Script::Wait,
        }))
    }

    pub(crate) fn handle(
        &mut self,
        worker: &str,
        operation: &ContainerOperation,
        result: Result<ContainerOutcome, Failure>,
    ) {
        let state = self.workers.entry(worker.to_owned()).or_default();
        match (operation, result) {
            (_, Err(failure)) => {
                self.report.failed += 1;
                self.report.failed_by_kill += u64::from(failure == Failure::ByKill);
            }
            (ContainerOperation::Load(_), Ok(ContainerOutcome::Loaded)) => {
                state.has_image = true;
                self.report.images_loaded += 1;
            }
            (ContainerOperation::Run(script), Ok(ContainerOutcome::Ended { exit_code, last_line })) => {
                state.ended += 1;
                match script {
                    _ if script.expected() != (exit_code, last_line) => self.report.wrong += 1,
                    Script::Say(_) => self.report.succeeded += 1,
                    Script::Fail(_) => self.report.failed_as_told += 1,
                    Script::Wait => self.report.stopped += 1,
                }
            }
            (_, Ok(_)) => self.report.wrong += 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_script_is_run_and_verified() {
        let mut containers = Containers::new("image".into());
        let load = containers.next("w").unwrap();
        assert_eq!(load, ContainerOperation::Load("image".into()));
        containers.handle("w", &load, Err(Failure::ByKill));
        assert_eq!(containers.next("w").as_ref(), Some(&load), "a failed load is retried");
        containers.handle("w", &load, Ok(ContainerOutcome::Loaded));
        while !containers.is_done("w") {
            let operation = containers.next("w").unwrap();
            let ContainerOperation::Run(script) = &operation else { panic!("{operation:?}") };
            let (exit_code, last_line) = script.expected();
            containers.handle("w", &operation, Ok(ContainerOutcome::Ended { exit_code, last_line }));
        }
        let operation = containers.next("w").unwrap();
        let no_output = ContainerOutcome::Ended { exit_code: 0, last_line: String::new() };
        containers.handle("w", &operation, Ok(no_output));
        let report = &containers.report;
        assert_eq!((report.started, report.succeeded, report.failed_as_told, report.stopped), (4, 1, 1, 1));
        assert_eq!((report.wrong, report.failed, report.failed_by_kill), (1, 1, 1));
        containers.is_closing = true;
        assert_eq!(containers.next("w"), None);
    }
}
