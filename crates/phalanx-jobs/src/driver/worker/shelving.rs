//! Gives a task what its worker holds for it, and lets that go when the task has ended.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use async_channel::Sender;
use bytes::Bytes;
use phalanx_base::Spawn;

use crate::context::{FromUser, blocking};
use crate::outcome::{Reason, TaskEnd};
use crate::registry::JobHandlers;
use crate::shelf::{Shelf, split};
use crate::wire::TaskId;

/// The shelf of a worker.
#[derive(Clone)]
pub(super) struct Shelving {
    shelf: Arc<dyn Shelf>,
    spawn: Arc<dyn Spawn>,
    answers: Sender<FromUser>,
}

/// What is on the shelf for one task.
pub(super) struct Held {
    shelving: Shelving,
    task: TaskId,
    /// `None` for a task of an earlier boot: it was taken then.
    number: Option<u128>,
}

impl Shelving {
    /// That of the first handler which has one.
    pub(super) fn new(
        jobs: &JobHandlers,
        spawn: &Arc<dyn Spawn>,
        answers: &Sender<FromUser>,
    ) -> Option<Self> {
        let shelf = jobs.all().find_map(|job| job.shelf())?;
        Some(Self { shelf, spawn: spawn.clone(), answers: answers.clone() })
    }

    pub(super) fn report(&self, counts: &mut crate::WorkerCounts) {
        self.shelf.report(counts);
    }

    /// Looks whether a task is started beside something. Its body is what stands before that.
    pub(super) fn find(&self, task: &TaskId, is_kept: bool, body: &mut Bytes) -> Option<Held> {
        let number = match split(body) {
            _ if is_kept => None,
            Some((alone, number)) => {
                *body = alone;
                Some(number)
            }
            None => return None,
        };
        Some(Held { shelving: self.clone(), task: task.clone(), number })
    }

    /// The worker has started, and these tasks go on.
    pub(super) async fn keep_only(&self, tasks: BTreeSet<TaskId>) {
        let shelf = self.shelf.clone();
        // What is left of a shelf that panics takes room, and harms no task.
        let _ = blocking(self.spawn.as_ref(), move || shelf.keep_only(&tasks)).await;
    }
}

impl Held {
    /// Takes it for the task.
    ///
    /// # Errors
    /// It waited for too long, and is gone: so the task ends.
    pub(super) async fn take(&self) -> Result<Option<PathBuf>, TaskEnd> {
        let Self { shelving, task, number } = self;
        let (shelf, of, number) = (shelving.shelf.clone(), task.clone(), *number);
        let taken = blocking(shelving.spawn.as_ref(), move || match number {
            Some(number) => shelf.take(number, &of).map(Some),
            None => Ok(shelf.taken(&of)),
        });
        let why = match taken.await {
            Ok(Ok(path)) => return Ok(path),
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };
        let why = format!("the object that it was started beside is not there any more: {why}");
        let _ = shelving.answers.send(FromUser::Why(task.clone(), why)).await;
        Err(TaskEnd::Aborted(Reason::DeadlineExceeded))
    }

    /// The task has ended.
    pub(super) fn let_go(&self) {
        let (shelf, task) = (self.shelving.shelf.clone(), self.task.clone());
        self.shelving.spawn.spawn_brief(Box::new(move || shelf.let_go(&task)));
    }
}
