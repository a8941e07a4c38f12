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

/// The number of tracked operations above which the finished ones are discarded.
const DEPARTURES_MAX: usize = 256;

/// The timeout for a worker's first progress report.
const FIRST_WORD: Duration = Duration::from_secs(10);

/// The operation that empties a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    /// Wait up to `deadline` for the tasks to move or finish. Then, if `grace` is set, stop the remaining
    /// ones with that grace period.
    Drain { deadline: Duration, grace: Option<Duration>, kind: DrainKind },
    /// Stop the tasks, with `deadline` as their grace period.
    Stop { deadline: Duration },
}

/// The latest progress report of a drain or stop, and its outcome.
#[derive(Debug, Clone, Default)]
struct Heard {
    form: Value,
    error: Option<Trouble>,
    is_over: bool,
}

struct Departure {
    heard: watch::Receiver<Heard>,
    running: JoinHandle<()>,
}

impl Drop for Departure {
    fn drop(&mut self) {
        self.running.abort();
    }
}

/// The drain or stop that is running or last ran for each worker.
#[derive(Default)]
pub(crate) struct Departures(Mutex<BTreeMap<NodeId, Departure>>);

/// A listener that publishes progress reports on a watch channel.
struct Teller(watch::Sender<Heard>);

impl Listener for Teller {
    fn hear(&mut self, form: &Value, _: &[String], _: bool) -> Result<(), Trouble> {
        self.0.send_modify(|heard| heard.form = form.clone());
        Ok(())
    }
}

async fn run(client: Client, node: NodeId, order: Order, told: watch::Sender<Heard>) {
    let leaving = async {
        let mut worker = Leaving::new(client, &node, Teller(told.clone())).await?;
        match order {
            Order::Drain { deadline, grace, kind } => worker.with_kind(kind).drain(deadline, grace).await,
            Order::Stop { deadline } => worker.stop(deadline).await,
        }
    };
    let ended = leaving.await;
    told.send_modify(|heard| (heard.error, heard.is_over) = (ended.err(), true));
}

impl Departures {
    fn all(&self) -> MutexGuard<'_, BTreeMap<NodeId, Departure>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts draining or stopping a worker, and returns its first progress report. Cancels any earlier
    /// operation on that worker.
    pub(crate) async fn begin(&self, client: Client, node: NodeId, order: Order) -> Result<Value, Trouble> {
        let (told, mut heard) = watch::channel(Heard::default());
        let running = tokio::spawn(run(client, node.clone(), order, told));
        {
            let mut all = self.all();
            all.insert(node, Departure { heard: heard.clone(), running });
            if all.len() > DEPARTURES_MAX {
                all.retain(|_, departure| !departure.heard.borrow().is_over);
            }
        }
        let said = heard.wait_for(|heard| heard.is_over || !heard.form.is_null());
        match timeout(FIRST_WORD, said).await {
            Ok(Ok(heard)) if heard.form.is_null() => Err(heard.error.clone().unwrap_or_else(silent)),
            Ok(Ok(heard)) => Ok(heard.form.clone()),
            _ => Err(silent()),
        }
    }

    /// Cancels the drain or stop of a worker that accepts tasks again.
    pub(crate) fn end(&self, node: &NodeId) {
        drop(self.all().remove(node));
    }

    /// Returns the error message of the worker's last drain or stop, if it failed.
    pub(crate) fn error(&self, node: &NodeId) -> Option<String> {
        let heard = self.all().get(node)?.heard.borrow().error.clone();
        heard.map(|trouble| trouble.message)
    }
}

fn silent() -> Trouble {
    Trouble::failed("the worker did not report its progress in time; it may still drain or stop")
}
