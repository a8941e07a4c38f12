//! Syncs the outputs of a store's attempts in groups, which share the journal's commit and the sync of the directory.
//!
//! One waiting attempt at a time *leads*: it lets the other running attempts join for a moment, and then syncs for all of them.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, oneshot, watch};
use tokio::time::timeout;

use super::store::{NewFile, SharedStore};
use crate::output::blocking;

/// How long a group waits for the attempts that are still running.
const WINDOW: Duration = Duration::from_millis(50);

/// How long the next attempt may take to start, after the last running one has freed its slot.
const START_DELAY: Duration = Duration::from_millis(2);

/// The number of attempts at which a group stops waiting.
const GROUP_MAX: usize = 16;

#[derive(Default)]
pub(super) struct Syncer {
    queue: watch::Sender<Queue>,
    leader: Mutex<()>,
}

#[derive(Default)]
struct Queue {
    /// The number of attempts that have started and not ended.
    attempts: usize,
    waiting: Vec<Request>,
}

struct Request {
    files: Vec<NewFile>,
    may_wait: bool,
    done: oneshot::Sender<io::Result<()>>,
}

impl Queue {
    /// Returns whether waiting longer would gain little, or keep a program from starting.
    fn is_due(&self) -> bool {
        self.waiting.len() >= GROUP_MAX || self.waiting.iter().any(|it| !it.may_wait)
    }

    fn has_running_attempts(&self) -> bool {
        self.attempts > self.waiting.len()
    }
}

/// Waits until the group is due, or no further attempt runs or starts.
async fn gather(mut queue: watch::Receiver<Queue>) {
    loop {
        drop(queue.wait_for(|it| it.is_due() || !it.has_running_attempts()).await);

        let next = timeout(START_DELAY, queue.wait_for(|it| it.is_due() || it.has_running_attempts()));
        if !next.await.is_ok_and(|queue| queue.is_ok_and(|queue| !queue.is_due())) {
            return;
        }
    }
}

/// An attempt for which a group may wait, until this is dropped.
pub(super) struct Member(Arc<SharedStore>);

impl Member {
    pub(super) fn new(store: Arc<SharedStore>) -> Self {
        store.syncer.queue.send_modify(|queue| queue.attempts += 1);
        Self(store)
    }

    /// Makes `files` and all earlier entries of the store durable. An attempt `may_wait` for others if it has freed its slot.
    pub(super) async fn sync(&self, files: Vec<NewFile>, may_wait: bool) -> io::Result<()> {
        let Syncer { queue, leader } = &self.0.syncer;
        let (done, mut outcome) = oneshot::channel();
        queue.send_modify(|queue| queue.waiting.push(Request { files, may_wait, done }));

        tokio::select! {
            biased;
            outcome = &mut outcome => return outcome.map_err(io::Error::other)?,
            _leader = leader.lock() => {
                let _ = timeout(WINDOW, gather(queue.subscribe())).await;

                // The blocking work replies by itself, so the group is served even if this attempt is aborted.
                let mut group = Vec::new();
                queue.send_modify(|queue| group = std::mem::take(&mut queue.waiting));
                let store = self.0.clone();
                blocking(move || {
                    sync_group(&store, group);
                    Ok(())
                })
                .await?;
            }
        }
        outcome.await.map_err(io::Error::other)?
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.0.syncer.queue.send_modify(|queue| queue.attempts -= 1);
    }
}

/// Syncs a group, and replies to its members. A file's error fails only its own attempt.
fn sync_group(store: &SharedStore, group: Vec<Request>) {
    group.iter().flat_map(|request| &request.files).for_each(NewFile::start_writeback);

    let mut synced = Vec::new();
    for Request { files, done, .. } in group {
        match store.as_user().and_then(|_guard| store.commit(&files)) {
            Ok(()) => synced.push(done),
            Err(error) => drop(done.send(Err(error))),
        }
    }

    let outcome = store.as_user().and_then(|_guard| store.sync());
    for done in synced {
        let outcome =
            outcome.as_ref().copied().map_err(|error| io::Error::new(error.kind(), error.to_string()));
        // The attempt may have been aborted.
        drop(done.send(outcome));
    }
}
