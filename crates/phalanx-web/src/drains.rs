//! The drains and stops of workers that were started through this server. They run in the background, and
//! continue after the requesting page is closed.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use phalanx::NodeId;
use phalanx_operator::Client;
use phalanx_operator::forms::Trouble;
use phalanx_operator::forms::leaving::{DrainKind, Leaving, Listener};
use serde_json::Value;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// Once more than this many drain and stop operations are tracked, the finished ones are discarded.
const DRAINS_MAX: usize = 256;

/// The timeout for a worker's first progress report.
const FIRST_REPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// A way to clear a worker of its tasks: a drain or a stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    /// Drain the worker: wait up to `deadline` for its tasks to move to other workers or finish. Then, if
    /// `grace` is set, stop the remaining tasks with that grace period.
    Drain { deadline: Duration, grace: Option<Duration>, kind: DrainKind },
    /// Stop the tasks, with `deadline` as their grace period.
    Stop { deadline: Duration },
}

/// The latest progress report of a drain or stop, and its outcome.
#[derive(Debug, Clone, Default)]
struct Progress {
    report: Value,
    error: Option<Trouble>,
    is_finished: bool,
}

struct DrainTask {
    progress: watch::Receiver<Progress>,
    running: JoinHandle<()>,
}

impl Drop for DrainTask {
    fn drop(&mut self) {
        self.running.abort();
    }
}

/// The drain or stop that is running or last ran for each worker.
#[derive(Default)]
pub(crate) struct Drains(Mutex<BTreeMap<NodeId, DrainTask>>);

/// A listener that publishes progress reports on a watch channel.
struct ProgressSender(watch::Sender<Progress>);

impl Listener for ProgressSender {
    fn hear(&mut self, report: &Value, _: &[String], _: bool) -> Result<(), Trouble> {
        self.0.send_modify(|progress| progress.report = report.clone());
        Ok(())
    }
}

async fn run(client: Client, node: NodeId, operation: Operation, sender: watch::Sender<Progress>) {
    let work = async {
        let mut worker = Leaving::new(client, &node, ProgressSender(sender.clone())).await?;
        match operation {
            Operation::Drain { deadline, grace, kind } => worker.with_kind(kind).drain(deadline, grace).await,
            Operation::Stop { deadline } => worker.stop(deadline).await,
        }
    };
    let result = work.await;
    sender.send_modify(|progress| (progress.error, progress.is_finished) = (result.err(), true));
}

impl Drains {
    fn all(&self) -> MutexGuard<'_, BTreeMap<NodeId, DrainTask>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts draining or stopping a worker, and returns its first progress report. Cancels any earlier
    /// operation on that worker.
    pub(crate) async fn begin(
        &self,
        client: Client,
        node: NodeId,
        operation: Operation,
    ) -> Result<Value, Trouble> {
        let (sender, mut progress) = watch::channel(Progress::default());
        let running = tokio::spawn(run(client, node.clone(), operation, sender));
        {
            let mut all = self.all();
            all.insert(node, DrainTask { progress: progress.clone(), running });
            if all.len() > DRAINS_MAX {
                all.retain(|_, task| !task.progress.borrow().is_finished);
            }
        }
        let first_report = progress.wait_for(|progress| progress.is_finished || !progress.report.is_null());
        match timeout(FIRST_REPORT_TIMEOUT, first_report).await {
            Ok(Ok(progress)) if progress.report.is_null() => {
                Err(progress.error.clone().unwrap_or_else(no_report_error))
            }
            Ok(Ok(progress)) => Ok(progress.report.clone()),
            _ => Err(no_report_error()),
        }
    }

    /// Cancels the drain or stop of a worker that accepts tasks again.
    pub(crate) fn cancel(&self, node: &NodeId) {
        drop(self.all().remove(node));
    }

    /// Returns the error message of the worker's last drain or stop, if it failed.
    pub(crate) fn error(&self, node: &NodeId) -> Option<String> {
        let progress = self.all().get(node)?.progress.borrow().error.clone();
        progress.map(|error| error.message)
    }
}

fn no_report_error() -> Trouble {
    Trouble::failed("the worker did not report its progress in time; it may still drain or stop")
}
