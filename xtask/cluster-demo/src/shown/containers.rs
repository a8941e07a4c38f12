//! The checks of the container scenario. Each worker loads an image, and runs containers that succeed, fail
//! or are stopped. Every exit code and last line of output is verified.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::Serialize;

use super::Failure;
use crate::protocol::{ContainerErrand, ContainerOutcome, Script};

/// The results of the container scenario.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct ContainersFound {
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

impl ContainersFound {
    /// Returns the number of containers that exited as expected.
    pub(crate) fn ended(&self) -> u64 {
        self.succeeded + self.failed_as_told + self.stopped
    }

    /// Returns whether at least one container of each kind exited as expected.
    pub(crate) fn is_shown(&self) -> bool {
        self.succeeded > 0 && self.failed_as_told > 0 && self.stopped > 0
    }

    pub(crate) fn is_right(&self) -> bool {
        self.wrong == 0 && self.failed == self.failed_by_kill
    }
}

#[derive(Debug, Default)]
struct Dock {
    has_image: bool,
    ended: u64,
}

/// Chooses each worker's next container operation, and checks the outcomes.
pub(crate) struct Containers {
    pub(crate) is_closing: bool,
    pub(crate) found: ContainersFound,
    archive: PathBuf,
    docks: BTreeMap<String, Dock>,
    numbers: u64,
}

/// The number of `Script` kinds. A worker is done once it has run each kind.
const SCRIPTS: u64 = 3;

impl Containers {
    /// Creates the checker. `archive` is the path of the image archive.
    pub(crate) fn new(archive: PathBuf) -> Self {
        Self {
            is_closing: false,
            found: ContainersFound::default(),
            archive,
            docks: BTreeMap::new(),
            numbers: 0,
        }
    }

    /// Returns whether `worker` has run a container of each kind.
    pub(crate) fn is_done(&self, worker: &str) -> bool {
        self.docks.get(worker).is_some_and(|dock| dock.ended >= SCRIPTS)
    }

    pub(crate) fn next(&mut self, worker: &str) -> Option<ContainerErrand> {
        let dock = self.docks.entry(worker.to_owned()).or_default();
        if self.is_closing && dock.ended >= SCRIPTS {
            return None;
        }
        if !dock.has_image {
            return Some(ContainerErrand::Load(self.archive.clone()));
        }
        self.numbers += 1;
        self.found.started += 1;
        Some(ContainerErrand::Run(match dock.ended % SCRIPTS {
            0 => Script::Say(self.numbers),
            1 => Script::Fail(self.numbers),
            _ => Script::Wait,
        }))
    }

    pub(crate) fn handle(
        &mut self,
        worker: &str,
        errand: &ContainerErrand,
        result: Result<ContainerOutcome, Failure>,
    ) {
        let dock = self.docks.entry(worker.to_owned()).or_default();
        match (errand, result) {
            (_, Err(failure)) => {
                self.found.failed += 1;
                self.found.failed_by_kill += u64::from(failure == Failure::ByKill);
            }
            (ContainerErrand::Load(_), Ok(ContainerOutcome::Loaded)) => {
                dock.has_image = true;
                self.found.images_loaded += 1;
            }
            (ContainerErrand::Run(script), Ok(ContainerOutcome::Ended { exit_code, last_line })) => {
                dock.ended += 1;
                match script {
                    _ if script.expected() != (exit_code, last_line) => self.found.wrong += 1,
                    Script::Say(_) => self.found.succeeded += 1,
                    Script::Fail(_) => self.found.failed_as_told += 1,
                    Script::Wait => self.found.stopped += 1,
                }
            }
            (_, Ok(_)) => self.found.wrong += 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_is_run_and_compared() {
        let mut containers = Containers::new("image".into());
        let load = containers.next("w").unwrap();
        assert_eq!(load, ContainerErrand::Load("image".into()));
        containers.handle("w", &load, Err(Failure::ByKill));
        assert_eq!(containers.next("w").as_ref(), Some(&load), "a failed load is retried");
        containers.handle("w", &load, Ok(ContainerOutcome::Loaded));
        while !containers.is_done("w") {
            let errand = containers.next("w").unwrap();
            let ContainerErrand::Run(script) = &errand else { panic!("{errand:?}") };
            let (exit_code, last_line) = script.expected();
            containers.handle("w", &errand, Ok(ContainerOutcome::Ended { exit_code, last_line }));
        }
        let errand = containers.next("w").unwrap();
        let silent = ContainerOutcome::Ended { exit_code: 0, last_line: String::new() };
        containers.handle("w", &errand, Ok(silent));
        let found = &containers.found;
        assert_eq!((found.started, found.succeeded, found.failed_as_told, found.stopped), (4, 1, 1, 1));
        assert_eq!((found.wrong, found.failed, found.failed_by_kill), (1, 1, 1));
        containers.is_closing = true;
        assert_eq!(containers.next("w"), None);
    }
}
