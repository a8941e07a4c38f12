//! A task that runs: what is known of it, and what is due.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::lifecycle::TaskState;
use crate::program_exit::ProgramExit;
use crate::wire::{CallId, ClassId, CommandStream, Instance, OnDisconnect};

/// What is known of a task from its start on.
#[derive(Debug)]
pub(super) struct About {
    pub(super) class: ClassId,
    pub(super) instance: Option<Instance>,
    /// When it began, or was accepted to wait.
    pub(super) since: Instant,
    /// What it runs.
    pub(super) program: Vec<String>,
    /// How its program has ended.
    pub(super) exit: Option<ProgramExit>,
    /// Why it ends, in the words of its handler.
    pub(super) why: Option<String>,
}

/// A task that has not ended.
#[derive(Debug)]
pub(super) struct Running {
    pub(super) about: About,
    pub(super) on_disconnect: OnDisconnect,
    /// It has not begun.
    pub(super) waits: bool,
    /// Whether its work goes on when the worker's process ends.
    pub(super) outlives: bool,
    /// When it is told to stop, unless the worker has an owner before.
    pub(super) abandoned_at: Option<Instant>,
    /// Whether it was told to stop, by its worker or by a command of its class.
    pub(super) is_stopping: bool,
    /// What its last check has said.
    pub(super) is_healthy: Option<bool>,
    /// When its worker ends it.
    pub(super) stop_at: Option<Instant>,
    /// The `stop-grace` of its job, once the job's supervisor has sent it.
    pub(super) stop_grace: Option<Duration>,
    pub(super) streams: BTreeMap<CommandStream, u64>,
    pub(super) commands: Vec<CallId>,
    pub(super) watchers: Vec<CallId>,
}

impl Running {
    pub(super) fn outlives(&self) -> bool {
        self.outlives && !self.is_stopping
    }

    /// When something is to be done about it.
    pub(super) fn due_at(&self) -> Option<Instant> {
        [self.stop_at, self.abandoned_at].into_iter().flatten().min()
    }

    pub(super) fn state(&self) -> TaskState {
        if self.waits {
            TaskState::Starting
        } else if self.is_stopping {
            TaskState::Stopping
        } else {
            TaskState::Running
        }
    }
}
