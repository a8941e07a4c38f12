//! A batch of items that only sleep, and the share of the slots that it keeps busy.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use phalanx::{Control, Environment, FileStore, JobHandler, Resources, job_class, task_fn};
use tokio::time::{sleep, timeout};

use super::control_builder;
use crate::Failure;
use crate::client::{Client, NoCaller, reply, serve_orders};
use crate::order::{Measurement, Order};

job_class! {
    /// Sleeps for the given milliseconds. Returns its start and its end in Unix seconds.
    pub(super) struct Sleep = "sleep", version 1 { task: u64 => (f64, f64) }
}

/// How often the progress of the batch is printed.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(20);

/// Returns the resources of one item, and of a worker.
pub(super) fn slot() -> Resources {
    Resources::new().cores(1.0)
}

pub(super) fn sleeper() -> impl JobHandler<Sleep> {
    task_fn(async |duration_ms: u64| {
        let start = unix_seconds();
        sleep(Duration::from_millis(duration_ms)).await;
        Ok((start, unix_seconds()))
    })
}

#[allow(clippy::disallowed_methods, reason = "the processes need a common clock")]
fn unix_seconds() -> f64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64()
}

/// Starts a control node with a store in `directory`, and executes orders.
pub(crate) async fn scheduler(directory: &str, arguments: &[&str]) -> Result<(), Failure> {
    let store = Path::new(directory).join(arguments.get(1).ok_or("a control node needs a name")?);
    let environment = Environment::real()?.with_store(FileStore::open(store)?);
    let control = control_builder(arguments)?.0.environment(environment).start().await?;
    reply(&control.local_addr().to_string())?;
    serve_orders(Submitter(control)).await
}

struct Submitter(Control);

impl Client for Submitter {
    type Caller = NoCaller;

    async fn callers(&self, _: usize) -> Result<Vec<NoCaller>, Failure> {
        Err("a submitter makes no calls".into())
    }

    async fn execute(&self, order: &Order) -> Result<Measurement, Failure> {
        let Order::Items { count, slots, duration_ms } = *order else {
            return Err(format!("a submitter does not support the order `{order}`").into());
        };
        let submitted = unix_seconds();
        let batch = self.0.batch::<Sleep>(vec![duration_ms; count]).needs(slot()).submit().await?;
        while timeout(PROGRESS_INTERVAL, batch.wait()).await.is_err() {
            eprintln!("bench: after {:.0} s: {:?}", unix_seconds() - submitted, batch.progress().await);
        }
        let seconds = unix_seconds() - submitted;
        let mut runs = batch.outputs().await?;
        runs.sort_by(|a, b| a.0.total_cmp(&b.0));
        // Between these starts, the batch has started an item for each slot, and further items wait.
        let (from, to) = (runs[slots - 1].0, runs[count - 1].0);
        let busy: f64 = runs.iter().map(|(start, end)| (end.min(to) - start.max(from)).max(0.0)).sum();
        Ok(Measurement {
            calls: count as f64,
            seconds,
            max_us: (from - submitted) * 1e6,
            busy_slots: busy / (to - from),
            ..Measurement::default()
        })
    }
}
