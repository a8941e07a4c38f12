//! Workers that are being drained or stopped through this server: it goes on when the page that has asked for it is closed.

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

/// How many workers are remembered: those that were asked for last.
const DEPARTURES_MAX: usize = 256;

/// How long the first word of a worker may take.
const FIRST_WORD: Duration = Duration::from_secs(10);

/// What a worker is to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    /// To let its tasks go elsewhere, or end, for so long; then to stop those that are left, with this grace.
    Drain { deadline: Duration, grace: Option<Duration>, kind: DrainKind },
    /// To stop its tasks, which have so long for it.
    Stop { deadline: Duration },
}

/// What was said of a worker last.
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

/// All of them.
#[derive(Default)]
pub(crate) struct Departures(Mutex<BTreeMap<NodeId, Departure>>);

/// Passes on what is said.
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

    /// Tells a worker, and says how far it is at once. A later order takes the place of an earlier one.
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

    /// A worker is to take tasks again: nothing more is done to it.
    pub(crate) fn end(&self, node: &NodeId) {
        drop(self.all().remove(node));
    }

    /// Why a worker did not come to its end, where that is so.
    pub(crate) fn error(&self, node: &NodeId) -> Option<String> {
        let heard = self.all().get(node)?.heard.borrow().error.clone();
        heard.map(|trouble| trouble.message)
    }
}

fn silent() -> Trouble {
    Trouble::failed("the worker has not said how far it is; it may come to its end all the same")
}
