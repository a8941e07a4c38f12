//! The drains and stops of workers that run in the background, with their progress.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use phalanx::NodeId;
use phalanx_base::sorted::SortedMap;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::Notice;
use crate::forms::{ApiError, Code};

/// The maximum number of drains and stops that run at once.
const RUNNING_MAX: usize = 256;

/// Once more than `RUNNING_MAX` drains and stops are recorded, outcomes older than this are discarded.
const OUTCOME_KEPT: Duration = Duration::from_secs(60);

/// The number of recent progress reports that are kept for a client that starts waiting late.
const REPORTS_MAX: usize = 32;

/// A worker, and whether it is being stopped instead of drained.
pub(super) type Key = (NodeId, bool);

#[derive(Clone, Default)]
pub(super) struct Progress {
    /// The latest reports, oldest first.
    pub(super) reports: VecDeque<Notice>,
    /// The number of reports so far.
    pub(super) count: usize,
    pub(super) outcome: Option<(Instant, Result<(), ApiError>)>,
}

/// Returns a receiver of notices that adds each new report to `progress`.
pub(super) fn record(progress: watch::Sender<Progress>) -> impl Fn(Notice) {
    move |report| {
        if progress.borrow().reports.back() != Some(&report) {
            progress.send_modify(|progress| {
                progress.reports.push_back(report);
                progress.reports.drain(..progress.reports.len().saturating_sub(REPORTS_MAX));
                progress.count += 1;
            });
        }
    }
}

/// The drain and the stop that is running or last ran for each worker.
#[derive(Default)]
pub(super) struct Drains(Mutex<SortedMap<Key, Running>>);

struct Running {
    progress: watch::Receiver<Progress>,
    _task: AbortOnDropHandle<()>,
}

impl Drains {
    fn all(&self) -> MutexGuard<'_, SortedMap<Key, Running>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn spawn(
        &self,
        key: Key,
        progress: watch::Receiver<Progress>,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> Result<(), ApiError> {
        let mut all = self.all();
        let ended_at = |running: &Running| running.progress.borrow().outcome.as_ref().map(|(at, _)| *at);
        if all.len() >= RUNNING_MAX {
            all.retain(|_, running| ended_at(running).is_none_or(|at| at.elapsed() < OUTCOME_KEPT));
        }
        if all.iter().filter(|(other, running)| **other != key && ended_at(running).is_none()).count()
            >= RUNNING_MAX
        {
            let message =
                format!("this control node already runs {RUNNING_MAX} drains: wait, or use another one");
            return Err(ApiError::new(Code::Unreachable, message));
        }
        all.insert(key, Running { progress, _task: AbortOnDropHandle::new(tokio::spawn(work)) });
        Ok(())
    }

    pub(super) fn watch(&self, key: &Key) -> Option<watch::Receiver<Progress>> {
        self.all().get(key).map(|running| running.progress.clone())
    }

    pub(super) fn is_running(&self, key: &Key) -> bool {
        self.watch(key).is_some_and(|progress| progress.borrow().outcome.is_none())
    }

    /// Cancels the drain and the stop of a worker that accepts tasks again.
    pub(super) fn cancel(&self, node: &NodeId) {
        self.all().retain(|(other, _), _| other != node);
    }

    /// Returns the error message if whichever of the worker's drain and stop ended last has failed.
    pub(super) fn error(&self, node: &NodeId) -> Option<String> {
        let outcome = |stop| self.watch(&(node.clone(), stop))?.borrow().outcome.clone();
        let (_, last) = [false, true].into_iter().filter_map(outcome).max_by_key(|(at, _)| *at)?;
        last.err().map(|error| error.message)
    }
}
